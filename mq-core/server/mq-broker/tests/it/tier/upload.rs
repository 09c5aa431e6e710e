//! Tests of uploads, of the retention of local files and of objects, and of the settings that the tier rejects.

use std::sync::Arc;

use mq_broker::tier::testing::BucketFault;
use mq_broker::{BrokerConfig, Node, NodeOptions};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::ids::LogOffset;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_store::backend::{Backend, CrashBackend};
use mq_test_support::{eventually, matching};

use super::{SMALL_FILES, TAIL_INTERVAL, TierEnv, assert_archive_keeps_90_days, fill_files, status, use_bucket};
use crate::group::call_ok;
use crate::harness::{BrokerEnv, Client, SendBuilder, end};
use crate::retention::{HOUR, clean, metric};
use crate::topics_and_groups::create;
use crate::users::{add_offline, create_user};

/// Returns why a broker does not start on this disk.
fn start_error(env: &BrokerEnv, adjust: impl FnOnce(&mut BrokerConfig)) -> String {
    let mut config = BrokerConfig { store_root: env.directory.path().to_owned(), ..BrokerConfig::default() };
    config.apply(SMALL_FILES).unwrap();
    adjust(&mut config);
    let options = NodeOptions { config, backend: Some(env.backend.clone()), clock: env.clock.clone() };
    Node::open(options).map(drop).unwrap_err().to_string()
}

/// Asks for the deletion of files until the response says that the oldest one stays for this reason.
async fn wait_until_kept_because(client: &mut Client, reason: &str) {
    eventually("the oldest file is kept", async || {
        let response = call_ok(client, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        matching(response.remark.unwrap().to_string(), |remark| remark.contains(reason))
    })
    .await;
}

#[tokio::test]
async fn file_stays_whatever_its_age_until_the_bucket_is_back() {
    let tier = TierEnv::new();
    tier.bucket.set_fault(Some(BucketFault::Down));
    let broker = tier.start_with("fileReservedTime=1").await;
    let mut client = broker.connect().await;
    fill_files(&mut client, 2).await;
    tier.env.clock.advance(2 * HOUR);
    wait_until_kept_because(&mut client, "not archived yet").await;
    let failed =
        eventually("the error is reported", async || matching(status(&mut client).await, |now| now.error.is_some()))
            .await;
    assert_eq!((failed.local_start, failed.is_conflict), (LogOffset::ZERO, false));
    assert!(metric(&broker, "checkback_tier_request_failures") > 0);
    assert!(metric(&broker, "checkback_tier_pending_bytes") > 0);

    tier.bucket.set_fault(None);
    assert_eq!(tier.remove_local_files(&mut client).await.start, LogOffset::ZERO);
}

#[tokio::test]
async fn archived_file_stays_for_the_local_retention() {
    let tier = TierEnv::new();
    let broker = tier.start_with("tieredStoreLocalReservedTime=3600").await;
    let mut client = broker.connect().await;
    fill_files(&mut client, 3).await;
    tier.wait_uploaded(&mut client).await;
    assert_eq!(clean(&mut client).await, 0);
    tier.env.clock.advance(HOUR);
    eventually("a file is deleted", async || clean(&mut client).await > 0).await;
}

#[tokio::test]
async fn archived_file_stays_while_the_sender_of_a_half_message_has_time() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    let half = client.send(SendBuilder::to("T").half("key")).await;
    fill_files(&mut client, 3).await;
    wait_until_kept_because(&mut client, "half messages").await;
    call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    tier.remove_local_files(&mut client).await;
}

#[tokio::test]
async fn full_disk_names_the_bucket_that_keeps_its_files() {
    let disk = CrashBackend::new();
    let tier = TierEnv { env: BrokerEnv::on(Arc::new(disk.clone())), ..TierEnv::new() };
    tier.bucket.set_fault(Some(BucketFault::Down));
    let broker = tier.start_with("minFreeDiskBytes=262144\nmessageIndexEnable=false").await;
    disk.set_capacity(disk.usage().unwrap().used_bytes + (512 << 10));
    let mut client = broker.connect().await;
    let send = SendBuilder::to("Fill").body(vec![7; 8 << 10]).command();
    let rejected = loop {
        let sent = client.call(send.clone()).await;
        if sent.code != response::SUCCESS {
            break sent;
        }
    };
    let remark = rejected.remark.unwrap();
    assert!(remark.contains(&format!("until it is archived in {}", status(&mut client).await.bucket)), "{remark}");
}

#[tokio::test]
async fn clean_stop_uploads_the_end_of_the_log() {
    let tier = TierEnv::new();
    let broker = tier.start_with("tieredStoreGroupCommitTimeout=3600000\nflushDiskType=ASYNC_FLUSH").await;
    broker.connect().await.send(SendBuilder::to("T")).await;
    let stopped = broker.broker.clone();
    broker.stop().await.unwrap();
    let status = stopped.tier_status();
    assert!(status.committed_end > LogOffset::ZERO);
    assert_eq!(status.uploaded_end, status.committed_end);
}

#[tokio::test]
async fn paused_bucket_blocks_neither_sends_nor_a_stop() {
    let tier = TierEnv::new();
    tier.bucket.set_fault(Some(BucketFault::Paused));
    let broker = tier.start().await;
    fill_files(&mut broker.connect().await, 2).await;
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn objects_expire_after_the_longest_retention_of_their_topics() {
    let tier = TierEnv::new();
    let broker = tier.start_with("tieredStoreFileReservedTime=1").await;
    let mut client = broker.connect().await;
    let first_kept = tier.remove_local_files(&mut client).await.committed_end;
    call_ok(&mut client, create("Long", 1, 6, "+reserve.time=3")).await;
    client.send(SendBuilder::to("Long")).await;
    let long_end = status(&mut client).await.committed_end;
    tier.remove_local_files(&mut client).await;

    tier.env.clock.advance(2 * HOUR);
    let mut start_after = async |offset: LogOffset| {
        eventually("objects expire", async || matching(status(&mut client).await.start, |start| *start > offset)).await
    };
    // The part with the message of `Long` begins less than one file before it.
    assert!(start_after(LogOffset(first_kept.0 - (64 << 10))).await < long_end);
    tier.env.clock.advance(2 * HOUR);
    start_after(LogOffset(long_end.0 - 1)).await;
}

#[tokio::test]
async fn archive_keeps_messages_for_a_file_retention_that_is_longer_than_its_default() {
    let tier = TierEnv::new();
    let broker = tier.start_with("fileReservedTime=2160\nserverChannelMaxIdleTimeSeconds=0").await;
    assert_archive_keeps_90_days(&mut broker.connect().await, &tier.env.clock).await;
}

#[tokio::test]
async fn fork_ends_the_conflict_of_a_new_store_on_a_used_prefix() {
    let former = TierEnv::new();
    let broker = former.start().await;
    fill_files(&mut broker.connect().await, 1).await;
    broker.stop().await.unwrap();

    let tier = TierEnv { env: BrokerEnv::new(), ..former };
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("Other")).await;
    eventually("the conflict is reported", async || {
        tier.env.clock.advance(TAIL_INTERVAL);
        matching(status(&mut client).await, |now| now.is_conflict)
    })
    .await;
    assert_eq!(metric(&broker, "checkback_tier_conflict"), 1);
    call_ok(&mut client, Command::request(request::FORK_TIER_BRANCH)).await;
    assert!(!tier.remove_local_files(&mut client).await.is_conflict);
    let audit = std::fs::read_to_string(tier.env.directory.path().join("checkback/audit.jsonl")).unwrap();
    assert!(audit.contains("fork archive"), "{audit}");
}

#[tokio::test]
async fn users_need_a_key_file_while_the_tier_is_on() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let rejected = broker.connect().await.call(create_user("alice")).await;
    assert!(rejected.remark.unwrap().contains("tieredStoreEncryptionKeyFile"));
    broker.stop().await.unwrap();

    let tier = TierEnv::new();
    add_offline(tier.env.directory.path(), "alice");
    let error = start_error(&tier.env, |config| use_bucket(config, &tier.bucket));
    assert!(error.contains("tieredStoreEncryptionKeyFile"), "{error}");
    let key_file = tier.env.directory.path().join("tier.key");
    std::fs::write(&key_file, "5a".repeat(32)).unwrap();
    tier.env.wait_unlocked().await;
    let broker = tier.start_with(&format!("tieredStoreEncryptionKeyFile={}", key_file.display())).await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    assert!(tier.wait_uploaded(&mut client).await.is_encrypted);
}

#[tokio::test]
async fn store_with_an_archive_starts_without_it_only_when_that_is_explicit() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    tier.remove_local_files(&mut broker.connect().await).await;
    broker.stop().await.unwrap();
    let error = start_error(&tier.env, |_| {});
    assert!(error.contains("tieredStorageLevel=DISABLE"), "{error}");
    tier.env.wait_unlocked().await;
    assert!(!tier.start_with("tieredStorageLevel=DISABLE").await.broker.tier_status().enabled);
}

#[test]
fn credentials_of_the_bucket_are_never_shown() {
    let mut config = BrokerConfig::default();
    config.apply("objectStoreSecretKey=hidden-secret\nobjectStoreBucket=b\nobjectStoreAccessKey=hidden-id").unwrap();
    assert!(config.tier.is_enabled());
    assert!(!format!("{config:?} {:?}", config.values()).contains("hidden-"));
}

#[test]
fn incomplete_or_ambiguous_location_is_rejected() {
    for (settings, expected) in [
        ("objectStoreBucket=b\ntieredStoreFilePath=/archive", "remove one"),
        ("objectStoreEndpoint=https://s3.example", "name the bucket"),
        ("objectStoreBucket=b\nobjectStoreAccessKey=id", "set both"),
    ] {
        let mut config = BrokerConfig::default();
        config.apply(settings).unwrap();
        let error = config.check(u64::MAX).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
