//! Which parts expire, and what readers see afterwards.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::Clock;
use mq_tier::ArchiveRole::Follower;
use mq_tier::testing::FaultyStore;

use crate::support::*;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn part_stays_until_its_longest_retention_is_over() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    node.append(vec![message("early", 0, "k", "x")]);
    node.send(0..40);
    let kept = node.append(vec![message("long", 0, "k", "x")]);
    node.send(40..120);
    node.archive_all().await;
    let retention = |topic: &str| if topic == "long" { 9 * HOUR } else { HOUR };
    assert_eq!(node.archive.plan_expiry(node.clock.now(), &retention).await, Ok(None));
    let later = node.clock.now().plus(2 * HOUR);
    let end = node.archive.plan_expiry(later, &retention).await.unwrap().unwrap();
    node.archive.expire(end).await.unwrap();
    let oldest = range_of(&keys(&objects, "/log/").await[0]);
    assert!(oldest.start == end && end < kept && kept <= oldest.end);
    assert_eq!(node.archive.plan_expiry(later, &retention).await, Ok(None));
    assert_eq!(node.archive.queue_bounds("early", QueueId(0)), Ok(None));
    let min = node.archive.queue_bounds("T", QueueId(0)).unwrap().unwrap().min;
    assert!(min.0 > 0 && node.offsets("T", 0, 0).await.unwrap()[0] == min.0);
    assert_eq!((node.archive.status().start, backup(&objects).await.range().start), (end, end));
}

#[tokio::test]
async fn missing_part_stays_for_the_longest_retention_of_all_topics() {
    let objects = FaultyStore::new();
    let mut node = Node::new(&objects);
    node.append(vec![message("long", 0, "k", "x")]);
    node.send(0..120);
    node.archive_all().await;
    delete(&objects, &keys(&objects, "/log/").await[0]).await;
    node.restart();
    node.settle(Follower).await.unwrap();
    let retention = |topic: &str| if topic == "long" { 9 * HOUR } else { HOUR };
    assert_eq!(node.archive.plan_expiry(node.clock.now().plus(2 * HOUR), &retention).await, Ok(None));
    assert!(node.archive.plan_expiry(node.clock.now().plus(10 * HOUR), &retention).await.unwrap().is_some());
}

#[tokio::test]
async fn local_log_never_expires() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    node.send(0..75);
    node.archive_all().await;
    node.archive.expire(LogOffset(u64::MAX)).await.unwrap();
    assert_eq!(node.archive.queue_bounds("T", QueueId(0)), Ok(None));
    let from = node.store.min_local();
    node.send(75..120);
    node.archive.flush().await.unwrap();
    assert!(restored_log(&objects).await == node.log(from..node.store.end()));
    assert_eq!(node.offsets("T", 0, 0).await.unwrap()[0], node.store.queue_bounds("T", QueueId(0)).min.0);
}

#[tokio::test]
async fn follower_does_not_take_an_expiry_for_damage() {
    let objects = FaultyStore::new();
    let master = archived_node(&objects).await;
    let follower = Node::new(&objects);
    follower.copy(&master, master.store.end());
    follower.settle(Follower).await.unwrap();
    master.archive.expire(LogOffset(SEGMENT_BYTES)).await.unwrap();
    assert!(!follower.archive.read_queue("T", QueueId(0), QueueOffset(0)).await.unwrap_err().is_damage());
    follower.settle(Follower).await.unwrap();
    assert_eq!(follower.offsets("T", 0, 0).await, master.offsets("T", 0, 0).await);
}
