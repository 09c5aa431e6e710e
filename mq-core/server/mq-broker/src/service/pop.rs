//! Pops and the requests about them. A pop that finds nothing is held until a message arrives. `pop_scan.rs` reads the
//! queues.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{PoppedMessageQuery, PoppedMessageState, Subscription};
use mq_protocol::header::{Notification, PeekMessage, PollingInfo, PopMessage};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::MAX_MESSAGES;
use mq_store::Clock;
use tokio::time::Instant;

use super::completion::{after_read, ready};
use super::hold::HeldPollReceiver;
use super::pop_scan::{self, PopReadTier};
use super::pull_rules::check_filter_enabled;
use super::read_rules::{check_filter_size, check_restrictions};
use super::{Completion, CompletionResult, Operation, PendingResult, PopResult, PopStatus, Service};
use crate::broker::{Broker, LogRead, MetadataTables, PeerRegistries, QueueReader, ReplicationState, Settings, Target};
use crate::delivery::pop::GroupQueue;
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_INVISIBLE;
use crate::peers::clients::Clients;
use crate::peers::connection::{Connection, PollResumeTarget};
use crate::peers::held_pops::{HeldPop, PendingPop, PopOptions, PopRequest};
use crate::peers::selector::MessageSelector;

/// A request that arrives this long after its client's wait has ended is rejected.
const MAX_LATENESS: Duration = Duration::from_millis(500);
/// No request waits longer in an open connection. A longer delay means that the client's clock differs.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(60);
/// How long a pop waits for a pending read before it tries its other queues.
const PENDING_READ_WAIT: Duration = Duration::from_millis(200);

impl Service {
    /// Takes messages and hides them from the group for their invisible time. It waits for one if the header asks for
    /// that.
    pub fn pop(&self, from: &Connection, header: &PopMessage) -> PendingResult<'_, PopResult> {
        self.start_pop(from, header, PollResumeTarget::Task)
    }

    /// Waits like a pop, and takes nothing. The status tells whether a pop would find a message.
    pub fn notification(&self, from: &Connection, header: &Notification) -> PendingResult<'_, PopResult> {
        self.start_notification(from, header, PollResumeTarget::Task)
    }

    pub(crate) fn start_pop(
        &self,
        from: &Connection,
        header: &PopMessage,
        waiter: PollResumeTarget,
    ) -> PendingResult<'_, PopResult> {
        self.begin(from, Operation::Pop, [Target::GroupAndTopic(&header.consumer_group, &header.topic)]).run(|broker| {
            let wait =
                PopPollTiming::new(&*broker.clock, broker.settings.config.max_poll, header.born_time, header.poll_time);
            if wait.is_too_late() {
                return Err(BrokerError::poll_too_late());
            }
            resume(
                broker,
                from,
                wait.poll(
                    &broker.replication,
                    accept(&broker.settings, &broker.metadata, &broker.peers, header)?,
                    waiter,
                ),
            )
        })
    }

    pub(crate) fn start_notification(
        &self,
        from: &Connection,
        header: &Notification,
        waiter: PollResumeTarget,
    ) -> PendingResult<'_, PopResult> {
        self.begin(from, Operation::Notification, [Target::GroupAndTopic(&header.consumer_group, &header.topic)]).run(
            |broker| {
                check_queue(
                    &broker.settings,
                    &broker.metadata,
                    &broker.peers.clients,
                    &header.consumer_group,
                    &header.topic,
                    header.queue_id,
                )?;
                let request = PopRequest {
                    order: header.order.unwrap_or(false),
                    attempt_id: header.attempt_id.as_ref().map(detach),
                    ..base_request(&header.topic, &header.consumer_group, header.queue_id)
                };
                resume(
                    broker,
                    from,
                    PopPollTiming::new(
                        &*broker.clock,
                        broker.settings.config.max_poll,
                        header.born_time,
                        header.poll_time,
                    )
                    .poll(&broker.replication, request, waiter),
                )
            },
        )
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
    pub fn peek(&self, from: &Connection, header: PeekMessage) -> PendingResult<'_, PopResult> {
        self.begin(from, Operation::Peek, [Target::GroupAndTopic(&header.consumer_group, &header.topic)]).run_blocking(
            move |broker| {
                check_queue(
                    &broker.settings,
                    &broker.metadata,
                    &broker.peers.clients,
                    &header.consumer_group,
                    &header.topic,
                    header.queue_id,
                )?;
                let request = base_request(&header.topic, &header.consumer_group, header.queue_id);
                let messages = usize::try_from(header.max_msg_nums).unwrap_or(0).clamp(1, MAX_MESSAGES);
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

    /// Returns how many pops wait for a queue.
    pub fn waiting_pops(&self, from: &Connection, header: &PollingInfo) -> PendingResult<'_, usize> {
        self.begin(from, Operation::Peek, [Target::GroupAndTopic(&header.consumer_group, &header.topic)]).run(
            |broker| {
                check_queue(
                    &broker.settings,
                    &broker.metadata,
                    &broker.peers.clients,
                    &header.consumer_group,
                    &header.topic,
                    header.queue_id,
                )?;
                ready(broker.peers.held.pops.waiting(
                    &header.topic,
                    &header.consumer_group,
                    PopMessage::queue(header.queue_id),
                ))
            },
        )
    }

    /// Returns whether a group has a message in flight.
    pub fn is_popped(&self, from: &Connection, message: PoppedMessageQuery) -> PendingResult<'_, PoppedMessageState> {
        let PoppedMessageQuery { group, topic, queue_id, offset } = message;
        self.begin(from, Operation::DescribePop, [Target::Group(&group)]).run_blocking(move |broker| {
            broker.delivery.pops.catch_up(&broker.metadata.offsets)?;
            let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id: QueueId(queue_id) };
            let held = broker.delivery.pops.held(&group_queue, QueueOffset(offset));
            ready(PoppedMessageState {
                popped_at: held.map(|(popped_at, _)| popped_at.0),
                until: held.and_then(|(_, until)| until).map(|until| until.0),
            })
        })
    }
}

fn accept(
    settings: &Settings,
    metadata: &MetadataTables,
    peers: &PeerRegistries,
    header: &PopMessage,
) -> Result<PopRequest, BrokerError> {
    if usize::try_from(header.max_msg_nums).is_ok_and(|messages| messages > MAX_MESSAGES) {
        return Err(BrokerError::too_many_to_pop(header.max_msg_nums));
    }
    check_queue(settings, metadata, &peers.clients, &header.consumer_group, &header.topic, header.queue_id)?;
    Ok(PopRequest {
        order: header.order.unwrap_or(false),
        attempt_id: header.attempt_id.as_ref().map(detach),
        pop: Some(PopOptions {
            max_messages: usize::try_from(header.max_msg_nums).unwrap_or(0).max(1),
            invisible_time: admit_invisible_time(header.invisible_time)?,
            from_last: header.init_mode != PopMessage::INIT_AT_FIRST,
            selector: selector(settings, peers, header)?,
        }),
        ..base_request(&header.topic, &header.consumer_group, header.queue_id)
    })
}

/// Makes a request that only checks whether a message is available, without ordering.
pub(super) fn base_request(topic: &ByteString, group: &ByteString, queue_id: i32) -> PopRequest {
    let topic = detach(topic);
    let group = detach(group);
    let queue_id = PopMessage::queue(queue_id);
    PopRequest { topic, group, queue_id, order: false, attempt_id: None, pop: None }
}

/// Checks the rules that pops share with the requests about them.
pub(super) fn check_queue(
    settings: &Settings,
    metadata: &MetadataTables,
    clients: &Clients,
    group: &str,
    topic: &str,
    queue_id: i32,
) -> Result<(), BrokerError> {
    let configs = check_restrictions(settings, metadata, clients, group, topic)?;
    let config = configs.topic?;
    if PopMessage::queue(queue_id).is_some_and(|QueueId(queue)| queue >= config.read_queue_nums) {
        return Err(BrokerError::no_such_queue(topic, queue_id, config.read_queue_nums));
    }
    configs.group.map(drop)
}

pub(super) fn admit_invisible_time(millis: i64) -> Result<i64, BrokerError> {
    let admitted = u64::try_from(millis).is_ok_and(|millis| Duration::from_millis(millis) <= MAX_INVISIBLE);
    if admitted { Ok(millis) } else { Err(BrokerError::invisible_time(millis, MAX_INVISIBLE)) }
}

fn selector(
    settings: &Settings,
    peers: &PeerRegistries,
    header: &PopMessage,
) -> Result<Arc<MessageSelector>, BrokerError> {
    let expression_type = header.exp_type.as_deref().unwrap_or(Subscription::TAG);
    let subscription = subscription(&header.topic, expression_type, header.exp.as_deref().unwrap_or_default())?;
    check_filter_enabled(settings, &subscription)?;
    Ok(Arc::new(peers.filters.select(subscription)?))
}

pub(super) fn subscription(topic: &str, expression_type: &str, expression: &str) -> Result<Subscription, BrokerError> {
    check_filter_size(expression)?;
    Ok(Subscription { expression_type: expression_type.to_owned(), ..Subscription::tags(topic, expression, 0) })
}

/// Copies a text, because a held request must not keep its receive buffer.
fn detach(text: &ByteString) -> ByteString {
    ByteString::from(&**text)
}

/// Tries a pop for a task, which waits for a message for at most `wait`.
pub(super) fn await_pop(
    broker: &Arc<Broker>,
    from: &Connection,
    request: PopRequest,
    wait: Duration,
) -> CompletionResult<PopResult> {
    let timing = PopPollTiming { left: wait.min(broker.settings.config.max_poll), late: Duration::ZERO };
    resume(broker, from, timing.poll(&broker.replication, request, PollResumeTarget::Task))
}

/// How long a client waits.
struct PopPollTiming {
    left: Duration,
    late: Duration,
}

impl PopPollTiming {
    fn new(clock: &dyn Clock, max_poll: Duration, born: Option<i64>, poll_millis: i64) -> Self {
        let poll = Duration::from_millis(u64::try_from(poll_millis).unwrap_or(0));
        let age = born.filter(|born| *born != 0).map_or(Duration::ZERO, |born| clock.now().since(UnixMillis(born)));
        let waited = if age > poll.saturating_add(MAX_REQUEST_AGE) { Duration::ZERO } else { age };
        Self { left: poll.saturating_sub(waited).min(max_poll), late: waited.saturating_sub(poll) }
    }

    fn is_too_late(&self) -> bool {
        self.late > MAX_LATENESS
    }

    fn poll(&self, replication: &ReplicationState, request: PopRequest, waiter: PollResumeTarget) -> PendingPop {
        let since = Instant::now();
        let waits = !self.left.is_zero() && waiter != PollResumeTarget::Nobody;
        PendingPop { waiter, request, since, until: waits.then(|| since + replication.limit_hold(self.left)) }
    }
}

/// Tries a poll that is new, whose wait has ended, or for which a message may have arrived.
fn resume(broker: &Arc<Broker>, from: &Connection, poll: PendingPop) -> CompletionResult<PopResult> {
    // The user may have lost its permission while the poll was held.
    let target = Target::GroupAndTopic(&poll.request.group, &poll.request.topic);
    broker.authorize(from, Operation::Pop.requirement(), [target])?;
    if let Err(error) = check_restrictions(
        &broker.settings,
        &broker.metadata,
        &broker.peers.clients,
        &poll.request.group,
        &poll.request.topic,
    ) {
        return without_messages(&*broker.clock, &poll, PopStatus::Rejected(error));
    }
    // A pending read goes first, or a topic whose other queues always have messages would never get to its queue.
    let reader = QueueReader::at_positions(&broker.log, || pop_scan::positions(broker, &poll.request));
    if reader.is_pending() {
        return Ok(take_later(broker, from, poll, reader));
    }
    // An error of the disk occurs again on the blocking pool, which can report it.
    if let Some(options) = &poll.request.pop
        && pop_scan::may_read_disk(&broker.log, &broker.metadata, &broker.delivery.pops, &poll.request, options)
            .unwrap_or(true)
    {
        let from = from.clone();
        return Ok(Completion::blocking(broker, move |broker| {
            take_or_wait(broker, &from, poll, PopReadTier::Disk, reader)
        }));
    }
    take_or_wait(broker, from, poll, PopReadTier::Memory, reader)
}

/// Continues a pop whose read of one queue is pending. If that is slow or fails, the other queues are still served.
fn take_later(broker: &Arc<Broker>, from: &Connection, poll: PendingPop, reader: QueueReader) -> Completion<PopResult> {
    let broker = broker.clone();
    let from = from.clone();
    Completion::from_future(async move {
        let read = reader.wait_at_most(PENDING_READ_WAIT).await;
        Ok(Completion::blocking(&broker, move |broker| {
            if read.is_pending()
                && let Some(outcome) = attempt(broker, &poll, PopReadTier::Disk, &mut QueueReader::default())
            {
                return outcome;
            }
            after_read(broker, read, move |broker, reader| take_or_wait(broker, &from, poll, PopReadTier::Disk, reader))
        }))
    })
}

fn take_or_wait(
    broker: &Arc<Broker>,
    from: &Connection,
    mut poll: PendingPop,
    source: PopReadTier,
    mut reader: QueueReader,
) -> CompletionResult<PopResult> {
    loop {
        if let Some(outcome) = attempt(broker, &poll, source, &mut reader) {
            return outcome;
        }
        let until = poll.until.filter(|until| *until > Instant::now());
        // A pop that does not wait for new messages still waits for one read.
        if reader.is_pending() && (until.is_some() || !reader.has_waited()) {
            return Ok(take_later(broker, from, poll, reader));
        }
        let Some(until) = until else {
            return without_messages(&*broker.clock, &poll, PopStatus::Empty);
        };
        let request = poll.request.clone();
        let (hold, task) = HeldPollReceiver::<PendingPop>::new(poll.waiter);
        let held = HeldPop { connection: from.clone(), poll: Box::new(poll), task };
        let id = match broker.peers.held.pops.hold(held, until) {
            Ok(id) => id,
            Err((full, rejected)) => return without_messages(&*broker.clock, &rejected.poll, limit_reached(full)),
        };
        // A message may have arrived after the queues were read and before the poll was held.
        let missed =
            pop_scan::has_message(&broker.log, &broker.metadata, &broker.delivery.pops, &*broker.clock, &request);
        let Some(held) = missed.then(|| broker.peers.held.pops.take(&request, id)).flatten() else {
            let cancel = move |broker: &Broker| broker.peers.held.pops.cancel(&request, id);
            return Ok(hold.into_completion(broker, from, resume, cancel));
        };
        poll = *held.poll;
    }
}

/// Tries a poll. `None`: it has found no message.
fn attempt(
    broker: &Arc<Broker>,
    poll: &PendingPop,
    source: PopReadTier,
    reader: &mut QueueReader,
) -> Option<CompletionResult<PopResult>> {
    let Some(options) = &poll.request.pop else {
        if pop_scan::has_message(&broker.log, &broker.metadata, &broker.delivery.pops, &*broker.clock, &poll.request) {
            return Some(without_messages(&*broker.clock, poll, PopStatus::Found));
        }
        return None;
    };
    if let Some(limit) = broker.delivery.pops.reached_limit(&poll.request.group) {
        return Some(without_messages(&*broker.clock, poll, limit_reached(limit)));
    }
    match pop_scan::take(broker, &poll.request, options, source, reader) {
        Err(error) => Some(Err(error)),
        Ok(result) if result.shares.is_empty() => None,
        Ok(result) => {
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
