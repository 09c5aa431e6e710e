//! What operators read about a parent: its lite topics, their subscribers, and the progress of groups.

use std::collections::HashMap;

use mq_protocol::body::{LiteSubscriber, TopicOffset};
use mq_protocol::ids::{LogOffset, UnixMillis};

use super::parent::LiteParent;
use super::{LiteContext, LiteName};
use crate::error::BrokerError;

/// How far a group has consumed one lite topic.
pub(crate) struct LiteProgress {
    pub(crate) name: LiteName,
    pub(crate) consumed: u64,
    pub(crate) end: u64,
    /// The place of the first unconsumed message.
    pub(crate) next: Option<LogOffset>,
}

impl LiteProgress {
    pub(crate) fn lag(&self) -> u64 {
        self.end - self.consumed
    }
}

/// The progress of a group, summed over its lite topics.
#[derive(Default)]
pub(crate) struct LiteBacklog {
    pub(crate) consumed: u64,
    pub(crate) lag: u64,
    pub(crate) in_flight: u64,
    /// The place of the oldest unconsumed message.
    pub(crate) oldest: Option<LogOffset>,
    /// The place of the oldest unconsumed message in the lite topics that have none in flight.
    pub(crate) oldest_ready: Option<LogOffset>,
}

impl LiteParent {
    /// Returns the numbers of subscriptions and of batches in flight.
    pub(crate) fn load(&self) -> (usize, usize) {
        let groups = self.groups.lock();
        let subscriptions = groups.values().map(|group| group.subscriptions.count()).sum();
        (subscriptions, groups.values().map(|group| group.batches.len()).sum())
    }

    /// `None`: the lite topic has no message here.
    pub(crate) fn offsets(&self, context: LiteContext<'_>, name: &str) -> Result<Option<TopicOffset>, BrokerError> {
        let index = self.index.lock();
        let Some(topic) = index.topic(name, context.offsets)? else { return Ok(None) };
        let min_offset = topic.offset_at(LogOffset::ZERO)?;
        Ok(Some(TopicOffset { last_update_timestamp: topic.last_stored().0, max_offset: topic.end(), min_offset }))
    }

    /// Returns the offset of a lite topic's first message at or after a place in the log.
    pub(crate) fn offset_at(&self, context: LiteContext<'_>, name: &str, at: LogOffset) -> Result<u64, BrokerError> {
        self.index.lock().topic(name, context.offsets)?.map_or(Ok(0), |topic| topic.offset_at(at))
    }

    pub(crate) fn subscribers(&self, name: &str) -> Vec<LiteSubscriber> {
        let mut rows = Vec::new();
        for (group_name, group) in self.groups.lock().iter() {
            let subscribers = group.subscriptions.subscribers_of(name).iter();
            let clients = subscribers.filter_map(|id| group.subscriptions.get(*id)).map(|client| &*client.client_id);
            let row = |client_id: &str| LiteSubscriber { client_id: client_id.to_owned(), group: group_name.clone() };
            rows.extend(clients.chain(group.settings.is_wildcard.then_some("*")).map(row));
        }
        rows.sort_unstable();
        rows
    }

    /// Returns the time of a client's last request, and its lite topics. `None`: the client is unknown.
    pub(crate) fn client(&self, group: &str, client_id: &str) -> Option<(UnixMillis, Vec<LiteName>)> {
        let group = self.group(group)?;
        let client = group.subscriptions.all().find(|client| client.client_id == client_id)?;
        Some((client.last_request, client.names.iter().cloned().collect()))
    }

    pub(crate) fn progress(
        &self,
        context: LiteContext<'_>,
        group: &str,
        name: &LiteName,
    ) -> Result<Option<LiteProgress>, BrokerError> {
        let index = self.index.lock();
        let Some(topic) = index.topic(name, context.offsets)? else { return Ok(None) };
        let consumed = topic.offset_at(context.offsets.position(group, name).unwrap_or_default())?;
        Ok(Some(LiteProgress { name: name.clone(), consumed, end: topic.end(), next: topic.place(consumed)? }))
    }

    /// Returns the progress in the lite topics that the group has begun, or that it would receive now. The index is
    /// locked for one at a time, so that consumers go on meanwhile.
    pub(crate) fn all_progress(
        &self,
        context: LiteContext<'_>,
        group: &str,
        is_wildcard: bool,
    ) -> Result<Vec<LiteProgress>, BrokerError> {
        let names: Vec<LiteName> = if is_wildcard {
            self.index.lock().names().cloned().collect()
        } else {
            let subscribed = self.group(group).map(|group| Vec::from_iter(group.subscriptions.names().cloned()));
            let mut names = context.offsets.begun_by(group);
            names.extend(subscribed.unwrap_or_default());
            names.into_iter().collect()
        };
        names.iter().filter_map(|name| self.progress(context, group, name).transpose()).collect()
    }

    pub(crate) fn backlog(
        &self,
        context: LiteContext<'_>,
        group: &str,
        is_wildcard: bool,
    ) -> Result<LiteBacklog, BrokerError> {
        let mut in_flight = HashMap::<LiteName, u64>::new();
        if let Some(group) = self.group(group) {
            in_flight.extend(group.batches.iter().map(|(name, batch)| (name.clone(), batch.in_flight(context.now))));
        }
        let mut backlog = LiteBacklog::default();
        for progress in self.all_progress(context, group, is_wildcard)? {
            let delivered = progress.lag().min(in_flight.get(&progress.name).copied().unwrap_or(0));
            backlog.consumed += progress.consumed;
            backlog.lag += progress.lag();
            backlog.in_flight += delivered;
            backlog.oldest = backlog.oldest.into_iter().chain(progress.next).min();
            if delivered == 0 {
                backlog.oldest_ready = backlog.oldest_ready.into_iter().chain(progress.next).min();
            }
        }
        Ok(backlog)
    }
}
