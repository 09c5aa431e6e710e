//! Opens a fixture with this release, and finishes its work.

use std::fs;
use std::path::Path;

use super::contents::{self, archive};
use super::json_keys::json_keys;
use super::tarball;
use super::topology::Topology;
use crate::security::Operator;

/// Starts the servers on the fixture's stores.
pub(super) fn continued(topology: Topology, fixture: &Path) {
    let operator = tarball::unpack(topology, fixture);
    if topology.has_archive {
        // The release has emptied slots of timers that it appended again. Their time passes while the broker runs.
        topology.verify_stores(&operator);
    }
    let released_keys = json_keys(&operator.path("store"));
    topology.run(&operator, |clients| {
        contents::check_state_outside_the_log(clients);
        contents::check(clients);
        if topology.has_archive {
            archive::check(clients);
        }
    });
    let keys = json_keys(&operator.path("store"));
    let dropped: Vec<_> = released_keys.difference(&keys).collect();
    assert!(dropped.is_empty(), "this release has dropped these keys of these files: {dropped:?}");
    if topology.has_archive {
        verify_archive(&operator);
    }
    topology.verify_stores(&operator);
}

/// Starts the broker on a store that is restored from the fixture's archive alone.
pub(super) fn restored(topology: Topology, fixture: &Path) {
    let operator = tarball::unpack(topology, fixture);
    fs::remove_dir_all(operator.path("store")).unwrap();
    verify_archive(&operator);
    operator.succeed("store restore -c @local.conf --store @store");
    topology.run(&operator, |clients| {
        contents::check(clients);
        archive::check(clients);
    });
}

fn verify_archive(operator: &Operator) {
    let (success, output, error) = operator.run("tier verify -c @local.conf");
    assert!(success, "{output}{error}");
}
