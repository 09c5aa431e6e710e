//! The filters of the consumers that share a group's position in a topic.
//!
//! A message that one consumer skips is lost to all of them. So a read stops before a message that only others want.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::Subscription;
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::properties::{self, name};
use mq_protocol::{ByteString, record, topic};
use parking_lot::Mutex;

use super::{HEARTBEAT_TIMEOUT, MAX_HEARTBEAT_BYTES};
use crate::peers::connection::ConnectionId;
use crate::peers::selector::MessageSelector;

/// A read with a new filter is rejected if its connection has this many. Heartbeats have their own limits.
const MAX_READ_FILTERS: usize = 1_024;

#[derive(Debug, thiserror::Error)]
#[error(
    "this connection reads with more than {MAX_READ_FILTERS} filters, or more than {MAX_HEARTBEAT_BYTES} bytes of them: \
     spread its subscriptions over several clients"
)]
pub(crate) struct TooManyFilters;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct GroupTopic {
    pub(crate) group: ByteString,
    pub(crate) topic: ByteString,
}

#[derive(Default)]
pub(super) struct FilterTable {
    by_connection: HashMap<ConnectionId, HashMap<GroupTopic, ConsumerFilter>>,
    pub(super) distinct: DistinctFilters,
}

struct ConsumerFilter {
    selector: Arc<MessageSelector>,
    /// The broker's uptime at the last read. `None`: a heartbeat names the topic, so the filter lasts with the member.
    last_read: Option<Duration>,
}

impl FilterTable {
    /// Notes a filter that is new in a member's heartbeat.
    pub(super) fn subscribe(&mut self, connection: ConnectionId, key: &GroupTopic, selector: &Arc<MessageSelector>) {
        if selector.is_usable() {
            self.set(connection, key, selector, None);
        } else {
            self.unsubscribe(connection, key);
        }
    }

    /// Notes the filter in a pop or pull. A client may read long before it announces a new filter, or its membership.
    pub(super) fn note_read(
        &mut self,
        connection: ConnectionId,
        key: &GroupTopic,
        selector: &Arc<MessageSelector>,
        now: Duration,
    ) -> Result<(), TooManyFilters> {
        let filters = self.by_connection.entry(connection).or_default();
        let known = filters.get(key);
        let last_read = known.map_or(Some(now), |known| known.last_read.and(Some(now)));
        if !known.is_some_and(|known| known.selector.has_same_filter(selector)) {
            let others = filters.iter().filter(|(other, _)| *other != key);
            let bytes: usize = others.clone().map(|(_, filter)| filter.selector.sub_string.len()).sum();
            if others.count() >= MAX_READ_FILTERS || bytes + selector.sub_string.len() > MAX_HEARTBEAT_BYTES {
                return Err(TooManyFilters);
            }
        }
        self.set(connection, key, selector, last_read);
        Ok(())
    }

    fn set(
        &mut self,
        connection: ConnectionId,
        key: &GroupTopic,
        selector: &Arc<MessageSelector>,
        last_read: Option<Duration>,
    ) {
        // Tools share a group's name, but no position.
        if key.group == topic::TOOLS_GROUP {
            return;
        }
        let filters = self.by_connection.entry(connection).or_default();
        if let Some(known) = filters.get_mut(key) {
            if known.selector.has_same_filter(selector) {
                known.last_read = last_read;
                return;
            }
            self.distinct.remove(key, &known.selector);
        }
        self.distinct.add(key, selector);
        filters.insert(key.clone(), ConsumerFilter { selector: selector.clone(), last_read });
    }

    pub(super) fn unsubscribe(&mut self, connection: ConnectionId, key: &GroupTopic) {
        if let Some(filter) = self.by_connection.get_mut(&connection).and_then(|filters| filters.remove(key)) {
            self.distinct.remove(key, &filter.selector);
        }
    }

    pub(super) fn leave(&mut self, connection: ConnectionId, group: &str) {
        let Some(filters) = self.by_connection.get_mut(&connection) else { return };
        for (key, filter) in filters.extract_if(|key, _| key.group == group) {
            self.distinct.remove(&key, &filter.selector);
        }
    }

    pub(super) fn connection_closed(&mut self, connection: ConnectionId) {
        for (key, filter) in self.by_connection.remove(&connection).unwrap_or_default() {
            self.distinct.remove(&key, &filter.selector);
        }
    }

    /// Removes the filters that no heartbeat names and no recent read has used.
    pub(super) fn expire(&mut self, now: Duration) {
        let is_stale = |last_read: Duration| now.saturating_sub(last_read) > HEARTBEAT_TIMEOUT;
        for filters in self.by_connection.values_mut() {
            for (key, filter) in filters.extract_if(|_, filter| filter.last_read.is_some_and(is_stale)) {
                self.distinct.remove(&key, &filter.selector);
            }
        }
        self.by_connection.retain(|_, filters| !filters.is_empty());
    }

    /// Returns a consumer's filters for the topics on which its group has several, sorted by topic.
    pub(super) fn differing(&self, connection: ConnectionId, group: &str) -> Vec<Subscription> {
        let mut differing = Vec::new();
        for (key, filter) in self.by_connection.get(&connection).into_iter().flatten() {
            if key.group == group && self.distinct.selectors(group, &key.topic).len() > 1 {
                differing.push(Subscription::clone(&filter.selector));
            }
        }
        differing.sort_by(|one, other| one.topic.cmp(&other.topic));
        differing
    }
}

/// Has each filter of a group and topic once, so that the cost of a read does not grow with the number of members.
#[derive(Default)]
pub(super) struct DistinctFilters {
    by_group: HashMap<String, HashMap<String, TopicFilters>>,
    /// Where a filter was added or removed. Whoever changes the table takes these, and wakes their pops.
    pub(super) changes: Vec<GroupTopic>,
}

#[derive(Default)]
struct TopicFilters {
    set: Arc<FilterSet>,
    /// The number of consumers of each filter in `set`.
    consumers: Vec<usize>,
}

impl DistinctFilters {
    fn get(&self, group: &str, topic: &str) -> Option<&Arc<FilterSet>> {
        Some(&self.by_group.get(group)?.get(topic)?.set)
    }

    pub(super) fn selectors(&self, group: &str, topic: &str) -> &[Arc<MessageSelector>] {
        self.get(group, topic).map(|set| set.selectors.as_slice()).unwrap_or_default()
    }

    /// `own` is `None` if the reader's filter is unknown. If the group has one filter, it is assumed to be that one.
    pub(super) fn conflict(
        &self,
        group: &str,
        topic: &str,
        own: Option<&Arc<MessageSelector>>,
    ) -> Option<FilterConflict> {
        let set = self.get(group, topic)?;
        let Some(own) = own else { return (set.selectors.len() > 1).then_some(FilterConflict::UnknownReader) };
        let differs = set.selectors.iter().any(|other| !other.has_same_filter(own));
        differs.then(|| FilterConflict::Topic { own: Some(own.clone()), set: set.clone() })
    }

    /// Compares a reader of the group's retry topic with the others. `subscriptions` is `None` if they are unknown.
    pub(super) fn retry_conflict(
        &self,
        group: &str,
        subscriptions: Option<&HashMap<String, Arc<MessageSelector>>>,
    ) -> Option<FilterConflict> {
        let mut by_topic = BTreeMap::new();
        for (topic, filters) in self.by_group.get(group)? {
            let own = subscriptions.and_then(|subscriptions| subscriptions.get(topic));
            if subscriptions.is_some() && own.is_none() {
                by_topic.insert(topic.clone(), FilterConflict::Topic { own: None, set: filters.set.clone() });
            } else if let Some(conflict) = self.conflict(group, topic, own) {
                by_topic.insert(topic.clone(), conflict);
            }
        }
        (!by_topic.is_empty()).then_some(FilterConflict::Retries(by_topic))
    }

    fn add(&mut self, key: &GroupTopic, selector: &Arc<MessageSelector>) {
        let filters = self.by_group.entry(key.group.to_string()).or_default().entry(key.topic.to_string()).or_default();
        if let Some(index) = filters.set.index_of(selector) {
            filters.consumers[index] += 1;
            return;
        }
        let mut selectors = filters.set.selectors.clone();
        if let [first] = selectors.as_slice() {
            tracing::warn!(
                group = %key.group, topic = %key.topic, one = ?first.sub_string, other = ?selector.sub_string,
                "members of a group have different filters, so they wait for each other, and skip the messages of one \
                 that is offline; unless this is a rolling deployment, use one group for each filter"
            );
        }
        selectors.push(selector.clone());
        filters.consumers.push(1);
        filters.set = FilterSet::new(selectors);
        self.changes.push(key.clone());
    }

    fn remove(&mut self, key: &GroupTopic, selector: &MessageSelector) {
        let topics = self.by_group.get_mut(&*key.group).expect("every consumer's group was added");
        let filters = topics.get_mut(&*key.topic).expect("every consumer's topic was added");
        let index = filters.set.index_of(selector).expect("every consumer's filter was added");
        filters.consumers[index] -= 1;
        if filters.consumers[index] > 0 {
            return;
        }
        let mut selectors = filters.set.selectors.clone();
        selectors.remove(index);
        filters.consumers.remove(index);
        filters.set = FilterSet::new(selectors);
        if filters.consumers.is_empty() {
            topics.remove(&*key.topic);
        }
        if topics.is_empty() {
            self.by_group.remove(&*key.group);
        }
        self.changes.push(key.clone());
    }
}

/// The index of a pop's filter, and the queue that it reads, which may belong to a retry topic.
type StopKey = (Option<usize>, ByteString, QueueId);

/// A change of the filters replaces the whole set, because it invalidates the stops.
#[derive(Default)]
pub(crate) struct FilterSet {
    selectors: Vec<Arc<MessageSelector>>,
    /// Where pops have last stopped. A long poll checks this instead of the message, which may be archived.
    stops: Mutex<HashMap<StopKey, QueueOffset>>,
}

impl FilterSet {
    fn new(selectors: Vec<Arc<MessageSelector>>) -> Arc<Self> {
        Arc::new(Self { selectors, stops: Mutex::default() })
    }

    fn index_of(&self, selector: &MessageSelector) -> Option<usize> {
        self.selectors.iter().position(|known| known.has_same_filter(selector))
    }
}

/// A reader's filter and those of its group, of which at least one is different.
pub(crate) enum FilterConflict {
    /// `own` is `None` if the reader does not subscribe to the topic.
    Topic { own: Option<Arc<MessageSelector>>, set: Arc<FilterSet> },
    /// The reader's client might drop any message, so it gets none before its heartbeat.
    UnknownReader,
    /// A pull of the group's retry topic. The original topic of each retry decides.
    Retries(BTreeMap<String, Self>),
}

impl FilterConflict {
    /// Returns true if another consumer wants the record, and the reader does not.
    pub(crate) fn is_for_others(&self, record: &[u8]) -> bool {
        let Some(text) = record::properties_in(record) else { return false };
        match self {
            Self::Topic { own, set } => {
                !own.as_ref().is_some_and(|own| own.wants(text)) && set.selectors.iter().any(|other| other.wants(text))
            }
            Self::UnknownReader => true,
            Self::Retries(by_topic) => properties::find(text, name::RETRY_TOPIC)
                .and_then(|topic| by_topic.get(topic))
                .is_some_and(|conflict| conflict.is_for_others(record)),
        }
    }

    pub(crate) fn note_stop(&self, topic: &ByteString, queue: QueueId, offset: QueueOffset) {
        let Self::Topic { own: Some(own), set } = self else { return };
        set.stops.lock().insert((set.index_of(own), topic.clone(), queue), offset);
    }

    pub(crate) fn has_stopped_at(&self, topic: &ByteString, queue: QueueId, offset: QueueOffset) -> bool {
        let Self::Topic { own: Some(own), set } = self else { return false };
        set.stops.lock().get(&(set.index_of(own), topic.clone(), queue)) == Some(&offset)
    }
}
