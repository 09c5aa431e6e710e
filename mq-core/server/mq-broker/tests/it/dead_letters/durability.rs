//! The states survive restarts, crashes and failovers, and those of an older store are imported once.

use std::sync::Arc;

use mq_broker::BrokerConfig;
use mq_protocol::topic::TOOLS_GROUP;
use mq_store::backend::{CrashBackend, CrashMode};
use mq_test_support::case_seed;

use super::*;
use crate::group::Group;
use crate::harness::commit_offset;
use crate::tier::TierEnv;
use crate::topics_and_groups::delete;

async fn restart(env: &BrokerEnv, broker: TestBroker) -> (TestBroker, Client) {
    broker.stop().await.unwrap();
    let broker = env.start().await;
    let client = broker.connect().await;
    (broker, client)
}

/// So many changes make the broker append all states again, and a start reads only from there.
#[tokio::test]
async fn states_survive_a_restart_after_many_single_changes() {
    const CHANGES: u64 = 1100;
    let (env, broker, mut client) = start().await;
    add_letters(&mut client, CHANGES + 2).await;
    resend(&mut client, at([1])).await;
    for offset in 2..CHANGES + 2 {
        dismiss(&mut client, at([offset])).await;
    }
    let (_broker, mut client) = restart(&env, broker).await;
    let mut expected = vec![Open, Resent];
    expected.resize(CHANGES as usize + 2, Dismissed);
    assert_eq!(states(&mut client).await, expected);
}

#[tokio::test]
async fn states_survive_an_immediate_failover() {
    let mut group = Group::start_stable("").await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    prepare(&mut client).await;
    add_letters(&mut client, 3).await;
    resend(&mut client, at([2])).await;
    dismiss(&mut client, at([1])).await;
    group.kill(master).await;
    let mut client = group.connect(group.master_where(|machine| machine != master).await).await;
    assert_eq!(states(&mut client).await, [Open, Dismissed, Resent]);
    resend(&mut client, all_open()).await;
    assert_eq!(retried_bodies(&mut client).await, ["m2", "m0"]);
}

#[tokio::test]
async fn crash_keeps_the_copies_and_their_state_or_neither() {
    const LETTERS: u64 = 20;
    let small_files = |config: &mut BrokerConfig| {
        assert_eq!(config.apply("mappedFileSizeCommitLog=262144\nmessageIndexEnable=false").unwrap(), []);
    };
    let disk = CrashBackend::new();
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let broker = env.start_with(small_files).await;
    let mut client = broker.connect().await;
    prepare(&mut client).await;
    add_letters(&mut client, LETTERS).await;
    broker.stop().await.unwrap();

    let without_syncs = |config: &mut BrokerConfig| {
        small_files(config);
        assert_eq!(config.apply("flushDiskType=ASYNC_FLUSH\nflushIntervalCommitLog=10000").unwrap(), []);
    };
    let broker = env.start_with(without_syncs).await;
    assert_eq!(resend(&mut broker.connect().await, all_open()).await, LETTERS);
    let crashed: Vec<_> = (0..32).map(case_seed).map(|seed| (seed, disk.crash(CrashMode::Torn, seed))).collect();
    broker.stop().await.unwrap();

    for (seed, disk) in crashed {
        let env = BrokerEnv { backend: Arc::new(disk), ..env.clone() };
        let broker = env.start_with(small_files).await;
        let mut client = broker.connect().await;
        resend(&mut client, all_open()).await;
        assert_eq!(client.max_offset(RETRIES, 0).await, LETTERS, "seed {seed}");
        broker.stop().await.unwrap();
    }
}

#[tokio::test]
async fn offset_and_copies_of_older_tools_are_imported_once() {
    let (env, broker, mut client) = start().await;
    let copy_of = |id: &str| {
        let mut copy = letter(id);
        copy.header.reconsume_times = Some(0);
        copy
    };
    add_letters(&mut client, 4).await;
    for id in ["m0", "m3"] {
        client.send(copy_of(id)).await;
    }
    client.send(copy_of("m2").body("another message")).await;
    // This copy has failed again.
    client.send(letter("m3")).await;
    call_ok(&mut client, commit_offset(TOOLS_GROUP, DEAD_LETTERS, 0, 2)).await;
    let imported = [Resent, Dismissed, Open, Resent, Open];
    let (broker, mut client) = restart(&env, broker).await;
    assert_eq!(states(&mut client).await, imported);

    client.send(copy_of("m2")).await;
    call_ok(&mut client, commit_offset(TOOLS_GROUP, DEAD_LETTERS, 0, 5)).await;
    let (_broker, mut client) = restart(&env, broker).await;
    assert_eq!(states(&mut client).await, imported);
}

#[tokio::test]
async fn archived_dead_letters_are_resent_and_dismissed_with_their_topic() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    prepare(&mut client).await;
    add_letters(&mut client, 2).await;
    client.send(letter("u").property(name::RETRY_TOPIC, "U")).await;
    tier.remove_local_files(&mut client).await;
    assert_eq!(resend(&mut client, at([1])).await, 1);
    call_ok(&mut client, delete("U")).await;
    assert_eq!(states(&mut client).await, [Open, Resent]);
    assert_eq!(crate::retention::summary(&mut client, "g").await.open_dead_letters, 1);
    assert_eq!(retried_bodies(&mut client).await, ["m1"]);
}

#[tokio::test]
async fn damaged_dead_letter_keeps_nobody_from_the_others_and_can_be_dismissed() {
    let (env, _broker, mut client) = start().await;
    client.send(letter("before")).await;
    client.send(letter("between").body("a damaged body")).await;
    client.send(letter("behind")).await;
    env.damage_log(b"a damaged body");
    assert_eq!(resend(&mut client, all_open()).await, 2);
    assert_eq!(retried_bodies(&mut client).await, ["before", "behind"]);

    let request = Command::request(request::SUMMARIZE_DEAD_LETTERS).with_body(to_json(&selection(&all_open(), None)));
    let summary: mq_protocol::dead_letter::DeadLetterErrorSummary =
        from_json("summary", &call_ok(&mut client, request).await.body).unwrap();
    assert_eq!(summary.errors.iter().map(|error| error.count).sum::<u64>(), 1);
    assert_eq!(dismiss_all(&mut client).await, 1);
}
