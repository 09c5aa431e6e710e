//! Skips the message at which a group is stuck. It becomes an open dead letter, so that an operator can resend it.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_protocol::dead_letter::{SKIPPED_ERROR, SkipRequest};
use mq_protocol::header::ResetOffset;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic::dead_letter_topic;
use mq_store::ReadError;

use crate::broker::dead_letters::consumed_topic;
use crate::broker::scheduling::ScheduledSubscription;
use crate::broker::{Broker, LogRead, Target};
use crate::delivery::scheduler::{Entry, Place};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::append::append_delivery;
use crate::service::completion::after_read;
use crate::service::operators::reset;
use crate::service::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;

impl Service {
    /// Makes a group's next message of a queue a dead letter, and moves the group behind it.
    pub fn skip_message(&self, from: &Connection, request: SkipRequest) -> PendingResult<'_, ()> {
        let by = from.audit_name();
        let admission =
            self.begin(from, Operation::SkipMessage, [Target::GroupAndTopic(&request.group, &request.topic)]);
        admission.run_blocking(move |broker| {
            check_next(broker, &request)?;
            let read = match read_message(broker, &request) {
                Err(error) if error.is_damage() => LogRead::Local(None),
                read => read?,
            };
            after_read(broker, read, move |broker, stored| skip(broker, &by, &request, stored))
        })
    }
}

/// Fails unless the message is the oldest one that the group has not consumed, because earlier ones would be skipped too.
fn check_next(broker: &Broker, request: &SkipRequest) -> Result<(), BrokerError> {
    let SkipRequest { group, topic, queue, offset } = request;
    let reject = |message: String| Err(BrokerError::new(ErrorKind::FailedPrecondition, message));
    broker.metadata.group(group)?;
    broker.metadata.topic(topic)?;
    if !broker.settings.live().server_side_reset {
        return reject("no message was skipped: that needs useServerSideResetOffset=true".to_owned());
    }
    if broker.lite_binding(group, topic).is_some() {
        return Err(BrokerError::lite_queue_reset(group, topic));
    }
    if !broker.topics_of(group).contains(topic) && broker.peers.clients.subscription(group, topic).is_none() {
        return reject(format!("group {group} does not read {topic}"));
    }
    if scheduled_entry(broker, request).is_some() {
        return Ok(());
    }
    let backlog = broker.backlog(group, topic, *queue);
    if backlog.next != *offset || backlog.next >= backlog.end {
        return reject(format!(
            "only a group's next message can be skipped: {group} is at offset {} of queue {queue} of {topic}, which ends \
             at {}",
            backlog.next, backlog.end
        ));
    }
    Ok(())
}

/// The original of a message that has waited behind its key may have expired.
fn read_message(broker: &Broker, request: &SkipRequest) -> Result<LogRead<Option<StoredMessage>>, ReadError> {
    match scheduled_entry(broker, request) {
        Some((subscription, Entry { place: Place { source, offset }, .. })) => {
            broker.log.message_in_queue(subscription.topic_of(source.kind), source.queue, offset)
        }
        None => broker.log.message_in_queue(&request.topic, request.queue, request.offset),
    }
}

/// A scheduler has read past such a message, so skipping it moves no offset.
fn scheduled_entry(broker: &Broker, request: &SkipRequest) -> Option<(Arc<ScheduledSubscription>, Entry)> {
    let (subscription, source) = broker.scheduler_of(&request.group, &request.topic, request.queue)?;
    let state = subscription.lock();
    let entry = state.scheduler.get(state.scheduler.find(Place { source, offset: request.offset })?)?.clone();
    drop(state);
    Some((subscription, entry))
}

/// `stored` is `None` if the message is gone or damaged, so that nothing is left to keep.
fn skip(broker: &Arc<Broker>, by: &str, request: &SkipRequest, stored: Option<StoredMessage>) -> CompletionResult<()> {
    let SkipRequest { group, topic, queue, offset } = request;
    // Of two operators who skip one message, the second finds that the group has moved.
    let _one_at_a_time = broker.dead_letter_writer();
    let scheduled = scheduled_entry(broker, request);
    if scheduled.is_none() {
        check_next(broker, request)?;
    }
    let mut end = LogOffset::ZERO;
    // A group that reads its own dead letters would get the message again.
    if *topic != dead_letter_topic(group)
        && let Some(stored) = stored
    {
        let at = stored.log_offset;
        end = append_delivery(broker, None, 0, &[dead_letter(broker, group, stored)?], Some(at))?;
        // The offsets have a file of their own, which must not pass a dead letter that a crash can lose.
        broker.log.store.flush().map_err(|_| BrokerError::store_failed())?;
    }
    if let Some((subscription, entry)) = scheduled {
        let mut state = subscription.lock();
        let changes = state.scheduler.find(entry.origin()).map(|id| state.scheduler.skip(id)).unwrap_or_default();
        let end = subscription.write(broker, &mut state, changes)?.unwrap_or(end);
        subscription.wake(broker, &state);
        drop(state);
        broker
            .audit_completed(by, &AuditEntry::new("skip", &format!("message {queue}:{offset} of {topic} for {group}")));
        return Ok(Completion::appended(&broker.log, end, ()));
    }
    let header = ResetOffset {
        topic: topic.as_str().into(),
        group: group.as_str().into(),
        timestamp: UnixMillis(-1),
        is_force: Some(true),
        queue_id: Some(queue.0.cast_signed()),
        offset: Some(offset.plus(1).0.cast_signed()),
    };
    reset::apply(broker, by, &header, true, BTreeMap::from([(*queue, offset.plus(1))]))?;
    Ok(Completion::appended(&broker.log, broker.record_changes()?.max(end), ()))
}

fn dead_letter(broker: &Broker, group: &str, stored: StoredMessage) -> Result<Message, BrokerError> {
    let StoredMessage { message, log_offset, .. } = stored;
    let origin = consumed_topic(group, &message).to_owned();
    let mut properties = message.parsed_properties();
    if properties.get(name::ORIGIN_MESSAGE_ID).is_none() {
        properties.set(name::ORIGIN_MESSAGE_ID, offset_id(message.store_host, log_offset));
    }
    properties.set_handler_error(SKIPPED_ERROR);
    let copy = Message {
        store_host: broker.log.store_host,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: properties.encode(),
        ..message
    };
    broker.dead_letter(group, &origin, copy)
}
