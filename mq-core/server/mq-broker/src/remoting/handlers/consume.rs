//! The requests by which consumers get messages: pulls, pops, and the requests about pops.

use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::Subscription;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::header::{
    Notification, NotificationResponse, PeekMessage, PollingInfo, PollingInfoResponse, PopMessage, PopMessageResponse,
    PullMessage, PullMessageResponse,
};
use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::pop::{MAX_MESSAGES, ORDERLY, PoppedQueueOffsets, msg_offset_info, start_offset_info};
use mq_protocol::sys_flag::pull as flag;
use mq_store::{PullLimits, PullStatus};

use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_INVISIBLE;
use crate::peers::connection::{Connection, PollResumeTarget};
use crate::peers::held_pops::{KeyOrderSupport, PopRequest};
use crate::remoting::reply::{HandlerResult, RequestHead, Response, ResponseResult, fields};
use crate::service::{
    PopMode, PopResult, PopStatus, PullFilterRequest, PullOutcome, PullRequest, PullResult, ReceiveRequest, Service,
};

const FOUND: &str = "FOUND";
const NO_MESSAGE: &str = "NO_MESSAGE_IN_QUEUE";
/// A request that arrives this long after its client's wait has ended is rejected.
const MAX_LATENESS: Duration = Duration::from_millis(500);
/// No request waits longer in an open connection. A longer delay means that the client's clock differs.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(60);

pub(crate) fn pull(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: PullMessage = request.header()?;
    service.pull(from, &pull_request(&header), RequestHead::new(request).waiter()).and_then(encode_pull)
}

/// Serves a pull at a replica that has no master. It is not held and commits no offset.
pub(crate) fn pull_without_master(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: PullMessage = request.header()?;
    let pull = PullRequest { commit: None, ..pull_request(&header) };
    service.pull(from, &pull, PollResumeTarget::Nobody).and_then(encode_pull)
}

fn pull_request(header: &PullMessage) -> PullRequest<'_> {
    let has = |bit: i32| header.sys_flag & bit != 0;
    let offset = |signed: i64| u64::try_from(signed).ok().map(QueueOffset);
    PullRequest {
        group: &header.consumer_group,
        topic: &header.topic,
        queue_id: header.queue_id,
        from: offset(header.queue_offset),
        limits: PullLimits {
            messages: usize::try_from(header.max_msg_nums).unwrap_or(0),
            bytes: header.max_msg_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX),
        },
        commit: if has(flag::COMMIT_OFFSET) { offset(header.commit_offset) } else { None },
        wait: if has(flag::SUSPEND) {
            duration(header.suspend_timeout_millis).unwrap_or_default()
        } else {
            Duration::ZERO
        },
        filter: PullFilterRequest {
            filter_type: header.expression_type.as_deref().unwrap_or(Subscription::TAG),
            expression: carried_expression(header),
            version: header.sub_version,
            overrides_group: has(flag::SUBSCRIPTION),
        },
    }
}

/// Returns the filter of a pull whose subscription no heartbeat has brought.
///
/// Java's consumer skips a heartbeat while another one is in flight. The next one brings the subscription up to 30 s
/// later. Its pulls have the subscription's type and version, but not the tags. They get every message, because clients
/// filter by tags again. No client filters by SQL92 itself. Go's consumer writes version 0, and TAG whatever it
/// subscribed with.
fn carried_expression(header: &PullMessage) -> Option<&str> {
    let expression = header.subscription.as_deref().unwrap_or_default();
    if header.sys_flag & flag::SUBSCRIPTION != 0 || !expression.is_empty() {
        return Some(expression);
    }
    let by_tags = header.expression_type.as_deref().is_none_or(|kind| kind.is_empty() || kind == Subscription::TAG);
    (by_tags && header.sub_version > 0).then_some(Subscription::ALL)
}

pub(crate) fn pop(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: PopMessage = request.header()?;
    let wait = time_left(service.now(), header.born_time, header.poll_time).ok_or_else(BrokerError::poll_too_late)?;
    let max_messages = usize::try_from(header.max_msg_nums).unwrap_or(0);
    if max_messages > MAX_MESSAGES {
        return Err(BrokerError::too_many_to_pop(header.max_msg_nums));
    }
    let pop = ReceiveRequest {
        group: ByteString::from(&*header.consumer_group),
        topic: ByteString::from(&*header.topic),
        filter_type: header.exp_type.as_deref().unwrap_or(Subscription::TAG).into(),
        filter: header.exp.as_deref().unwrap_or_default().to_owned(),
        max_messages,
        invisible_time: Some(invisible_time(header.invisible_time)?),
        wait,
        attempt_id: header.attempt_id.as_deref().map(ByteString::from),
        from_first: header.init_mode == PopMessage::INIT_AT_FIRST,
        is_orderly: header.order.unwrap_or(false),
        orders_by_key: false,
        max_retries: None,
    };
    let mode =
        PopMode::Direct { queue_id: PopMessage::queue(header.queue_id), waiter: RequestHead::new(request).waiter() };
    service.pop(from, &pop, mode).and_then(encode_pop)
}

pub(crate) fn notification(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: Notification = request.header()?;
    let poll = PopRequest {
        key_order: KeyOrderSupport::None,
        order: header.order.unwrap_or(false),
        attempt_id: header.attempt_id.as_deref().map(ByteString::from),
        ..PopRequest::new(&header.consumer_group, &header.topic, PopMessage::queue(header.queue_id))
    };
    let wait = time_left(service.now(), header.born_time, header.poll_time).unwrap_or_default();
    service.notification(from, poll, wait, RequestHead::new(request).waiter()).and_then(encode_notification)
}

/// Returns how much longer the client of a poll waits. `None`: it has given up.
fn time_left(now: UnixMillis, born: Option<i64>, poll_millis: i64) -> Option<Duration> {
    let poll = duration(poll_millis).unwrap_or_default();
    let age = born.filter(|born| *born != 0).map_or(Duration::ZERO, |born| now.since(UnixMillis(born)));
    let lateness = age.saturating_sub(poll);
    if lateness > MAX_REQUEST_AGE {
        return Some(poll);
    }
    (lateness <= MAX_LATENESS).then_some(poll.saturating_sub(age))
}

pub(super) fn invisible_time(millis: i64) -> Result<Duration, BrokerError> {
    duration(millis).ok_or_else(|| BrokerError::invisible_time(millis, MAX_INVISIBLE))
}

fn duration(millis: i64) -> Option<Duration> {
    u64::try_from(millis).ok().map(Duration::from_millis)
}

pub(crate) fn peek(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: PeekMessage = request.header()?;
    let queues = PopRequest::new(&header.consumer_group, &header.topic, PopMessage::queue(header.queue_id));
    service.peek(from, queues, usize::try_from(header.max_msg_nums).unwrap_or(0)).and_then(|peeked| {
        let header = pop_header(&peeked);
        let response = pop_status(&peeked.status, response::PULL_NOT_FOUND).with_header(&header);
        Ok(response.with_slices(peeked.slices, peeked.bytes))
    })
}

pub(crate) fn polling_info(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: PollingInfo = request.header()?;
    service
        .waiting_pops(from, &header.consumer_group, &header.topic, PopMessage::queue(header.queue_id))
        .and_then(|waiting| fields(PollingInfoResponse { polling_num: u32::try_from(waiting).unwrap_or(u32::MAX) }))
}

pub(crate) fn encode_pull(pulled: PullResult) -> ResponseResult {
    let code = match pulled.outcome {
        PullOutcome::Found => response::SUCCESS,
        PullOutcome::NoNewMessage => response::PULL_NOT_FOUND,
        PullOutcome::Retry => response::PULL_RETRY_IMMEDIATELY,
        PullOutcome::OffsetMoved => response::PULL_OFFSET_MOVED,
    };
    let header = PullMessageResponse {
        suggest_which_broker_id: pulled.next_broker_id,
        next_begin_offset: pulled.next,
        min_offset: pulled.bounds.min,
        max_offset: pulled.bounds.max,
        offset_delta: None,
        topic_sys_flag: Some(0),
        group_sys_flag: Some(0),
        forbidden_type: None,
    };
    let remark = ByteString::from_static(pulled.status.map_or("OFFSET_RESET", status_name));
    Ok(Response::new(code, Some(remark)).with_header(&header).with_slices(pulled.slices, pulled.bytes))
}

/// Returns Java's name of the status, which tools show.
fn status_name(status: PullStatus) -> &'static str {
    match status {
        PullStatus::Found => FOUND,
        PullStatus::NoMatchedMessage => "NO_MATCHED_MESSAGE",
        PullStatus::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
        PullStatus::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
        PullStatus::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
        PullStatus::OffsetTooSmall => "OFFSET_TOO_SMALL",
        PullStatus::NoMatchedLogicQueue => "NO_MATCHED_LOGIC_QUEUE",
        PullStatus::NoMessageInQueue => NO_MESSAGE,
    }
}

pub(crate) fn encode_pop(popped: PopResult) -> ResponseResult {
    let header = PopMessageResponse {
        start_offset_info: Some(start_offset_info(&popped.shares).into()),
        msg_offset_info: Some(msg_offset_info(&popped.shares).into()),
        order_count_info: (popped.revive_qid == ORDERLY).then(|| order_count_info(&popped).into()),
        ..pop_header(&popped)
    };
    let response = pop_status(&popped.status, response::POLLING_TIMEOUT).with_header(&header);
    Ok(response.with_slices(popped.slices, popped.bytes))
}

/// Writes `orderCountInfo`. A queue has `mark qoQUEUE%OFFSET times` for each message that was delivered before, and
/// then `mark QUEUE times` with the smallest number.
fn order_count_info(popped: &PopResult) -> String {
    let mut parts = Vec::new();
    for PoppedQueueOffsets { mark, queue_id, .. } in &popped.shares {
        let Some(counts) = popped.delivery_counts.get(&(*mark, *queue_id)) else { continue };
        parts.extend(counts.by_offset.iter().map(|(offset, times)| format!("{mark} qo{queue_id}%{offset} {times}")));
        parts.push(format!("{mark} {queue_id} {}", counts.min));
    }
    parts.join(";")
}

pub(crate) fn encode_notification(result: PopResult) -> ResponseResult {
    let polling_full = matches!(&result.status, PopStatus::Rejected(error) if error.kind() == ErrorKind::TooManyPolls);
    fields(NotificationResponse { has_msg: result.status == PopStatus::Found, polling_full })
}

fn pop_status(status: &PopStatus, code_if_empty: i32) -> Response {
    match status {
        PopStatus::Found => Response::new(response::SUCCESS, Some(ByteString::from_static(FOUND))),
        PopStatus::Empty => Response::new(code_if_empty, Some(ByteString::from_static(NO_MESSAGE))),
        PopStatus::Rejected(error) => Response::error(error),
    }
}

/// Returns the fields that pops and peeks share.
fn pop_header(result: &PopResult) -> PopMessageResponse {
    PopMessageResponse {
        pop_time: result.pop_time,
        invisible_time: result.invisible_time,
        revive_qid: result.revive_qid,
        rest_num: result.rest,
        start_offset_info: None,
        msg_offset_info: None,
        order_count_info: None,
    }
}
