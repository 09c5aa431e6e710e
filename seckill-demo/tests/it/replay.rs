//! The replays, through the command that people use.

use std::process::Command;

use mq_testkit::process::shop_launcher;
use serde_json::{Value, json};

/// Runs a replay and returns its report. A failure shows the log of `case`.
fn run_replay(arguments: &[&str], case: &str) -> Value {
    let program = shop_launcher("seckill-demo").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut replay = Command::new(program);
    replay.arg("replay").args(arguments).args(["--json", "--data"]).arg(directory.path());
    let output = replay.output().unwrap();
    let log = std::fs::read_to_string(directory.path().join(case).join("log")).unwrap_or_default();
    let [report, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{report}\n{errors}\n{log}");
    serde_json::from_str(&report).unwrap()
}

/// Replays one crash point, and returns its row of the report.
fn replay(point: &str) -> Value {
    run_replay(&["paid-no-red-packet", "--points", point], "00-transactional")["rows"][0].take()
}

#[test]
fn only_the_naive_shop_loses_a_red_packet_when_the_producer_dies_between_commit_and_send() {
    let row = replay("between commit and send");
    assert_eq!([&row["naive"]["paid"], &row["naive"]["packets"]], [3, 2], "{row}");
    assert_eq!([&row["transactional"]["paid"], &row["transactional"]["packets"]], [3, 3], "{row}");
}

#[test]
fn no_red_packet_is_lost_when_the_master_dies_between_half_message_and_commit() {
    let row = replay("master");
    assert_eq!(row["point"], "between half message and commit");
    assert_eq!([&row["transactional"]["paid"], &row["transactional"]["packets"]], [3, 3], "{row}");
}

#[test]
fn refund_overtakes_a_crashed_payment_only_without_an_order_key() {
    let expected = json!({
        "unordered": { "committed": ["paid", "refunded"], "consumed": ["refunded", "paid"] },
        "ordered": { "committed": ["paid", "refunded"], "consumed": ["paid", "refunded"] },
    });
    assert_eq!(run_replay(&["refunded-before-paid"], "ordered"), expected);
}
