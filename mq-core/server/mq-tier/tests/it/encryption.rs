//! Secrets reach the bucket only encrypted.

use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_tier::testing::FaultyStore;
use mq_tier::{Backup, Bucket, EncryptionKeys, TierError};

use crate::support::*;

/// Its text does not repeat, so compression leaves it as it is.
const SECRET: &str = "secret Zq8xW3vB9nK1";

fn encrypted(objects: &Arc<FaultyStore>, digits: &[&str]) -> Bucket {
    let text: String = digits.iter().map(|digit| digit.repeat(64) + "\n").collect();
    Bucket::with_store(objects.clone(), PREFIX, EncryptionKeys::parse(&text).expect("the keys are valid"))
}

async fn has_secret(objects: &FaultyStore) -> bool {
    let mut all = Vec::new();
    for key in keys(objects, "").await {
        all.extend(get(objects, &key).await);
    }
    all.windows(8).any(|window| window == b"Zq8xW3vB")
}

#[tokio::test]
async fn secret_stops_the_upload_until_there_is_a_key() {
    for later_messages in [0, 40] {
        let objects = FaultyStore::new();
        let mut node = Node::new(&objects);
        node.send(0..20);
        let at = node.store.end();
        node.append(vec![control(SECRET)]);
        node.send(20..20 + later_messages);
        assert_eq!(node.archive.flush().await, Err(TierError::Secret { at }));
        assert!(backup(&objects).await.range().end <= at);
        node.restart_on(encrypted(&objects, &["a"]));
        node.archive.flush().await.unwrap();
        assert!(!has_secret(&objects).await);
        let backup = Backup::open(encrypted(&objects, &["a"]), None).await.unwrap();
        assert!(download(&backup, backup.range()).await.unwrap() == node.whole_log());
    }
}

#[tokio::test]
async fn every_object_is_encrypted() {
    let objects = FaultyStore::new();
    let node = Node::with(encrypted(&objects, &["a"]), SEGMENT_BYTES, 2048);
    node.send(0..50);
    node.archive_all().await;
    node.archive.expire(LogOffset(4000)).await.unwrap();
    for key in keys(&objects, "").await {
        assert_eq!(get(&objects, &key).await[0], 1, "{key}");
    }
    for bucket in [bucket(&objects), encrypted(&objects, &["b"])] {
        assert!(matches!(Backup::open(bucket, None).await, Err(TierError::UnknownKey { .. })));
    }
}

#[tokio::test]
async fn older_key_still_decrypts() {
    let objects = FaultyStore::new();
    let mut node = Node::with(encrypted(&objects, &["a"]), SEGMENT_BYTES, 2048);
    node.send(0..50);
    node.archive_all().await;
    node.restart_on(encrypted(&objects, &["b", "a"]));
    node.send(50..120);
    node.archive_all().await;
    node.assert_readable().await;
}

#[test]
fn invalid_key_is_rejected_without_being_shown() {
    for text in ["", "abcdef", &"g".repeat(64)] {
        let error = EncryptionKeys::parse(text).unwrap_err().to_string();
        assert!(error.contains("64 hex digits") && !error.contains("abcdef"), "{error}");
    }
}
