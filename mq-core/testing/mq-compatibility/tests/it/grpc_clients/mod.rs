//! Runs the programs in `clients/grpc`, which use the official gRPC client of each language, against the real `mq`.
//! `make -C mq-core/testing/mq-compatibility/clients` builds them.

mod deployment;
mod driver;
mod failover;
mod multi_broker;
mod operations_guide;
mod quickstarts;
mod rate;
mod remoting;
mod secured;

use std::path::{Path, PathBuf};
use std::process::Command;

use mq_lab::java;
use mq_testkit::process::workspace;

use self::deployment::Topology;
use self::driver::Driver;
use crate::clients::table::by_language;

const CONTRACT: &str = include_str!("../../../clients/grpc/README.md");
const COLUMNS: [&str; 5] = ["send", "consume", "retry", "transaction", "lite"];
const NEWEST_JAVA: &str = "grpc-java/grpc-java.jar";

fn built(program: &str) -> String {
    let path = workspace().join("target").join(program);
    assert!(
        path.is_file(),
        "{} is not there: `make -C mq-core/testing/mq-compatibility/clients` builds it",
        path.display()
    );
    path.display().to_string()
}

fn jar(jar: &str, home: &Path) -> Command {
    let mut java = java::client(home);
    java.args(["-jar", &built(jar)]);
    java
}

/// A file of `clients/grpc` that runs from its source.
fn source(file: &str) -> PathBuf {
    workspace().join("mq-core/testing/mq-compatibility/clients/grpc").join(file)
}

fn python(file: &str) -> Command {
    let mut python = Command::new(built("grpc-python/bin/python"));
    python.arg(source(file)).env("PYTHONDONTWRITEBYTECODE", "1");
    python
}

fn node(file: &str) -> Command {
    let mut node = Command::new("node");
    node.arg(source(file)).env("NODE_PATH", Path::new(&built("grpc-node/installed")).with_file_name("node_modules"));
    node
}

/// The names in the contract's table "Scenarios of every client".
fn common_scenarios() -> Vec<&'static str> {
    let (_, section) = CONTRACT.split_once("## Scenarios of every client").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with("## "));
    rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect()
}

/// The names of the scenarios whose outcome is `word`.
fn scenarios_with<'l>(word: &str, lines: &'l [String]) -> Vec<&'l str> {
    lines.iter().filter_map(|line| line.strip_prefix(word)?.strip_prefix(' ')?.split([' ', ':']).next()).collect()
}

/// Runs the `chosen` scenarios, or the program's usual ones. None may fail, and each `expected` one needs an outcome.
/// Returns the lines of the outcomes.
fn outcomes(
    driver: &Driver,
    client: &str,
    chosen: &[&str],
    expected: &[&str],
    program: impl FnOnce(&Path) -> Command,
) -> String {
    let lines = driver.run(program(driver.home()), chosen).unwrap();
    let [passed, absent, failed] = ["PASS", "ABSENT", "FAIL"].map(|word| scenarios_with(word, &lines));
    let missing: Vec<_> = expected.iter().filter(|name| !passed.contains(name) && !absent.contains(name)).collect();
    assert!(
        failed.is_empty() && missing.is_empty(),
        "{}\n{}\n{client}: failed: {failed:?}; did not pass: {missing:?}",
        driver.logs(&failed),
        lines.join("\n")
    );
    let is_outcome = |line: &&String| line.starts_with("PASS ") || line.starts_with("ABSENT ");
    lines.iter().filter(is_outcome).map(|line| format!("{client}: {line}\n")).collect()
}

/// Returns the [`outcomes`], and then stops the brokers, which must end gracefully.
fn run(
    driver: &Driver,
    client: &str,
    chosen: &[&str],
    expected: &[&str],
    program: impl FnOnce(&Path) -> Command,
) -> String {
    let lines = outcomes(driver, client, chosen, expected, program);
    driver.stop().unwrap();
    lines
}

/// Runs the program's usual scenarios and prints its row of the table. The client may lack only `max_absent` of them.
fn every_scenario_passes(topology: Topology, client: &str, max_absent: usize, program: impl FnOnce(&Path) -> Command) {
    let outcomes = run(&Driver::start(topology).unwrap(), client, &[], &common_scenarios(), program);
    println!("{outcomes}{}", by_language(&COLUMNS, [(client, outcomes.as_str())]));
    assert!(outcomes.matches(": ABSENT ").count() <= max_absent, "{client} lacks more than {max_absent} scenarios");
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_newest_java_client_works() {
    every_scenario_passes(Topology::OneBroker, "Java 5.2.2, gRPC", 0, |home| jar(NEWEST_JAVA, home));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_oldest_java_client_works() {
    every_scenario_passes(Topology::OneBroker, "Java 5.0.5, gRPC", 8, |home| {
        jar("grpc-java-oldest/grpc-java.jar", home)
    });
}

#[test]
#[ignore = "needs an official gRPC client"]
fn empty_receive_of_java_5_0_3_ends_well_before_its_deadline() {
    let class_path = ["grpc-java-5.0.3/rocketmq-client-java-5.0.3.jar", "grpc-java-oldest/grpc-java.jar"].map(built);
    let scenarios = ["consume-empty"];
    run(&Driver::start(Topology::OneBroker).unwrap(), "Java 5.0.3, gRPC", &scenarios, &scenarios, |home| {
        let mut java = java::client(home);
        java.args(["-cp", &class_path.join(":"), "checkback.Main"]);
        java
    });
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_spring_starter_works() {
    let client = "Spring starter 2.3.1, gRPC";
    let outcomes = run(&Driver::start(Topology::OneBroker).unwrap(), client, &[], &[], |home| {
        jar("grpc-spring/grpc-spring.jar", home)
    });
    println!("{outcomes}{}", by_language(&COLUMNS, [(client, outcomes.as_str())]));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_go_client_works() {
    every_scenario_passes(Topology::OneBroker, "Go 5.1.4, gRPC", 0, |_| Command::new(built("grpc-go/scenarios")));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_python_client_works() {
    every_scenario_passes(Topology::OneBroker, "Python 5.1.2, gRPC", 0, |_| python("python/main.py"));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_node_client_works() {
    every_scenario_passes(Topology::OneBroker, "Node 1.0.8, gRPC", 0, |_| node("node/main.js"));
}

#[test]
#[ignore = "needs an official gRPC client"]
fn the_rust_client_works() {
    every_scenario_passes(Topology::OneBroker, "Rust 5.0.0, gRPC", 6, |_| {
        Command::new(built("grpc-rust/debug/scenarios"))
    });
}

#[test]
#[ignore = "needs an official gRPC client"]
fn a_java_consumer_may_be_slow_or_killed_or_fail_17_times() {
    let slow = ["consume-slow-handler", "consume-killed", "consume-retry-17-times"];
    println!(
        "{}",
        run(&Driver::start(Topology::OneBroker).unwrap(), "Java 5.2.2, gRPC", &slow, &slow, |home| jar(
            NEWEST_JAVA,
            home
        ))
    );
}
