//! Searches the brokers' indexes for messages, and knows which part of each log is on disk and which is in the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::cluster::ClusterView;
use mq_protocol::ids::{LogOffset, UnixMillis};

use super::rejection::none_if_rejected;
use crate::messages::{MAX_RESULTS, SearchStart};
use crate::{Admin, Master, RelaySurvey, RuntimeStats};

pub(super) struct FactCollector<'a> {
    pub(super) admin: &'a Admin,
    pub(super) key: &'a str,
    pub(super) wanted: Option<&'a str>,
    pub(super) masters: Vec<Master>,
    /// The states and successors of the brokers. It is empty if there is only one broker.
    pub(super) cluster: ClusterView,
    /// Where the disk begins, for each broker that has older records in its archive.
    pub(super) local_starts: BTreeMap<String, LogOffset>,
    /// The brokers that have removed a part of their log before it was archived.
    pub(super) brokers_with_gaps: BTreeSet<String>,
    pub(super) start: SearchStart,
    pub(super) relays: RelaySurvey,
    pub(super) inbox_search_ms: AtomicU64,
    pub(super) truncated_topics: Mutex<BTreeSet<String>>,
}

impl<'a> FactCollector<'a> {
    pub(super) async fn new(admin: &'a Admin, key: &'a str, wanted: Option<&'a str>) -> Result<Self, ClientError> {
        let masters = admin.masters().await?;
        let mut local_starts = BTreeMap::new();
        let mut brokers_with_gaps = BTreeSet::new();
        for master in &masters {
            let status = none_if_rejected(admin.tier_status_at(&master.address).await)?.unwrap_or_default();
            if status.enabled && status.local_start > LogOffset::ZERO {
                local_starts.insert(master.name.clone(), status.local_start);
            }
            if status.gaps > 0 {
                brokers_with_gaps.insert(master.name.clone());
            }
        }
        let mut cluster = ClusterView::default();
        if masters.len() > 1 {
            cluster = Box::pin(admin.cluster_view()).await?;
        }
        Ok(Self {
            admin,
            key,
            wanted,
            masters,
            cluster,
            local_starts,
            brokers_with_gaps,
            start: SearchStart::default(),
            relays: RelaySurvey::default(),
            inbox_search_ms: AtomicU64::new(0),
            truncated_topics: Mutex::default(),
        })
    }

    /// Limits all further searches to the brokers' disks.
    pub(super) async fn exclude_archives(&mut self) -> Result<(), ClientError> {
        for master in self.masters.iter().filter(|master| self.local_starts.contains_key(&master.name)) {
            let oldest = RuntimeStats(&self.admin.runtime(master).await?).number("earliestMessageTimeStamp");
            // An archived record may have the same time as the oldest local one.
            let start = oldest.map_or_else(mq_client::now, |oldest| UnixMillis(oldest as i64 + 1));
            self.start.by_broker.insert(master.name.clone(), start);
        }
        Ok(())
    }

    pub(super) fn is_archived(&self, message: &ReceivedMessage) -> bool {
        self.local_starts.get(&message.queue.broker_name).is_some_and(|start| message.log_offset < *start)
    }

    pub(super) async fn search(
        &self,
        topic: &str,
        key: &str,
        unique: bool,
    ) -> Result<Vec<ReceivedMessage>, ClientError> {
        let found = self.admin.messages_by_key_since(topic, key, unique, &self.start).await?;
        let count_on =
            |master: &Master| found.iter().filter(|message| message.queue.broker_name == master.name).count();
        if !unique && self.masters.iter().any(|master| count_on(master) >= MAX_RESULTS) {
            self.truncated_topics.lock().unwrap_or_else(PoisonError::into_inner).insert(topic.to_owned());
        }
        Ok(found)
    }

    /// Finds the copies of a message in a topic. Other messages may have the same id.
    pub(super) async fn copies(
        &self,
        topic: &str,
        message: &ReceivedMessage,
    ) -> Result<Vec<ReceivedMessage>, ClientError> {
        let mut copies = self.search(topic, &message.message_id, true).await?;
        copies.retain(|copy| copy.fingerprint() == message.fingerprint());
        Ok(copies)
    }

    pub(super) fn is_wanted(&self, topic: &str) -> bool {
        self.wanted.is_none_or(|wanted| wanted == topic)
    }

    pub(super) fn master_of(&self, message: &ReceivedMessage) -> Option<&Master> {
        self.masters.iter().find(|master| master.name == message.queue.broker_name)
    }
}
