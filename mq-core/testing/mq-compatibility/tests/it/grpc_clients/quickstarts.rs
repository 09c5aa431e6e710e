//! Runs the programs to which `docs/develop/other-clients.md#rocketmqs-clients` links as a new user would: against a
//! new `mq up` with its default settings.

use std::path::Path;
use std::process::Command;

use mq_lab::java;
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

use super::{NEWEST_JAVA, built, python, source};

fn assert_receives_its_order(program: impl FnOnce(&Path) -> Command) {
    let home = TempDir::new().unwrap();
    let mut broker = MqProcess::new(home.path(), "").unwrap();
    broker.start().unwrap();
    let output = program(home.path()).arg(broker.grpc.to_string()).env("HOME", home.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && printed.lines().any(|line| line == "received order 42"),
        "the program ended with {}:\n{printed}{}\nthe broker logged:\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr),
        broker.log()
    );
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_java_program_receives_its_order() {
    assert_receives_its_order(|home| {
        let mut java = java::client(home);
        let libraries = Path::new(&built(NEWEST_JAVA)).with_file_name("lib").join("*");
        java.arg("-cp").arg(libraries).arg(source("java/Quickstart.java"));
        java
    });
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_go_program_receives_its_order() {
    assert_receives_its_order(|_| Command::new(built("grpc-go/quickstart")));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_python_program_receives_its_order() {
    assert_receives_its_order(|_| python("python/quickstart.py"));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_rust_program_receives_its_order() {
    assert_receives_its_order(|_| Command::new(built("grpc-rust/debug/quickstart")));
}
