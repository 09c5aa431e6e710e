//! Tests of the whole system: the behaviour of the real programs, and the simulation of transactions under faults.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test code prints its reports")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod cluster;
mod disk_full;
mod fuzz;
mod group;
mod kill;
mod ledger;
mod monitoring;
mod multi_broker;
mod mutants;
mod own_client;
mod panics;
mod power;
mod proof;
mod replay;
mod tier;

/// The number of crashes in a crash test: `$CHECKBACK_CRASHES`, which `make proof` sets, or the usual one.
fn times(usual: u32) -> u32 {
    std::env::var("CHECKBACK_CRASHES").map_or(usual, |times| times.parse().expect("CHECKBACK_CRASHES is a number"))
}

fn replay(test: &str, seed: u64) -> String {
    format!("REPLAY: TEST_SEED={seed} cargo test -p mq-lab --test it {test} -- --include-ignored --nocapture")
}
