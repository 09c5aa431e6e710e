//! Checks that no migration and no fixture of a release changes or disappears.
//!
//! `released_files.sha256` lists them. A release appends the output of `sha256sum` for its new files, run in the workspace's root.

use std::fs;

use mq_test_support::workspace;
use sha2::{Digest, Sha256};

const RELEASED: &str = include_str!("released_files.sha256");

#[test]
fn released_files_keep_their_bytes() {
    let mut problems = Vec::new();
    for line in RELEASED.lines() {
        let (sum, path) = line.split_once("  ").unwrap_or_else(|| panic!("not a line of sha256sum: {line:?}"));
        match fs::read(workspace().join(path)) {
            Ok(bytes) if hex::encode(Sha256::digest(&bytes)) == sum => {}
            Ok(_) => problems.push(format!("{path} has changed")),
            Err(error) => problems.push(format!("{path} cannot be read: {error}")),
        }
    }
    assert!(problems.is_empty(), "restore these released files, and add a migration instead: {problems:#?}");
}
