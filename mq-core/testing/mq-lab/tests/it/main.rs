//! Tests of the whole system: the behaviour of the real programs, and the simulation of transactions under faults.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test code prints its reports")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod apache;
mod clients;
mod cluster;
mod dashboard;
mod disk_full;
mod fuzz;
mod group;
mod group_tools;
mod grpc_clients;
mod kill;
mod ledger;
mod monitoring;
mod mqadmin;
mod multi_broker;
mod mutants;
mod own_client;
mod panics;
mod power;
mod proof;
mod replay;
mod replication;
mod secured_broker;
mod tier;

/// Settings that the clients' scenarios need: short delays, and the first check of a transaction after a second.
const SHORT_TIMES: &str = "\
mappedFileSizeCommitLog=67108864
messageDelayLevel=1s 2s 3s 4s 5s 6s 7s 8s 9s 10s 20s 30s 1m 2m 3m 4m 5m 6m
transactionTimeOut=1000
transactionCheckInterval=1000
enablePropertyFilter=true
recallMessageEnable=true
";

/// The number of crashes in a crash test: `$CHECKBACK_CRASHES`, which `make proof` sets, or the usual one.
fn times(usual: u32) -> u32 {
    std::env::var("CHECKBACK_CRASHES").map_or(usual, |times| times.parse().expect("CHECKBACK_CRASHES is a number"))
}

fn replay(test: &str, seed: u64) -> String {
    format!("REPLAY: TEST_SEED={seed} cargo test -p mq-lab --test it {test} -- --include-ignored --nocapture")
}
