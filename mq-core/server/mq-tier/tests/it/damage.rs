//! Objects that are missing, truncated or altered.

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_store::QueryKeyKind;
use mq_tier::ArchiveRole::Leader;
use mq_tier::object_store::path::Path;
use mq_tier::testing::FaultyStore;

use crate::support::*;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Truncated,
    Altered,
}

async fn damage(objects: &FaultyStore, key: &Path, damage: Damage) {
    let mut bytes = get(objects, key).await;
    match damage {
        Damage::Missing => return delete(objects, key).await,
        Damage::Truncated => bytes.truncate(bytes.len() / 2),
        Damage::Altered => bytes[30] ^= 1,
    }
    put(objects, key, bytes).await;
}

#[tokio::test]
async fn damaged_part_fails_only_the_reads_of_its_records() {
    for kind in [Damage::Missing, Damage::Truncated, Damage::Altered] {
        for (index, restarts) in [(0, true), (3, false), (5, true), (6, true)] {
            let objects = FaultyStore::new();
            let mut node = archived_node(&objects).await;
            let key = keys(&objects, "/log/").await.remove(index);
            let intact = get(&objects, &key).await;
            damage(&objects, &key, kind).await;
            if restarts {
                node.restart();
                node.settle(Leader).await.unwrap();
            }
            let mut failed = 0;
            for offset in (0..50).map(QueueOffset) {
                match node.archive.read_queue("T", QueueId(0), offset).await {
                    Ok(records) => assert_eq!(records[0].queue_offset, offset, "{kind:?} {index}"),
                    Err(error) => {
                        assert!(
                            error.is_damage() && error.to_string().contains(&key.filename().unwrap()[..20]),
                            "{error}"
                        );
                        failed += 1;
                    }
                }
            }
            assert!((1..=5).contains(&failed), "{kind:?} {index}: {failed}");
            assert_eq!(node.archive.status().damaged_reads, failed);
            assert!(node.archive.read_at(range_of(&key).start).await.unwrap_err().is_damage());
            let found = node.archive.query("T", "all", QueryKeyKind::Any, ALWAYS, LogOffset(u64::MAX), 999).await;
            assert!(found.unwrap_err().is_damage());
            let backup = backup(&objects).await;
            assert!(download(&backup, backup.range()).await.unwrap_err().is_damage());
            let report = backup.verify().await.unwrap();
            assert!(report.errors.len() == 1 && report.records > 100, "{report:?}");
            put(&objects, &key, intact).await;
            node.assert_readable().await;
        }
    }
}

#[tokio::test]
async fn every_altered_byte_is_found() {
    let objects = FaultyStore::new();
    let node = Node::with(bucket(&objects), SEGMENT_BYTES, 300);
    node.send(0..3);
    node.archive.flush().await.unwrap();
    let backup = backup(&objects).await;
    for key in keys(&objects, "/000001-").await.iter().filter(|key| !key.as_ref().contains("branches")) {
        let intact = get(&objects, key).await;
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 0x80;
            put(&objects, key, bytes).await;
            assert!(download(&backup, backup.range()).await.unwrap_err().is_damage(), "{key} at {at}");
        }
        put(&objects, key, intact).await;
    }
}

#[tokio::test]
async fn lost_part_whose_log_is_local_is_uploaded_again() {
    for kind in [Damage::Missing, Damage::Truncated] {
        for index in [0, 3, 7] {
            let objects = FaultyStore::new();
            let node = Node::new(&objects);
            node.send(0..75);
            node.archive.flush().await.unwrap();
            damage(&objects, &keys(&objects, "/log/").await[index], kind).await;
            node.poll(Leader).await.unwrap();
            assert!(restored_log(&objects).await == node.whole_log(), "{kind:?} {index}");
        }
    }
}

#[tokio::test]
async fn lost_newest_part_is_a_gap_only_after_a_fork() {
    let objects = FaultyStore::new();
    let mut node = Node::new(&objects);
    node.send(0..75);
    node.archive_all().await;
    let key = keys(&objects, "/log/").await.pop().unwrap();
    assert_eq!(range_of(&key).end, node.store.min_local());
    delete(&objects, &key).await;
    node.restart();
    let error = node.settle(Leader).await.unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("mq tier fork"), "{error}");
    assert!(node.archive.queue_bounds("T", QueueId(0)).is_err());
    let before = backup(&objects).await;
    node.archive.fork().await.unwrap();
    assert_eq!(backup(&objects).await.older_branch(), Some(before.branch()));
    assert_eq!(backup(&objects).await.verify().await.unwrap().gaps, [range_of(&key)]);
}

#[tokio::test]
async fn restore_reaches_the_last_object_before_damage() {
    let objects = FaultyStore::new();
    archived_node(&objects).await;
    let parts = keys(&objects, "/log/").await;
    delete(&objects, &parts[2]).await;
    let time: UnixMillis = parts[1].as_ref().rsplit('-').next().unwrap().parse().unwrap();
    let backup = backup(&objects).await;
    assert_eq!(backup.end_at(time).await, Ok(range_of(&parts[1]).end));
    assert!(backup.end_at(UnixMillis(time.0 + 2)).await.unwrap_err().is_damage());
}

#[tokio::test]
async fn verification_skips_the_empty_folders_before_a_stray_object() {
    let objects = FaultyStore::new();
    archived_node(&objects).await;
    let folder: u64 = 200_000_000;
    let start = folder * (64 << 30);
    let name = format!("{start:020}-{:020}-00000000-{:013}", start + 100, START.0);
    let key = format!("{PREFIX}/{}/log/{folder}/{name}", backup(&objects).await.branch());
    put(&objects, &Path::from(key), vec![0; 100]).await;
    let report = backup(&objects).await.verify().await.unwrap();
    assert!(report.records > 100 && report.errors.iter().any(|error| error.to_string().contains(&name)), "{report:?}");
}
