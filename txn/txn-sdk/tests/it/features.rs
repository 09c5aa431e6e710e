//! Cargo features: a service compiles the database that it uses and no other, and is told what fits.

use std::{collections::BTreeSet, path::Path, process::Command, time::SystemTime};

use mq_test_support::CaseSampling;
use mq_testkit::process::{cargo_command, workspace};

/// The SDK and what it needs to run, by `cargo tree -p txn-sdk -e normal`. Of these, sqlx with its SQLite driver takes
/// 94. It was 190 when every database and sea-orm were always in.
const MAX_CRATES_WITH_SQLITE: usize = 128;

fn cargo(arguments: &[&str]) -> String {
    let output = cargo_command().args(arguments).arg("--offline").output().unwrap();
    assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn crates(features: &[&str]) -> BTreeSet<String> {
    let tree = ["tree", "-p", "txn-sdk", "-e", "normal", "--prefix", "none", "--no-dedupe", "--format", "{p}"];
    cargo(&[&tree[..], features].concat()).lines().map(str::to_owned).collect()
}

#[test]
fn a_service_on_sqlite_compiles_no_other_database_and_a_third_fewer_crates() {
    let default = crates(&[]);
    assert_eq!(default, crates(&["--no-default-features", "--features", "sqlite"]), "SQLite is the default");
    assert!(default.len() <= MAX_CRATES_WITH_SQLITE, "{} crates: {default:#?}", default.len());
    for other in ["sqlx-mysql", "sqlx-postgres", "sea-orm", "opentelemetry", "prometheus", "rustls"] {
        assert!(!default.iter().any(|name| name.starts_with(other)), "{other} is in");
    }
}

#[test]
#[ignore = "slow: it compiles the SDK again"]
fn each_database_compiles_alone_and_with_sea_orm() {
    let sets = ["sqlite", "mysql", "postgres", "sqlite,sea-orm", "mysql,sea-orm", "postgres,sea-orm"];
    for features in CaseSampling::from_env().one_in(sets.len(), sets.into_iter()) {
        cargo(&["check", "--quiet", "-p", "txn-sdk", "--no-default-features", "--features", features]);
    }
}

#[test]
fn pool_of_another_sqlx_version_fails_to_compile_with_a_hint() {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("service.rs");
    std::fs::write(&source, "pub struct SqlitePool; pub fn inbox() { txn_sdk::Inbox::new(SqlitePool); }").unwrap();
    let libraries = std::env::current_exe().unwrap().parent().unwrap().to_owned();
    let compiled = Command::new("rustc")
        .args(["--edition", "2024", "--crate-type", "lib", "--emit", "metadata", "-L"])
        .arg(format!("dependency={}", libraries.display()))
        .arg("--extern")
        .arg(format!("txn_sdk={}", newest(&libraries, "libtxn_sdk-")))
        .arg("--out-dir")
        .args([directory.path(), &source])
        .output()
        .unwrap();
    let output_text = String::from_utf8(compiled.stderr).unwrap();
    let manifest = std::fs::read_to_string(workspace().join("Cargo.toml")).unwrap();
    let version = |name: &str| {
        let line = manifest.lines().find(|line| line.starts_with(&format!("{name} = "))).unwrap();
        // The third number is no condition for the user's own line: cargo finds one version for both.
        let version: Vec<&str> = line.split('"').nth(1).unwrap().splitn(3, '.').take(2).collect();
        format!("{name} {}", version.join("."))
    };
    for part in
        ["`SqlitePool` is not a database that txn-sdk can tie", &version("sqlx"), &version("sea-orm"), "`sqlite`"]
    {
        assert!(output_text.contains(part), "{part} in:\n{output_text}");
    }
}

fn newest(directory: &Path, prefix: &str) -> String {
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let libraries = files.filter(|file| {
        let name = file.file_name().into_string().unwrap();
        name.starts_with(prefix) && name.ends_with(".rlib")
    });
    let changed =
        |file: &std::fs::DirEntry| file.metadata().and_then(|file| file.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
    libraries.max_by_key(changed).expect("this test was linked with it").path().display().to_string()
}
