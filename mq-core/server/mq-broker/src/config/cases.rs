//! Tests `cases.txt`, which lists the effect of lines in `broker.conf` for every setting.
//!
//! `BLESS=1 cargo test -p mq-broker lines_of_broker_conf` rewrites the file's right-hand sides; read the difference.

use std::fmt::Write;

use mq_test_support::assert_golden_text;

use super::BrokerConfig;

const CASES: &str = include_str!("cases.txt");

fn outcome(line: &str) -> String {
    let mut config = BrokerConfig { store_root: "/store".into(), ..BrokerConfig::default() };
    let key = line.split('=').next().expect("a split has a first part");
    match config.apply(line) {
        Ok(_) => config.values().remove(key).unwrap_or_else(|| "not set".into()),
        Err(error) => error.to_string(),
    }
}

#[test]
fn lines_of_broker_conf_match_their_golden_outcomes() {
    let mut filled = String::new();
    for line in CASES.lines() {
        match line.split_once(" =>") {
            Some((left, _)) => writeln!(filled, "{}", format!("{left} => {}", outcome(left)).trim_end()),
            None => writeln!(filled, "{line}"),
        }
        .expect("a string takes it");
    }
    assert_golden_text("src/config/cases.txt", &filled);
}
