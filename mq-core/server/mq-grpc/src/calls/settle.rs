//! The calls with which a consumer settles a received message: AckMessage, ChangeInvisibleDuration and
//! ForwardMessageToDeadLetterQueue. Each ends the message's lease, if it has one.
//!
//! Clients repeat these calls after every rejection but INVALID_RECEIPT_HANDLE, so what can never succeed gets that.

use std::time::Duration;

use mq_broker::{BrokerError, PopReceipt, VisibilityChange};
use mq_grpc_api::v2::{self, Code};
use mq_protocol::ByteString;
use mq_protocol::pop::ReceiptHandle;

use super::receive::invisible_time;
use crate::call::Call;
use crate::leases::Lease;
use crate::rejection::{Rejection, ok_status};
use crate::resource::{group_name, topic_name};

/// The broker's limit for one append of acknowledgements. It is checked before any lease ends.
const MAX_ACK_ENTRIES: usize = 1024;

pub(crate) async fn ack_message(
    call: &Call,
    request: v2::AckMessageRequest,
) -> Result<v2::AckMessageResponse, Rejection> {
    let mut source = MessageSource::new(request.group.as_ref(), request.topic.as_ref())?;
    if !(1..=MAX_ACK_ENTRIES).contains(&request.entries.len()) {
        return Err(Rejection::new(Code::BadRequest, format!("send from 1 to {MAX_ACK_ENTRIES} entries in a request")));
    }
    let mut receipts = Vec::with_capacity(request.entries.len());
    let read = |entry: &v2::AckMessageEntry| source.receipt(call, &entry.receipt_handle).map(|one| receipts.push(one));
    let readable: Vec<Result<(), Rejection>> = request.entries.iter().map(read).collect();
    let acknowledged = call.service().ack_receipts(call.connection(), &receipts).await;
    let mut acknowledged = acknowledged.map_err(|error| source.reject(call, error))?.into_iter();
    let result_entry = |(entry, readable): (v2::AckMessageEntry, Result<(), Rejection>)| {
        let result = readable.and_then(|()| acknowledged.next().expect("a result each").map_err(Rejection::from));
        v2::AckMessageResultEntry {
            message_id: entry.message_id,
            receipt_handle: entry.receipt_handle,
            status: Some(result.map_or_else(Rejection::into_status, |()| ok_status())),
        }
    };
    let entries: Vec<_> = request.entries.into_iter().zip(readable).map(result_entry).collect();
    Ok(v2::AckMessageResponse { status: Some(common_status(&entries)), entries })
}

pub(crate) async fn change_invisible_duration(
    call: &Call,
    request: v2::ChangeInvisibleDurationRequest,
) -> Result<v2::ChangeInvisibleDurationResponse, Rejection> {
    let mut source = MessageSource::new(request.group.as_ref(), request.topic.as_ref())?;
    let invisible_time = invisible_time(request.invisible_duration, Duration::ZERO)?;
    let change = VisibilityChange { invisible_time, is_suspended: request.suspend() };
    let receipt = source.receipt(call, &request.receipt_handle)?;
    let changed = call.service().change_visibility(call.connection(), &receipt, change).await;
    let handle = changed.map_err(|error| source.reject(call, error))?;
    Ok(v2::ChangeInvisibleDurationResponse { status: Some(ok_status()), receipt_handle: handle.to_string() })
}

pub(crate) async fn forward_message_to_dead_letter_queue(
    call: &Call,
    request: v2::ForwardMessageToDeadLetterQueueRequest,
) -> Result<v2::ForwardMessageToDeadLetterQueueResponse, Rejection> {
    let mut source = MessageSource::new(request.group.as_ref(), request.topic.as_ref())?;
    let moved = match source.receipt(call, &request.receipt_handle) {
        Ok(receipt) => {
            call.service().dead_letter(call.connection(), &receipt).await.map_err(|error| source.reject(call, error))
        }
        Err(rejection) => Err(rejection),
    };
    match moved {
        // Clients repeat this call even after INVALID_RECEIPT_HANDLE. The message comes again, and can be moved then.
        Err(rejection) if rejection.code != Code::InvalidReceiptHandle => Err(rejection),
        _ => Ok(v2::ForwardMessageToDeadLetterQueueResponse { status: Some(ok_status()) }),
    }
}

/// The group and the topic that the handles of a request belong to.
struct MessageSource {
    group: ByteString,
    topic: ByteString,
    /// The leases that the request has ended.
    ended: Vec<Lease>,
}

impl MessageSource {
    fn new(group: Option<&v2::Resource>, topic: Option<&v2::Resource>) -> Result<Self, Rejection> {
        Ok(Self { group: group_name(group)?.into(), topic: topic_name(topic)?.into(), ended: Vec::new() })
    }

    /// Reads a client's handle, ends its lease, and returns the receipt that counts now.
    fn receipt(&mut self, call: &Call, handle: &str) -> Result<PopReceipt, Rejection> {
        let handle = handle.parse::<ReceiptHandle>();
        let handle = handle.map_err(|error| Rejection::new(Code::InvalidReceiptHandle, error.to_string()))?;
        let receipt = PopReceipt { group: self.group.clone(), topic: self.topic.clone(), handle };
        Ok(call.session.leases.settle(receipt, &mut self.ended))
    }

    /// Restores the leases if the client will repeat the request, because it has only their first handles.
    fn reject(self, call: &Call, error: BrokerError) -> Rejection {
        let rejection = Rejection::from(error);
        if rejection.code != Code::InvalidReceiptHandle {
            call.session.leases.restore(self.ended);
        }
        rejection
    }
}

/// Returns the status of the first entry if all have its code.
fn common_status(entries: &[v2::AckMessageResultEntry]) -> v2::Status {
    let mut statuses = entries.iter().filter_map(|entry| entry.status.as_ref());
    match statuses.next() {
        Some(first) if statuses.all(|status| status.code == first.code) => first.clone(),
        _ => Rejection::new(Code::MultipleResults, "see the status of each entry").into_status(),
    }
}
