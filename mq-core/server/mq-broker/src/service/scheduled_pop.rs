//! The receives of a group whose deliveries the broker schedules.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::delivery::ConsumeOrder;
use mq_protocol::ids::QueueOffset;
use mq_protocol::pop::{PopTopicKind, ReceiptHandle, SCHEDULED};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;

use super::pop_scan::{self, PopResult, PopStatus};
use super::{PopReceipt, ReceivedMessage};
use crate::broker::scheduling::{EntryMessage, Intake, MemberFilters, ReadMessages, ScheduledSubscription};
use crate::broker::{Broker, QueueReader};
use crate::delivery::pop::GroupQueue;
use crate::delivery::scheduler::{Change, Entry, EntryId, HandOver, Place, Span, State, Wanted};
use crate::error::BrokerError;
use crate::peers::held_pops::{KeyOrderSupport, PopOptions, PopRequest};
use crate::peers::selector::MessageSelector;

/// A receive that finds no message for itself reads so many times, before it looks at its deadline.
const MAX_READS: usize = 64;
/// How long a message is kept from a member whose tags match, but whose filter does not. Another member may come first.
const OTHER_FILTER_DELAY: Duration = Duration::from_millis(500);
const UNREADABLE_DELAY: Duration = Duration::from_secs(5);

/// Returns the scheduler that serves a receive.
pub(super) fn subscription(broker: &Broker, request: &PopRequest) -> Option<Arc<ScheduledSubscription>> {
    if request.key_order == KeyOrderSupport::None {
        None
    } else {
        broker.schedulers.get(&request.group, &request.topic)
    }
}

/// Where a receive gets its messages.
pub(super) enum PopRoute {
    Scheduler(Arc<ScheduledSubscription>),
    Queues,
    /// It waits for members that pull, because both would get the same messages.
    AfterPulls,
}

/// Decides who serves a receive, and creates a scheduler if the member or the group asks for one.
pub(super) fn route(broker: &Broker, request: &PopRequest, config: Option<&SubscriptionGroupConfig>) -> PopRoute {
    let PopRequest { group, topic, pop, .. } = request;
    let existing = subscription(broker, request);
    if existing.is_none() && !config.is_some_and(|config| is_asked(broker, request, config)) {
        return PopRoute::Queues;
    }
    let now = broker.clock.uptime();
    // A member that has only lost its connection relies on its locks.
    let is_pulled = broker.is_pulled(group, topic) || broker.leader_state.queue_locks.holds_in(group, topic, now);
    match existing {
        Some(subscription) => {
            let mut state = subscription.lock();
            if is_pulled || state.scheduler.hand_over() == HandOver::Moving {
                state.received_at = now;
                return PopRoute::AfterPulls;
            }
            drop(state);
            PopRoute::Scheduler(subscription)
        }
        None if is_pulled => PopRoute::AfterPulls,
        None if pop.is_some() => PopRoute::Scheduler(broker.schedulers.get_or_create(group, topic)),
        None => PopRoute::Queues,
    }
}

fn is_asked(broker: &Broker, request: &PopRequest, group: &SubscriptionGroupConfig) -> bool {
    let topic = &request.topic;
    let is_asked = match request.key_order {
        KeyOrderSupport::None => false,
        KeyOrderSupport::Single => ConsumeOrder::of(group) == Some(ConsumeOrder::Key),
        KeyOrderSupport::Runs => true,
    };
    is_asked && !topic::is_retry(topic) && broker.metadata.topics.get(topic).is_some()
}

/// Returns true if a receive may find a message.
pub(super) fn has_message(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    filter: &Arc<MessageSelector>,
    key_order: KeyOrderSupport,
    takes_keys: bool,
) -> bool {
    let state = subscription.lock();
    let filters = MemberFilters::new(&state, filter);
    let takes_runs = key_order == KeyOrderSupport::Runs;
    let wanted = Wanted { messages: 1, takes_runs, takes_keys, takes_tag: &|code| filters.takes_tag(code) };
    state.scheduler.has_ready(wanted) || !subscription.unread(broker, &state).is_empty()
}

pub(super) struct ScheduledPop<'p> {
    pub(super) broker: &'p Arc<Broker>,
    pub(super) subscription: &'p ScheduledSubscription,
    pub(super) request: &'p PopRequest,
    pub(super) options: &'p PopOptions,
    pub(super) takes_keys: bool,
}

/// What a receive could take so far.
#[derive(Clone, Copy, Default)]
struct Found {
    runs: usize,
    /// At least this many.
    messages: usize,
}

enum Step {
    Done(Box<PopResult>),
    /// These messages are on disk or in the archive.
    Read(Vec<Place>),
    /// The chosen messages were not for this member.
    Again,
}

impl ScheduledPop<'_> {
    /// Takes messages. It can be cancelled at any await, because they are in flight only after the last one.
    pub(super) async fn take(&self) -> Result<PopResult, BrokerError> {
        let Self { broker, subscription, request, options, .. } = *self;
        self.prepare_queues().await?;
        let filters = subscription.note_receive(broker, &options.selector)?;
        let group = broker.metadata.group(&request.group)?;
        let obeys_keys = ConsumeOrder::of(&group) != Some(ConsumeOrder::None);
        let intake = Intake { broker, subscription, filters: Some(&filters), obeys_keys, is_orderly: request.order };
        let mut failure = None;
        let mut found = Found::default();
        for _ in 0..MAX_READS {
            if self.has_enough(&filters, &mut found) {
                break;
            }
            match intake.read_more().await {
                Ok(true) => tokio::task::consume_budget().await,
                Ok(false) => break,
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
        }
        let mut messages = ReadMessages::default();
        loop {
            match self.deliver(&filters, &mut messages)? {
                Step::Done(popped) if popped.messages == 0 => return failure.map_or(Ok(*popped), Err),
                Step::Done(popped) => return Ok(*popped),
                Step::Read(places) => messages.read(broker, subscription, places).await,
                Step::Again => {
                    messages = ReadMessages::default();
                    tokio::task::consume_budget().await;
                }
            }
        }
    }

    /// Completes resets, and sets the group's start in the queues in which it has none.
    async fn prepare_queues(&self) -> Result<(), BrokerError> {
        let Self { broker, subscription, options, .. } = *self;
        let (group, offsets) = (&subscription.group, &broker.metadata.offsets);
        for source in Vec::from_iter(subscription.sources(broker)) {
            let topic = subscription.topic_of(source.kind);
            if let Some(to) = offsets.take_redirection(group, topic, source.queue) {
                broker
                    .seek_scheduler(group, topic, source.queue, to, || offsets.reset(group, topic, source.queue, to))?;
            }
            if source.is_overflow() || offsets.get(group, topic, source.queue).is_some() {
                continue;
            }
            let group_queue = GroupQueue { topic: topic.clone(), group: group.clone(), queue_id: source.queue };
            let mut reader = QueueReader::default();
            if pop_scan::init_offset(broker, &group_queue, options.from_last, &mut reader)?.is_none() {
                reader.wait().await?;
            }
        }
        Ok(())
    }

    /// Returns true if the receive is full, or the last read has added nothing to it. More would copy a busy key's backlog.
    fn has_enough(&self, filters: &MemberFilters, found: &mut Found) -> bool {
        let scheduler = &self.subscription.lock().scheduler;
        let takes_tag = |code| filters.takes_tag(code);
        let wanted = self.wanted(&takes_tag);
        let (before, runs) = (*found, scheduler.count_ready(wanted));
        // Only choosing tells how long the runs are, and it takes long.
        let has_new_runs = before.runs > 0 && runs > before.runs;
        let messages = if has_new_runs { before.messages + runs - before.runs } else { scheduler.choose(wanted).len() };
        *found = Found { runs, messages };
        messages >= wanted.messages || (messages > 0 && messages == before.messages)
    }

    fn wanted<'w>(&self, takes_tag: &'w dyn Fn(i64) -> bool) -> Wanted<'w> {
        let takes_runs = self.request.key_order == KeyOrderSupport::Runs;
        Wanted { messages: self.options.max_messages, takes_runs, takes_keys: self.takes_keys, takes_tag }
    }

    fn deliver(&self, filters: &MemberFilters, messages: &mut ReadMessages) -> Result<Step, BrokerError> {
        let Self { broker, subscription, request, options, .. } = *self;
        let mut state = subscription.lock();
        // The move may have begun after this receive.
        let is_moving = state.scheduler.hand_over() == HandOver::Moving;
        let ids =
            if is_moving { Vec::new() } else { state.scheduler.choose(self.wanted(&|code| filters.takes_tag(code))) };
        let chosen: Vec<(EntryId, &Entry)> =
            ids.iter().filter_map(|id| Some((*id, state.scheduler.get(*id)?))).collect();
        let missing = messages.read_in_memory(broker, subscription, chosen.iter().map(|(_, entry)| entry.place));
        if !missing.is_empty() {
            return Ok(Step::Read(missing));
        }
        let now = broker.clock.now();
        let invisible_time = Duration::from_millis(options.invisible_time.max(0).cast_unsigned());
        let mut popped = PopResult::new(request, PopStatus::Found, now);
        let mut changes = Vec::with_capacity(chosen.len());
        let (mut stopped_key, mut previous_key) = (None, None);
        for (id, entry) in chosen {
            if entry.key.is_some() && entry.key == stopped_key {
                continue;
            }
            match recipient(filters, entry, messages.get(entry.place)) {
                Recipient::ThisMember(stored) => {
                    let delivered = state.scheduler.deliver(id, now, invisible_time);
                    let delivered = Entry { max_retries: options.max_retries, ..delivered };
                    let follows_previous = entry.key.is_some() && entry.key == previous_key;
                    previous_key = entry.key;
                    popped.bytes += stored.size as usize;
                    popped.decoded.push(self.received(id, &delivered, stored, follows_previous));
                    changes.push(Change::Put(id, delivered));
                }
                Recipient::Later(delay) => {
                    stopped_key = entry.key;
                    let state = State::Retrying(Span::new(now, delay));
                    changes.push(Change::Put(id, Entry { state, ..entry.clone() }));
                }
                Recipient::Nobody => changes.push(Change::Remove(id)),
            }
        }
        popped.messages = popped.decoded.len();
        popped.waits_for = subscription.write(broker, &mut state, changes)?;
        if popped.messages == 0 && popped.waits_for.is_some() {
            return Ok(Step::Again);
        }
        if popped.messages > 0 {
            let meter = broker.metrics.stats.reader(&request.group, &request.topic, &*broker.clock);
            broker.metrics.stats.record_read(meter.as_deref(), popped.messages, popped.bytes);
        }
        let any = Wanted { messages: 1, takes_runs: false, takes_keys: self.takes_keys, takes_tag: &|_| true };
        if popped.messages > 0 && (state.scheduler.has_ready(any) || !subscription.unread(broker, &state).is_empty()) {
            subscription.wake(broker, &state);
        }
        Ok(Step::Done(Box::new(popped)))
    }

    fn received(&self, id: EntryId, entry: &Entry, stored: &StoredMessage, follows_previous: bool) -> ReceivedMessage {
        let PopRequest { group, topic, .. } = self.request;
        let handle = ReceiptHandle {
            start_offset: QueueOffset(id.0),
            pop_time: entry.delivered_at.unwrap_or_default(),
            invisible_time: self.options.invisible_time,
            revive_qid: SCHEDULED,
            mark: entry.place.source.kind,
            broker_name: self.broker.settings.config.broker_name.clone(),
            queue_id: entry.place.source.queue,
            offset: Some(entry.place.offset),
            log_offset: Some(stored.log_offset),
            lite_topic: None,
        };
        let mut stored = stored.clone();
        stored.message.topic = topic.clone();
        // A waiting copy looks like its original.
        stored.message.queue_id = entry.origin().source.queue;
        stored.queue_offset = entry.origin().offset;
        let failed_attempts = entry.failed_attempts.try_into().unwrap_or(i32::MAX);
        ReceivedMessage {
            stored,
            receipt: PopReceipt::new(group.clone(), topic.clone(), handle),
            failed_attempts,
            follows_previous,
        }
    }
}

enum Recipient<'m> {
    ThisMember(&'m StoredMessage),
    Later(Duration),
    Nobody,
}

/// A retry that no member wants goes to any of them, so that it ends as a dead letter and is not lost.
fn recipient<'m>(filters: &MemberFilters, entry: &Entry, message: &'m EntryMessage) -> Recipient<'m> {
    let stored = match message {
        EntryMessage::Found(stored) => stored,
        EntryMessage::Gone => return Recipient::Nobody,
        EntryMessage::Unreadable => return Recipient::Later(UNREADABLE_DELAY),
    };
    let properties = &stored.message.properties;
    if filters.own.wants(properties) {
        Recipient::ThisMember(stored)
    } else if filters.other_wants(properties) {
        Recipient::Later(OTHER_FILTER_DELAY)
    } else if entry.delivered_at.is_some() || entry.origin().source.kind != PopTopicKind::Normal {
        Recipient::ThisMember(stored)
    } else {
        Recipient::Nobody
    }
}
