//! Reads of archived records, and what they cost.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_store::QueryKeyKind::{Any, Unique};
use mq_store::TimeWindow;
use mq_tier::ArchiveRole::{Follower, Leader};
use mq_tier::testing::{BucketFault, FaultyStore};

use crate::support::*;

const END: LogOffset = LogOffset(u64::MAX);

#[tokio::test]
async fn every_record_is_found_by_offset_time_place_and_key() {
    let node = Node::new(&FaultyStore::new());
    for n in 0..150 {
        let topic = if n % 40 == 7 { "sparse" } else { "T" };
        node.append(vec![message(topic, n % 3, &format!("k{n}"), noise(100))]);
    }
    let records: Vec<StoredMessage> = node.store.scan(LogOffset::ZERO).map(Result::unwrap).collect();
    node.archive_all().await;
    let archive = &node.archive;
    for (n, record) in records.iter().take_while(|record| record.log_offset < node.store.min_local()).enumerate() {
        let topic = &record.message.topic;
        let queue = record.message.queue_id;
        let read = archive.read_queue(topic, queue, record.queue_offset).await.unwrap().remove(0);
        assert_eq!(&StoredMessage::decode(&read.bytes).unwrap(), record);
        assert_eq!(archive.offset_by_time(topic, queue, record.store_timestamp).await, Ok(Some(record.queue_offset)));
        assert_eq!(archive.read_at(record.log_offset).await, Ok(Some(read.clone())));
        assert_eq!(archive.read_at(record.log_offset.plus(1)).await, Ok(None));
        assert_eq!(archive.query(topic, &format!("k{n}"), Unique, ALWAYS, END, 9).await, Ok(vec![]));
        assert_eq!(archive.query(topic, &format!("k{n}"), Any, ALWAYS, END, 9).await, Ok(vec![read]));
    }
    assert_eq!(archive.offset_by_time("T", QueueId(0), UnixMillis(i64::MAX)).await, Ok(None));
    assert_eq!(archive.queue_bounds("unknown", QueueId(0)), Ok(None));
}

#[tokio::test]
async fn query_returns_the_newest_matches_within_its_limits() {
    let node = archived_node(&FaultyStore::new()).await;
    let time = |n: i64| UnixMillis(START.0 + 1 + n);
    let numbers = async |window, below, max| -> Vec<i64> {
        let found = node.archive.query("T", "all", Any, window, below, max).await.unwrap();
        found.iter().map(|record| record.store_timestamp.0 - time(0).0).collect()
    };
    assert_eq!(numbers(TimeWindow { from: time(5), to: time(44) }, END, 99).await, Vec::from_iter(5..45));
    assert_eq!(numbers(TimeWindow { from: time(5), to: time(44) }, END, 20).await, Vec::from_iter(25..45));
    let below = node.archive.read_queue("T", QueueId(0), QueueOffset(7)).await.unwrap()[0].log_offset;
    assert_eq!(numbers(ALWAYS, below, 3).await, [11, 12, 13]);
}

#[tokio::test]
async fn queue_ends_before_a_time_count_only_older_records() {
    let node = archived_node(&FaultyStore::new()).await;
    assert_eq!(node.archive.queue_ends_before(START).await, Ok(vec![]));
    let ends = node.archive.queue_ends_before(UnixMillis(START.0 + 50)).await.unwrap();
    assert!((40..50).contains(&ends.iter().map(|(_, _, end)| end.0).sum::<u64>()), "{ends:?}");
}

#[tokio::test]
async fn deleted_topic_stays_hidden_when_it_is_used_again() {
    let node = Node::new(&FaultyStore::new());
    node.send(0..30);
    node.append(vec![control("delete T")]);
    node.append(vec![message("other", 0, "k", noise(3000))]);
    node.archive_all().await;
    assert_eq!(node.archive.queue_bounds("T", QueueId(1)), Ok(None));
    node.send(30..90);
    node.archive_all().await;
    assert_eq!(node.offsets("T", 1, 0).await.unwrap()[0], 15);
    assert_eq!(node.archive.query("T", "k29", Any, ALWAYS, END, 9).await, Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn one_queue_of_64_is_read_ahead_without_the_others() {
    let objects = FaultyStore::new();
    let mut node = Node::with(bucket(&objects), 32 << 20, 1 << 20);
    for _ in 0..64 {
        node.append((0..64).map(|queue| message("T", queue, "k", noise(4000))).collect());
    }
    node.archive.flush().await.unwrap();
    node.restart();
    node.settle(Leader).await.unwrap();
    let before = node.archive.bucket().stats();
    let latency = Duration::from_millis(30);
    objects.set_fault(Some(BucketFault::Slow(latency)));
    let began = tokio::time::Instant::now();
    let bytes =
        node.offsets("T", 5, 0).await.unwrap().len() as u64 * message("T", 0, "k", noise(4000)).record_bytes() as u64;
    let after = node.archive.bucket().stats();
    assert!(
        bytes > 240_000 && (after.downloaded_bytes - before.downloaded_bytes) * 10 <= bytes * 12,
        "{after:?} {bytes}"
    );
    // The clock is paused, so this counts the requests that were waited for one after the other.
    assert!(began.elapsed() <= latency * 10, "{:?} for {} requests", began.elapsed(), after.gets - before.gets);
}

#[tokio::test]
async fn key_among_many_parts_needs_few_requests_once_footers_are_cached() {
    let objects = FaultyStore::new();
    let master = Node::with(bucket(&objects), SEGMENT_BYTES, 1);
    master.send(0..200);
    master.archive_all().await;
    let mut node = Node::new(&objects);
    node.copy(&master, master.store.end());
    node.settle(Follower).await.unwrap();
    assert_eq!(node.archive.query("T", "k3", Any, ALWAYS, END, 9).await.unwrap().len(), 1);
    node.restart();
    node.settle(Follower).await.unwrap();
    let before = objects.requests();
    assert_eq!(node.archive.query("T", "k77", Any, ALWAYS, END, 9).await.unwrap().len(), 1);
    assert_eq!(objects.requests() - before, 2);
}

#[tokio::test]
async fn tiny_queues_share_blocks() {
    let objects = FaultyStore::new();
    let node = Node::with(bucket(&objects), 1 << 20, 100_000);
    node.append((0..1000).map(|queue| message("T", queue, "k", "x")).collect());
    node.archive.flush().await.unwrap();
    let before = objects.requests();
    for queue in 0..800 {
        assert_eq!(node.offsets("T", queue, 0).await.unwrap(), [0]);
    }
    assert!(objects.requests() - before <= 4);
}
