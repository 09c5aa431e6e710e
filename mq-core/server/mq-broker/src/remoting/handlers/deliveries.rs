//! Our own requests for scheduled delivery, by which the Rust SDK gets what other libraries get over gRPC.
//!
//! Remoting cannot cancel a request. So a receive never waits, and the request that waits takes nothing.

use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{DeliveryOutcome, ReceivedRuns, SettleRequest, SettleResponse, SettleStep, to_json};
use mq_protocol::command::Command;
use mq_protocol::header::{ConsumerConnectionList, ReceiveMessages, ReceiveMessagesResponse};
use mq_protocol::record::{Message, stamp};

use crate::error::{BrokerError, ErrorKind};
use crate::limits::{MAX_INVISIBLE, MAX_RECEIPTS};
use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, Response, ResponseResult, empty, json};
use crate::service::{Completion, PopReceipt, ReceiveRequest, ReceivedMessage, Service, Settlement, VisibilityChange};

/// The interval of retries in a topic that has no scheduler.
const UNSCHEDULED_RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) fn receive(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let request = ReceiveRequest { wait: Duration::ZERO, ..receive_request(&request.header()?) };
    let (service, from) = (service.clone(), from.clone());
    Ok(Completion::from_future(async move {
        let mut batch = service.receive(&from, &request).await?;
        let response = encode(batch.messages(), service.count_stuck_keys(&request.group, &request.topic))?;
        if !from.is_closed() {
            batch.confirm_delivery();
        }
        Ok(Completion::Ready(response))
    }))
}

pub(crate) fn await_message(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.await_message(from, &receive_request(&request.header()?)).and_then(|_| empty(()))
}

fn receive_request(header: &ReceiveMessages) -> ReceiveRequest {
    ReceiveRequest {
        group: ByteString::from(&*header.consumer_group),
        topic: ByteString::from(&*header.topic),
        filter_type: ByteString::from(&*header.exp_type),
        filter: header.exp.to_string(),
        max_messages: header.max_messages as usize,
        invisible_time: Some(Duration::from_millis(header.invisible_time)),
        wait: Duration::from_millis(header.poll_time),
        attempt_id: None,
        from_first: header.from_first,
        is_orderly: header.order,
        orders_by_key: true,
        max_retries: header.max_retries,
    }
}

fn encode(messages: &[ReceivedMessage], stuck_keys: usize) -> ResponseResult {
    let runs = messages.chunk_by(|_, next| next.follows_previous);
    let receipts = runs.map(|run| run.iter().map(|message| message.receipt.handle.to_string()).collect()).collect();
    let runs = to_json(&ReceivedRuns { receipts, stuck_keys });
    let mut records = Vec::with_capacity(messages.iter().map(|message| message.stored.size as usize).sum());
    for ReceivedMessage { stored, failed_attempts, .. } in messages {
        let start = records.len();
        let message = Message { reconsume_times: *failed_attempts, ..stored.message.clone() };
        message.encode(&mut records).map_err(|error| BrokerError::new(ErrorKind::Internal, error.to_string()))?;
        stamp(&mut records[start..], stored.queue_offset, stored.log_offset, stored.store_timestamp);
    }
    let header = ReceiveMessagesResponse { records_at: runs.len() as u64 };
    let bytes = runs.len() + records.len();
    Ok(Response::success().with_header(&header).with_slices(vec![runs, records.into()], bytes))
}

pub(crate) fn settle(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let SettleRequest { group, topic, steps } = serde_json::from_slice(&request.body).map_err(|error| {
        BrokerError::new(ErrorKind::InvalidArgument, format!("the body has no settlements: {error}"))
    })?;
    let count = steps.iter().map(|step| step.receipts.len()).sum();
    if steps.is_empty() || steps.iter().any(|step| step.receipts.is_empty()) {
        return Err(BrokerError::nothing_to_acknowledge());
    }
    if count > MAX_RECEIPTS {
        return Err(BrokerError::too_many_acknowledgements(count, MAX_RECEIPTS));
    }
    let (group, topic) = (ByteString::from(group), ByteString::from(topic));
    // All steps are applied before the first wait, so that they share a sync.
    let mut applied = Vec::with_capacity(steps.len());
    for SettleStep { outcome, receipts } in steps {
        let parse = |text: &String| Ok(PopReceipt::new(group.clone(), topic.clone(), text.parse()?));
        let receipts = receipts.iter().map(parse).collect::<Result<_, BrokerError>>()?;
        let is_renewal = matches!(outcome, DeliveryOutcome::Renewed { .. });
        applied.push((is_renewal, service.settle(from, receipts, settlement(outcome)).and_then(Ok)?));
    }
    let service = service.clone();
    Ok(Completion::from_future(async move {
        let mut receipts = Vec::with_capacity(count);
        for (is_renewal, step) in applied {
            let handles = service.complete(Ok(step)).await?.into_iter().map(Result::ok);
            receipts
                .extend(handles.map(|handle| handle.map(|it| if is_renewal { it.to_string() } else { String::new() })));
        }
        json(SettleResponse { receipts, stuck_keys: service.count_stuck_keys(&group, &topic) }).map(Completion::Ready)
    }))
}

fn settlement(outcome: DeliveryOutcome) -> Settlement {
    let change = |millis, is_suspended| VisibilityChange {
        invisible_time: Duration::from_millis(millis).min(MAX_INVISIBLE),
        is_suspended,
    };
    match outcome {
        DeliveryOutcome::Done => Settlement::Ack,
        DeliveryOutcome::Renewed { time } => Settlement::ChangeVisibility(change(time, false)),
        DeliveryOutcome::Returned => Settlement::ChangeVisibility(change(0, true)),
        DeliveryOutcome::Failed { delay: Some(delay), error } => {
            Settlement::Failure { change: change(delay, false), error }
        }
        DeliveryOutcome::Failed { delay: None, error } => {
            Settlement::RetryByPolicy { fallback: UNSCHEDULED_RETRY_INTERVAL, error }
        }
        DeliveryOutcome::Later { delay } => Settlement::Failure { change: change(delay, true), error: String::new() },
        DeliveryOutcome::Permanent { error } => Settlement::PermanentFailure { error },
    }
}

pub(crate) fn stuck_keys(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ConsumerConnectionList { consumer_group } = request.header()?;
    service.stuck_keys(from, consumer_group).and_then(json)
}
