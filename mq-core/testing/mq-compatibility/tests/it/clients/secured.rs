//! Each remoting client as a user who has only Pub and Sub, and only on its own topics and groups.
//!
//! The clients for Go, C++ and Node have no TLS. Their tests show that the broker's metric does reveal plain text.

use std::path::Path;
use std::process::Command;

use super::{cpp, go, java, node, run_scenarios};
use crate::secured_broker::SecuredBroker;
use crate::secured_broker::Transport::{self, PlainText, Tls};

const JAVA_5: &str = "java-clients/java-clients.jar";
const JAVA_RESOURCES: [&str; 4] = ["Topic:t_*", "Group:g_*", "Topic:%DLQ%g_*", "Topic:RMQ_SYS_TRACE_TOPIC"];
/// Short scenarios that make the common requests.
const JAVA_SELECTION: [&str; 7] = [
    "transaction-check-commit",
    "transaction-check-rollback",
    "send-sync",
    "send-batch",
    "consume-orderly",
    "pull",
    "request-reply",
];

enum Scenarios<'a> {
    All { min_passed: usize },
    Only(&'a [&'a str]),
}

fn passes(
    client: &str,
    transport: Transport,
    resources: &[&str],
    scenarios: &Scenarios<'_>,
    program: impl FnOnce(&Path) -> Command,
) {
    let (names, min_passed) = match *scenarios {
        Scenarios::All { min_passed } => (&[][..], min_passed),
        Scenarios::Only(names) => (names, names.len()),
    };
    let broker = SecuredBroker::start(resources);
    let home = broker.directory.path();
    let mut program = program(home);
    program.envs(broker.environment());
    let used =
        broker.transport_during(|| print!("{}", run_scenarios(client, program, names, min_passed, &broker.mq, home)));
    assert_eq!(used, transport, "{client}");
    broker.assert_no_rejections();
}

#[test]
#[ignore = "needs an official client"]
fn java_5_works_over_tls_with_json_headers() {
    let scenarios = Scenarios::All { min_passed: 31 };
    passes("Java 5.3.3, JSON headers", Tls, &JAVA_RESOURCES, &scenarios, |home| java(JAVA_5, "JSON", home));
}

#[test]
#[ignore = "needs an official client"]
fn java_5_works_over_tls_with_binary_headers() {
    let scenarios = Scenarios::Only(&JAVA_SELECTION);
    passes("Java 5.3.3, binary headers", Tls, &JAVA_RESOURCES, &scenarios, |home| java(JAVA_5, "ROCKETMQ", home));
}

#[test]
#[ignore = "needs an official client"]
fn java_4_works_over_tls() {
    let program = |home: &Path| java("java-clients-4/java-clients.jar", "JSON", home);
    passes("Java 4.9.8", Tls, &JAVA_RESOURCES, &Scenarios::Only(&JAVA_SELECTION), program);
}

#[test]
#[ignore = "needs an official client"]
fn spring_boot_works_over_tls() {
    let program = |home: &Path| java("spring-clients/spring-clients.jar", "JSON", home);
    passes(
        "Spring Boot 3.5.16",
        Tls,
        &["Topic:spring_*", "Group:spring_*"],
        &Scenarios::All { min_passed: 9 },
        program,
    );
}

#[test]
#[ignore = "needs an official client"]
fn go_works_with_signatures_on_loopback() {
    passes("Go 2.1.2", PlainText, &["Topic:go_*", "Group:go_*"], &Scenarios::All { min_passed: 17 }, go);
}

#[test]
#[ignore = "needs an official client"]
fn cpp_works_with_signatures_on_loopback() {
    let scenarios = Scenarios::Only(&["send-sync", "send-batch", "pull", "consume-tags"]);
    passes("C++ 2.1.8, Python package", PlainText, &["Topic:cpp_*", "Group:cpp_*"], &scenarios, cpp);
}

#[test]
#[ignore = "needs an official client"]
fn node_works_with_signatures_on_loopback() {
    passes(
        "Node, ali-ons 3.12.0",
        PlainText,
        &["Topic:node_*", "Group:node_*"],
        &Scenarios::All { min_passed: 4 },
        node,
    );
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs the Java client"]
    fn a_checkback_commits_a_transaction_of_java_5_over_tls() {
        let scenarios = Scenarios::Only(&["transaction-check-new-topic"]);
        passes("Java 5.3.3", Tls, &["Topic:t_*"], &scenarios, |home| java(JAVA_5, "JSON", home));
    }
}
