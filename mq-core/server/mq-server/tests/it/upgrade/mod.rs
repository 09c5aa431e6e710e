//! This release continues the stores that each release wrote, and rejects those of a newer format.
//!
//! `tests/fixtures/upgrade/VERSION/` has one fixture for each topology. `BLESS=1` writes those of this version if they are
//! missing, with the program in `MQ_BIN` if that is set. The fixtures of a published release never change.

mod check;
mod clients;
mod contents;
mod json_keys;
mod preview;
mod released_servers;
mod tarball;
mod topology;
mod write;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use self::topology::Topology;
use crate::security::Operator;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/upgrade");

fn for_every_release(topology: Topology, check: fn(Topology, &Path)) {
    let name = format!("{}.tar.gz", topology.name);
    let current = Path::new(FIXTURES).join(env!("CARGO_PKG_VERSION")).join(&name);
    if std::env::var_os("BLESS").is_some() && !current.exists() {
        write::fixture(topology, &current);
    }
    assert!(current.exists(), "{} is missing; run this test with BLESS=1", current.display());
    let fixtures: Vec<PathBuf> =
        fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path().join(&name)).collect();
    for fixture in fixtures.iter().filter(|path| path.exists()) {
        eprintln!("continuing {}", fixture.display());
        check(topology, fixture);
    }
}

#[test]
fn single_broker_continues_the_store_of_every_release() {
    for_every_release(Topology::SINGLE, check::continued);
}

#[test]
fn replica_group_continues_the_stores_and_controller_of_every_release() {
    for_every_release(Topology::GROUPS, check::continued);
}

#[test]
fn tiered_broker_continues_the_store_and_archive_of_every_release() {
    for_every_release(Topology::ARCHIVE, check::continued);
}

#[test]
fn restored_broker_continues_the_archive_of_every_release() {
    for_every_release(Topology::ARCHIVE, check::restored);
}

#[test]
fn single_broker_continues_the_store_of_the_preview() {
    preview::check(Topology::SINGLE, &Path::new(FIXTURES).join("0.1.0-single.tar.gz"));
}

#[test]
fn replica_group_continues_the_stores_and_controller_of_the_preview() {
    preview::check(Topology { brokers: 1, ..Topology::GROUPS }, &Path::new(FIXTURES).join("0.1.0-group.tar.gz"));
}

#[test]
fn store_gets_the_format_that_the_first_release_rejects() {
    let operator = Operator::new();
    assert!(operator.up("").stop().success());
    let format = fs::read_to_string(operator.path("store/checkback/format")).unwrap();
    assert!(format.trim().parse::<u32>().unwrap() > 1, "{format}");
}

#[test]
fn store_of_a_newer_format_is_rejected_and_left_unchanged() {
    let operator = Operator::new();
    fs::create_dir_all(operator.path("store/checkback")).unwrap();
    fs::write(operator.path("store/checkback/format"), "1000\n").unwrap();
    for command in [
        "up --port 0 --namesrv-port 0",
        "up --port 0 --namesrv-port 0 --nodes 3",
        "broker --port 0",
        "cluster init",
        "store verify",
        "store rebuild",
        "user add shop",
        "doctor",
    ] {
        let error = operator.fail(&format!("{command} --store @store"));
        assert!(error.contains("format 1000") && error.contains("newer release"), "{command}: {error}");
        assert_eq!(fs::read_dir(operator.path("store")).unwrap().count(), 1, "{command}");
    }
}

#[test]
fn controller_of_a_newer_format_is_rejected_and_left_unchanged() {
    let operator = Operator::new();
    let file = operator.path("controller/controller.json");
    let newer = json!({"format": 1000, "log": "in another layout"});
    fs::create_dir(operator.path("controller")).unwrap();
    fs::write(&file, newer.to_string()).unwrap();
    let error = operator.fail("namesrv --port 0 --controller @controller");
    assert!(error.contains("format 1000") && error.contains("newer release"), "{error}");
    assert_eq!(fs::read_to_string(file).unwrap(), newer.to_string());
}
