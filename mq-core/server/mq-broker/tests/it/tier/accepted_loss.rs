//! A group that has accepted a loss uses log offsets again, which its archive already has.

use mq_broker::tier::testing::FaultyStore;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_test_support::{eventually, matching};

use super::{SMALL_FILES, TAIL_INTERVAL, fill_files, status};
use crate::group::{Group, call_ok, distinct_bodies};
use crate::harness::{Client, SendBuilder};

/// Sends a message to topic `T`, and fills two files behind it.
async fn send_and_fill(client: &mut Client, body: &'static str) {
    call_ok(client, SendBuilder::to("T").body(body).command()).await;
    fill_files(client, 2).await;
}

#[tokio::test]
async fn group_archives_again_after_a_fork_when_it_has_accepted_a_loss() {
    let bucket = FaultyStore::new();
    let mut group = Group::prepare(1, SMALL_FILES).await;
    (0..3).for_each(|machine| group.use_bucket(machine, &bucket));
    group.bootstrap().await;
    let master = group.in_sync(3).await;
    let behind = (master + 1) % 3;
    let others = [(master + 2) % 3, master];
    let mut client = group.connect(master).await;
    send_and_fill(&mut client, "kept").await;
    let kept_end = status(&mut client).await.committed_end;
    eventually("the replica has the log", async || {
        status(&mut group.connect(behind).await).await.committed_end >= kept_end
    })
    .await;
    group.kill(behind).await;
    group.in_sync(2).await;
    send_and_fill(&mut client, "lost").await;
    let before = eventually("the log is uploaded", async || {
        matching(status(&mut client).await, |now| now.uploaded_end >= now.committed_end)
    })
    .await;

    for machine in others {
        group.kill(machine).await;
        group.wipe(machine);
    }
    group.power_on(behind);
    group.accept_loss(behind).await;
    others.into_iter().for_each(|machine| group.power_on(machine));
    group.in_sync(3).await;
    group.transfer(behind).await;
    let mut client = group.connect(behind).await;
    send_and_fill(&mut client, "new").await;
    let conflict =
        eventually("the conflict is reported", async || matching(status(&mut client).await, |now| now.is_conflict))
            .await;
    assert!(conflict.error.as_ref().is_some_and(|error| error.contains("mq tier fork")), "{conflict:?}");
    call_ok(&mut client, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
    assert_eq!(status(&mut client).await.local_start, conflict.local_start, "a conflict keeps all files");

    call_ok(&mut client, Command::request(request::FORK_TIER_BRANCH)).await;
    fill_files(&mut client, 2).await;
    for machine in 0..3 {
        let mut operator = group.connect(machine).await;
        let after = eventually("the replica follows the new branch, and deletes its files", async || {
            group.machines[machine].clock.advance(TAIL_INTERVAL);
            group.clean_logs().await;
            matching(status(&mut operator).await, |now| now.local_start >= conflict.committed_end)
        })
        .await;
        assert_ne!(after.branch, before.branch);
        group.transfer(machine).await;
        assert_eq!(distinct_bodies(&mut operator, "T").await, ["kept", "new"]);
    }
}
