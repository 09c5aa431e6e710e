//! The soak on replica groups with users, TLS and the tier, while one group is added and another is removed.

use std::process::{Command, Stdio};

use anyhow::Result;
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::process::shop_launcher;
use mq_testkit::scaling::{self, BROKER_A, BROKER_B, BROKER_C};
use mq_testkit::security::TestSecurity;
use shop_platform::events::ORDER_EVENTS;

/// A broker has to store this many events between two steps.
const EVENTS: u64 = 20;
/// The drain waits for the half messages and the retries that killed services leave.
const SHORT_TIMES: [&str; 3] = [
    "transactionCheckInterval=2000",
    "transactionCheckMax=1000",
    "messageDelayLevel=1s 2s 3s 4s 5s 6s 7s 8s 9s 10s 11s 12s 13s 14s 15s 16s 17s 18s",
];

#[test]
#[ignore = "needs Redis, MariaDB and SeaweedFS, and is slow"]
fn invariants_hold_while_a_group_is_replaced() {
    let mut options = scaling::production_options(2);
    options.settings.extend(SHORT_TIMES.map(String::from));
    let mut cluster = MultiBrokerCluster::start(options).unwrap();

    let mut command = Command::new(shop_launcher("shop-lab").unwrap());
    command.args(["soak", "--until-eof", "--name-server", &cluster.name_server().to_string()]);
    if let Ok(seed) = std::env::var("TEST_SEED") {
        command.args(["--seed", &seed]);
    }
    // The launcher creates the topics, which a normal user may not do.
    command.envs(cluster.security().unwrap().user_environment(TestSecurity::ADMIN));
    // The drain needs a moment without open half messages, and each crash leaves some open until this deadline.
    command.env("TRANSACTION_DEADLINE_MS", "5000");
    let mut soak = command.env("RUST_LOG", "warn").stdin(Stdio::piped()).spawn().unwrap();

    let replaced = replace_first_group(&mut cluster);
    if replaced.is_err() {
        soak.kill().unwrap();
    }
    // Waiting closes the standard input, which ends the load.
    let status = soak.wait().unwrap();
    replaced.unwrap();
    assert!(status.success(), "the soak has ended with {status}");
}

fn replace_first_group(cluster: &mut MultiBrokerCluster) -> Result<()> {
    for name in [BROKER_A, BROKER_B] {
        scaling::wait_for_messages(cluster, name, ORDER_EVENTS, EVENTS)?;
        scaling::fail_over(cluster, name)?;
    }
    scaling::add(cluster, BROKER_C)?;
    scaling::wait_for_messages(cluster, BROKER_C, ORDER_EVENTS, EVENTS)?;
    scaling::remove_under_kills(cluster, BROKER_A, BROKER_C)?;
    for name in [BROKER_B, BROKER_C] {
        scaling::wait_for_messages(cluster, name, ORDER_EVENTS, EVENTS)?;
        scaling::wait_for_archive(cluster, name)?;
    }
    Ok(())
}
