//! Collects the facts from the brokers: the messages of the key through the index, then the state of each consumer and
//! producer group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use mq_client::{ClientError, ReceivedMessage, TRACE_TOPIC, TraceRecord};
use mq_protocol::body::{
    ConsumeType, ConsumerConnections, InboxStatus, MessageModel, MessageQueue, PoppedMessageQuery, PoppedMessageState,
    RelayQuery, Subscription, TxnDetails, TxnSelector, TxnState,
};
use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::response;
use mq_protocol::header::QueryConsumeQueue;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic;

use super::facts::{
    ArchivedOutcome, DelayedMessageFacts, GroupFacts, MessageFacts, MessageKeyFacts, RetryFacts, RetryState, SendCause,
    TransactionFacts,
};
use crate::messages::{MAX_RESULTS, SearchStart};
use crate::resend::retry_topics;
use crate::{Admin, GroupProgress, Master, RelaySurvey, RuntimeStats};

/// The time for all searches of inboxes by relays. A database that hangs takes seconds for each message and group.
const MAX_INBOX_SEARCH_MS: u64 = 10_000;
/// Topics in which messages wait for delivery to their own topic.
const DELAY_TOPICS: [&str; 2] = [topic::TIMER, topic::SCHEDULE];

/// If the search fails on brokers with an archive, it begins again on their disks alone. All steps after a local record are
/// local too, so the conclusions from such facts are still right.
pub(super) async fn collect(
    admin: &Admin,
    key: &str,
    wanted: Option<&str>,
    since: UnixMillis,
) -> Result<MessageKeyFacts, ClientError> {
    let mut collector = FactCollector::new(admin, key, wanted).await?;
    collector.start.all_brokers = since;
    // A relay stores its half message before it deletes the row. So in this order, one of the two searches finds the message.
    collector.relays = Box::pin(admin.survey_relays(&collector.masters, &RelayQuery::Key(key.to_owned()))).await?;
    for outbox in &mut collector.relays.outboxes {
        outbox
            .database
            .rows
            .retain(|row| wanted.is_none_or(|topic| topic == row.topic) && row.created_at.max(UnixMillis(0)) >= since);
    }
    let error = match key_facts(&collector).await {
        Err(ClientError::Call(error)) if !collector.local_starts.is_empty() && !error.is_denied() => error,
        facts => return facts,
    };
    let incomplete = |again: ClientError| {
        ClientError::Invalid(format!(
            "the search is incomplete, so nothing is known about the key yet: {again}; `mq tier status` shows the state of the archive"
        ))
    };
    collector.exclude_archives().await.map_err(incomplete)?;
    let facts = key_facts(&collector).await.map_err(incomplete)?;
    Ok(MessageKeyFacts { archive_error: Some(error.to_string()), ..facts })
}

async fn key_facts(collector: &FactCollector<'_>) -> Result<MessageKeyFacts, ClientError> {
    let FactCollector { admin, key, wanted, .. } = *collector;
    let topics = match wanted {
        Some(topic) => vec![topic.to_owned()],
        None => admin.user_topics().await?,
    };
    // What happens during a slow search must not look overdue.
    let now = mq_client::now();
    let (mut waiting, mut found) = collector.published(&topics).await?;
    let transactions = collector.transactions().await?;
    let is_committed =
        |half: &&TransactionFacts| half.shown.as_ref().is_some_and(|shown| shown.half.state == TxnState::Committed);
    let is_found = |half: &TransactionFacts| {
        found.iter().any(|message| *message.message_id == *half.id) || waiting.iter().any(|one| one.id == half.id)
    };
    // A commit between the two searches has published its message after the first one.
    if !transactions.iter().filter(is_committed).all(is_found) {
        (waiting, found) = collector.published(&topics).await?;
    }
    let ids = transactions.iter().map(|one| &*one.id).chain(found.iter().map(|message| &*message.message_id));
    let mut traces = BTreeMap::new();
    for id in ids.collect::<BTreeSet<_>>() {
        let records =
            none_if_rejected(admin.traces_since(TRACE_TOPIC, id, &collector.start).await)?.unwrap_or_default();
        traces.insert(id.to_owned(), records);
    }
    let mut groups = BTreeMap::new();
    let mut messages = Vec::new();
    for message in &found {
        let traces = traces.get(&*message.message_id).map_or(&[][..], Vec::as_slice);
        messages.push(collector.message(message, &waiting, traces, &mut groups).await?);
    }
    Ok(MessageKeyFacts {
        key: key.to_owned(),
        now,
        topics,
        all_topics: wanted.is_none(),
        has_several_brokers: collector.masters.len() > 1,
        brokers_without_master: admin.brokers_without_master().await?,
        archive_error: None,
        truncated_topics: collector.truncated_topics.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        has_start_time: collector.start.all_brokers > UnixMillis(0),
        relays: collector.relays.clone(),
        transactions,
        messages,
        delayed: waiting.into_iter().filter(|one| !topic::is_retry(&one.topic)).collect(),
        traces,
    })
}

/// Collects the facts about each group that reads the topic of one stored message.
pub(super) async fn groups_of(admin: &Admin, message: &ReceivedMessage) -> Result<Vec<GroupFacts>, ClientError> {
    let mut collector = FactCollector::new(admin, &message.message_id, None).await?;
    // Retries come after the message, so a local message needs no archive.
    if !collector.is_archived(message) {
        collector.exclude_archives().await?;
    }
    let waiting = collector.waiting().await?;
    Ok(collector.message(message, &waiting, &[], &mut BTreeMap::new()).await?.groups)
}

struct FactCollector<'a> {
    admin: &'a Admin,
    key: &'a str,
    wanted: Option<&'a str>,
    masters: Vec<Master>,
    /// The states and successors of the brokers. It is empty if there is only one broker.
    cluster: ClusterView,
    /// Where the disk begins, for each broker that has older records in its archive.
    local_starts: BTreeMap<String, LogOffset>,
    /// The brokers that have removed a part of their log before it was archived.
    brokers_with_gaps: BTreeSet<String>,
    start: SearchStart,
    relays: RelaySurvey,
    inbox_search_ms: AtomicU64,
    truncated_topics: Mutex<BTreeSet<String>>,
}

/// The state of a group in a topic, which is fetched once for all messages.
struct GroupTopicSnapshot {
    progress: GroupProgress,
    members: Vec<ConsumerConnections>,
    /// By broker name.
    throttles: BTreeMap<String, GroupThrottle>,
}

impl<'a> FactCollector<'a> {
    async fn new(admin: &'a Admin, key: &'a str, wanted: Option<&'a str>) -> Result<Self, ClientError> {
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
    async fn exclude_archives(&mut self) -> Result<(), ClientError> {
        for master in self.masters.iter().filter(|master| self.local_starts.contains_key(&master.name)) {
            let oldest = RuntimeStats(&self.admin.runtime(master).await?).number("earliestMessageTimeStamp");
            // An archived record may have the same time as the oldest local one.
            let start = oldest.map_or_else(mq_client::now, |oldest| UnixMillis(oldest as i64 + 1));
            self.start.by_broker.insert(master.name.clone(), start);
        }
        Ok(())
    }

    fn is_archived(&self, message: &ReceivedMessage) -> bool {
        self.local_starts.get(&message.queue.broker_name).is_some_and(|start| message.log_offset < *start)
    }

    async fn search(&self, topic: &str, key: &str, unique: bool) -> Result<Vec<ReceivedMessage>, ClientError> {
        let found = self.admin.messages_by_key_since(topic, key, unique, &self.start).await?;
        let count_on =
            |master: &Master| found.iter().filter(|message| message.queue.broker_name == master.name).count();
        if !unique && self.masters.iter().any(|master| count_on(master) >= MAX_RESULTS) {
            self.truncated_topics.lock().unwrap_or_else(PoisonError::into_inner).insert(topic.to_owned());
        }
        Ok(found)
    }

    /// Finds the delayed messages of the key, and its visible messages in these topics.
    async fn published(
        &self,
        topics: &[String],
    ) -> Result<(Vec<DelayedMessageFacts>, Vec<ReceivedMessage>), ClientError> {
        let waiting = self.waiting().await?;
        let mut visible = Vec::new();
        for topic in topics {
            visible.extend(self.search(topic, self.key, false).await?);
        }
        Ok((waiting, visible))
    }

    /// Finds messages of the key that wait for their time, or once did. Retries are included.
    async fn waiting(&self) -> Result<Vec<DelayedMessageFacts>, ClientError> {
        let mut waiting: Vec<DelayedMessageFacts> = Vec::new();
        for delay_topic in DELAY_TOPICS {
            for message in self.search(delay_topic, self.key, false).await? {
                let Some(topic) = message.property(name::REAL_TOPIC) else { continue };
                let recalls = message.property(name::TIMER_DELETE_KEY).is_some();
                if recalls || !(topic::is_retry(topic) || self.is_wanted(topic)) {
                    continue;
                }
                // A message that waits for longer than the timer wheel covers is stored again for each round.
                let is_known = |one: &DelayedMessageFacts| {
                    is_delay_of(one, &message) && one.topic == topic && one.number == message.reconsume_times + 1
                };
                if message.property(name::TIMER_ROLL_TIMES).is_some() && waiting.iter().any(is_known) {
                    continue;
                }
                let broker = &message.queue.broker_name;
                if let Some(moved) = waiting.iter_mut().find(|one| is_known(one) && self.can_move(&one.broker, broker))
                {
                    moved.moves.push((message.store_timestamp, broker.clone()));
                    moved.is_archived = self.is_archived(&message);
                    continue;
                }
                waiting.push(DelayedMessageFacts {
                    id: message.message_id.to_string(),
                    fingerprint: message.fingerprint(),
                    topic: topic.to_owned(),
                    broker: broker.clone(),
                    moves: Vec::new(),
                    stored_at: message.store_timestamp,
                    due: self.due(&message).await?,
                    number: message.reconsume_times + 1,
                    error: message.property(name::HANDLER_ERROR).map(str::to_owned),
                    is_archived: self.is_archived(&message),
                    recalled_at: self.recalled(&message).await?,
                    cause: cause_of(&message),
                });
            }
        }
        Ok(waiting)
    }

    /// Returns true if a drain links these brokers. Otherwise a copy on each means that the producer has sent twice.
    fn can_move(&self, from: &str, to: &str) -> bool {
        from != to && self.cluster.resolve(from) == self.cluster.resolve(to)
    }

    /// Returns when a message is due. A timer's message has the time in a property. With a delay level it is the tags
    /// code of the queue entry.
    async fn due(&self, message: &ReceivedMessage) -> Result<Option<UnixMillis>, ClientError> {
        // The retry of a timer's message still has the property, with the time of its first delivery.
        if *message.topic == *topic::TIMER
            && let Some(due) = message.property(name::TIMER_OUT_MS).and_then(|due| due.parse().ok())
        {
            return Ok(Some(UnixMillis(due)));
        }
        // The archive has no queue entries.
        if self.is_archived(message) {
            return Ok(None);
        }
        let Some(master) = self.master_of(message) else { return Ok(None) };
        let entry = QueryConsumeQueue {
            topic: message.queue.topic.as_str().into(),
            queue_id: QueueId(message.queue.queue_id),
            index: message.queue_offset.0 as i64,
            count: 1,
            consumer_group: None,
        };
        let view = none_if_rejected(self.admin.queue_entries(master, &entry).await)?.unwrap_or_default();
        Ok(view.queue_data.first().map(|entry| UnixMillis(entry.tags_code)))
    }

    /// Returns when the producer recalled a delayed message. A second message with the same unique key is the recall.
    async fn recalled(&self, message: &ReceivedMessage) -> Result<Option<UnixMillis>, ClientError> {
        if *message.topic != *topic::TIMER {
            return Ok(None);
        }
        let same = self.search(topic::TIMER, &message.message_id, true).await?;
        let recalls = |one: &&ReceivedMessage| one.property(name::TIMER_DELETE_KEY).is_some();
        Ok(same.iter().find(recalls).map(|one| one.store_timestamp))
    }

    fn is_wanted(&self, topic: &str) -> bool {
        self.wanted.is_none_or(|wanted| wanted == topic)
    }

    /// Finds the transactions. One may have several half messages, because its client sent it again, or an operator
    /// resumed it. Each broker decides only the half messages that it stores.
    async fn transactions(&self) -> Result<Vec<TransactionFacts>, ClientError> {
        let parked = self.search(topic::CHECK_MAX_TIME, self.key, false).await?;
        let mut half_messages: BTreeMap<_, Vec<ReceivedMessage>> = BTreeMap::new();
        for half in self.search(topic::HALF, self.key, false).await? {
            if half.property(name::REAL_TOPIC).is_some_and(|topic| self.is_wanted(topic)) {
                let group = half.property(name::PRODUCER_GROUP).unwrap_or_default().to_owned();
                let topic = half.property(name::REAL_TOPIC).map(str::to_owned);
                half_messages
                    .entry((
                        group,
                        half.message_id.to_string(),
                        topic,
                        half.fingerprint(),
                        half.queue.broker_name.clone(),
                    ))
                    .or_default()
                    .push(half);
            }
        }
        let mut transactions = Vec::new();
        let mut attempts = Vec::new();
        for (key, half_messages) in half_messages {
            attempts.extend(
                self.split_by_outcome(half_messages)
                    .await?
                    .into_iter()
                    .map(|half_messages| (key.clone(), half_messages)),
            );
        }
        for ((group, id, _, fingerprint, broker), half_messages) in attempts {
            let (Some(first), Some(last)) = (half_messages.first(), half_messages.last()) else { continue };
            let is_it = |copy: &&ReceivedMessage| {
                // Apache's copies do not name their half.
                let named = copy.property(name::PARKED_HALF).and_then(|half| half.parse::<u64>().ok());
                let is_of_these = copy.queue.broker_name == broker
                    && named.is_none_or(|named| half_messages.iter().any(|half| half.queue_offset.0 == named));
                *copy.message_id == *id && copy.fingerprint() == fingerprint && is_of_these
            };
            let is_moved = |half: &&ReceivedMessage| half.property(name::MOVED_FROM).is_some();
            let copies: Vec<&ReceivedMessage> = parked.iter().filter(is_it).collect();
            let (shown, archived) = match copies.last().copied() {
                _ if !self.is_archived(last) => (self.shown(first, last).await?, None),
                // A copy stays on the disk until an operator has ended it.
                Some(copy) if !self.is_archived(copy) => (self.shown_copy(copy).await?, None),
                _ => (None, Some(self.archived_outcome(last).await?)),
            };
            transactions.push(TransactionFacts {
                producers: self.producers(&group).await?,
                topic: last.property(name::REAL_TOPIC).unwrap_or_default().to_owned(),
                broker,
                half: first.queue_offset.0,
                stored_at: first.store_timestamp,
                resent: half_messages[1..].iter().map(time_and_offset).collect(),
                moved: half_messages.iter().filter(is_moved).map(|half| half.queue_offset.0).collect(),
                parked: copies.into_iter().map(time_and_offset).collect(),
                shown,
                archived,
                sdk_transaction: last.property(name::SDK_TRANSACTION).map(str::to_owned),
                is_from_outbox: last.property(name::SDK_OUTBOX_TRANSACTION).is_some(),
                order_key: last.property(name::ORDER_KEY).map(str::to_owned),
                predecessor: last.property(name::ORDER_AFTER).map(str::to_owned),
                id,
                fingerprint,
                group,
            });
        }
        Ok(transactions)
    }

    /// Splits equal half messages where their outcome changes, because a producer may send a message again after its
    /// verdict.
    async fn split_by_outcome(
        &self,
        half_messages: Vec<ReceivedMessage>,
    ) -> Result<Vec<Vec<ReceivedMessage>>, ClientError> {
        if half_messages.len() == 1 {
            return Ok(vec![half_messages]);
        }
        let mut attempts: Vec<Vec<ReceivedMessage>> = Vec::new();
        let mut previous = None;
        for half in half_messages {
            let state = self.shown_half(&half).await?.map(|shown| shown.half.state);
            // Only brokers write a count of checks, when they renew or resume a half.
            let continues = state == previous
                || half.property(name::TRANSACTION_CHECK_TIMES).is_some()
                || half.property(name::MOVED_FROM).is_some();
            previous = state;
            match attempts.last_mut() {
                Some(attempt) if continues => attempt.push(half),
                _ => attempts.push(vec![half]),
            }
        }
        Ok(attempts)
    }

    /// Asks the broker about the last half, with the history of the first. `None`: the broker does not know this
    /// request.
    async fn shown(&self, first: &ReceivedMessage, last: &ReceivedMessage) -> Result<Option<TxnDetails>, ClientError> {
        let Some(mut shown) = self.shown_half(last).await? else { return Ok(None) };
        if first.queue_offset != last.queue_offset {
            let before = self.shown_half(first).await?.unwrap_or_default().history;
            let new = before.into_iter().filter(|event| !shown.history.contains(event)).collect::<Vec<_>>();
            shown.history.splice(0..0, new);
        }
        Ok(Some(shown))
    }

    async fn shown_half(&self, half: &ReceivedMessage) -> Result<Option<TxnDetails>, ClientError> {
        let Some(master) = self.master_of(half) else { return Ok(None) };
        let name = TxnSelector { half: Some(half.queue_offset.0), ..TxnSelector::default() };
        none_if_rejected(self.admin.transaction(master, &name).await).map(Option::flatten)
    }

    async fn shown_copy(&self, copy: &ReceivedMessage) -> Result<Option<TxnDetails>, ClientError> {
        let Some(master) = self.master_of(copy) else { return Ok(None) };
        let name = TxnSelector { parked: Some(copy.queue_offset.0), ..TxnSelector::default() };
        none_if_rejected(self.admin.transaction(master, &name).await).map(Option::flatten)
    }

    /// Derives the outcome from the messages, because an OP record names none and has no key by which to find it.
    async fn archived_outcome(&self, half: &ReceivedMessage) -> Result<ArchivedOutcome, ClientError> {
        let real_topic = half.property(name::REAL_TOPIC).unwrap_or_default();
        let is_published = |copy: &ReceivedMessage| {
            copy.queue.broker_name == half.queue.broker_name && copy.store_timestamp >= half.store_timestamp
        };
        for topic in [real_topic, topic::TIMER, topic::SCHEDULE] {
            if self.copies(topic, half).await?.iter().any(is_published) {
                return Ok(ArchivedOutcome::Committed);
            }
        }
        if self.brokers_with_gaps.contains(&half.queue.broker_name) {
            return Ok(ArchivedOutcome::Unknown);
        }
        let queue = MessageQueue {
            topic: real_topic.to_owned(),
            broker_name: half.queue.broker_name.clone(),
            queue_id: half.property(name::REAL_QUEUE_ID).and_then(|queue| queue.parse().ok()).unwrap_or(0),
        };
        let min = match self.admin.0.min_offset(&queue).await {
            Err(ClientError::Route(_)) => return Ok(ArchivedOutcome::Unknown),
            min => min?,
        };
        // A queue loses its oldest messages first, and never uses an offset again.
        let is_complete = min.0 == 0 || self.admin.offset_at(&queue, half.store_timestamp).await? > min;
        Ok(if is_complete { ArchivedOutcome::RolledBack } else { ArchivedOutcome::Unknown })
    }

    async fn producers(&self, group: &str) -> Result<usize, ClientError> {
        let brokers = default_if_unknown(self.admin.producers(group).await)?;
        let clients = brokers.into_iter().flat_map(|(_, producers)| producers.connection_set);
        Ok(clients.map(|client| client.client_id).collect::<BTreeSet<_>>().len())
    }

    fn master_of(&self, message: &ReceivedMessage) -> Option<&Master> {
        self.masters.iter().find(|master| master.name == message.queue.broker_name)
    }

    async fn message(
        &self,
        message: &ReceivedMessage,
        waiting: &[DelayedMessageFacts],
        traces: &[TraceRecord],
        groups: &mut BTreeMap<(String, String), GroupTopicSnapshot>,
    ) -> Result<MessageFacts, ClientError> {
        let mut facts = MessageFacts {
            id: message.message_id.to_string(),
            fingerprint: message.fingerprint(),
            topic: message.topic.to_string(),
            tag: message.tags().map(str::to_owned),
            broker: message.queue.broker_name.clone(),
            queue: message.queue.queue_id,
            offset: message.queue_offset.0,
            stored_at: message.store_timestamp,
            cause: cause_of(message),
            groups: Vec::new(),
        };
        let Some(master) = self.master_of(message) else { return Ok(facts) };
        let mut readers: BTreeSet<String> = self.admin.groups_of(master, &message.topic).await?.into_iter().collect();
        // A group that left before its first commit is known only by its traces.
        readers.extend(traces.iter().filter_map(TraceRecord::consumer_group).map(str::to_owned));
        readers.retain(|group| !topic::is_system_group(group));
        for group in readers {
            let pair = (group, facts.topic.clone());
            if !groups.contains_key(&pair) {
                let progress = default_if_unknown(self.admin.progress(&pair.0, Some(&pair.1)).await)?;
                let members = default_if_unknown(self.admin.consumers(&pair.0).await)?;
                let mut throttles = BTreeMap::new();
                // An offline group may have been deleted, and Apache's broker would create it for this request.
                if !members.is_empty() {
                    for (master, config) in none_if_rejected(self.admin.group(&pair.0).await)?.unwrap_or_default() {
                        throttles.insert(master.name, GroupThrottle::from_group(&config, mq_client::now()));
                    }
                }
                let members = members.into_iter().map(|(_, members)| members).collect();
                groups.insert(pair.clone(), GroupTopicSnapshot { progress, members, throttles });
            }
            // A lite group has no offset in the message's queue, so the message would count as unread for ever.
            if groups[&pair].progress.lite_parent.is_none() {
                facts.groups.push(self.group(message, &pair.0, &groups[&pair], waiting).await?);
            }
        }
        Ok(facts)
    }

    async fn group(
        &self,
        message: &ReceivedMessage,
        group: &str,
        state: &GroupTopicSnapshot,
        waiting: &[DelayedMessageFacts],
    ) -> Result<GroupFacts, ClientError> {
        let clients = state.members.iter().flat_map(|members| &members.connection_set);
        let mut retries = Vec::new();
        let mut errors = Vec::new();
        for topic in retry_topics(group, Some(&*message.topic)) {
            let copies = self.copies(&topic, message).await?;
            for copy in &copies {
                let passed = self.committed(group, &copy.queue).await?.is_some_and(|next| next > copy.queue_offset.0);
                let popped =
                    if passed { self.popped(group, copy).await?.unwrap_or_default() } else { Default::default() };
                let done = passed && popped.popped_at.is_none();
                let state = if done { RetryState::Done } else { RetryState::Ready };
                retries.push(RetryFacts { at: copy.store_timestamp, number: copy.reconsume_times + 1, state });
                errors.push((copy.store_timestamp, copy.property(name::HANDLER_ERROR).map(str::to_owned)));
                errors.extend(error_of_pop(&popped));
            }
            // A finished wait has produced a copy for the same try. A message that an operator sends again never
            // waits.
            let is_published = |one: &DelayedMessageFacts| {
                copies
                    .iter()
                    .any(|copy| copy.reconsume_times + 1 == one.number && copy.store_timestamp >= one.stored_at)
            };
            let is_retry = |one: &&DelayedMessageFacts| *one.topic == *topic && is_delay_of(one, message);
            for one in waiting.iter().filter(is_retry).filter(|one| !is_published(one)) {
                let state = RetryState::Delayed(one.due);
                retries.push(RetryFacts { at: one.stored_at, number: one.number, state });
                errors.push((one.stored_at, one.error.clone()));
            }
        }
        retries.sort_by_key(|retry| retry.at);
        let popped = self.popped(group, message).await?;
        let dead = self.copies(&topic::dead_letter_topic(group), message).await?;
        errors.extend(
            dead.iter().map(|copy| (copy.store_timestamp, copy.property(name::HANDLER_ERROR).map(str::to_owned))),
        );
        errors.extend(popped.as_ref().and_then(error_of_pop));
        // The inbox is read after the position, so that a message before the position has its row.
        let committed = self.committed(group, &message.queue).await?;
        let mut inbox = Ok(None);
        if let Some(master) = self.master_of(message) {
            inbox = Ok(self.admin.group_inbox(master, group, &state.members, message).await);
        }
        let is_inbox_relayed = inbox == Ok(None);
        if is_inbox_relayed {
            inbox = Box::pin(self.relayed_inbox(group, message)).await;
        }
        Ok(GroupFacts {
            group: group.to_owned(),
            consumers: clients.map(|client| &client.client_id).collect::<BTreeSet<_>>().len(),
            broadcast: state.members.iter().any(|members| members.message_model == MessageModel::Broadcasting),
            throttle: state.throttles.get(&message.queue.broker_name).copied().unwrap_or_default(),
            popped: popped.as_ref().and_then(|state| Some((UnixMillis(state.popped_at?), state.until.map(UnixMillis)))),
            acks_unknown: popped.is_none()
                && state.members.iter().any(|members| members.consume_type == ConsumeType::ConsumePop),
            excluded_by: state.excluding_filters(message),
            differing_filters: state.differing_filters(&message.topic),
            committed,
            delivered_offset: state.delivered_offset(&message.queue),
            retries,
            dead_at: dead.last().map(|copy| copy.store_timestamp),
            error: errors.into_iter().max_by_key(|(at, _)| *at).and_then(|(_, error)| error),
            inbox_error: inbox.as_ref().err().cloned(),
            inbox: inbox.unwrap_or_default(),
            is_inbox_relayed,
        })
    }

    async fn relayed_inbox(&self, group: &str, message: &ReceivedMessage) -> Result<Option<InboxStatus>, String> {
        if self.inbox_search_ms.load(Relaxed) > MAX_INBOX_SEARCH_MS {
            return Err("the relays have been too slow for further searches".to_owned());
        }
        let start = Instant::now();
        let status = self.admin.relayed_inbox(&self.relays, group, message).await;
        self.inbox_search_ms.fetch_add(start.elapsed().as_millis() as u64, Relaxed);
        status
    }

    /// Finds the copies of a message in a topic. Other messages may have the same id.
    async fn copies(&self, topic: &str, message: &ReceivedMessage) -> Result<Vec<ReceivedMessage>, ClientError> {
        let mut copies = self.search(topic, &message.message_id, true).await?;
        copies.retain(|copy| copy.fingerprint() == message.fingerprint());
        Ok(copies)
    }

    /// Returns whether the group holds the message from a pop. `None`: the broker does not report it.
    async fn popped(&self, group: &str, message: &ReceivedMessage) -> Result<Option<PoppedMessageState>, ClientError> {
        let Some(master) = self.master_of(message) else { return Ok(None) };
        let query = PoppedMessageQuery {
            group: group.to_owned(),
            topic: message.queue.topic.clone(),
            queue_id: message.queue.queue_id,
            offset: message.queue_offset.0,
        };
        none_if_rejected(self.admin.popped(master, &query).await)
    }

    /// Returns the group's committed offset. `None` if the topic has no route.
    async fn committed(&self, group: &str, queue: &MessageQueue) -> Result<Option<u64>, ClientError> {
        match self.admin.client().committed(group, queue).await {
            Err(ClientError::Route(_)) => Ok(None),
            committed => Ok(committed?.map(|next| next.0)),
        }
    }
}

impl GroupTopicSnapshot {
    /// Returns the group's filters for the message's topic, unless one of them may want the message.
    fn excluding_filters(&self, message: &ReceivedMessage) -> Option<String> {
        let mut expressions = BTreeSet::new();
        for members in &self.members {
            let own = members.connection_set.iter().flat_map(|client| &client.subscriptions);
            for filter in own.chain(members.subscription_table.values()).filter(|it| *it.topic == *message.topic) {
                if !excluded_by(filter, message) {
                    return None;
                }
                expressions.insert(filter.sub_string.clone());
            }
        }
        expressions.into_iter().reduce(|all, next| format!("{all} and {next}"))
    }

    fn differing_filters(&self, topic: &str) -> BTreeMap<String, BTreeSet<String>> {
        let mut filters: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for client in self.members.iter().flat_map(|members| &members.connection_set) {
            if let Some(filter) = client.subscriptions.iter().find(|filter| filter.topic == topic) {
                filters.entry(filter.sub_string.clone()).or_default().insert(client.client_id.clone());
            }
        }
        filters
    }

    /// Returns the offset after the last message that the group got.
    fn delivered_offset(&self, queue: &MessageQueue) -> u64 {
        let progress = self.progress.queues.iter().find(|progress| progress.queue == *queue);
        progress.map_or(0, |progress| progress.committed.0 + progress.in_flight - progress.popped)
    }
}

/// Returns the error of a delivery that is not acknowledged yet, with its time.
fn error_of_pop(state: &PoppedMessageState) -> Option<(UnixMillis, Option<String>)> {
    Some((UnixMillis(state.popped_at?), Some(state.error.clone()?)))
}

fn is_delay_of(delayed: &DelayedMessageFacts, message: &ReceivedMessage) -> bool {
    *delayed.id == *message.message_id && delayed.fingerprint == message.fingerprint()
}

fn time_and_offset(record: &ReceivedMessage) -> (UnixMillis, u64) {
    (record.store_timestamp, record.queue_offset.0)
}

fn excluded_by(subscription: &Subscription, message: &ReceivedMessage) -> bool {
    let wants = |tag: &str| subscription.tags_set.contains(tag);
    subscription.is_tag() && !subscription.tags_set.is_empty() && !message.tags().is_some_and(wants)
}

/// Turns a rejection into `None`, because it means that the broker has no such data. A broker that is unavailable may have it.
fn none_if_rejected<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(ClientError::Call(error)) if error.code().is_some_and(|code| code != response::SERVICE_NOT_AVAILABLE) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Like [`none_if_rejected`], but a denial stays an error, because the explanation would claim that nobody is connected.
fn default_if_unknown<T: Default>(response: Result<T, ClientError>) -> Result<T, ClientError> {
    match response {
        Err(error) if error.is_denied() => Err(error),
        response => Ok(none_if_rejected(response)?.unwrap_or_default()),
    }
}

fn cause_of(message: &ReceivedMessage) -> Option<SendCause> {
    let (at, what) = message.property(name::CAUSE)?.split_once(' ')?;
    Some(SendCause { at: UnixMillis(at.parse().ok()?), what: what.to_owned() })
}
