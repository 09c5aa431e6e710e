//! Gives one group dead letters again, or any other stored message. The copies go to a retry topic of that group, so
//! that no other group gets them.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::body::{MessageModel, TopicConfig};
use mq_protocol::dead_letter::{
    DeadLetterChange, DeadLetterCursor, DeadLetterFilter, DeadLetterId, DeadLetterResendRequest, DeadLetterSelection,
    DeadLetterSpan, DeadLetterState, RedeliveryRequest,
};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::{sys_flag, topic};

use super::{finish, with_letters};
use crate::broker::dead_letters::{
    DeadLetterScan, MAX_SCANNED_LETTERS, MessageIdentity, ResentLetter, consumed_topic, fresh_copy, original_topic,
    unique_key,
};
use crate::broker::{Broker, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::access::{charge_send, with_authorized_message};
use crate::service::append::{append_delivery, writable_topic};
use crate::service::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;

/// Apache's broker can keep a checksum of the whole record in this property.
const RECORD_CHECKSUM: &str = "__CRC32#";
const ALREADY_CLOSED: &str = "the dead letter was resent or dismissed already; `mq admin message resend --id ID --dismissed` sends a dismissed one";

impl Service {
    /// Resends the next dead letters of a selection. Their copies and their new state are one append.
    pub fn resend_dead_letters(
        &self,
        from: &Connection,
        request: DeadLetterResendRequest,
    ) -> PendingResult<'_, DeadLetterChange> {
        let DeadLetterResendRequest { selection, body } = request;
        let body = body.map(|body| Bytes::from(body.0));
        let admission = self.begin(from, Operation::ResendDeadLetters, [Target::Group(&selection.group)]);
        admission.run(|broker| {
            let topic = topic::dead_letter_topic(&selection.group);
            broker.authorize(from, Operation::ReadDeadLetters.requirement(), [Target::Topic(&topic)])?;
            check_resend(broker, &selection.filter, body.as_ref())?;
            start_resend(broker, from.clone(), selection, body)
        })
    }

    /// Delivers a stored message again to one group, which need not be online.
    pub fn redeliver_message(&self, from: &Connection, request: RedeliveryRequest) -> PendingResult<'_, ()> {
        let RedeliveryRequest { group, log_offset } = request;
        let caller = from.clone();
        let admission = self.begin(from, Operation::Redeliver, [Target::Record { group: Some(group.as_str()) }]);
        admission.run_blocking(move |broker| {
            let (operator, name) = (caller.clone(), Some(group.clone()));
            with_authorized_message(broker, &caller, Operation::Redeliver, name, log_offset, move |broker, stored| {
                if stored.message.topic.strip_prefix(topic::DLQ_PREFIX) == Some(group.as_str()) {
                    return resend_one(broker, operator, group, &stored);
                }
                redeliver(broker, &operator, &group, stored)
            })
        })
    }
}

fn check_resend(broker: &Broker, filter: &DeadLetterFilter, body: Option<&Bytes>) -> Result<(), BrokerError> {
    let invalid = |message: &'static str| Err(BrokerError::new(ErrorKind::InvalidArgument, message));
    if filter.ids.is_none() && filter.states.iter().any(|state| *state != DeadLetterState::Open) {
        return invalid(
            "a resent or dismissed dead letter is only sent again by its id; name the ids, or select open ones",
        );
    }
    let Some(body) = body else { return Ok(()) };
    if filter.ids.as_ref().is_none_or(|ids| ids.len() != 1) {
        return invalid("a new body is for one dead letter; name exactly one id");
    }
    let limit = broker.settings.config.max_message_bytes;
    if body.len() > limit { Err(BrokerError::body_too_large(body.len(), limit)) } else { Ok(()) }
}

fn start_resend(
    broker: &Arc<Broker>,
    from: Connection,
    selection: DeadLetterSelection,
    body: Option<Bytes>,
) -> CompletionResult<DeadLetterChange> {
    with_letters(broker, selection, MAX_SCANNED_LETTERS, move |broker, scan, letters| {
        let change = resend(broker, &from, &scan, letters, body.as_ref())?;
        Ok(finish(broker, &from.audit_name(), "resend", scan, change))
    })
}

/// Resends the dead letters of one step.
fn resend(
    broker: &Broker,
    from: &Connection,
    scan: &DeadLetterScan,
    letters: Vec<StoredMessage>,
    body: Option<&Bytes>,
) -> Result<DeadLetterChange, BrokerError> {
    let group = scan.group.as_str();
    let failure = if scan.reads_messages() { None } else { scan.damage.clone() };
    let mut change = DeadLetterChange { failed: failure.is_some().into(), failure, ..DeadLetterChange::default() };
    let mut copied = broker.dead_letters.resends.take(group, &scan.start);
    let mut copied_now = HashSet::new();
    let Some(queue) = letters.first().map(|stored| stored.message.queue_id) else {
        broker.dead_letters.resends.keep(group, &scan.rest, copied);
        return Ok(change);
    };
    let mut copier = MessageCopier::new(broker, from, group)?;
    let _permit = broker.leader_state.drain.fence.permit();
    broker.check_fence(|| true)?;
    let writer = broker.dead_letter_writer();
    let mut resent = Vec::with_capacity(letters.len());
    let mut bytes = 0;
    for stored in letters.into_iter().filter(|stored| scan.selected_state(broker, stored).is_some()) {
        let (offset, at) = (stored.queue_offset, stored.log_offset);
        let identity = MessageIdentity::new(&stored, &stored.message.body);
        let mut copy = match copier.copy_dead_letter(stored) {
            Ok(copy) => copy,
            Err(error) => {
                change.failed += 1;
                change.failure.get_or_insert_with(|| error.to_string());
                continue;
            }
        };
        if let Some(body) = body {
            let entry = AuditEntry::new("replace the body of", &format!("dead letter {queue}:{offset} of {group}"));
            let entry = entry.with_change(format!("{} to {}", describe(&copy.body), describe(body)));
            broker.audit(&from.audit_name(), &entry).map_err(|error| BrokerError::not_audited(&error))?;
            copy = with_body(copy, body.clone());
        }
        let copy = (!copied.contains(&identity) && copied_now.insert(identity)).then_some(copy);
        if let Some(copy) = &copy {
            change.copies += 1;
            bytes += copy.body.len();
        }
        change.changed += 1;
        resent.push(ResentLetter { offset, at, copy });
    }
    if change.copies > 0
        && let Err(error) = charge_send(broker, from, change.copies as usize, bytes)
    {
        // The caller repeats this step once its quota allows it.
        broker.dead_letters.resends.keep(group, &scan.start, copied);
        return Err(error);
    }
    writer.resend(group, queue, resent)?;
    copied.extend(copied_now);
    broker.dead_letters.resends.keep(group, &scan.rest, copied);
    Ok(change)
}

/// Identifies a body in the audit, which must not have its content.
fn describe(body: &[u8]) -> String {
    format!("{} bytes with CRC-32 {:08x}", body.len(), crc32fast::hash(body))
}

fn with_body(copy: Message, body: Bytes) -> Message {
    let mut properties = copy.parsed_properties();
    properties.remove(RECORD_CHECKSUM);
    let sys_flag = copy.sys_flag & !(sys_flag::COMPRESSED | sys_flag::CODEC_MASK);
    Message { sys_flag, properties: properties.encode(), body, ..copy }
}

/// Resends a dead letter that an operator has named by its log offset, if it is open.
fn resend_one(broker: &Arc<Broker>, from: Connection, group: String, stored: &StoredMessage) -> CompletionResult<()> {
    let id = DeadLetterId { queue: stored.message.queue_id, offset: stored.queue_offset };
    let filter = DeadLetterFilter { ids: Some(vec![id]), ..DeadLetterFilter::default() };
    let span = DeadLetterSpan { queue: id.queue, from: id.offset, until: id.offset.plus(1) };
    let selection = DeadLetterSelection { group, filter, cursor: Some(DeadLetterCursor { spans: vec![span] }) };
    start_resend(broker, from, selection, None)?.and_then(move |change| match change.failure {
        Some(failure) => Err(BrokerError::new(ErrorKind::FailedPrecondition, failure)),
        None if change.changed == 0 => Err(BrokerError::new(ErrorKind::FailedPrecondition, ALREADY_CLOSED)),
        None => Ok(()),
    })
}

fn redeliver(broker: &Broker, from: &Connection, group: &str, stored: StoredMessage) -> CompletionResult<()> {
    let reject = |message: String| Err(BrokerError::new(ErrorKind::FailedPrecondition, message));
    let mut copier = MessageCopier::new(broker, from, group)?;
    let origin = consumed_topic(group, &stored.message).to_owned();
    if !topic::is_writable_by_clients(&origin) {
        return reject(format!("the message waits in {origin}, so no group has got it; resend it from its own topic"));
    }
    if broker.metadata.offsets.queue_offsets(group, &origin).is_empty()
        && broker.peers.clients.subscription(group, &origin).is_none()
    {
        return reject(format!("group {group} does not read {origin}; choose a group that does"));
    }
    let entry = AuditEntry::new("redeliver", &format!("message {} of {origin} to {group}", unique_key(&stored)));
    let copy = copier.copy(stored.message, &origin)?;
    let _permit = broker.leader_state.drain.fence.permit();
    broker.check_fence(|| true)?;
    let end = append_delivery(broker, Some(from), copy.body.len(), &[copy], None)?;
    broker.audit_completed(&from.audit_name(), &entry);
    Ok(Completion::appended(&broker.log, end, ()))
}

/// Makes the copies of one request, each for the retry topic that the group's consumers read.
struct MessageCopier<'r> {
    broker: &'r Broker,
    from: &'r Connection,
    group: &'r str,
    retry_queues: u32,
    /// By the original topic, and by whether the message was popped.
    retry_topics: HashMap<(String, bool), Result<Arc<TopicConfig>, BrokerError>>,
}

impl<'r> MessageCopier<'r> {
    fn new(broker: &'r Broker, from: &'r Connection, group: &'r str) -> Result<Self, BrokerError> {
        let retry_queues = broker.group_with_retries(group)?.retry_queue_nums;
        if broker.peers.clients.consumer(group, |members| members.model) == Some(MessageModel::Broadcasting) {
            let message = format!("group {group} broadcasts, so it reads no retry topic; send a new message instead");
            return Err(BrokerError::new(ErrorKind::FailedPrecondition, message));
        }
        Ok(Self { broker, from, group, retry_queues, retry_topics: HashMap::new() })
    }

    fn copy_dead_letter(&mut self, stored: StoredMessage) -> Result<Message, BrokerError> {
        let Some(origin) = original_topic(&stored.message).map(str::to_owned) else {
            let message = format!("dead letter {} has no property with its original topic", unique_key(&stored));
            return Err(BrokerError::new(ErrorKind::FailedPrecondition, message));
        };
        self.copy(stored.message, &origin)
    }

    fn copy(&mut self, message: Message, origin: &str) -> Result<Message, BrokerError> {
        let Self { broker, from, group, retry_queues, .. } = *self;
        let was_popped = message.property(name::FIRST_POP_TIME).is_some();
        let retries = match self.retry_topics.entry((origin.to_owned(), was_popped)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => free.insert(writable_topic(broker, || {
                broker.metadata.topic(origin)?;
                if !is_for_pops(broker, group, origin, was_popped) {
                    return Ok(broker.metadata.topics.retry(group, retry_queues, broker.clock.now())?);
                }
                broker.authorize(from, Operation::SendBack.requirement(), [Target::GroupAndTopic(group, origin)])?;
                broker.pop_retry_topic(group, origin)
            })),
        };
        let retries = retries.clone()?;
        Ok(fresh_copy(message, origin, &retries, broker.log.store_host))
    }
}

/// Decides by the present consumers, or else by the one that has failed. If another kind starts later, the broker moves
/// the copy.
fn is_for_pops(broker: &Broker, group: &str, origin: &str, was_popped: bool) -> bool {
    !topic::is_retry(origin)
        && (broker.peers.recent_pops.contains(group, origin) || (was_popped && !broker.pulls_retries(group)))
}
