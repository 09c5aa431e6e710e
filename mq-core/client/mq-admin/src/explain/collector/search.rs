//! Searches the brokers' indexes for messages, and knows which part of each log is on disk and which is in the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use mq_client::{ClientError, ReceivedMessage, TRACE_TOPIC, TraceRecord};
use mq_protocol::cluster::ClusterView;
use mq_protocol::ids::{LogOffset, UnixMillis};

use super::inboxes::InboxLimits;
use super::rejection::none_if_rejected;
use crate::messages::{MAX_RESULTS, SearchStart};
use crate::{Admin, Master, RelaySurvey, RuntimeStats, concurrently};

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
    pub(super) inbox_limits: InboxLimits,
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
            inbox_limits: InboxLimits::default(),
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
        let found = self.admin.messages_by_key_since(&self.masters, topic, key, unique, &self.start).await?;
        if !unique && self.is_truncated(&found) {
            self.truncated_topics.lock().unwrap_or_else(PoisonError::into_inner).insert(topic.to_owned());
        }
        Ok(found)
    }

    /// Returns true if a broker has returned as many messages as it can.
    fn is_truncated(&self, found: &[ReceivedMessage]) -> bool {
        let count_on =
            |master: &Master| found.iter().filter(|message| message.queue.broker_name == master.name).count();
        self.masters.iter().any(|master| count_on(master) >= MAX_RESULTS)
    }

    /// Finds the traces of each message with one of these ids.
    pub(super) async fn traces(
        &self,
        ids: BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<TraceRecord>>, ClientError> {
        let mut searches = Vec::new();
        for id in ids {
            searches.push(self.traces_of(id));
        }
        Ok(concurrently(searches).await?.into_iter().collect())
    }

    async fn traces_of(&self, id: String) -> Result<(String, Vec<TraceRecord>), ClientError> {
        let records = self.admin.traces_since(&self.masters, TRACE_TOPIC, &id, &self.start).await;
        Ok((id, none_if_rejected(records)?.unwrap_or_default()))
    }

    /// Finds the copies of each of the key's messages in a topic. A copy has the keys of its message, so one search finds all,
    /// unless there are too many.
    pub(super) async fn copies_of_each(
        &self,
        topic: &str,
        messages: &[&ReceivedMessage],
    ) -> Result<Vec<Vec<ReceivedMessage>>, ClientError> {
        if messages.len() > 1 {
            let found = self.admin.messages_by_key_since(&self.masters, topic, self.key, false, &self.start).await?;
            if !self.is_truncated(&found) {
                return Ok(messages.iter().map(|message| copies_among(&found, message)).collect());
            }
        }
        let mut all = Vec::new();
        for message in messages {
            all.push(self.copies(topic, message).await?);
        }
        Ok(all)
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

fn copies_among(found: &[ReceivedMessage], message: &ReceivedMessage) -> Vec<ReceivedMessage> {
    let is_copy =
        |copy: &&ReceivedMessage| copy.message_id == message.message_id && copy.fingerprint() == message.fingerprint();
    found.iter().filter(is_copy).cloned().collect()
}
