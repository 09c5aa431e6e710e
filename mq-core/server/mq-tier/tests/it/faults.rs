//! Buckets that fail, at each request of an upload, an expiry and a fork.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::Clock;
use mq_tier::ArchiveRole::Leader;
use mq_tier::testing::{BucketFault, FaultyStore};

use crate::conflicts::lagging_slave;
use crate::support::*;

#[tokio::test]
async fn upload_continues_after_a_failure_at_any_request() {
    for requests in 0.. {
        let objects = FaultyStore::new();
        let mut node = Node::new(&objects);
        node.send(0..50);
        let log = node.whole_log();
        objects.set_fault(Some(BucketFault::DownAfter(requests)));
        let result = node.archive.flush().await;
        node.remove_below(node.archive.removable_until());
        objects.set_fault(None);
        if requests % 2 == 0 {
            node.restart();
        }
        node.archive.flush().await.unwrap();
        assert!(restored_log(&objects).await == log, "after {requests} requests");
        if result.is_ok() {
            break;
        }
    }
}

#[tokio::test]
async fn expiry_is_completed_after_a_failure_at_any_request() {
    for requests in 0.. {
        let objects = FaultyStore::new();
        let mut node = Node::new(&objects);
        node.send(0..50);
        node.archive_all().await;
        objects.set_fault(Some(BucketFault::DownAfter(requests)));
        let result = node.archive.expire(node.store.min_local()).await;
        objects.set_fault(None);
        assert_eq!(backup(&objects).await.verify().await.unwrap().errors, []);
        node.restart();
        node.settle(Leader).await.unwrap();
        if let Some(end) = node.archive.plan_expiry(node.clock.now(), &|_| Duration::ZERO).await.unwrap() {
            node.archive.expire(end).await.unwrap();
        }
        assert_eq!(range_of(&keys(&objects, "/log/").await[0]).start, node.store.min_local());
        if result.is_ok() {
            break;
        }
    }
}

#[tokio::test]
async fn interrupted_fork_never_shortens_a_restore() {
    for requests in 0.. {
        let objects = FaultyStore::new();
        let (mut slave, old_log) = lagging_slave(&objects).await;
        objects.set_fault(Some(BucketFault::DownAfter(requests)));
        let result = slave.archive.fork().await;
        objects.set_fault(None);
        let restored = restored_log(&objects).await;
        assert!(restored == old_log || restored == slave.whole_log(), "after {requests} requests");
        slave.restart();
        assert_eq!(slave.settle(Leader).await.is_ok(), restored != old_log);
        if result.is_ok() {
            break;
        }
    }
}

#[tokio::test]
async fn failing_bucket_keeps_local_files_and_names_itself() {
    use BucketFault::{Down, Full, PutStoredButFailed, WrongCredentials};
    for fault in [Down, Full, WrongCredentials, PutStoredButFailed] {
        let objects = FaultyStore::new();
        let node = Node::new(&objects);
        node.send(0..50);
        objects.set_fault(Some(fault));
        let error = node.archive.flush().await.unwrap_err();
        assert!(error.to_string().contains(PREFIX) && !error.is_conflict() && !error.is_damage(), "{error}");
        let status = node.archive.status();
        assert!(status.error == Some(error) && status.pending_since.is_some());
        assert_eq!(node.archive.removable_until(), LogOffset::ZERO);
        objects.set_fault(None);
        node.archive.flush().await.unwrap();
        assert!(restored_log(&objects).await == node.whole_log());
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_steps_lose_nothing() {
    let objects = FaultyStore::new();
    let node = Node::new(&objects);
    objects.set_fault(Some(BucketFault::Slow(Duration::from_millis(10))));
    for round in 0..30 {
        node.send(round * 4..round * 4 + 4);
        tokio::time::timeout(Duration::from_millis(5 + u64::from(round) * 10), node.archive.flush()).await.ok();
    }
    node.archive.flush().await.unwrap();
    assert!(restored_log(&objects).await == node.whole_log());
}

#[tokio::test(start_paused = true)]
async fn read_from_a_silent_bucket_times_out() {
    let objects = FaultyStore::new();
    let node = archived_node(&objects).await;
    objects.set_fault(Some(BucketFault::Paused));
    assert!(!node.archive.read_queue("T", QueueId(0), QueueOffset(0)).await.unwrap_err().is_damage());
    objects.set_fault(None);
    node.assert_readable().await;
}
