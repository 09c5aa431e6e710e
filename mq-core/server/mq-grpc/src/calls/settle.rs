//! The calls with which a consumer settles a received message: AckMessage, ChangeInvisibleDuration and
//! ForwardMessageToDeadLetterQueue. Each removes the message from the session's in-flight messages.
//!
//! Clients repeat these calls after every rejection but INVALID_RECEIPT_HANDLE, so what can never succeed gets that.

use std::time::Duration;

use mq_broker::limits::MAX_RECEIPTS;
use mq_broker::{BrokerError, PopReceipt, Settlement, VisibilityChange};
use mq_grpc_api::v2::{self, Code};
use mq_protocol::ByteString;
use mq_protocol::pop::ReceiptHandle;

use super::receive::invisible_time;
use crate::call::{Call, HandlerOutcome};
use crate::in_flight::InFlightMessage;
use crate::rejection::{Rejection, ok_status};
use crate::resource::{group_name, topic_name};

pub(crate) async fn ack_message(
    call: &Call,
    request: v2::AckMessageRequest,
) -> Result<v2::AckMessageResponse, Rejection> {
    let mut source = MessageSource::new(request.group.as_ref(), request.topic.as_ref())?;
    // The limit is checked here too, so that a rejected request removes no in-flight message.
    if !(1..=MAX_RECEIPTS).contains(&request.entries.len()) {
        return Err(Rejection::new(Code::BadRequest, format!("send from 1 to {MAX_RECEIPTS} entries in a request")));
    }
    let mut receipts = Vec::with_capacity(request.entries.len());
    let read = |entry: &v2::AckMessageEntry| source.receipt(call, &entry.receipt_handle).map(|one| receipts.push(one));
    let readable: Vec<Result<(), Rejection>> = request.entries.iter().map(read).collect();
    let acknowledged = call.service().settle(call.connection(), receipts, Settlement::Ack).await;
    let mut acknowledged = acknowledged.map_err(|error| source.reject(call, error))?.into_iter();
    let result_entry = |(entry, readable): (v2::AckMessageEntry, Result<(), Rejection>)| {
        let result = readable.and_then(|()| acknowledged.next().expect("a result each").map_err(Rejection::from));
        v2::AckMessageResultEntry {
            message_id: entry.message_id,
            receipt_handle: entry.receipt_handle,
            status: Some(result.map_or_else(Rejection::into_status, |_| ok_status())),
        }
    };
    let entries: Vec<_> = request.entries.into_iter().zip(readable).map(result_entry).collect();
    Ok(v2::AckMessageResponse { status: Some(common_status(&entries)), entries })
}

pub(crate) async fn change_invisible_duration(
    call: &Call,
    request: v2::ChangeInvisibleDurationRequest,
) -> Result<v2::ChangeInvisibleDurationResponse, Rejection> {
    let source = MessageSource::new(request.group.as_ref(), request.topic.as_ref())?;
    let invisible_time = invisible_time(request.invisible_duration, Duration::ZERO)?;
    let change = VisibilityChange { invisible_time, is_suspended: request.suspend() };
    let settlement = match call.report.as_deref().map(|report| (report.outcome, report.error.clone())) {
        Some((HandlerOutcome::AsRequested, error)) => Settlement::Failure { change, error },
        Some((HandlerOutcome::Failed, error)) => Settlement::RetryByPolicy { fallback: invisible_time, error },
        Some((HandlerOutcome::Permanent, error)) => Settlement::PermanentFailure { error },
        None => Settlement::ChangeVisibility(change),
    };
    let handle = source.settle_one(call, &request.receipt_handle, settlement).await?;
    Ok(v2::ChangeInvisibleDurationResponse { status: Some(ok_status()), receipt_handle: handle.to_string() })
}

pub(crate) async fn forward_message_to_dead_letter_queue(
    call: &Call,
    request: v2::ForwardMessageToDeadLetterQueueRequest,
) -> Result<v2::ForwardMessageToDeadLetterQueueResponse, Rejection> {
    let source = MessageSource::new(request.group.as_ref(), request.topic.as_ref())?;
    match source.settle_one(call, &request.receipt_handle, Settlement::DeadLetter).await {
        // Clients repeat this call even after INVALID_RECEIPT_HANDLE. The message comes again, and can be moved then.
        Err(rejection) if rejection.code != Code::InvalidReceiptHandle => Err(rejection),
        _ => Ok(v2::ForwardMessageToDeadLetterQueueResponse { status: Some(ok_status()) }),
    }
}

/// The group and the topic that the handles of a request belong to.
struct MessageSource {
    group: ByteString,
    topic: ByteString,
    /// The in-flight messages that the request has removed.
    ended: Vec<InFlightMessage>,
}

impl MessageSource {
    fn new(group: Option<&v2::Resource>, topic: Option<&v2::Resource>) -> Result<Self, Rejection> {
        Ok(Self { group: group_name(group)?.into(), topic: topic_name(topic)?.into(), ended: Vec::new() })
    }

    async fn settle_one(
        mut self,
        call: &Call,
        handle: &str,
        settlement: Settlement,
    ) -> Result<ReceiptHandle, Rejection> {
        let receipt = self.receipt(call, handle)?;
        let settled = call.service().settle_one(call.connection(), receipt, settlement).await;
        settled.map_err(|error| self.reject(call, error))
    }

    /// Reads a client's handle, removes its in-flight message, and returns the receipt that counts now.
    fn receipt(&mut self, call: &Call, handle: &str) -> Result<PopReceipt, Rejection> {
        let handle = handle.parse::<ReceiptHandle>();
        let handle = handle.map_err(|error| Rejection::new(Code::InvalidReceiptHandle, error.to_string()))?;
        if handle.log_offset.is_none() {
            let message = "the receipt handle is incomplete; send it as it came with the message";
            return Err(Rejection::new(Code::InvalidReceiptHandle, message));
        }
        let receipt = PopReceipt::new(self.group.clone(), self.topic.clone(), handle);
        Ok(call.session.in_flight.settle(receipt, &mut self.ended))
    }

    /// Converts the error, and restores the in-flight messages if the client may retry. The client knows only its original
    /// receipt handles, and the in-flight table maps those to the renewed ones.
    fn reject(self, call: &Call, error: BrokerError) -> Rejection {
        let rejection = Rejection::from(error);
        if rejection.code != Code::InvalidReceiptHandle {
            call.session.in_flight.restore(self.ended);
        }
        rejection
    }
}

/// Returns the status of the first entry if all have its code.
pub(crate) fn common_status(entries: &[v2::AckMessageResultEntry]) -> v2::Status {
    let mut statuses = entries.iter().filter_map(|entry| entry.status.as_ref());
    match statuses.next() {
        Some(first) if statuses.all(|status| status.code == first.code) => first.clone(),
        _ => Rejection::new(Code::MultipleResults, "see the status of each entry").into_status(),
    }
}
