//! The official clients on two brokers.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use super::deployment::Topology;
use super::driver::Driver;
use super::{NEWEST_JAVA, built, every_scenario_passes, jar, node, outcomes, python, run};

/// A client that dials a broker follows the route to both. Behind nginx, any call may reach any broker.
const TOPOLOGIES: [Topology; 2] = [Topology::TwoBrokers, Topology::TwoBrokersBehindNginx];

fn java_client(home: &Path) -> Command {
    jar(NEWEST_JAVA, home)
}

fn python_client(_home: &Path) -> Command {
    python("python/main.py")
}

fn passes(scenario: &str, program: fn(&Path) -> Command) {
    for topology in TOPOLOGIES {
        let driver = Driver::start(topology).unwrap();
        print!("{}", run(&driver, &format!("{topology:?}"), &[scenario], &[scenario], program));
    }
}

#[test]
#[ignore = "needs an official gRPC client"]
fn python_gets_all_messages_of_a_lite_topic_in_order() {
    passes("lite-subscribe", python_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn java_gets_all_messages_of_a_lite_topic_in_order() {
    passes("lite-subscribe", java_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn message_groups_of_a_dead_broker_do_not_move() {
    passes("brokers-outage", java_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn a_message_group_has_one_queue_whichever_client_sends() {
    let scenario = "brokers-message-groups";
    for topology in TOPOLOGIES {
        let driver = Driver::start(topology).unwrap();
        driver.serve(scenario, &["topic", scenario, "4", "message.type=FIFO"]).unwrap();
        outcomes(&driver, "Java", &[scenario], &[scenario], java_client);
        outcomes(&driver, "Python", &[scenario], &[scenario], python_client);
        // Each client has sent the names of the same 16 message groups.
        let queues = driver.serve(scenario, &["queues", scenario, "32"]).unwrap();
        assert_eq!(queues.split(' ').collect::<BTreeSet<_>>().len(), 16, "{topology:?}: {queues}");
        assert!(queues.contains("@broker-a:") && queues.contains("@broker-b:"), "{topology:?}: {queues}");
    }
}

#[test]
#[ignore = "needs an official gRPC client"]
fn every_delayed_message_can_be_recalled() {
    passes("send-recall", java_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn transactions_complete_whichever_broker_gets_a_call() {
    passes("brokers-transactions", java_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_first_receive_returns_a_waiting_message() {
    passes("brokers-receive", java_client);
}

/// nginx cuts a stream after 50 s of silence, as HAProxy does. These clients would reopen it after 300 s.
#[test]
#[ignore = "needs an official gRPC client"]
fn go_and_python_get_a_check_after_the_idle_timeout_of_a_proxy() {
    let scenario = ["transaction-check"];
    for program in [Command::new(built("grpc-go/scenarios")), python("python/main.py")] {
        let driver = Driver::start_with(Topology::TwoBrokersBehindNginx, &["transactionTimeOut=55000"]).unwrap();
        run(&driver, &format!("{program:?}"), &scenario, &scenario, |_| program);
    }
}

fn works_behind_nginx(client: &str, max_absent: usize, program: impl FnOnce(&Path) -> Command) {
    every_scenario_passes(Topology::TwoBrokersBehindNginx, client, max_absent, program);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_newest_java_client_works_behind_nginx() {
    works_behind_nginx("Java", 0, java_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_oldest_java_client_works_behind_nginx() {
    works_behind_nginx("Java 5.0.5", 8, |home| jar("grpc-java-oldest/grpc-java.jar", home));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_spring_starter_works_behind_nginx() {
    let driver = Driver::start(Topology::TwoBrokersBehindNginx).unwrap();
    print!("{}", run(&driver, "Spring", &[], &[], |home| jar("grpc-spring/grpc-spring.jar", home)));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_go_client_works_behind_nginx() {
    works_behind_nginx("Go", 0, |_| Command::new(built("grpc-go/scenarios")));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_python_client_works_behind_nginx() {
    works_behind_nginx("Python", 0, python_client);
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_node_client_works_behind_nginx() {
    works_behind_nginx("Node", 0, |_| node("node/main.js"));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_rust_client_works_behind_nginx() {
    works_behind_nginx("Rust", 6, |_| Command::new(built("grpc-rust/debug/scenarios")));
}
