//! What reaches the bucket, and what a restore gets back.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::{self, Message};
use mq_protocol::sys_flag;
use mq_store::Clock;
use mq_tier::ArchiveRole::{Follower, Leader};
use mq_tier::testing::{BucketFault, FaultyStore};
use mq_tier::{Archive, Backup, Bucket, BucketLocation, EncryptionKeys};

use crate::support::*;

#[tokio::test]
async fn backup_equals_the_log_byte_for_byte() {
    for seed in 0..10 {
        let mut random = fastrand::Rng::with_seed(seed);
        let objects = FaultyStore::new();
        let node = Node::new(&objects);
        for n in 0..100 {
            let count = random.i32(1..4);
            let record = |index| Message {
                flag: if index == 0 { count - 1 } else { 0 },
                sys_flag: if random.u8(..10) == 0 { sys_flag::TRANSACTION_ROLLBACK } else { 0 },
                ..message(["A", "B"][random.usize(..2)], random.u32(..3), &n.to_string(), noise(random.usize(..900)))
            };
            node.append((0..count).map(record).collect());
            if random.u8(..8) == 0 {
                node.poll(Leader).await.unwrap();
            }
        }
        node.archive.flush().await.unwrap();
        assert!(restored_log(&objects).await == node.whole_log(), "seed {seed}");
        let report = backup(&objects).await.verify().await.unwrap();
        assert_eq!((report.errors, report.records), (vec![], node.store.scan(LogOffset::ZERO).count() as u64));
    }
}

#[tokio::test]
async fn archive_continues_in_the_next_folder() {
    let objects = FaultyStore::new();
    let mut node = Node::new(&objects);
    let start = LogOffset((64 << 30) - SEGMENT_BYTES);
    let mut first = Vec::new();
    message("T", 0, "k", "x").encode(&mut first).unwrap();
    record::stamp(&mut first, QueueOffset::ZERO, start, START);
    node.receive(start, first.into());
    node.send(0..120);
    let log = node.log(start..node.store.end());
    node.archive_all().await;
    node.restart();
    node.settle(Leader).await.unwrap();
    node.assert_readable().await;
    assert!(!keys(&objects, "/log/000001/").await.is_empty() && restored_log(&objects).await == log);
    node.archive.expire(start.plus(2 * SEGMENT_BYTES)).await.unwrap();
    assert_eq!(range_of(&keys(&objects, "/log/").await[0]).start, start.plus(2 * SEGMENT_BYTES));
}

#[tokio::test]
async fn directory_serves_as_a_bucket() {
    let directory = tempfile::tempdir().unwrap();
    let location = BucketLocation::Directory(directory.path().join("tier"));
    let bucket = Bucket::open(&location, PREFIX, EncryptionKeys::default()).unwrap();
    let node = Node::with(bucket.clone(), SEGMENT_BYTES, 4096);
    node.send(0..50);
    let log = node.whole_log();
    node.archive_all().await;
    node.assert_readable().await;
    let backup = Backup::open(bucket, None).await.unwrap();
    assert!(download(&backup, backup.range()).await.unwrap() == log);
}

#[cfg(feature = "s3")]
#[tokio::test]
async fn unreachable_server_is_an_error_without_the_secret() {
    let location = BucketLocation::S3 {
        endpoint: Some("http://127.0.0.1:1".into()),
        bucket: "archive".into(),
        region: "us-east-1".into(),
        access_key: Some("user".into()),
        secret_key: Some("hunter2".into()),
    };
    let bucket = Bucket::open(&location, PREFIX, EncryptionKeys::default()).unwrap();
    let text = format!("{location:?} {}", Backup::open(bucket, None).await.err().unwrap());
    assert!(text.contains("s3://archive/cluster/broker-a/branches") && !text.contains("hunter2"), "{text}");
}

#[tokio::test]
async fn part_never_ends_within_a_group() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    let group = || (0..7).rev().map(|flag| Message { flag, ..message("T", 0, "k", noise(100)) }).collect();
    let ends: Vec<_> = (0..12).map(|_| node.append(group())).collect();
    node.settle(Leader).await.unwrap();
    let parts = keys(&objects, "/log/").await;
    assert!(parts.len() > 3);
    assert!(parts.iter().map(|key| range_of(key).end).all(|end| ends.contains(&end) || end.0 % SEGMENT_BYTES == 0));
}

#[tokio::test]
async fn record_larger_than_a_part_is_archived() {
    let objects = FaultyStore::new();
    let node = Node::with(bucket(&objects), 4 << 20, 2048);
    node.append(vec![message("T", 0, "k", vec![7; 1_200_000])]);
    node.archive.flush().await.unwrap();
    assert_eq!(node.offsets("T", 0, 0).await.unwrap(), [0]);
}

#[tokio::test]
async fn part_ends_before_a_record_an_hour_later() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    node.send(0..2);
    let end = node.store.end();
    node.settle(Leader).await.unwrap();
    node.clock.advance(Duration::from_secs(3600));
    node.send(2..3);
    node.settle(Leader).await.unwrap();
    assert_eq!(node.archive.status().parts_end, end);
}

#[tokio::test]
async fn nothing_is_requested_until_a_tail_is_due() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    node.send(0..1);
    node.settle(Leader).await.unwrap();
    let requests = objects.requests();
    node.send(1..2);
    node.settle(Leader).await.unwrap();
    assert_eq!((objects.requests(), node.archive.status().pending_since), (requests, Some(node.clock.now())));
    node.poll(Leader).await.unwrap();
    let status = node.archive.status();
    assert_eq!((status.uploaded_end, status.pending_since), (node.store.end(), None));
    assert!(Archive::is_pinned(&*node.backend).unwrap());
}

#[tokio::test]
async fn tails_are_deleted_once_parts_cover_them() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    for n in 0..30 {
        node.send(n..n + 1);
        node.poll(Leader).await.unwrap();
    }
    let parts_end = node.archive.status().parts_end;
    assert!(parts_end > LogOffset::ZERO);
    assert!(keys(&objects, "/tail/").await.iter().all(|key| range_of(key).end > parts_end));
}

#[tokio::test]
async fn uncommitted_bytes_are_not_uploaded() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    node.send(0..20);
    let committed = node.whole_log();
    node.store.set_committed(node.store.end());
    node.send(20..60);
    node.archive.flush().await.unwrap();
    assert!(restored_log(&objects).await == committed);
}

#[tokio::test]
async fn segment_stays_until_an_object_lies_beyond_it() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    while node.store.end().0 < SEGMENT_BYTES {
        node.send(0..1);
    }
    node.settle(Leader).await.unwrap();
    assert_eq!(node.archive.status().parts_end.0, SEGMENT_BYTES);
    assert!(node.archive.removable_until().0 < SEGMENT_BYTES);
    node.poll(Leader).await.unwrap();
    assert_eq!(node.archive.removable_until().0, SEGMENT_BYTES);
}

#[tokio::test]
async fn new_replica_reads_what_it_never_had() {
    let objects = FaultyStore::new();
    let master = archived_node(&objects).await;
    let replica = Node::new(&objects);
    replica.copy(&master, master.store.end());
    assert!(replica.archive.queue_bounds("T", QueueId(0)).is_err());
    replica.settle(Follower).await.unwrap();
    assert_eq!(replica.archive.bucket().stats().puts, 0);
    replica.assert_readable().await;
    replica.send(120..200);
    replica.archive_all().await;
    replica.assert_readable().await;
    assert_eq!(replica.archive.status().branch, master.archive.status().branch);
}

#[tokio::test]
async fn deposed_master_does_no_harm_at_any_request() {
    for requests in 0..24 {
        let objects = FaultyStore::new();
        let deposed = Node::new(&objects);
        deposed.send(0..50);
        objects.set_fault(Some(BucketFault::DownAfter(requests)));
        deposed.archive.flush().await.ok();
        objects.set_fault(None);
        let successor = Node::new(&objects.share());
        successor.copy(&deposed, deposed.store.end());
        successor.send(50..100);
        let log = successor.whole_log();
        successor.archive_all().await;
        deposed.archive.flush().await.ok();
        successor.poll(Leader).await.unwrap();
        successor.assert_readable().await;
        assert!(restored_log(&objects).await == log, "after {requests} requests");
    }
}

#[tokio::test]
async fn restore_to_a_time_ends_behind_the_last_record_of_that_time() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    let mut ends = vec![(START, LogOffset::ZERO)];
    for n in 0..85 {
        node.send(n..n + 1);
        ends.push((node.clock.now(), node.store.end()));
        if n % 7 == 0 {
            node.archive.flush().await.unwrap();
        }
    }
    let backup = backup(&objects).await;
    for (time, end) in ends {
        assert_eq!(backup.end_at(time).await.unwrap(), end);
    }
}

#[test]
fn calls_can_move_between_threads() {
    fn is_send(_: impl Send) {}
    let archive = Node::new(&FaultyStore::new()).archive;
    is_send((
        archive.sync(Leader),
        archive.read_queue("T", QueueId(0), QueueOffset::ZERO),
        archive.read_at(LogOffset::ZERO),
    ));
    is_send(archive.query("T", "k", mq_store::QueryKeyKind::Any, ALWAYS, LogOffset::ZERO, 1));
    is_send((archive.plan_expiry(START, &|_| Duration::ZERO), archive.expire(LogOffset::ZERO)));
    is_send(async { Backup::open(archive.bucket().clone(), None).await?.verify().await });
}

#[tokio::test]
#[ignore = "needs 2 GiB of memory"]
async fn file_that_has_ended_early_is_archived_in_a_small_object() {
    let objects = FaultyStore::new();
    let node = Node::with(bucket(&objects), 600 << 20, 32 << 20);
    node.send(0..2);
    node.store.begin_next_file(&message("T", 0, "next", "x")).unwrap();
    node.store.flush().unwrap();
    node.archive.flush().await.unwrap();
    let parts = keys(&objects, "/log/").await;
    assert_eq!(range_of(&parts[0]), LogOffset::ZERO..LogOffset(600 << 20));
    assert!(get(&objects, &parts[0]).await.len() < 4096);
    let report = backup(&objects).await.verify().await.unwrap();
    assert_eq!((report.errors, report.records), (vec![], 3));
}
