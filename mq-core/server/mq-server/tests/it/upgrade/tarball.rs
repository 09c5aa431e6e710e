//! Packs the files of stopped servers into a fixture, and unpacks them.

use std::path::Path;
use std::process::Command;

use super::topology::Topology;
use crate::security::Operator;

pub(super) fn pack(topology: Topology, operator: &Operator, fixture: &Path) {
    // Each start writes the excluded files again. They have private keys and paths of this machine.
    let excluded = ["tls", "endpoint.json", "store/node?/broker.conf"].map(|name| format!("--exclude={name}"));
    let mut create = tar(operator, "--create", fixture);
    create.args(["--sparse", "--hole-detection=raw", "--owner=0", "--group=0", "--numeric-owner"]);
    create.args(excluded).args(["broker.conf", "store"]).args(topology.has_archive.then_some("bucket"));
    assert!(create.status().unwrap().success());
}

/// Returns the operator in whose directory the servers can start.
pub(super) fn unpack(topology: Topology, fixture: &Path) -> Operator {
    let operator = Operator::new();
    assert!(tar(&operator, "--extract", fixture).arg("--no-same-owner").status().unwrap().success());
    topology.configure(&operator);
    operator
}

fn tar(operator: &Operator, operation: &str, fixture: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args([operation, "--gzip", "--file"]).arg(fixture).current_dir(operator.path(""));
    tar
}
