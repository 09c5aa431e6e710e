//! Buckets that have another log, forks, restores and gaps.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_store::Clock;
use mq_tier::ArchiveRole::{Follower, Leader};
use mq_tier::testing::FaultyStore;
use mq_tier::{Backup, TierError};

use crate::support::*;

#[tokio::test]
async fn second_log_on_a_prefix_changes_nothing() {
    for messages in [0, 10, 200] {
        let objects = FaultyStore::new();
        archived_node(&objects).await;
        let before = keys(&objects, "").await;
        let other = Node::new(&objects);
        other.send(1000..1000 + messages);
        let error = other.archive.flush().await.unwrap_err();
        assert!(error.is_conflict() && error.to_string().contains("broker-a/000001-"), "{error}");
        assert!(other.archive.expire(LogOffset(u64::MAX)).await.unwrap_err().is_conflict());
        assert_eq!((keys(&objects, "").await, other.archive.removable_until()), (before, LogOffset::ZERO));
    }
}

#[tokio::test]
async fn overlapping_part_is_a_conflict_that_leaves_the_archive_readable() {
    let objects = FaultyStore::new();
    let node = archived_node(&objects).await;
    node.send(120..135);
    node.archive.flush().await.unwrap();
    let last = keys(&objects, "/log/").await.pop().unwrap().to_string();
    let foreign = format!("{}-00000000-1700000000000", &last[..last.len() - 23]);
    put(&objects, &foreign.into(), vec![1; 100]).await;
    assert!(node.poll(Leader).await.unwrap_err().is_conflict());
    assert_eq!(node.archive.removable_until(), LogOffset::ZERO);
    node.assert_readable().await;
    node.archive.fork().await.unwrap();
    assert_eq!(backup(&objects).await.verify().await.unwrap().errors, []);
}

#[tokio::test]
async fn emptied_bucket_is_a_conflict_until_a_fork() {
    let objects = FaultyStore::new();
    let mut node = archived_node(&objects).await;
    let empty = FaultyStore::new();
    node.restart_on(bucket(&empty));
    assert!(node.settle(Leader).await.unwrap_err().is_conflict());
    assert!(node.archive.queue_bounds("T", QueueId(0)).is_err());
    node.archive.fork().await.unwrap();
    node.archive.flush().await.unwrap();
    assert_eq!(backup(&empty).await.range(), node.store.min_local()..node.store.end());
}

/// Returns a slave that lacks the newest messages of the bucket, and the master's log.
pub(crate) async fn lagging_slave(objects: &Arc<FaultyStore>) -> (Node, Vec<u8>) {
    let master = Node::new(&objects.share());
    master.send(0..60);
    let slave = Node::new(objects);
    slave.copy(&master, master.store.end());
    master.send(60..100);
    master.archive.flush().await.expect("the bucket works");
    slave.settle(Follower).await.expect("a follower may be behind");
    (slave, master.whole_log())
}

#[tokio::test]
async fn promoted_slave_that_lacks_messages_continues_only_by_a_fork() {
    let objects = FaultyStore::new();
    let (slave, old_log) = lagging_slave(&objects).await;
    let old = slave.archive.status().branch;
    assert!(slave.settle(Leader).await.unwrap_err().is_conflict());
    slave.send(1000..1100);
    assert!(slave.poll(Leader).await.unwrap_err().is_conflict());
    slave.archive.fork().await.unwrap();
    let log = slave.whole_log();
    slave.archive_all().await;
    slave.assert_readable().await;
    assert!(restored_log(&objects).await == log);
    let old = Backup::open(bucket(&objects), old.as_deref()).await.unwrap();
    assert!(download(&old, old.range()).await.unwrap() == old_log);
}

#[tokio::test]
async fn follower_adopts_the_fork_of_its_master() {
    let objects = FaultyStore::new();
    let (master, _) = lagging_slave(&objects).await;
    let follower = Node::new(&objects);
    follower.copy(&master, master.store.end());
    follower.settle(Follower).await.unwrap();
    master.send(1000..1050);
    master.archive.fork().await.unwrap();
    follower.copy(&master, master.store.end());
    follower.poll(Follower).await.unwrap();
    assert_eq!(follower.archive.status().branch, master.archive.status().branch);
}

#[tokio::test]
async fn abandoned_objects_go_after_their_time() {
    let objects = FaultyStore::new();
    let (slave, _) = lagging_slave(&objects).await;
    slave.archive.fork().await.unwrap();
    let before = keys(&objects, "").await;
    slave.archive.delete_abandoned(slave.clock.now()).await.unwrap();
    assert_eq!(keys(&objects, "").await, before);
    slave.archive.delete_abandoned(slave.clock.now().plus(Duration::from_secs(1))).await.unwrap();
    let report = backup(&objects).await.verify().await.unwrap();
    assert_eq!(keys(&objects, "").await.len() as u64, report.parts + report.tails + 1);
    assert!(restored_log(&objects).await == slave.whole_log());
}

#[tokio::test]
async fn restored_log_forks_when_it_first_leads() {
    for messages in [72, 80, 120] {
        let objects = FaultyStore::new();
        let old = archived_node(&objects).await;
        let backup = backup(&objects).await;
        let end = backup.end_at(UnixMillis(START.0 + messages)).await.unwrap();
        let from = LogOffset(end.0 - end.0 % SEGMENT_BYTES);
        let mut node = Node::new(&objects);
        node.receive(from, download(&backup, from..end).await.unwrap().into());
        backup.mark_restored(&*node.backend, end).unwrap();
        node.restart();
        node.settle(Leader).await.unwrap();
        assert_eq!(crate::support::backup(&objects).await.range().end, end);
        node.clock.advance(Duration::from_secs(1));
        node.send(1000..1060);
        node.archive_all().await;
        node.assert_readable().await;
        assert_ne!(node.archive.status().branch, old.archive.status().branch);
        assert!(old.poll(Leader).await.unwrap_err().is_conflict());
    }
}

#[tokio::test]
async fn restored_slave_removes_files_once_its_master_continues_the_branch() {
    let objects = FaultyStore::new();
    let master = archived_node(&objects).await;
    let backup = backup(&objects).await;
    let log = master.store.min_local()..backup.range().end;
    let mut slave = Node::new(&objects);
    slave.receive(log.start, download(&backup, log.clone()).await.unwrap().into());
    backup.mark_restored(&*slave.backend, log.end).unwrap();
    slave.restart();
    slave.settle(Follower).await.unwrap();
    assert_eq!(slave.archive.removable_until(), LogOffset::ZERO);
    master.send(120..200);
    master.archive.flush().await.unwrap();
    slave.copy(&master, master.store.end());
    slave.poll(Follower).await.unwrap();
    assert!(slave.archive.removable_until() > log.end);
}

#[tokio::test]
async fn restored_log_does_not_fork_on_another_prefix() {
    let objects = FaultyStore::new();
    archived_node(&objects).await;
    let mut node = Node::new(&FaultyStore::new());
    backup(&objects).await.mark_restored(&*node.backend, LogOffset::ZERO).unwrap();
    node.restart();
    assert!(node.settle(Leader).await.unwrap_err().is_conflict());
}

#[tokio::test]
async fn files_removed_before_their_upload_make_a_counted_gap() {
    let objects = FaultyStore::new();
    let node = archived_node(&objects).await;
    let gap = node.archive.status().parts_end..LogOffset(6 * SEGMENT_BYTES);
    node.send(120..260);
    node.remove_below(gap.end);
    node.archive.flush().await.unwrap();
    assert_eq!(node.archive.status().gaps, 1);
    let offsets = node.offsets("T", 0, 0).await.unwrap();
    assert_eq!(offsets.windows(2).filter(|pair| pair[1] != pair[0] + 1).count(), 1);
    assert_eq!(node.archive.read_at(gap.start).await, Ok(None));
    let backup = backup(&objects).await;
    assert_eq!(backup.contiguous_start(node.store.end()), gap.end);
    assert_eq!(backup.contiguous_start(gap.start), LogOffset::ZERO);
    assert!(matches!(download(&backup, backup.range()).await, Err(TierError::Gap { .. })));
    let report = backup.verify().await.unwrap();
    assert_eq!((report.gaps, report.errors), (vec![gap], vec![]));
}

#[tokio::test]
async fn successor_continues_an_expected_branch_that_ends_before_its_files() {
    let objects = FaultyStore::new();
    let master = Node::new(&objects);
    master.send(0..20);
    master.archive.flush().await.unwrap();
    master.send(20..120);
    let successor = Node::new(&objects);
    successor.copy(&master, master.store.end());
    successor.remove_below(LogOffset(2 * SEGMENT_BYTES));
    assert!(successor.settle(Leader).await.unwrap_err().is_conflict(), "no object proves the branch");
    successor.archive.expect_branch(master.archive.known_branch().as_deref());
    successor.archive.flush().await.unwrap();
    assert_eq!(backup(&objects).await.range(), LogOffset::ZERO..successor.store.end());
    assert_eq!(successor.archive.status().gaps, 1);
}

#[tokio::test]
async fn bucket_without_the_expected_branch_is_a_conflict_until_a_fork() {
    let master = archived_node(&FaultyStore::new()).await;
    let node = Node::new(&FaultyStore::new());
    node.copy(&master, master.store.end());
    node.settle(Follower).await.unwrap();
    node.archive.expect_branch(master.archive.known_branch().as_deref());
    assert!(node.archive.queue_bounds("T", QueueId(0)).is_err(), "no reader skips the archive");
    assert!(node.settle(Leader).await.unwrap_err().is_conflict());
    assert!(node.archive.is_wrong_bucket());
    node.archive.fork().await.unwrap();
    assert!(!node.archive.is_wrong_bucket());
}
