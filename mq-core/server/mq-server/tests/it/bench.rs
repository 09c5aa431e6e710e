//! `mq bench` against `mq up`: the reported numbers are consistent.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq_for_stderr};

/// With these options, a run sends exactly its `--count`.
const ONE_AT_A_TIME: [&str; 4] = ["--connections", "1", "--in-flight", "1"];

/// Runs one scenario to its end and returns its report.
fn bench(arguments: &[&str]) -> Value {
    let output = Command::new(env!("CARGO_BIN_EXE_mq"))
        .arg("bench")
        .args(arguments)
        .args(["--json"])
        .stderr(Stdio::inherit())
        .output()
        .expect("mq starts");
    assert!(output.status.success(), "{arguments:?}");
    serde_json::from_slice(&output.stdout).expect("one JSON document")
}

fn number(report: &Value, pointer: &str) -> f64 {
    report.pointer(pointer).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {pointer} in {report}"))
}

fn assert_no_group(mq: &MqProcess, prefix: &str) {
    let groups = AdminCli { name_server: mq.address("name server ").to_string() }.json("group list").to_string();
    assert!(!groups.contains(prefix), "{groups}");
}

#[test]
fn send_pull_and_pop_report_the_same_count() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(store.path(), &[]);
    let (addr, namesrv, pid) = (mq.broker().to_string(), mq.address("name server ").to_string(), mq.id().to_string());
    for (topic, count, batch) in [("single", 500, "1"), ("batched", 1600, "16")] {
        let count_text = count.to_string();
        let sent = bench(&[
            "send",
            "--addr",
            &addr,
            "--topic",
            topic,
            "--count",
            &count_text,
            "--connections",
            "1",
            "--in-flight",
            "1",
            "--batch",
            batch,
            "--pid",
            &pid,
        ]);
        assert_eq!((number(&sent, "/messages") as u64, number(&sent, "/failed")), (count, 0.0));
        let (p50, p99, p999) =
            (number(&sent, "/latency_ms/p50"), number(&sent, "/latency_ms/p99"), number(&sent, "/latency_ms/p999"));
        assert!(0.0 < p50 && p50 <= p99 && p99 <= p999);
        let rate = number(&sent, "/messages") / number(&sent, "/seconds");
        assert!((number(&sent, "/messages_per_second") / rate - 1.0).abs() < 1e-6);
        assert!(number(&sent, "/server/anonymous_mib") > 0.0);
        let read = bench(&["pull", "--namesrv", &namesrv, "--topic", topic]);
        assert_eq!(number(&read, "/messages") as u64, count);
        let popped = bench(&["pop", "--namesrv", &namesrv, "--topic", topic]);
        assert_eq!(number(&popped, "/messages") as u64, count);
    }
    assert_no_group(&mq, "mq-bench-pop");
}

#[test]
fn only_committed_transactions_are_pulled() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(store.path(), &[]);
    let addr = mq.broker().to_string();
    let ended = bench(&[
        "txn",
        "--addr",
        &addr,
        "--count",
        "200",
        "--warmup",
        "0",
        "--connections",
        "1",
        "--in-flight",
        "1",
        "--rollback",
        "0.25",
    ]);
    assert_eq!((number(&ended, "/messages"), number(&ended, "/failed")), (200.0, 0.0));
    assert_eq!(number(&bench(&["pull", "--addr", &addr]), "/messages"), 150.0);
}

#[test]
fn grpc_receives_as_many_messages_as_it_sent() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(store.path(), &[]);
    let addr = mq.broker().to_string();
    let sent = bench(&[&["--grpc", "send", "--addr", &addr, "--count", "70"][..], &ONE_AT_A_TIME].concat());
    assert_eq!(number(&sent, "/messages"), 70.0);
    assert_eq!(number(&bench(&["pop", "--grpc", "--addr", &addr]), "/messages"), 70.0);
    assert_no_group(&mq, "mq-bench-receive");
}

#[test]
fn only_committed_grpc_transactions_are_pulled() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(store.path(), &[]);
    let addr = mq.broker().to_string();
    let txn = ["txn", "--grpc-addr", &addr, "--addr", &addr, "--count", "20", "--rollback", "0.25"];
    assert_eq!(number(&bench(&[&txn[..], &ONE_AT_A_TIME].concat()), "/messages"), 20.0);
    assert_eq!(number(&bench(&["pull", "--addr", &addr, "--topic", "mq-bench-txn"]), "/messages"), 15.0);
}

#[test]
fn idle_consumers_and_lite_topics_report_the_server_memory() {
    let directory = tempfile::tempdir().expect("a directory");
    let conf = directory.path().join("broker.conf");
    std::fs::write(&conf, "enableLmq=true\nenableMultiDispatch=true").expect("written");
    let mq = MqProcess::up(&directory.path().join("store"), &["-c", conf.to_str().expect("a plain path")]);
    let (addr, pid) = (mq.broker().to_string(), mq.id().to_string());
    for (scenario, messages) in
        [(&["idle", "--consumers", "3", "--seconds", "0.1"][..], 0.0), (&["lite", "--lite-topics", "50"][..], 50.0)]
    {
        let report = bench(&[scenario, &["--addr", &addr, "--pid", &pid]].concat());
        assert_eq!(number(&report, "/messages"), messages, "{report}");
        assert!(number(&report, "/server/anonymous_mib") > 0.0, "{report}");
    }
}

#[test]
fn latency_counts_deliveries_at_the_requested_rate() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(store.path(), &[]);
    let addr = mq.broker().to_string();
    let report = bench(&["latency", "--addr", &addr, "--rate", "200", "--seconds", "1", "--warmup", "0.2"]);
    // The bound follows from the measured duration, so it holds on a busy machine.
    let expected = number(&report, "/seconds") * 200.0;
    assert!((1.0..=expected * 1.25 + 10.0).contains(&number(&report, "/messages")), "{report}");
    assert!(number(&report, "/latency_ms/p50") > 0.0);
}

#[test]
fn error_names_the_unreachable_server() {
    let [port] = mq_net::free_ports().expect("a free port");
    let closed = format!("127.0.0.1:{port}");
    let (succeeded, output) = run_mq_for_stderr(&["bench", "send", "--addr", &closed]);
    assert!(!succeeded && output.contains(&format!("cannot connect to {closed}")), "{output}");
}
