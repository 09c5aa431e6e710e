//! The flags of `mq admin group create` that set a group's order and retry intervals.

use serde_json::{Value, json};

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq};

#[test]
fn order_and_retry_intervals_are_shown_and_stay_until_they_are_changed() {
    let directory = tempfile::tempdir().unwrap();
    let mut mq = MqProcess::up(directory.path(), &[]);
    mq.wait_until_ready();
    let cli = AdminCli { name_server: mq.address("name server").to_string() };
    for (flags, order, intervals) in [
        ("--retry-max-times 5", Value::Null, Value::Null),
        ("--order key --retry-intervals 10s,90s,5m,12h", json!("key"), json!("10s,90s,5m,12h")),
        ("--retry-max-times 3", json!("key"), json!("10s,90s,5m,12h")),
        ("--order none", json!("none"), json!("10s,90s,5m,12h")),
        ("--retry-intervals 60s", json!("none"), json!("1m")),
    ] {
        cli.json(&format!("group create packers {flags}"));
        let shown = cli.json("group show packers");
        let value =
            |key: &str| shown.as_array().unwrap().iter().find(|row| row["key"] == key).unwrap()["value"].clone();
        assert_eq!((value("order"), value("retryIntervals")), (order, intervals), "{flags}");
    }
    assert!(mq.stop().success());
}

#[test]
fn invalid_order_or_retry_intervals_are_rejected() {
    let too_many = ["1s"; 65].join(",");
    for (flag, value, expected) in [
        ("--order", "queue", "key, none"),
        ("--retry-intervals", "", "at least one interval"),
        ("--retry-intervals", "10s,,1m", "is not a duration"),
        ("--retry-intervals", "10", "is not a duration"),
        ("--retry-intervals", "10s,721m", "at most 12h, not 721m"),
        ("--retry-intervals", too_many.as_str(), "at most 64 intervals"),
    ] {
        // The arguments are read in order, so `--help` keeps a command from running that accepts the value.
        let (success, _, error) = run_mq(&["admin", "group", "create", "packers", flag, value, "--help"]);
        assert!(!success && error.contains(expected), "{flag} {value}: {error}");
    }
}
