//! The requests by which consumers settle messages: acknowledgements, changed invisible times and retries.

use mq_protocol::ByteString;
use mq_protocol::body::{BatchAcks, from_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{AckMessage, ChangeInvisibleTime, ChangeInvisibleTimeResponse, ConsumerSendMsgBack};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::pop::{MAX_MESSAGES, PopTopicKind, ReceiptHandle};
use mq_protocol::topic::is_retry;

use super::consume::invisible_time;
use crate::error::BrokerError;
use crate::limits::MAX_RECEIPTS;
use crate::peers::connection::Connection;
use crate::remoting::reply::{ErrorFormat, HandlerResult, RequestHead, Response, empty, fields};
use crate::service::{
    AppendBatch, Completion, NextAttempt, PopReceipt, SendBackRequest, Service, Settlement, VisibilityChange,
};

/// Limit of the messages that one batch acknowledges: as many as `MAX_RECEIPTS` full pops return.
const MAX_BATCH_OFFSETS: usize = MAX_RECEIPTS * MAX_MESSAGES;

/// Adds an acknowledgement to the records of the same read, or returns its completion if it has none.
pub(crate) fn add_ack(
    service: &Service,
    from: &Connection,
    request: &Command,
    batch: &mut AppendBatch<RequestHead>,
) -> Result<Option<Completion<Response>>, BrokerError> {
    let receipts = if request.code == request::ACK_MESSAGE {
        let AckMessage { consumer_group, topic, queue_id, offset, extra_info, .. } = request.header()?;
        vec![receipt(consumer_group, topic, queue_id, offset, &extra_info)?]
    } else {
        batch_receipts(&service.config().broker_name, from_json("batch of acknowledgements", &request.body)?)?
    };
    if service.add_acks(from, &receipts, batch, RequestHead::new(request))? {
        return Ok(None);
    }
    Ok(Some(Completion::Ready(empty(())?)))
}

pub(crate) fn change_invisible_time(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: ChangeInvisibleTime = request.header()?;
    let receipt = receipt(header.consumer_group, header.topic, header.queue_id, header.offset, &header.extra_info)?;
    let change = VisibilityChange { invisible_time: invisible_time(header.invisible_time)?, is_suspended: false };
    service.settle_one(from, receipt, Settlement::ChangeVisibility(change)).and_then(|handle| {
        let ReceiptHandle { pop_time, invisible_time, revive_qid, .. } = handle;
        fields(ChangeInvisibleTimeResponse { pop_time, invisible_time, revive_qid })
    })
}

pub(crate) fn send_back(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: ConsumerSendMsgBack = request.header()?;
    let failure = SendBackRequest {
        group: header.group,
        log_offset: header.offset,
        next_attempt: match u32::try_from(header.delay_level) {
            Ok(0) => NextAttempt::ByPolicy,
            Ok(level) => NextAttempt::AfterLevel(level),
            Err(_) => NextAttempt::Never,
        },
        max_retries: header.max_reconsume_times,
        error: header.error.unwrap_or_default(),
    };
    let outcome = service.send_back(from, failure).and_then(empty);
    if RequestHead::new(request).error_format == ErrorFormat::Code {
        return outcome;
    }
    // The session's commit queue would report a failed wait under the request's own `opaque`.
    let service = service.clone();
    Ok(Completion::from_future(async move { service.complete(outcome).await.map(Completion::Ready) }))
}

/// Reads the fields that name a popped message. A negative queue or offset becomes one that no topic has.
fn receipt(
    group: ByteString,
    topic: ByteString,
    queue_id: i32,
    offset: i64,
    extra_info: &str,
) -> Result<PopReceipt, BrokerError> {
    let sent: ReceiptHandle = extra_info.parse()?;
    // Clients name the retry topic themselves. But Java before 5.2 does not know the mark of V2.
    let needs_mark = sent.mark == PopTopicKind::RetryV2 && !is_retry(&topic);
    let handle = ReceiptHandle {
        mark: if needs_mark { sent.mark } else { PopTopicKind::Normal },
        queue_id: QueueId(queue_id.cast_unsigned()),
        offset: Some(QueueOffset(offset.cast_unsigned())),
        log_offset: None,
        lite_topic: None,
        ..sent
    };
    Ok(PopReceipt::new(group, topic, handle))
}

fn batch_receipts(broker_name: &str, batch: BatchAcks) -> Result<Vec<PopReceipt>, BrokerError> {
    if batch.acks.is_empty() {
        return Err(BrokerError::nothing_to_acknowledge());
    }
    // The service checks this too, but only after each entry has got its receipt.
    if batch.acks.len() > MAX_RECEIPTS {
        return Err(BrokerError::too_many_acknowledgements(batch.acks.len(), MAX_RECEIPTS));
    }
    if batch.acks.iter().flat_map(|entry| entry.bits.iter()).nth(MAX_BATCH_OFFSETS).is_some() {
        return Err(BrokerError::too_many_acknowledged(MAX_BATCH_OFFSETS));
    }
    let mut receipts = Vec::with_capacity(batch.acks.len());
    for entry in batch.acks {
        let handle = ReceiptHandle {
            start_offset: entry.start_offset,
            pop_time: entry.pop_time,
            invisible_time: entry.invisible_time,
            revive_qid: entry.revive_qid,
            mark: entry.retry.parse::<PopTopicKind>().map_err(|()| BrokerError::unknown_mark(&entry.retry))?,
            broker_name: broker_name.to_owned(),
            queue_id: entry.queue_id,
            offset: None,
            log_offset: None,
            lite_topic: None,
        };
        let offsets = entry.bits.iter().filter_map(|bit| entry.start_offset.0.checked_add(bit));
        let batch = offsets.map(QueueOffset).collect();
        receipts.push(PopReceipt { group: entry.consumer_group.into(), topic: entry.topic.into(), handle, batch });
    }
    Ok(receipts)
}
