//! The benchmarks start their own servers, measure them and leave nothing behind.

use std::process::{Command, Stdio};

use mq_testkit::process::{mq_binary, workspace};
use mq_testkit::programs::assert_declared;

/// The benchmarks' brokers have log files of 1 GiB, which take seconds to reserve in memory.
const ON_DISK: &str = env!("CARGO_TARGET_TMPDIR");

/// Returns what a benchmark prints. It must succeed, and remove its files.
fn run_bench(line: &str) -> String {
    assert_declared("PostgreSQL");
    let directory = tempfile::tempdir_in(ON_DISK).expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_mq-benchmarks"))
        .args(line.split(' '))
        .arg("--dir")
        .arg(directory.path())
        .current_dir(workspace())
        .env("MQ_BIN", mq_binary().expect("mq builds").as_os_str())
        .stderr(Stdio::inherit())
        .output()
        .expect("it starts");
    assert!(output.status.success(), "the benchmark ended with {}", output.status);
    assert_eq!(directory.path().read_dir().expect("readable").count(), 0, "the benchmark has left files");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn commit_order_is_measured() {
    let table = run_bench("txn --only commit-order --runs 1 --seconds 2 --workers 4");
    assert_eq!(table.matches(" beside ").count(), 2, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn order_by_key_is_measured() {
    let table = run_bench("keys --runs 1 --messages 500 --waiting 2000");
    assert_eq!(table.matches(" beside ").count(), 4, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn outbox_is_measured_beside_a_polled_one() {
    let table = run_bench("txn --only outbox --runs 1 --seconds 2 --workers 4");
    assert_eq!(table.matches(" beside a polled outbox").count(), 5, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn database_cpu_is_measured_with_small_and_large_bodies() {
    let table = run_bench("txn --only throughput --runs 1 --seconds 1 --workers 4");
    let rows = table.lines().filter(|row| row.contains("database CPU"));
    let cells = rows.flat_map(|row| row.split('|').skip(2).take(2));
    let micros: Vec<f64> = cells.map(|cell| cell.trim().parse().expect(&table)).collect();
    assert!(micros.len() == 6 && micros.iter().all(|micros| *micros > 0.0), "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn relay_is_measured() {
    let table = run_bench("languages --only relay --runs 1 --seconds 1 --backlog 500 --dead-rows 1000");
    assert_eq!(table.matches("two idle relays").count(), 2, "{table}");
    assert_eq!(table.matches(" beside a fresh table").count(), 1, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn relay_is_measured_beside_many_writers() {
    let table = run_bench("languages --only relay-share --runs 1 --writer-seconds 1");
    assert_eq!(table.matches("published share").count(), 2, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn idle_relay_is_measured_with_many_topics() {
    let table = run_bench("languages --only relay-topics --topics 100 --idle-seconds 1");
    assert_eq!(table.matches(" beside 10 topics").count(), 1, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL and Python, and is slow"]
fn orders_are_measured_beside_a_job_queue() {
    let table = run_bench("orders --only python --runs 1 --count 200 --seconds 1 --keys 10 --database-delay-ms 1");
    // Each of three ways has four such rows live, four from a backlog, and one for latency.
    assert_eq!(table.matches(" beside Procrastinate").count(), 27, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn inbox_is_measured() {
    let table = run_bench("inbox --only postgres --runs 1 --seconds 1 --backlog 100000");
    assert_eq!(table.matches(" beside `on`").count(), 4, "{table}");
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn expiry_under_load_is_measured() {
    let table =
        run_bench("expiry --only rate --engine postgres --runs 1 --seconds 1 --backlog 100000 --full-rows 200000");
    assert_eq!(table.matches("rows that expire").count(), 2, "{table}");
}

#[test]
#[ignore = "needs MariaDB, and is slow"]
fn deletion_of_inbox_rows_is_measured_on_mariadb() {
    let table = run_bench("expiry --only cpu --engine mariadb --rows 5000 --backlog 250000");
    assert!(table.contains("database CPU for deleting an inbox row"), "{table}");
}
