//! Pops and the requests about them. A pop that finds nothing is held until a message arrives. `pop_scan.rs` reads the
//! queues.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::{PoppedMessageQuery, PoppedMessageState, SubscriptionGroupConfig};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::pop::MAX_MESSAGES;
use mq_protocol::{ByteString, lite};
use mq_store::Clock;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::completion::{after_read, ready};
use super::hold::AwaitedPop;
use super::lite::await_lite_pop;
use super::pop_scan::{self, PopReadTier};
use super::pull_rules::check_filter_enabled;
use super::read_rules::{admit_read, check_predecessor, subscription};
use super::receipts::millis;
use super::scheduled_pop::{self, PopRoute, ScheduledPop};
use super::scheduled_state;
use super::throttle::ReadPermit;
use super::{Completion, CompletionResult, Operation, PendingResult, PopResult, PopStatus, Service};
use crate::broker::scheduling::ScheduledSubscription;
use crate::broker::{Broker, LogRead, QueueReader, Target};
use crate::delivery::lite::LitePopRequest;
use crate::delivery::pop::GroupQueue;
use crate::delivery::scheduler::Place;
use crate::error::{BrokerError, ErrorKind};
use crate::limits::{MAX_INVISIBLE, MAX_RECEIPTS};
use crate::peers::clients::{FilterConflict, GroupTopic};
use crate::peers::connection::{Connection, PollResumeTarget};
use crate::peers::held_pops::{HeldPop, KeyOrderSupport, PendingPop, PopOptions, PopRequest};
use crate::peers::selector::MessageSelector;

/// How long a pop waits for a read from the archive before it tries its other queues.
const PENDING_READ_WAIT: Duration = Duration::from_millis(200);
/// How often a scheduled pop looks whether the members that pull have left.
const PULLING_MEMBER_WAIT: Duration = Duration::from_millis(500);
/// The unit of a group's `consumeTimeoutMinute`.
const MINUTE: Duration = Duration::from_secs(60);

/// A consumer's pop. A held pop keeps these texts, so they must not be slices of a receive buffer.
#[derive(Clone, Debug)]
pub struct ReceiveRequest {
    pub group: ByteString,
    pub topic: ByteString,
    /// `TAG` or `SQL92`.
    pub filter_type: ByteString,
    pub filter: String,
    /// A pop returns at most [`MAX_MESSAGES`], or [`MAX_RECEIPTS`] from a scheduler that the member has asked for.
    pub max_messages: usize,
    /// `None`: the group's `consumeTimeoutMinute` applies.
    pub invisible_time: Option<Duration>,
    /// How long to wait for a message.
    pub wait: Duration,
    /// In an orderly group, a request with the id of the last one gets its messages again.
    pub attempt_id: Option<ByteString>,
    /// A new group starts at the oldest message instead of the end, unless its `consume.from` decides that.
    pub from_first: bool,
    /// A queue delivers nothing while one of its messages is in flight.
    pub is_orderly: bool,
    /// The broker schedules the group's deliveries from now on, and the member runs the messages of a key in their order.
    pub orders_by_key: bool,
    /// The member's own limit of retries, instead of the group's.
    pub max_retries: Option<u32>,
}

impl ReceiveRequest {
    fn key_order(&self, mode: PopMode) -> KeyOrderSupport {
        match mode {
            PopMode::Direct { .. } => KeyOrderSupport::None,
            PopMode::Managed if self.orders_by_key => KeyOrderSupport::Runs,
            PopMode::Managed => KeyOrderSupport::Single,
        }
    }
}

/// Who decides how a pop reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PopMode {
    /// The client chooses the queue and the order, and compares the tags again, as remoting clients do.
    Direct { queue_id: Option<QueueId>, waiter: PollResumeTarget },
    /// The group's settings may make the pop orderly, or make it read lite topics. A task awaits it.
    Managed,
}

impl Service {
    /// Takes messages and hides them from the group for their invisible time. It waits if there are none.
    pub(crate) fn pop(
        &self,
        from: &Connection,
        request: &ReceiveRequest,
        mode: PopMode,
    ) -> PendingResult<'_, PopResult> {
        self.begin(from, Operation::Pop, [Target::GroupAndTopic(&request.group, &request.topic)])
            .run(|broker| start(broker, from, request, mode))
    }

    /// Waits like a pop, and takes nothing. The status tells whether a pop would find a message.
    pub(crate) fn notification(
        &self,
        from: &Connection,
        request: PopRequest,
        wait: Duration,
        waiter: PollResumeTarget,
    ) -> PendingResult<'_, PopResult> {
        self.begin(from, Operation::Notification, [Target::GroupAndTopic(&request.group, &request.topic)]).run(
            |broker| {
                admit_queue(broker, &request.group, &request.topic, request.queue_id)?;
                try_poll(broker, from, new_poll(broker, request, None, wait, waiter))
            },
        )
    }

    /// Waits like [`Service::receive`], fails like it, and takes nothing. Returns true if a receive may find a message.
    pub fn await_message(&self, from: &Connection, request: &ReceiveRequest) -> PendingResult<'_, bool> {
        self.begin(from, Operation::Pop, [Target::GroupAndTopic(&request.group, &request.topic)])
            .run(|broker| start_waiting(broker, from, request))
    }

    /// Continues a pop or notification that has come back to its session.
    pub(crate) fn resume_poll(&self, from: &Connection, poll: PendingPop) -> PendingResult<'_, PopResult> {
        PendingResult::new(self, resume(&self.broker, from, poll))
    }

    /// Wakes another pop for the message that has woken this one, whose session has no room for it yet.
    pub(crate) fn wake_next(&self, poll: &PendingPop) {
        self.broker.peers.held.pops.wake(&poll.request.topic, &poll.request.group, poll.request.queue_id);
    }

    /// Returns the messages that the next pop would see. It takes nothing and does not wait.
    pub(crate) fn peek(
        &self,
        from: &Connection,
        request: PopRequest,
        max_messages: usize,
    ) -> PendingResult<'_, PopResult> {
        self.begin(from, Operation::Peek, [Target::GroupAndTopic(&request.group, &request.topic)]).run_blocking(
            move |broker| {
                admit_queue(broker, &request.group, &request.topic, request.queue_id)?;
                let messages = max_messages.clamp(1, MAX_MESSAGES);
                let mut reader = QueueReader::default();
                let result = pop_scan::peek(broker, &request, messages, &mut reader)?;
                if !reader.is_pending() {
                    return ready(result);
                }
                after_read(broker, LogRead::pending(reader.wait()), move |broker, mut reader| {
                    ready(pop_scan::peek(broker, &request, messages, &mut reader)?)
                })
            },
        )
    }

    /// Returns how many pops wait for a queue. `None` stands for the pops that read any queue.
    pub fn waiting_pops(
        &self,
        from: &Connection,
        group: &str,
        topic: &str,
        queue_id: Option<QueueId>,
    ) -> PendingResult<'_, usize> {
        self.begin(from, Operation::Peek, [Target::GroupAndTopic(group, topic)]).run(|broker| {
            admit_queue(broker, group, topic, queue_id)?;
            ready(broker.peers.held.pops.waiting(&topic.into(), &group.into(), queue_id))
        })
    }

    /// Returns whether a group has a message in flight.
    pub fn is_popped(&self, from: &Connection, message: PoppedMessageQuery) -> PendingResult<'_, PoppedMessageState> {
        let PoppedMessageQuery { group, topic, queue_id, offset } = message;
        self.begin(from, Operation::DescribePop, [Target::Group(&group)]).run_blocking(move |broker| {
            let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id: QueueId(queue_id) };
            let GroupQueue { topic, group, queue_id } = &group_queue;
            let offset = QueueOffset(offset);
            let Some((subscription, source)) = broker.scheduler_of(group, topic, *queue_id) else {
                return ready(describe_pop(broker, &group_queue, offset)?);
            };
            after_read(broker, broker.log.message_in_queue(topic, *queue_id, offset)?, move |broker, stored| {
                match scheduled_state::describe(broker, &subscription, Place { source, offset }, stored.as_ref()) {
                    Some(state) => ready(state),
                    None => ready(describe_pop(broker, &group_queue, offset)?),
                }
            })
        })
    }
}

pub(super) fn describe_pop(
    broker: &Broker,
    group_queue: &GroupQueue,
    offset: QueueOffset,
) -> Result<PoppedMessageState, BrokerError> {
    let pops = &broker.delivery.pops;
    pops.catch_up(&broker.metadata.offsets)?;
    let held = pops.held(group_queue, offset);
    let redeliveries = pops.orders().redeliveries(group_queue, offset);
    Ok(PoppedMessageState {
        popped_at: held.map(|(popped_at, _)| popped_at.0),
        until: held.and_then(|(_, until)| until).map(|until| until.0),
        redeliveries,
        error: held.and_then(|(popped_at, _)| pops.last_error(group_queue, offset, popped_at)),
        wait: None,
    })
}

fn start(
    broker: &Arc<Broker>,
    from: &Connection,
    request: &ReceiveRequest,
    mode: PopMode,
) -> CompletionResult<PopResult> {
    let (queue_id, waiter) = match mode {
        PopMode::Direct { queue_id, waiter } => (queue_id, waiter),
        PopMode::Managed => (None, PollResumeTarget::Task),
    };
    let config = admit_queue(broker, &request.group, &request.topic, queue_id)?;
    let consume_timeout = (MINUTE * config.consume_timeout_minute).clamp(MINUTE, MAX_INVISIBLE);
    let invisible_time = request.invisible_time.unwrap_or(consume_timeout);
    admit_invisible_time(invisible_time)?;
    let max_messages = request.max_messages.clamp(1, MAX_MESSAGES);
    let mut admitted = PopRequest {
        topic: request.topic.clone(),
        group: request.group.clone(),
        queue_id,
        order: request.is_orderly || (mode == PopMode::Managed && config.consume_message_orderly),
        key_order: request.key_order(mode),
        attempt_id: request.attempt_id.clone(),
        pop: None,
    };
    // Lite topics are always orderly, and have no filter.
    if mode == PopMode::Managed && config.attributes.contains_key(lite::BIND_TOPIC) {
        let mut popped = PopResult::new(&admitted, PopStatus::Empty, broker.clock.now());
        let PopRequest { group, topic, attempt_id, .. } = admitted;
        let lite_pop = LitePopRequest { group, topic, max_messages, invisible_time, attempt_id };
        return await_lite_pop(broker, from, lite_pop, request.wait).and_then(move |messages| {
            if !messages.is_empty() {
                popped.status = PopStatus::Found;
                popped.decoded = messages;
            }
            Ok(popped)
        });
    }
    let filter = register_filter(broker, from, request, mode)?;
    admitted.pop = Some(PopOptions {
        max_messages: if request.orders_by_key { request.max_messages.clamp(1, MAX_RECEIPTS) } else { max_messages },
        max_retries: request.max_retries,
        invisible_time: millis(invisible_time),
        from_last: !request.from_first,
        selector: filter.clone(),
    });
    try_poll(broker, from, new_poll(broker, admitted, Some(filter), request.wait, waiter))
}

fn start_waiting(broker: &Arc<Broker>, from: &Connection, request: &ReceiveRequest) -> CompletionResult<bool> {
    let ReceiveRequest { group, topic, attempt_id, wait, .. } = request.clone();
    let config = admit_queue(broker, &group, &topic, None)?;
    if config.attributes.contains_key(lite::BIND_TOPIC) {
        let nothing = LitePopRequest { group, topic, max_messages: 0, invisible_time: Duration::ZERO, attempt_id };
        return await_lite_pop(broker, from, nothing, wait).and_then(|_| Ok(true));
    }
    let order = request.is_orderly || config.consume_message_orderly;
    let notification = PopRequest {
        topic,
        group,
        queue_id: None,
        order,
        key_order: request.key_order(PopMode::Managed),
        attempt_id,
        pop: None,
    };
    let selector = register_filter(broker, from, request, PopMode::Managed)?;
    let options =
        PopOptions { max_messages: 0, max_retries: None, invisible_time: 0, from_last: !request.from_first, selector };
    set_group_start(broker, &notification, &options);
    let poll = new_poll(broker, notification, Some(options.selector), wait, PollResumeTarget::Task);
    try_poll(broker, from, poll)?.and_then(|result| match result.status {
        PopStatus::Found => Ok(true),
        PopStatus::Empty => Ok(false),
        PopStatus::Rejected(error) => Err(error),
    })
}

/// Fixes the start of a new group by a pop of no messages. It would otherwise skip what arrives before its first pop.
fn set_group_start(broker: &Arc<Broker>, request: &PopRequest, options: &PopOptions) {
    // A scheduler completes the resets of a group that has begun.
    if scheduled_pop::subscription(broker, request).is_some()
        && !broker.metadata.offsets.queue_offsets(&request.group, &request.topic).is_empty()
    {
        return;
    }
    let nothing = PopOptions { max_messages: 0, ..options.clone() };
    if let Err(error) = pop_scan::take(broker, request, &nothing, PopReadTier::Memory, &mut QueueReader::default()) {
        tracing::debug!(%error, "the start of a waiting group was not set; its next pop tries again");
    }
}

/// Admits a read whose group, topic and queue have to exist. Returns the group's settings.
fn admit_queue(
    broker: &Broker,
    group: &str,
    topic: &str,
    queue_id: Option<QueueId>,
) -> Result<Arc<SubscriptionGroupConfig>, BrokerError> {
    let configs = admit_read(broker, group, topic)?;
    let queues = configs.topic?.read_queue_nums;
    if let Some(QueueId(queue)) = queue_id
        && queue >= queues
    {
        return Err(BrokerError::no_such_queue(topic, queue.cast_signed(), queues));
    }
    configs.group
}

pub(super) fn admit_invisible_time(time: Duration) -> Result<(), BrokerError> {
    if time <= MAX_INVISIBLE { Ok(()) } else { Err(BrokerError::invisible_time(millis(time), MAX_INVISIBLE)) }
}

fn selector(broker: &Broker, request: &ReceiveRequest, mode: PopMode) -> Result<MessageSelector, BrokerError> {
    let subscription = subscription(&request.topic, &request.filter_type, &request.filter)?;
    if mode == PopMode::Managed {
        // An SQL filter works also with `enablePropertyFilter=false`, as it does at Apache's proxy.
        return Ok(broker.peers.filters.select(subscription)?.with_exact_tags());
    }
    check_filter_enabled(&broker.settings, &subscription)?;
    Ok(broker.peers.filters.select(subscription)?)
}

/// Returns the request's filter, which the other consumers of its group respect from now on.
fn register_filter(
    broker: &Broker,
    from: &Connection,
    request: &ReceiveRequest,
    mode: PopMode,
) -> Result<Arc<MessageSelector>, BrokerError> {
    let filter = Arc::new(selector(broker, request, mode)?);
    let key = GroupTopic { group: request.group.clone(), topic: request.topic.clone() };
    broker.peers.register_filter(from, &key, &filter, broker.clock.uptime())?;
    // A pop of a retry topic reads that topic itself.
    if !mq_protocol::topic::is_retry(&key.topic) {
        broker.peers.recent_pops.note(key, from);
    }
    Ok(filter)
}

fn filter_conflict(
    broker: &Broker,
    request: &PopRequest,
    filter: Option<&Arc<MessageSelector>>,
) -> Option<FilterConflict> {
    broker.peers.clients.filter_conflict(&request.group, &request.topic, filter?)
}

fn new_poll(
    broker: &Broker,
    request: PopRequest,
    filter: Option<Arc<MessageSelector>>,
    wait: Duration,
    waiter: PollResumeTarget,
) -> PendingPop {
    let since = Instant::now();
    let wait = wait.min(broker.settings.config.max_poll);
    let waits = !wait.is_zero() && waiter != PollResumeTarget::Nobody;
    PendingPop {
        waiter,
        request,
        since,
        until: waits.then(|| since + broker.replication.limit_hold(wait)),
        is_throttled: false,
        filter,
        has_conflict: false,
    }
}

/// Tries a poll whose wait has ended, or for which a message may have arrived.
fn resume(broker: &Arc<Broker>, from: &Connection, poll: PendingPop) -> CompletionResult<PopResult> {
    let PopRequest { group, topic, .. } = &poll.request;
    // The user may have lost its permission while the poll was held.
    broker.authorize(from, Operation::Pop.requirement(), [Target::GroupAndTopic(group, topic)])?;
    if let Err(error) = admit_read(broker, group, topic) {
        return without_messages(&*broker.clock, &poll, PopStatus::Rejected(error));
    }
    try_poll(broker, from, poll)
}

fn try_poll(broker: &Arc<Broker>, from: &Connection, mut poll: PendingPop) -> CompletionResult<PopResult> {
    let PopRequest { group, topic, queue_id, pop, .. } = &poll.request;
    let config = broker.metadata.groups.get(group);
    let (scheduled, turn) = match scheduled_pop::route(broker, &poll.request, config.as_deref()) {
        PopRoute::Scheduler(subscription) => (Some(subscription), Ok(())),
        PopRoute::Queues => (None, check_predecessor(broker, group, topic, || poll.request.order)),
        PopRoute::AfterPulls => (None, Err(Instant::now() + PULLING_MEMBER_WAIT)),
    };
    if let Err(retry_at) = turn {
        return hold_throttled(broker, from, poll, retry_at);
    }
    let wanted = pop.as_ref().map_or(1, |options| options.max_messages);
    let permit =
        match ReadPermit::acquire(broker, config.as_deref(), (from.id(), topic, queue_id, pop.is_some()), wanted) {
            Ok(permit) => permit,
            Err(retry_at) => return hold_throttled(broker, from, poll, retry_at),
        };
    poll.is_throttled = false;
    if let Some(subscription) = scheduled {
        return Ok(Completion::from_future(take_scheduled(broker.clone(), from.clone(), subscription, poll, permit)));
    }
    // A queue that needs the archive goes first, or it would starve while the other queues keep having messages.
    let reader = QueueReader::at_positions(&broker.log, || pop_scan::positions(broker, &poll.request));
    if reader.is_pending() {
        return Ok(take_later(broker, from, poll, reader, permit));
    }
    // An error of the disk occurs again on the blocking pool, which can report it.
    if let Some(options) = &poll.request.pop
        && pop_scan::may_read_disk(broker, &poll.request, options).unwrap_or(true)
    {
        let from = from.clone();
        return Ok(Completion::blocking(broker, move |broker| {
            take_or_wait(broker, &from, poll, PopReadTier::Disk, reader, permit)
        }));
    }
    take_or_wait(broker, from, poll, PopReadTier::Memory, reader, permit)
}

/// Tries a poll of a group whose deliveries the broker schedules.
async fn take_scheduled(
    broker: Arc<Broker>,
    from: Connection,
    subscription: Arc<ScheduledSubscription>,
    poll: PendingPop,
    mut permit: ReadPermit,
) -> CompletionResult<PopResult> {
    let PopRequest { group, topic, pop, .. } = &poll.request;
    let keys_wait_until = check_predecessor(&broker, group, topic, || true).err();
    if let Some(options) = pop {
        let in_flight = subscription.lock().scheduler.in_flight() as usize;
        if let Some(limit) = broker.delivery.pops.reached_group_limit(in_flight) {
            return without_messages(&*broker.clock, &poll, limit_reached(limit));
        }
        let options = &PopOptions { max_messages: permit.messages(), ..options.clone() };
        let takes_keys = keys_wait_until.is_none();
        let pop =
            ScheduledPop { broker: &broker, subscription: &subscription, request: &poll.request, options, takes_keys };
        let popped = pop.take().await?;
        if popped.messages > 0 {
            permit.consume(popped.messages);
            return Ok(Completion::appended(&broker.log, popped.waits_for, popped));
        }
    } else if has_message(&broker, &poll.request, poll.filter.as_ref(), None) {
        return without_messages(&*broker.clock, &poll, PopStatus::Found);
    }
    let Some(until) = poll.until.filter(|until| *until > Instant::now()) else {
        return without_messages(&*broker.clock, &poll, PopStatus::Empty);
    };
    match hold(&broker, &from, poll, until.min(keys_wait_until.unwrap_or(until))) {
        ControlFlow::Break(outcome) => outcome,
        ControlFlow::Continue(poll) => Ok(again(broker, from, poll)),
    }
}

/// Tries a poll once more, after other tasks have had their turn.
fn again(broker: Arc<Broker>, from: Connection, poll: PendingPop) -> Completion<PopResult> {
    Completion::from_future(async move {
        tokio::task::yield_now().await;
        resume(&broker, &from, poll)
    })
}

/// Returns true if a pop may find a message.
fn has_message(
    broker: &Broker,
    request: &PopRequest,
    filter: Option<&Arc<MessageSelector>>,
    conflict: Option<&FilterConflict>,
) -> bool {
    let PopRequest { group, topic, .. } = request;
    match (scheduled_pop::subscription(broker, request), filter) {
        (Some(subscription), Some(filter)) => scheduled_pop::has_message(
            broker,
            &subscription,
            filter,
            request.key_order,
            check_predecessor(broker, group, topic, || true).is_ok(),
        ),
        _ => pop_scan::has_message(broker, request, conflict),
    }
}

/// Continues a pop whose read of one queue is pending. If that is slow or fails, the other queues are still served.
fn take_later(
    broker: &Arc<Broker>,
    from: &Connection,
    poll: PendingPop,
    reader: QueueReader,
    mut permit: ReadPermit,
) -> Completion<PopResult> {
    let broker = broker.clone();
    let from = from.clone();
    Completion::from_future(async move {
        let read = reader.wait_at_most(PENDING_READ_WAIT).await;
        Ok(Completion::blocking(&broker, move |broker| {
            if read.is_pending()
                && let Some(outcome) =
                    attempt(broker, &poll, PopReadTier::Disk, &mut QueueReader::default(), &mut permit)
            {
                return outcome;
            }
            after_read(broker, read, move |broker, reader| {
                take_or_wait(broker, &from, poll, PopReadTier::Disk, reader, permit)
            })
        }))
    })
}

fn take_or_wait(
    broker: &Arc<Broker>,
    from: &Connection,
    mut poll: PendingPop,
    source: PopReadTier,
    mut reader: QueueReader,
    mut permit: ReadPermit,
) -> CompletionResult<PopResult> {
    loop {
        // Another member may have asked for a scheduler meanwhile.
        if scheduled_pop::subscription(broker, &poll.request).is_some() {
            return Ok(again(broker.clone(), from.clone(), poll));
        }
        if let Some(outcome) = attempt(broker, &poll, source, &mut reader, &mut permit) {
            return outcome;
        }
        let until = poll.until.filter(|until| *until > Instant::now());
        // A pop that does not wait for new messages still waits for one read.
        if reader.is_pending() && (until.is_some() || !reader.has_waited()) {
            return Ok(take_later(broker, from, poll, reader, permit));
        }
        let Some(until) = until else {
            return without_messages(&*broker.clock, &poll, PopStatus::Empty);
        };
        match hold(broker, from, poll, until) {
            ControlFlow::Break(outcome) => return outcome,
            ControlFlow::Continue(again) => poll = again,
        }
    }
}

/// Holds a poll until `until`. Gives it back if a message arrived, or its group's filters changed, after the queues
/// were read and before it was held.
fn hold(
    broker: &Arc<Broker>,
    from: &Connection,
    mut poll: PendingPop,
    until: Instant,
) -> ControlFlow<CompletionResult<PopResult>, PendingPop> {
    let request = poll.request.clone();
    let is_throttled = poll.is_throttled;
    let filter = poll.filter.clone();
    let had_conflict = filter_conflict(broker, &request, filter.as_ref()).is_some();
    poll.has_conflict = had_conflict;
    let (task, receiver) = (poll.waiter == PollResumeTarget::Task).then(oneshot::channel).unzip();
    let held = HeldPop { connection: from.clone(), poll: Box::new(poll), task };
    let id = match broker.peers.held.pops.hold(held, until) {
        Ok(id) => id,
        Err((full, rejected)) => {
            return ControlFlow::Break(without_messages(&*broker.clock, &rejected.poll, limit_reached(full)));
        }
    };
    let conflict = filter_conflict(broker, &request, filter.as_ref());
    if !is_throttled
        && (conflict.is_some() != had_conflict || has_message(broker, &request, filter.as_ref(), conflict.as_ref()))
        && let Some(held) = broker.peers.held.pops.take(&request, id)
    {
        return ControlFlow::Continue(*held.poll);
    }
    let Some(receiver) = receiver else { return ControlFlow::Break(Ok(Completion::Held)) };
    let mut awaited = AwaitedPop { broker: broker.clone(), held: Some((request, id)), receiver };
    let from = from.clone();
    ControlFlow::Break(Ok(Completion::from_future(async move {
        let poll = awaited.woken().await?;
        resume(&awaited.broker, &from, poll)
    })))
}

/// Holds a poll that its group's rate or pause keeps from reading.
fn hold_throttled(
    broker: &Arc<Broker>,
    from: &Connection,
    mut poll: PendingPop,
    retry_at: Instant,
) -> CompletionResult<PopResult> {
    if !poll.is_throttled
        && let Some(options) = &poll.request.pop
    {
        // A message may have woken only this pop, whose wait may end before it gets a permit.
        broker.peers.held.pops.wake(&poll.request.topic, &poll.request.group, poll.request.queue_id);
        set_group_start(broker, &poll.request, options);
    }
    let Some(until) = poll.until.filter(|until| *until > Instant::now()) else {
        return without_messages(&*broker.clock, &poll, PopStatus::Empty);
    };
    poll.is_throttled = true;
    hold(broker, from, poll, until.min(retry_at)).break_value().expect("a throttled poll is never given back")
}

/// Tries a poll. `None`: it has found no message.
fn attempt(
    broker: &Arc<Broker>,
    poll: &PendingPop,
    source: PopReadTier,
    reader: &mut QueueReader,
    permit: &mut ReadPermit,
) -> Option<CompletionResult<PopResult>> {
    let Some(options) = &poll.request.pop else {
        let conflict = filter_conflict(broker, &poll.request, poll.filter.as_ref());
        if pop_scan::has_message(broker, &poll.request, conflict.as_ref()) {
            return Some(without_messages(&*broker.clock, poll, PopStatus::Found));
        }
        return None;
    };
    if let Some(limit) = broker.delivery.pops.reached_limit(&poll.request.group) {
        return Some(without_messages(&*broker.clock, poll, limit_reached(limit)));
    }
    let permitted = PopOptions { max_messages: permit.messages().min(MAX_MESSAGES), ..options.clone() };
    match pop_scan::take(broker, &poll.request, &permitted, source, reader) {
        Err(error) => Some(Err(error)),
        Ok(result) if result.shares.is_empty() => None,
        Ok(result) => {
            permit.consume(result.messages);
            if result.rest > 0 {
                broker.peers.held.pops.wake(&poll.request.topic, &poll.request.group, poll.request.queue_id);
            }
            Some(Ok(Completion::appended(&broker.log, result.waits_for, result)))
        }
    }
}

fn limit_reached(limit: impl std::fmt::Display) -> PopStatus {
    PopStatus::Rejected(BrokerError::new(ErrorKind::TooManyPolls, limit.to_string()))
}

fn without_messages(clock: &dyn Clock, poll: &PendingPop, status: PopStatus) -> CompletionResult<PopResult> {
    ready(PopResult::new(&poll.request, status, clock.now()))
}
