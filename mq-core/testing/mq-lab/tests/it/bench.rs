//! `mq-lab bench`: its scenarios start their own servers, measure them and leave nothing behind.

use std::process::{Command, Stdio};

use mq_testkit::process::mq_binary;
use serde_json::Value;

/// The laboratory's brokers have log files of 1 GiB, which take seconds to reserve in memory.
const ON_DISK: &str = env!("CARGO_TARGET_TMPDIR");

/// Runs one scenario to its end and reads its results.
fn bench(arguments: &[&str]) -> Value {
    let output = Command::new(env!("CARGO_BIN_EXE_mq-lab"))
        .args(["bench", "--json"])
        .args(arguments)
        .env("MQ_BIN", mq_binary().expect("mq builds"))
        .stderr(Stdio::inherit())
        .output()
        .expect("it starts");
    assert!(output.status.success(), "{arguments:?}");
    serde_json::from_slice(&output.stdout).expect("one JSON document")
}

fn number(report: &Value, pointer: &str) -> f64 {
    report.pointer(pointer).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {pointer} in {report}"))
}

#[test]
fn a_suite_measures_the_floor_and_both_flush_modes_and_leaves_nothing_behind() {
    let directory = tempfile::tempdir_in(ON_DISK).expect("a directory");
    let suite = bench(&["suite", "--count", "100", "--dir", directory.path().to_str().expect("a plain path")]);
    let rows: Vec<String> = suite
        .as_array()
        .expect("rows")
        .iter()
        .map(|row| {
            assert!(number(row, "/messages") > 0.0 && number(row, "/failed") == 0.0, "{row}");
            format!("{} {}", row["against"].as_str().expect("text"), row["scenario"].as_str().expect("text"))
        })
        .collect();
    let each = |flush: &str| ["send", "send", "txn", "pull", "latency"].map(|scenario| format!("{flush} {scenario}"));
    assert_eq!(rows, [vec!["floor send".to_owned()], each("SYNC_FLUSH").into(), each("ASYNC_FLUSH").into()].concat());
    assert_eq!(directory.path().read_dir().expect("readable").count(), 0);
}

#[test]
fn security_benchmark_measures_our_broker_with_and_without_strangers() {
    let directory = tempfile::tempdir_in(ON_DISK).expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_mq-lab"))
        .args(["bench", "security", "--only", "strangers", "--runs", "1", "--seconds", "0.2", "--dir"])
        .arg(directory.path())
        .env("MQ_BIN", mq_binary().expect("mq builds"))
        .stderr(Stdio::inherit())
        .output()
        .expect("it starts");
    // The exit status says whether the goals are met, which depends on the machine. Any other failure prints no table.
    assert!(String::from_utf8_lossy(&output.stdout).contains("sends a second with strangers"));
}

#[test]
fn timers_wait_through_a_restart_and_their_cost_is_reported() {
    let directory = tempfile::tempdir_in(ON_DISK).expect("a directory");
    let dir = directory.path().to_str().expect("a plain path");
    let report = bench(&["timers", "--count", "500", "--rest", "0.1", "--dir", dir]);
    assert_eq!(number(&report, "/timers"), 500.0);
    for pointer in ["/anonymous_mib_before", "/anonymous_mib", "/anonymous_mib_after_restart", "/restart_seconds"] {
        assert!(number(&report, pointer) > 0.0, "{report}");
    }
    assert_eq!(directory.path().read_dir().expect("readable").count(), 0, "its files are gone");
}
