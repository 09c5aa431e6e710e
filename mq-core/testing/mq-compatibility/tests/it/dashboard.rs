//! Makes every call of RocketMQ Dashboard, in the order of its pages, with Apache's own admin client against the real
//! `mq` process. The dashboard itself is not in a package registry.

use std::path::Path;
use std::process::Stdio;

use mq_lab::java;
use mq_testkit::process::{MqProcess, workspace};
use tempfile::TempDir;

use crate::secured_broker::{SecuredBroker, Transport};

/// Runs a class of `clients/mqadmin/.../dashboard`, which makes this number of calls.
fn every_call_passes(class: &str, calls: usize, mq: &MqProcess, home: &Path, environment: Vec<(&str, String)>) {
    let jar = workspace().join("target/mqadmin/mqadmin.jar");
    assert!(
        jar.is_file(),
        "{} is not there: `make -C mq-core/testing/mq-compatibility/clients` builds it",
        jar.display()
    );
    let output = java::client(home)
        .arg("-cp")
        .arg(jar)
        .args([format!("checkback.dashboard.{class}"), mq.name_server.to_string()])
        .envs(environment)
        .stdin(Stdio::null())
        .output()
        .expect("java does not start: `make -C mq-core/testing/mq-compatibility/clients` installs it");
    let text = String::from_utf8_lossy(&output.stdout);
    let passed = text.lines().filter(|line| line.starts_with("PASS ")).count();
    assert!(
        output.status.success() && passed == calls,
        "{passed} of {calls} calls passed\n{}\nthe broker logged:\n{}",
        String::from_utf8_lossy(&output.stderr),
        mq.log()
    );
    let table: String = text.lines().map(|line| format!("dashboard: {line}\n")).collect();
    println!("{table}dashboard: {passed} of {calls} calls passed");
}

#[test]
#[ignore = "needs mqadmin"]
fn every_page_of_the_dashboard_gets_what_it_shows() {
    let directory = TempDir::new().unwrap();
    let configuration = format!("{}brokerName=broker-a\ntraceTopicEnable=true\n", mq_lab::SHORT_TIMES);
    let mut mq = MqProcess::new(directory.path(), &configuration).unwrap();
    mq.start().unwrap();
    every_call_passes("Dashboard", 51, &mq, directory.path(), Vec::new());
    assert!(mq.stop().unwrap().success(), "a graceful end:\n{}", mq.log());
}

#[test]
#[ignore = "needs mqadmin"]
fn the_page_for_access_lists_changes_users_over_tls() {
    let broker = SecuredBroker::start(&[]);
    let home = broker.directory.path();
    let transport =
        broker.transport_during(|| every_call_passes("AccessLists", 9, &broker.mq, home, broker.environment()));
    assert_eq!(transport, Transport::Tls);
}
