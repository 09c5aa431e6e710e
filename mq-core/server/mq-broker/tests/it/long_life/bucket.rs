//! The bucket of a shard, and what a fault does to its objects.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use mq_broker::tier::object_store::path::Path;
use mq_broker::tier::object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use mq_broker::tier::testing::{BucketFault, FaultyStore};
use mq_broker::tier::{Backup, Bucket, EncryptionKeys, TierError};
use mq_protocol::ids::LogOffset;
use mq_test_support::{eventually, matching};

use super::plan::ObjectDamage;

const PREFIX: &str = "DefaultCluster/broker-a";

/// Each machine has a view of the same objects, with its own faults.
#[derive(Clone)]
pub(super) struct SharedBucket {
    views: [Arc<FaultyStore>; 3],
}

/// An operator's copy of an intact object.
pub(super) struct ObjectCopy {
    pub(super) key: Path,
    bytes: Bytes,
}

impl SharedBucket {
    pub(super) fn new() -> Self {
        let first = FaultyStore::new();
        Self { views: [first.share(), first.share(), first] }
    }

    pub(super) fn view(&self, machine: usize) -> &Arc<FaultyStore> {
        &self.views[machine]
    }

    pub(super) fn set_fault(&self, fault: Option<BucketFault>) {
        self.views.iter().for_each(|view| view.set_fault(fault));
    }

    /// Returns a machine that has this fault, and then lifts the faults of the others.
    pub(super) fn confine(&self, fault: BucketFault) -> Option<usize> {
        let machine = self.views.iter().position(|view| view.fault() == Some(fault))?;
        (0..self.views.len()).filter(|other| *other != machine).for_each(|other| self.views[other].set_fault(None));
        Some(machine)
    }

    /// Returns the key of the part that has this byte of the log.
    pub(super) async fn part_at(&self, at: LogOffset) -> Option<Path> {
        let objects: Vec<ObjectMeta> = self.views[0].objects().list(None).try_collect().await.unwrap();
        let has_byte = |key: &Path| {
            let mut bounds = key.filename().unwrap().split('-').map(|bound| bound.parse::<u64>().unwrap());
            key.to_string().contains("/log/") && (bounds.next().unwrap()..bounds.next().unwrap()).contains(&at.0)
        };
        objects.into_iter().map(|object| object.location).find(has_byte)
    }

    pub(super) async fn damage(&self, key: Path, damage: ObjectDamage) -> ObjectCopy {
        let objects = self.views[0].objects();
        let bytes = objects.get(&key).await.unwrap().bytes().await.unwrap();
        let half = bytes.len() / 2;
        match damage {
            ObjectDamage::Missing => objects.delete(&key).await.unwrap(),
            ObjectDamage::Truncated => _ = objects.put(&key, bytes.slice(..half).into()).await.unwrap(),
            ObjectDamage::Altered => {
                // The blocks of messages come first, so the footer usually stays readable.
                let mut altered = bytes.to_vec();
                altered[..half].iter_mut().step_by(32).for_each(|byte| *byte ^= 1);
                objects.put(&key, altered.into()).await.unwrap();
            }
        }
        ObjectCopy { key, bytes }
    }

    pub(super) async fn put_back(&self, copy: ObjectCopy) {
        self.views[0].objects().put(&copy.key, copy.bytes.into()).await.unwrap();
    }

    /// Reads the newest branch back, as `mq tier verify` does. It has to have no gap and no damage.
    pub(super) async fn verify(&self) {
        let bucket = Bucket::with_store(self.views[0].objects(), PREFIX, EncryptionKeys::default());
        // The master may replace or expire objects meanwhile.
        eventually("the archive is intact", async || {
            let to_text = |error: TierError| error.to_string();
            let backup = Backup::open(bucket.clone(), None).await.map_err(to_text)?;
            let report = Box::pin(backup.verify()).await.map_err(to_text)?;
            matching(report, |report| report.errors.is_empty() && report.gaps.is_empty())
        })
        .await;
    }
}
