//! Which of its files `mq` leaves to the machine's other accounts. The servers inherit the usual umask, 022.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use mq_test_support::eventually_blocking;
use rustix::fs::Mode;
use tempfile::TempDir;

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq};
use crate::security::file_mode;
use crate::tier::files_below;
use crate::wire::WireClient;

const NO_FILES: [PathBuf; 0] = [];

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns an empty directory that every account may enter.
fn public_directory() -> TempDir {
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    let directory = tempfile::tempdir().unwrap();
    set_mode(directory.path(), 0o755);
    directory
}

/// Lets every account read all that is at or below `path`.
fn make_public(path: &Path) {
    set_mode(path, if path.is_dir() { 0o755 } else { 0o644 });
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            make_public(&entry.unwrap().path());
        }
    }
}

/// Returns the files below `directory` that the group or others can reach and read. No server may run on it.
fn public_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = files_below(directory);
    files.retain(|file| {
        file.ancestors().take_while(|path| path.starts_with(directory)).all(|path| file_mode(path) & 0o077 != 0)
    });
    files
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

/// Runs `mq up` until the archive has a message.
fn archive_a_message(store: &Path, archive: &Path) {
    let location = format!("tieredStoreFilePath={}", text(archive));
    let soon = "tieredStoreGroupCommitTimeout=10";
    let mq = MqProcess::up(store, &["--set", &location, "--set", "brokerName=broker-a", "--set", soon]);
    WireClient::connect(mq.broker()).send("orders", "paid");
    let name_server = mq.address("name server ").to_string();
    eventually_blocking("the log is uploaded", || {
        let (_, output, _) = run_mq(&["tier", "status", "-n", &name_server, "--json"]);
        serde_json::from_str::<serde_json::Value>(&output).is_ok_and(|status| status[0]["pending_bytes"] == 0)
    });
    assert!(mq.stop().success());
}

#[test]
fn mq_up_creates_a_private_store_and_database() {
    let directory = public_directory();
    let [store, database] = ["store", "shop.db"].map(|name| directory.path().join(name));
    let mq = MqProcess::up(&store, &["--database", &format!("sqlite://{}", text(&database))]);
    WireClient::connect(mq.broker()).send("orders", "paid");
    assert!(mq.stop().success());
    assert_eq!([file_mode(&store), file_mode(&database)], [0o700, 0o600]);
    assert_eq!(public_files(directory.path()), NO_FILES);
}

#[test]
fn name_server_creates_private_files() {
    let directory = public_directory();
    let controller = directory.path().join("controller");
    let arguments = ["namesrv", "--port", "0", "--controller", text(&controller), "--advertise", "127.0.0.1:9"];
    let mq = MqProcess::ready_with_environment(&arguments, &[]);
    let cli = AdminCli { name_server: mq.address("name server ").to_string() };
    cli.json("namesrv set orderMessageEnable=true");
    assert!(mq.stop().success());
    assert_eq!(public_files(directory.path()), NO_FILES);
}

#[test]
fn archive_and_restored_store_are_private() {
    let directory = public_directory();
    let [store, archive, restored] = ["store", "archive", "restored"].map(|name| directory.path().join(name));
    archive_a_message(&store, &archive);
    let location = format!("tieredStoreFilePath={}", text(&archive));
    let (success, _, errors) =
        run_mq(&["store", "restore", "--store", text(&restored), "--set", &location, "--set", "brokerName=broker-a"]);
    assert!(success, "{errors}");
    for created in [archive, restored] {
        assert_eq!(public_files(&created), NO_FILES);
    }
}

#[test]
fn public_store_and_archive_become_private_at_the_next_start() {
    let directory = public_directory();
    let [store, archive] = ["store", "archive"].map(|name| directory.path().join(name));
    archive_a_message(&store, &archive);
    make_public(directory.path());
    archive_a_message(&store, &archive);
    assert_eq!(public_files(directory.path()), NO_FILES);
    assert_eq!([file_mode(&store), file_mode(&archive)], [0o700, 0o755]);
}

#[test]
fn other_files_stay_public_when_they_share_the_directory_of_a_store() {
    let directory = public_directory();
    let notes = directory.path().join("notes.txt");
    fs::write(&notes, "for everybody").unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    WireClient::connect(mq.broker()).send("orders", "paid");
    assert!(mq.stop().success());
    make_public(directory.path());
    assert!(MqProcess::up(directory.path(), &[]).stop().success());
    assert_eq!(public_files(directory.path()), [notes]);
}

#[test]
fn restore_creates_private_files_in_a_shared_directory() {
    let [source, shared] = [public_directory(), public_directory()];
    let [store, archive] = ["store", "archive"].map(|name| source.path().join(name));
    archive_a_message(&store, &archive);
    set_mode(shared.path(), 0o1777);
    let location = format!("tieredStoreFilePath={}", text(&archive));
    let restored = text(shared.path());
    let (success, _, errors) =
        run_mq(&["store", "restore", "--store", restored, "--set", &location, "--set", "brokerName=broker-a"]);
    assert!(success, "{errors}");
    assert_eq!(public_files(shared.path()), NO_FILES);
}

#[test]
fn cluster_init_creates_private_files_in_a_shared_directory() {
    let shared = public_directory();
    set_mode(shared.path(), 0o1777);
    assert!(MqProcess::up(shared.path(), &["--set", "brokerName=g"]).stop().success());
    let (success, _, errors) = run_mq(&["cluster", "init", "--store", text(shared.path()), "--set", "brokerName=g"]);
    assert!(success, "{errors}");
    let mut files = files_below(shared.path());
    files.retain(|file| file_mode(file) & 0o077 != 0);
    assert_eq!(files, NO_FILES);
}
