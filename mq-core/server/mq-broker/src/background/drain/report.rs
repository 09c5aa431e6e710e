//! Counts what the removal of this broker would lose. Everything here may wait for the disk.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

use mq_protocol::body::TopicConfig;
use mq_protocol::cluster::BrokerState;
use mq_protocol::drain::{DrainOptions, DrainReport, Remainder, RemainderKind};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;

use super::successor::usable_queues;
use super::{decision, is_in_drain};
use crate::background::expansion::user_topics;
use crate::broker::Broker;
use crate::broker::drain_state::DrainPhase;
use crate::delivery::lite::{LiteParent, LiteProgress};
use crate::error::BrokerError;
use crate::peers::connection::ClientProtocol;

/// No group has this name, so its lag consists of all stored messages.
const NO_GROUP: &str = "";
const ALL_TOPICS: &str = "";
/// Limit of the unread messages of one queue that are compared with a filter.
const MAX_FILTERED_MESSAGES: u64 = 100_000;
/// Limit of the clients in a report, which tools poll.
const MAX_LISTED_CLIENTS: usize = 1000;

pub(crate) fn build(broker: &Broker) -> Result<DrainReport, BrokerError> {
    let status = broker.leader_state.drain.status.lock().clone();
    let record = broker.metadata.cluster.own();
    let mut counter = RemainderCounter::new(broker, broker.log.store.end());
    broker.delivery.pops.catch_up(&broker.metadata.offsets)?;
    // This precedes the count of the lag. Otherwise both would miss a group that starts between them.
    let unstarted = unstarted_group(broker, &counter.options);
    for (topic, groups) in &groups_by_topic(broker, &counter.options) {
        counter.add_lag(topic, groups)?;
        groups.iter().for_each(|group| counter.add_in_flight(topic, group));
    }
    counter.add_retries_and_delays()?;
    counter.add_dead_letters();
    let timers = match broker.delivery.timers() {
        Ok(timers) => timers.remaining(&broker.log.store, broker.timer_export())?,
        Err(_) => broker.delivery.first_suspended_timer().is_some().into(),
    };
    counter.add(RemainderKind::Timers, ALL_TOPICS, NO_GROUP, timers);
    let halves = broker.transactions.stats();
    counter.add(RemainderKind::OpenHalves, ALL_TOPICS, NO_GROUP, halves.pending_half_messages as u64);
    counter.add(RemainderKind::ParkedHalves, ALL_TOPICS, NO_GROUP, halves.waiting_copies as u64);
    if record.state != BrokerState::Removed && status.phase != DrainPhase::Emptying {
        let all = user_topics(&broker.settings.config, &broker.metadata.topics);
        let queues = all.iter().map(|topic| u64::from(usable_queues(broker, topic))).sum();
        counter.add(RemainderKind::OrderKeys, ALL_TOPICS, NO_GROUP, queues);
    }
    let mut waiting_for = None;
    let mut last_error = None;
    if is_in_drain(&record) {
        let seconds = broker.stale_route_time().as_millis().div_ceil(1000) as u64;
        counter.add(RemainderKind::StaleRoutes, ALL_TOPICS, NO_GROUP, seconds);
        waiting_for =
            decision::waiting_for(status.phase, status.knows_readers, !counter.rows.is_empty()).map(str::to_owned);
        if waiting_for.is_none()
            && let Some(group) = unstarted
        {
            waiting_for = Some(format!(
                "the group {group}, which was created with --from and has read none of these topics: start it, or pass --ignore-group"
            ));
        }
        last_error = status.errors.into_values().reduce(|all, error| format!("{all}; {error}"));
    }
    Ok(DrainReport { record, remaining: counter.rows, waiting_for, last_error, grpc_clients: grpc_clients(broker) })
}

/// Returns a group that has a configured start but reads no topic yet. Any stored message may be meant for it.
fn unstarted_group(broker: &Broker, options: &DrainOptions) -> Option<String> {
    // A group that reads only ignored topics has started too.
    let topics = groups_by_topic(broker, &DrainOptions::default());
    let readers: HashSet<&str> = topics.values().flatten().map(String::as_str).collect();
    user_groups(broker)
        .into_iter()
        .filter(|group| !readers.contains(group.as_str()) && !options.ignored_groups.contains(group))
        .filter(|group| broker.metadata.groups.start_of(group).is_some())
        .min()
}

fn grpc_clients(broker: &Broker) -> Vec<String> {
    let clients = &broker.peers.clients;
    let consumers = clients.all_consumers().into_iter().flat_map(|(_, _, members)| members);
    let names: BTreeSet<String> = consumers
        .chain(clients.all_producers().into_values().flatten())
        .filter(|client| client.connection.protocol() == ClientProtocol::Grpc)
        .map(|client| format!("{} ({})", client.id, client.connection.peer()))
        .collect();
    names.into_iter().take(MAX_LISTED_CLIENTS).collect()
}

/// Returns true if no user topic has lag below this offset of the log.
pub(super) fn is_consumed_below(broker: &Broker, end: LogOffset) -> Result<bool, BrokerError> {
    let mut counter = RemainderCounter { applies_filters: true, ..RemainderCounter::new(broker, end) };
    for (topic, groups) in groups_by_topic(broker, &counter.options) {
        counter.add_lag(&topic, &groups)?;
        if !counter.rows.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the groups of each topic that are ignored, or have no lag below `end`. `None`: the end is not known yet.
pub(super) fn finished_groups(
    broker: &Broker,
    end: Option<LogOffset>,
) -> Result<BTreeMap<String, BTreeSet<String>>, BrokerError> {
    let mut counter =
        RemainderCounter { applies_filters: true, ..RemainderCounter::new(broker, end.unwrap_or_default()) };
    let mut by_topic = BTreeMap::new();
    for (topic, groups) in groups_by_topic(broker, &counter.options) {
        let mut finished: BTreeSet<String> = counter.options.ignored_groups.iter().cloned().collect();
        if end.is_some() {
            counter.add_lag(&topic, &groups)?;
            let lagging: HashSet<String> = counter.rows.drain(..).filter_map(|row| row.group).collect();
            finished.extend(groups.into_iter().filter(|group| !lagging.contains(group)));
        }
        by_topic.insert(topic, finished);
    }
    Ok(by_topic)
}

/// Returns the user topics that are not ignored, each with the groups that consume it.
pub(super) fn groups_by_topic(broker: &Broker, options: &DrainOptions) -> BTreeMap<String, Vec<String>> {
    let Broker { settings, metadata, peers, .. } = broker;
    let names = user_topics(&settings.config, &metadata.topics).into_iter();
    let mut topics: BTreeMap<String, Vec<String>> =
        names.filter(|name| !options.ignored_topics.contains(name)).map(|name| (name, Vec::new())).collect();
    for group in user_groups(broker) {
        // A consumer that broadcasts, or has just started, has no offset.
        let mut consumed: BTreeSet<String> = peers
            .clients
            .consumer(&group, |group| group.subscriptions().map(|subscription| subscription.topic.clone()).collect())
            .unwrap_or_default();
        consumed.extend(broker.topics_of(&group));
        consumed.extend(metadata.lite_group(&group).map(|settings| settings.parent));
        for topic in consumed {
            if let Some(groups) = topics.get_mut(&topic) {
                groups.push(group.clone());
            }
        }
    }
    topics
}

fn user_groups(broker: &Broker) -> Vec<String> {
    let names = broker.metadata.groups.names();
    names.iter().filter(|group| !topic::is_system_group(group)).map(ToString::to_string).collect()
}

struct RemainderCounter<'b> {
    broker: &'b Broker,
    options: DrainOptions,
    /// Only messages below this offset count as lag.
    end: LogOffset,
    /// If true, a queue has no lag when the group's filter matches none of its unread messages. Such messages wake no
    /// long poll, so the fence would time out before the group's offset passes them.
    applies_filters: bool,
    rows: Vec<Remainder>,
}

impl<'b> RemainderCounter<'b> {
    fn new(broker: &'b Broker, end: LogOffset) -> Self {
        Self { broker, options: broker.drain_options(), end, applies_filters: false, rows: Vec::new() }
    }

    fn add(&mut self, kind: RemainderKind, topic: &str, group: &str, count: u64) {
        let is_listed = |names: &[String], name: &str| !name.is_empty() && names.iter().any(|listed| listed == name);
        if count > 0
            && !is_listed(&self.options.ignored_groups, group)
            && !is_listed(&self.options.ignored_topics, topic)
        {
            let group = (!group.is_empty()).then(|| group.to_owned());
            self.rows.push(Remainder { kind, topic: topic.to_owned(), group, count });
        }
    }

    fn unread(&self, topic: &str, group: &str) -> Result<u64, BrokerError> {
        let store = &self.broker.log.store;
        let mut count = 0;
        for queue in self.broker.read_queues(topic) {
            let consumed = self.broker.backlog(group, topic, queue).next;
            // The messages before the local ones are in the tier.
            let first_local = store.queue_bounds(topic, queue).min.max(consumed);
            let local = store.count_below(topic, queue, first_local, self.end)?;
            count += first_local.0 - consumed.0;
            if !self.applies_filters || self.may_want(topic, group, queue, first_local.0..first_local.0 + local)? {
                count += local;
            }
        }
        Ok(count)
    }

    /// Returns false if the filters of the group's connected consumers match none of these messages.
    fn may_want(&self, topic: &str, group: &str, queue: QueueId, offsets: Range<u64>) -> Result<bool, BrokerError> {
        let store = &self.broker.log.store;
        let selectors = self.broker.peers.clients.filters(group, topic);
        if selectors.is_empty() || offsets.end - offsets.start > MAX_FILTERED_MESSAGES {
            return Ok(true);
        }
        for offset in offsets.map(QueueOffset) {
            let Some(entry) = store.entry(topic, queue, offset)? else { return Ok(true) };
            if selectors.iter().any(|selector| selector.may_match(entry.tags_code)) {
                let Some(stored) = store.read(entry.log_offset)? else { return Ok(true) };
                if selectors.iter().any(|selector| selector.wants(&stored.message.properties)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn add_lag(&mut self, topic: &str, groups: &[String]) -> Result<(), BrokerError> {
        let broker = self.broker;
        let mut lite_groups = Vec::new();
        for group in groups {
            match broker.lite_binding(group, topic) {
                Some(settings) => lite_groups.push((group.as_str(), settings.is_wildcard)),
                None => {
                    self.add(RemainderKind::Lag, topic, group, self.unread(topic, group)?);
                    if self.applies_filters {
                        // The report counts them elsewhere: as messages in flight, retries and dead letters.
                        self.add(
                            RemainderKind::InFlight,
                            topic,
                            group,
                            broker.unfinished_with_keys(group, topic, self.end)?,
                        );
                    }
                }
            }
        }
        // An ordinary group reads all messages of its topic.
        let has_ordinary_group = lite_groups.len() < groups.len();
        if has_ordinary_group && lite_groups.is_empty() {
            return Ok(());
        }
        if let Some(parent) = broker.delivery.lite.get(topic)
            && let Some(config) = broker.metadata.topics.get(topic)
            && broker.advance_lite_index(&parent, &config)?
        {
            let unsubscribed = self.add_lite_lag(&parent, &config, &lite_groups)?;
            if !has_ordinary_group {
                self.add(RemainderKind::Lag, topic, NO_GROUP, unsubscribed);
            }
        } else {
            let stored = self.unread(topic, NO_GROUP)?;
            if !has_ordinary_group {
                self.add(RemainderKind::Lag, topic, NO_GROUP, stored);
            }
            // Without a complete index, each lite group may lack any message. It must not count as finished.
            for (group, _) in lite_groups {
                self.add(RemainderKind::Lag, topic, group, stored);
            }
        }
        Ok(())
    }

    /// Returns the number of messages in the lite topics that none of these groups reads.
    fn add_lite_lag(
        &mut self,
        parent: &LiteParent,
        config: &TopicConfig,
        groups: &[(&str, bool)],
    ) -> Result<u64, BrokerError> {
        let broker = self.broker;
        let context = broker.lite_context(&config.topic_name);
        let end = self.end;
        let lag = |progress: &LiteProgress| {
            if progress.next.is_some_and(|next| next >= end) { 0 } else { progress.lag() }
        };
        let mut subscribed = HashSet::new();
        for &(group, is_wildcard) in groups {
            let all = parent.all_progress(context, group, is_wildcard)?;
            self.add(RemainderKind::Lag, &config.topic_name, group, all.iter().map(lag).sum());
            subscribed.extend(all.into_iter().map(|progress| progress.name));
        }
        let all = parent.all_progress(context, NO_GROUP, true)?;
        Ok(all.iter().filter(|progress| !subscribed.contains(&progress.name)).map(lag).sum())
    }

    fn add_in_flight(&mut self, topic: &str, group: &str) {
        let broker = self.broker;
        let popped = broker.read_queues(topic).map(|queue| broker.unfinished_before_offset(group, topic, queue)).sum();
        self.add(RemainderKind::InFlight, topic, group, popped);
    }

    fn add_retries_and_delays(&mut self) -> Result<(), BrokerError> {
        let broker = self.broker;
        let store = &broker.log.store;
        let levels = broker.delivery.delivered.waiting(&broker.settings.config.delay_levels);
        let mut delayed: u64 = 0;
        for &(queue, next) in &levels {
            let bounds = store.queue_bounds(topic::SCHEDULE, queue);
            delayed += bounds.max.0.saturating_sub(next.max(bounds.min).0);
        }
        for group in user_groups(broker) {
            for topic in broker.retry_topics(&group) {
                let waiting = broker.delivery.delayed_retries.count(store, &levels, &topic).min(delayed);
                delayed -= waiting;
                self.add(RemainderKind::Retries, &topic, &group, waiting + self.unread(&topic, &group)?);
                self.add_in_flight(&topic, &group);
            }
        }
        self.add(RemainderKind::Delayed, ALL_TOPICS, NO_GROUP, delayed);
        Ok(())
    }

    fn add_dead_letters(&mut self) {
        let broker = self.broker;
        for group in broker.groups_with_dead_letter_topic() {
            let open = broker.count_dead_letters(&group).open;
            self.add(RemainderKind::DeadLetters, &topic::dead_letter_topic(&group), &group, open);
        }
    }
}
