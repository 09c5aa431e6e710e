//! Runs every scenario of the programs in `clients/` against the real `mq` process. They use the clients of each
//! language, as published in its registry.

mod secured;
pub(crate) mod table;

use std::path::Path;
use std::process::{Command, Stdio};

use mq_lab::java;
use mq_testkit::process::{MqProcess, workspace};
use tempfile::TempDir;

use self::table::{COLUMNS, by_language};

fn built(program: &str) -> String {
    let path = workspace().join("target").join(program);
    let hint = "`make -C mq-core/testing/mq-compatibility/clients` builds it";
    assert!(path.is_file(), "{} is not there: {hint}", path.display());
    path.display().to_string()
}

fn java(jar: &str, headers: &str, home: &Path) -> Command {
    let mut java = java::client(home);
    // Some calls give a broker 5 s, whatever is set. By default such a timeout closes the connection, and fails all other calls on it.
    java.arg("-Dcom.rocketmq.remoting.client.closeSocketIfTimeout=false");
    java.arg(format!("-Drocketmq.serialize.type={headers}")).args(["-jar", &built(jar)]);
    java
}

fn go(home: &Path) -> Command {
    let mut go = Command::new(built("go-clients/go-clients"));
    go.env("HOME", home);
    go
}

fn cpp(home: &Path) -> Command {
    let mut python = Command::new(built("cpp-clients/bin/python"));
    python.arg(source("cpp/main.py")).env("HOME", home).env("PYTHONDONTWRITEBYTECODE", "1");
    python
}

fn node(home: &Path) -> Command {
    let mut node = Command::new("node");
    let packages = Path::new(&built("node-clients/installed")).with_file_name("node_modules");
    node.arg(source("node/main.js")).env("HOME", home).env("NODE_PATH", packages);
    node
}

/// A program of `clients/` that runs from its source.
fn source(program: &str) -> String {
    workspace().join("mq-core/testing/mq-compatibility/clients").join(program).display().to_string()
}

/// Directories of the clients' logs below the home directory: the first for Java and Spring, the second for C++.
const CLIENT_LOGS: [&str; 2] = ["logs/rocketmqlogs", "logs/rocketmq-cpp"];

/// Warnings and closed connections from the client's log. Empty if it has no log.
fn client_warnings(home: &Path) -> String {
    let is_warning = |line: &&str| {
        [" WARN ", " ERROR ", "NETTY CLIENT PIPELINE: CLOSE", "](error):"].iter().any(|word| line.contains(word))
    };
    let logs = CLIENT_LOGS.iter().filter_map(|directory| std::fs::read_dir(home.join(directory)).ok()).flatten();
    let texts = logs.filter_map(|log| std::fs::read_to_string(log.ok()?.path()).ok());
    texts.flat_map(|text| text.lines().filter(is_warning).map(|line| format!("{line}\n")).collect::<Vec<_>>()).collect()
}

/// Runs `program` with the name server's address, and returns a line with the outcome of each scenario. No `scenarios` means all.
fn run_scenarios(
    client: &str,
    mut program: Command,
    scenarios: &[&str],
    min_passed: usize,
    broker: &MqProcess,
    home: &Path,
) -> String {
    let output = program.arg(broker.name_server.to_string()).args(scenarios).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| {
        panic!("{client} does not start: {error}; `make -C mq-core/testing/mq-compatibility/clients` installs it")
    });
    let text = String::from_utf8_lossy(&output.stdout);
    let mut passed = 0;
    let mut failed = Vec::new();
    for line in text.lines() {
        match line.split([' ', ':']).take(2).collect::<Vec<_>>()[..] {
            ["PASS", _] => passed += 1,
            ["FAIL", scenario] => failed.push(scenario.to_owned()),
            _ => {}
        }
    }
    assert!(
        failed.is_empty() && passed >= min_passed,
        "{client}: {passed} scenarios passed, failed: {failed:?}\n{}\nits own log warns:\n{}\nthe broker logged:\n{}",
        String::from_utf8_lossy(&output.stderr),
        client_warnings(home),
        broker.log()
    );
    let is_outcome = |line: &&str| line.starts_with("PASS ") || line.starts_with("ABSENT ");
    text.lines().filter(is_outcome).map(|line| format!("{client}: {line}\n")).collect()
}

/// Runs all scenarios of `program` against an open broker, and prints their outcomes.
fn every_scenario_passes(client: &str, min_passed: usize, program: impl FnOnce(&Path) -> Command) {
    let directory = TempDir::new().unwrap();
    let mut broker = MqProcess::new(directory.path(), mq_lab::SHORT_TIMES).unwrap();
    broker.start().unwrap();
    let outcomes = run_scenarios(client, program(directory.path()), &[], min_passed, &broker, directory.path());
    let passed = outcomes.matches(": PASS ").count();
    // Fails if the client has no outcome for a column of the table.
    let table = by_language(&COLUMNS, [(client, outcomes.as_str())]);
    println!("{outcomes}{client}: {passed} scenarios passed\n{table}");
    assert!(broker.stop().unwrap().success(), "a graceful end:\n{}", broker.log());
}

#[test]
#[ignore = "needs an official client"]
fn the_official_java_client_5_works_with_binary_headers() {
    let program = |home: &Path| java("java-clients/java-clients.jar", "ROCKETMQ", home);
    every_scenario_passes("Java 5.3.3, binary headers", 31, program);
}

#[test]
#[ignore = "needs an official client"]
fn the_official_java_client_4_works() {
    let program = |home: &Path| java("java-clients-4/java-clients.jar", "JSON", home);
    every_scenario_passes("Java 4.9.8", 28, program);
}

#[test]
#[ignore = "needs an official client"]
fn the_official_go_client_works() {
    every_scenario_passes("Go 2.1.2", 18, go);
}

#[test]
#[ignore = "needs an official client"]
fn the_official_cpp_client_works_through_its_python_package() {
    every_scenario_passes("C++ 2.1.8, Python package", 9, cpp);
}

#[test]
#[ignore = "needs an official client"]
fn the_node_client_works() {
    every_scenario_passes("Node, ali-ons 3.12.0", 4, node);
}

#[test]
#[ignore = "needs an official client"]
fn a_spring_boot_service_works() {
    every_scenario_passes("Spring Boot 3.5.16", 9, |home| java("spring-clients/spring-clients.jar", "JSON", home));
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs the Java client"]
    fn the_official_java_client_5_works_with_json_headers() {
        let program = |home: &Path| java("java-clients/java-clients.jar", "JSON", home);
        every_scenario_passes("Java 5.3.3, JSON headers", 31, program);
    }
}
