//! The replays, through the command that people use.

use std::process::Command;

use mq_testkit::process::shop_launcher;
use serde_json::{Value, json};

const COMPARISON: &str = include_str!("../../../docs/comparison.md");

/// Runs a replay whose claims must hold, and which must log nothing. Returns what it prints.
fn replay(arguments: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut replay = Command::new(shop_launcher("seckill-demo").unwrap());
    replay.arg("replay").args(arguments).arg("--data").arg(directory.path()).env_remove("RUST_LOG");
    let output = replay.output().unwrap();
    let cases = std::fs::read_dir(directory.path()).unwrap();
    let logs: String =
        cases.filter_map(|case| std::fs::read_to_string(case.unwrap().path().join("log")).ok()).collect();
    let [report, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success() && errors.is_empty(), "{report}\n{errors}\n{logs}");
    report.into_owned()
}

#[test]
#[ignore = "needs Redis, and is slow"]
fn no_red_packet_is_lost_when_the_master_dies_or_loses_its_disk() {
    let report: Value = serde_json::from_str(&replay(&["paid-no-red-packet", "--points", "master", "--json"])).unwrap();
    let clean = json!({"lost_minor": 0, "doubled_minor": 0, "invented_minor": 0});
    assert_eq!(report["rows"][0]["results"], json!([{"variant": "transactional", "audit": clean}]));
    let variants = ["commit_then_send", "send_in_transaction", "polled_outbox", "transactional"];
    assert_eq!(
        report["rows"][1]["results"],
        json!(variants.map(|variant| json!({"variant": variant, "audit": clean})))
    );
}

mod needs_redis {
    use super::*;

    #[test]
    #[ignore = "needs Redis"]
    fn comparison_page_shows_what_the_replay_measures() {
        let report = replay(&[
            "paid-no-red-packet",
            "--points",
            "never paid,commit and send,ASYNC_FLUSH,no replicas,acknowledgement",
        ]);
        let rows: Vec<_> = report.lines().filter(|line| line.starts_with('│') && line.contains(':')).collect();
        assert_eq!(rows.len(), 5, "{report}");
        for row in rows {
            let row = row.replace(['│', '┆'], "|").split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(COMPARISON.contains(&row), "docs/comparison.md lacks {row}");
        }
    }

    #[test]
    #[ignore = "needs Redis"]
    fn story_issues_one_red_packet_after_the_checkback() {
        let report = replay(&["paid-no-red-packet", "--points", "commit and send"]);
        let (_, mut rest) = report.split_once("never hears of it: lost 88.").expect(&report);
        for step in ["half message", "commit", "crash", "checkback", "verdict (OP record)", "red packet"] {
            let step = format!("  {step}  ");
            (_, rest) = rest.split_once(&step).unwrap_or_else(|| panic!("no{step}in its place:\n{report}"));
        }
        assert_eq!(report.matches("issues the packet").count(), 1, "{report}");
    }

    #[test]
    #[ignore = "needs Redis"]
    fn orders_of_a_lost_disk_get_their_packets_after_the_repair() {
        let report = replay(&["paid-no-red-packet", "--points", "no replicas", "--json"]);
        let report: Value = serde_json::from_str(&report).unwrap();
        let audit = |lost: i64| json!({"lost_minor": lost, "doubled_minor": 0, "invented_minor": 0});
        assert_eq!(report["rows"][0]["results"][3], json!({"variant": "transactional", "audit": audit(264)}));
        assert_eq!(report["repair"]["listed_orders"].as_array().unwrap().len(), 3);
        assert_eq!(report["repair"]["audit"], audit(0));
    }

    #[test]
    #[ignore = "needs Redis"]
    fn refund_follows_a_payment_whose_verdict_was_lost() {
        let report = replay(&["refunded-before-paid"]);
        assert!(report.lines().all(|line| line.chars().count() <= 100), "{report}");
        let (claims, steps) = report.split_once("this order, step by step").unwrap();
        assert!(claims.contains("PAID, REFUNDING, REFUNDED") && claims.contains("[88, -88]"), "{report}");
        assert!(["PAID", "REFUNDING", "REFUNDED", "committed"].iter().all(|word| steps.contains(word)), "{report}");
        assert!(steps.ends_with("┘\n"), "the steps come last: {report}");
    }
}
