//! Tests of needed messages whose parts of the archive expire.

use mq_broker::tier::testing::BucketFault;

use super::*;
use crate::group::distinct_bodies;
use crate::tier::{TAIL_INTERVAL, TierEnv};

/// Frequent rounds hide expired messages at once.
const TIER_SETTINGS: &str = "cleanResourceInterval=10\nserverChannelMaxIdleTimeSeconds=0\n";
/// A day more than the archive's default.
const BEYOND_RETENTION: Duration = Duration::from_hours(31 * 24);

async fn start_with_tier(tier: &TierEnv) -> (TestBroker, Client) {
    let broker = tier.start_with(TIER_SETTINGS).await;
    let client = broker.connect().await;
    (broker, client)
}

/// Leaves all messages so far to the archive. Returns their end in the log.
async fn archive_messages(tier: &TierEnv, client: &mut Client) -> LogOffset {
    let end = status(client).await.committed_end;
    tier.remove_local_files(client).await;
    // Copying pays more easily with the parts of another file.
    tier.remove_local_files(client).await;
    end
}

/// Returns the start of the archive once it has reached `end`.
async fn wait_until_parts_expire(tier: &TierEnv, client: &mut Client, end: LogOffset) -> LogOffset {
    eventually("the expired parts are deleted", async || {
        tier.env.clock.advance(TAIL_INTERVAL);
        matching(status(client).await.start, |start| *start >= end)
    })
    .await
}

/// Lets the archive's retention pass, and waits until neither the disk nor the bucket has the present log.
async fn outlive_parts(tier: &TierEnv, client: &mut Client) {
    let end = archive_messages(tier, client).await;
    tier.env.clock.advance(BEYOND_RETENTION);
    wait_until_parts_expire(tier, client, end).await;
}

#[tokio::test]
async fn stopped_groups_get_their_messages_after_the_retention_of_the_archive() {
    let tier = TierEnv::new();
    let (_broker, mut client) = start_with_tier(&tier).await;
    send_numbers(&mut client, "T", 0..3).await;
    for name in ["pullers", "poppers"] {
        subscribe(&mut client, name, "T").await;
    }
    outlive_parts(&tier, &mut client).await;
    send_numbers(&mut client, "T", 3..6).await;
    tier.remove_local_files(&mut client).await;
    send_numbers(&mut client, "T", 6..9).await;
    assert_eq!(pull_all(&mut client, "pullers", "T").await, numbers(0..9));
    assert_eq!(pop_all(&mut client, "poppers", "T", 9).await, numbers(0..9));
}

#[tokio::test]
async fn dense_backlog_keeps_its_parts_until_it_is_finished() {
    let tier = TierEnv::new();
    let (_broker, mut client) = start_with_tier(&tier).await;
    tier.remove_local_files(&mut client).await;
    create_topic(&mut client, "T").await;
    subscribe(&mut client, "g", "T").await;
    let begin = status(&mut client).await.committed_end;
    for _ in 0..32 {
        client.send(SendBuilder::to("T").body(vec![b'x'; 8 << 10])).await;
    }
    let end = archive_messages(&tier, &mut client).await;
    tier.env.clock.advance(BEYOND_RETENTION);
    let start = wait_until_parts_expire(&tier, &mut client, LogOffset(1)).await;
    assert!(
        start < begin.plus(FILE_BYTES),
        "the backlog from {begin} on stays in the archive, which starts at {start}"
    );
    assert_eq!(pull_all(&mut client, "g", "T").await.len(), 32);
    call_ok(&mut client, commit_offset("g", "T", 0, 32)).await;
    wait_until_parts_expire(&tier, &mut client, end).await;
}

#[tokio::test]
async fn forgotten_dead_letter_does_not_keep_the_bucket() {
    let tier = TierEnv::new();
    let (_broker, mut client) = start_with_tier(&tier).await;
    add_dead_letters(&mut client, 0..1).await;
    for _ in 0..2 {
        outlive_parts(&tier, &mut client).await;
        assert_eq!(distinct_bodies(&mut client, "%DLQ%g").await, ["0"]);
    }
}

#[tokio::test]
async fn archived_retry_survives_a_start_while_the_bucket_is_down() {
    let tier = TierEnv::new();
    let (broker, mut client) = start_with_tier(&tier).await;
    call_ok(&mut client, group("g", 16)).await;
    // The group has no offset in this topic.
    send_numbers(&mut client, "%RETRY%g", 0..1).await;
    let end = archive_messages(&tier, &mut client).await;
    tier.bucket.set_fault(Some(BucketFault::Down));
    tier.env.clock.advance(BEYOND_RETENTION);
    // A round saves the clock, so that the start does not take the passed time for a jump.
    clean(&mut client).await;
    broker.stop().await.unwrap();

    let (_broker, mut client) = start_with_tier(&tier).await;
    eventually("the broker has tried the bucket", async || status(&mut client).await.error.is_some()).await;
    tier.bucket.set_fault(None);
    wait_until_parts_expire(&tier, &mut client, end).await;
    assert_eq!(distinct_bodies(&mut client, "%RETRY%g").await, ["0"]);
}

#[tokio::test]
async fn restored_broker_has_the_carried_messages() {
    let source = TierEnv::new();
    let (broker, mut client) = start_with_tier(&source).await;
    send_numbers(&mut client, "T", 0..3).await;
    subscribe(&mut client, "g", "T").await;
    outlive_parts(&source, &mut client).await;
    // The bucket gets nothing more, as if the machine were lost now.
    source.bucket.set_fault(Some(BucketFault::Down));
    broker.stop().await.unwrap();
    source.bucket.set_fault(None);

    let target = source.with_empty_disk();
    target.restore_to_end().await;
    let (_broker, mut client) = start_with_tier(&target).await;
    assert_eq!(pull_all(&mut client, "g", "T").await, numbers(0..3));
}
