//! Held keys, retries and waiting messages outlast crashes, failovers and the retention.

use std::sync::Arc;

use mq_broker::BrokerConfig;
use mq_protocol::dead_letter::DeadLetterFilter;
use mq_store::backend::{CrashBackend, CrashMode};
use mq_test_support::case_seed;

use super::*;
use crate::dead_letters::resend;
use crate::group::Group;
use crate::needed::{outlive_files, start_on};
use crate::tier::TierEnv;

/// Leaves `a0` a dead letter with 99 messages behind it, `b0` waiting for its retry, `c0` in flight, and `d0` finished.
async fn hold_keys(member: &Member) {
    member.send("a0 b0 c0 d0").await;
    let firsts = member.expect(&["a0", "b0", "c0", "d0"]).await;
    member.give_up(&firsts[0]).await;
    member.fail(&firsts[1]).await;
    member.ack(&firsts[3..]).await;
    member.send(&backlog('a', 1..100).join(" ")).await;
    member.send("b1 c1 d1").await;
    member.ack(&member.expect(&["d1"]).await).await;
}

/// The waits of `b0` and `c0` must be over.
async fn assert_keys_continue(member: &Member, client: &mut Client) {
    let mut finished = member.finish(4).await;
    finished.sort_by_key(|body| body.starts_with('c'));
    assert_eq!(finished, ["b0", "b1", "c0", "c1"]);
    resend(client, DeadLetterFilter::default()).await;
    assert_eq!(member.finish(100).await, backlog('a', 0..100));
}

#[tokio::test]
async fn keys_stay_held_after_a_crash() {
    let (env, broker, member, _client) = start().await;
    hold_keys(&member).await;
    drop(member);
    broker.abandon().await;
    env.wait_unlocked().await;
    let broker = env.start().await;
    let member = Member::connect(&broker.node).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    env.clock.advance(INVISIBLE);
    assert_keys_continue(&member, &mut broker.connect().await).await;
}

#[tokio::test]
async fn keys_stay_held_at_the_next_master() {
    let mut group = Group::start_stable("slaveTimeout=120000\n").await;
    let old = group.in_sync(3).await;
    let member = Member::set_up(group.node(old)).await;
    member.send("a0 b0").await;
    let firsts = member.expect(&["a0", "b0"]).await;
    member.give_up(&firsts[0]).await;
    member.send(&backlog('a', 1..100).join(" ")).await;
    member.send("b1 x1").await;
    member.ack(&member.expect(&["x1"]).await).await;
    drop(member);
    group.kill(old).await;

    let new = group.master_where(|master| master != old).await;
    let member = Member::connect(group.node(new)).await;
    member.send("x2").await;
    member.ack(&member.expect(&["x2"]).await).await;
    member.ack(&firsts[1..]).await;
    assert_eq!(member.finish(1).await, ["b1"]);
    resend(&mut group.connect(new).await, DeadLetterFilter::default()).await;
    assert_eq!(member.finish(100).await, backlog('a', 0..100));
}

#[tokio::test]
async fn unfinished_messages_outlive_their_files_and_a_restart() {
    let env = BrokerEnv::new();
    let (broker, mut client) = start_on(&env).await;
    hold_keys(&Member::set_up(&broker.node).await).await;
    for _ in 0..2 {
        outlive_files(&mut client, &env.clock).await;
    }
    broker.stop().await.unwrap();
    let (broker, mut client) = start_on(&env).await;
    assert_keys_continue(&Member::connect(&broker.node).await, &mut client).await;
}

#[tokio::test]
async fn unfinished_messages_are_delivered_from_the_archive() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    hold_keys(&Member::set_up(&broker.node).await).await;
    crate::tier::archive_all(&mut client, &tier.env.clock).await;
    broker.stop().await.unwrap();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    // A read before the archive is listed is repeated after some seconds, which never pass on this clock.
    assert_eq!(crate::tier::read::min_offset(&mut client).await, 0);
    tier.env.clock.advance(INVISIBLE);
    assert_keys_continue(&Member::connect(&broker.node).await, &mut client).await;
}

#[tokio::test]
async fn power_cut_keeps_the_waiting_copies_and_their_record_or_neither() {
    let small_files = |config: &mut BrokerConfig| {
        assert_eq!(config.apply("mappedFileSizeCommitLog=262144\nmessageIndexEnable=false").unwrap(), []);
    };
    let disk = CrashBackend::new();
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let broker = env.start_with(small_files).await;
    let member = Member::set_up(&broker.node).await;
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    member.send(&backlog('a', 1..150).join(" ")).await;
    broker.stop().await.unwrap();

    let without_syncs = |config: &mut BrokerConfig| {
        small_files(config);
        assert_eq!(config.apply("flushDiskType=ASYNC_FLUSH\nflushIntervalCommitLog=10000").unwrap(), []);
    };
    let broker = env.start_with(without_syncs).await;
    assert_eq!(bodies(&Member::connect(&broker.node).await.receive().await), NOTHING);
    let crashed: Vec<_> = (0..12).map(case_seed).map(|seed| (seed, disk.crash(CrashMode::Torn, seed))).collect();
    broker.abandon().await;
    env.wait_unlocked().await;

    env.clock.advance(FIRST_RETRY);
    // This file is on the real disk, which all crashes share.
    let offsets_file = env.directory.path().join("config/consumerOffset.json");
    let saved_offsets = std::fs::read(&offsets_file).unwrap();
    for (seed, disk) in crashed {
        std::fs::write(&offsets_file, &saved_offsets).unwrap();
        let env = BrokerEnv { backend: Arc::new(disk), ..env.clone() };
        let broker = env.start_with(small_files).await;
        let member = Member::connect(&broker.node).await;
        assert_eq!(member.finish(150).await, backlog('a', 0..150), "seed {seed}");
        assert_eq!(bodies(&member.receive().await), NOTHING, "seed {seed}");
        drop(member);
        broker.abandon().await;
        env.wait_unlocked().await;
    }
}

#[tokio::test]
async fn other_keys_pass_a_long_backlog_on_a_full_disk() {
    let (_disk, _env, broker, mut client) = crate::full_disk::start_with("cleanResourceInterval=86400000").await;
    let member = Member::set_up(&broker.node).await;
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    member.send(&backlog('a', 1..70).join(" ")).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    member.send(&backlog('a', 70..170).join(" ")).await;
    member.send("b1").await;
    crate::full_disk::fill(&mut client).await;
    member.expect(&["b1"]).await;
}
