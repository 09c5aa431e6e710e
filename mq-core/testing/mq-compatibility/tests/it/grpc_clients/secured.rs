//! Each official client over TLS, as a user who has only Pub and Sub.

use std::path::Path;
use std::process::Command;

use super::deployment::Topology;
use super::driver::Driver;
use super::{NEWEST_JAVA, built, jar, node, python, run};

/// Every program has these scenarios.
const BASIC: [&str; 7] = [
    "send-fifo",
    "send-delay",
    "consume-push",
    "consume-simple",
    "consume-retry",
    "transaction-verdicts",
    "transaction-check",
];
/// The Spring program lacks these.
const FURTHER: [&str; 4] = ["send-normal", "send-recall", "transaction-restart", "lite-subscribe"];

fn passes(client: &str, further: &[&str], program: impl FnOnce(&Path) -> Command) {
    let scenarios = [&BASIC[..], further].concat();
    println!("{}", run(&Driver::start(Topology::SecuredBroker).unwrap(), client, &scenarios, &scenarios, program));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_java_client_works_with_tls_and_a_user() {
    passes("Java", &FURTHER, |home| jar(NEWEST_JAVA, home));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_spring_starter_works_with_tls_and_a_user() {
    passes("Spring", &[], |home| jar("grpc-spring/grpc-spring.jar", home));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_go_client_works_with_tls_and_a_user() {
    passes("Go", &FURTHER, |_| Command::new(built("grpc-go/scenarios")));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_python_client_works_with_tls_and_a_user() {
    passes("Python", &FURTHER, |_| python("python/main.py"));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_node_client_works_with_tls_and_a_user() {
    passes("Node", &FURTHER, |_| node("node/main.js"));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_rust_client_works_with_tls_and_a_user() {
    passes("Rust", &FURTHER, |_| Command::new(built("grpc-rust/debug/scenarios")));
}
