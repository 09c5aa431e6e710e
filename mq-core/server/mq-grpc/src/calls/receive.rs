//! ReceiveMessage: reads the request, waits for messages, and makes the responses of the stream.
//!
//! The queue in the request is ignored. A simple consumer names each queue in turn, and would wait at an empty one.

use std::sync::Weak;
use std::time::Duration;

use mq_broker::limits::{MAX_HOLD, MAX_INVISIBLE};
use mq_broker::{BrokerError, ErrorKind, ReceiveRequest, ReceivedBatch, check_filter_size};
use mq_grpc_api::metadata;
use mq_grpc_api::time::{ProtoDuration, from_proto_duration, from_unix_millis};
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::{self, ClientType, Code, FilterType};
use mq_protocol::ByteString;
use mq_protocol::body::Subscription;
use mq_protocol::ids::UnixMillis;
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataMap;

use crate::call::Call;
use crate::delivery::{Delivery, ReceivedMessages};
use crate::in_flight::Arrival;
use crate::rejection::{Rejection, ok_status};
use crate::resource::{group_name, topic_name};
use crate::transport::Peer;

/// The part of a call's time that is kept for its response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);
/// The clients' default. It applies while a client's settings are unknown.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Clients repeat a receive 20 ms after TOO_MANY_REQUESTS, so the rejection waits.
const THROTTLE_DELAY: Duration = Duration::from_millis(100);
/// A shorter invisible time is a mistake in its unit. Apache's proxy asks for 10 s.
const MIN_INVISIBLE: Duration = Duration::from_millis(10);
/// The broker stores the id with an orderly pop. Clients send a UUID.
const MAX_ATTEMPT_ID_BYTES: usize = 128;

/// Returns at least one message. If the call is dropped, or the [`Delivery`] before its end, the group gets them back.
pub(crate) async fn receive_message(
    call: &Call,
    request: ReceiveRequest,
    peer: &Weak<Peer>,
) -> Result<ReceivedMessages, Rejection> {
    let delivery = receive(call, &request, peer).await;
    if delivery.as_ref().is_err_and(|rejection| rejection.code == Code::TooManyRequests) {
        sleep(THROTTLE_DELAY).await;
    }
    delivery.map(ReceivedMessages::Local)
}

/// Succeeds, without messages, once a receive may find one.
pub(crate) async fn await_message(call: &Call, request: ReceiveRequest) -> Result<ReceivedMessages, Rejection> {
    let mut found = call.service().await_message(call.connection(), &request).await;
    if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::GroupNotFound) {
        Box::pin(join_group(call, &request)).await;
        found = call.service().await_message(call.connection(), &request).await;
    }
    if found? { Ok(ReceivedMessages::Routed(Vec::new().into_iter())) } else { Err(no_message()) }
}

pub(crate) fn no_message() -> Rejection {
    Rejection::new(Code::MessageNotFound, "no new message")
}

/// Returns the stream of a receive in the order of Apache's proxy: the status, the messages, and the time.
pub(crate) fn responses(
    outcome: Result<ReceivedMessages, Rejection>,
    now: UnixMillis,
) -> impl Iterator<Item = v2::ReceiveMessageResponse> + Send {
    let (status, delivery) = match outcome {
        Ok(delivery) => (ok_status(), Some(delivery)),
        Err(rejection) => (rejection.into_status(), None),
    };
    std::iter::once(Content::Status(status))
        .chain(delivery.into_iter().flatten().map(Content::Message))
        .chain([Content::DeliveryTimestamp(from_unix_millis(now.0))])
        .map(|content| v2::ReceiveMessageResponse { content: Some(content) })
}

async fn receive(call: &Call, request: &ReceiveRequest, peer: &Weak<Peer>) -> Result<Delivery, Rejection> {
    let is_auto_renewed = request.invisible_time.is_none();
    if is_auto_renewed {
        if let Some(attempt_id) = &request.attempt_id {
            call.session.in_flight.note_attempt(call.service(), call.connection(), attempt_id);
        }
        call.session.in_flight.check_room()?;
    }
    let received = call.service().receive(call.connection(), request).await;
    let batch = match received {
        // Boxed, so that a waiting receive does not keep the memory of this rare case.
        Err(error) if error.kind() == ErrorKind::GroupNotFound => Box::pin(join_and_retry(call, request)).await?,
        received => received?,
    };
    if is_auto_renewed {
        let reports_loss = request.attempt_id.is_some() && call.session.membership().repeats_attempt_ids();
        let arrival = if reports_loss { Arrival::Presumed(peer.clone()) } else { Arrival::InDoubt };
        call.session.in_flight.grant(batch.messages(), request.attempt_id.as_ref(), arrival)?;
    }
    Delivery::new(call.clone(), batch).ok_or_else(no_message)
}

async fn join_and_retry(call: &Call, request: &ReceiveRequest) -> Result<ReceivedBatch, BrokerError> {
    join_group(call, request).await;
    call.service().receive(call.connection(), request).await
}

/// A client's first receive may overtake its settings, which create its group.
async fn join_group(call: &Call, request: &ReceiveRequest) {
    let is_auto_renewed = request.invisible_time.is_none();
    let client_type = if is_auto_renewed { ClientType::PushConsumer } else { ClientType::SimpleConsumer };
    // If this fails, the receive reports that the group is missing.
    let _ = call.renew_membership(Some((&*request.group, client_type))).await;
}

/// The result is small, because it waits outside the transport's limits for requests.
pub(crate) fn read_request(
    call: &Call,
    request: v2::ReceiveMessageRequest,
    headers: &MetadataMap,
) -> Result<ReceiveRequest, Rejection> {
    let time_left = call.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let topic = topic_name(request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref()))?.into();
    let group = group_name(request.group.as_ref())?.into();
    let attempt_id = request.attempt_id.filter(|id| !id.is_empty());
    if attempt_id.as_ref().is_some_and(|id| id.len() > MAX_ATTEMPT_ID_BYTES) {
        let message = format!("attempt_id takes more than {MAX_ATTEMPT_ID_BYTES} bytes; send a UUID");
        return Err(Rejection::new(Code::BadRequest, message));
    }
    let invisible_time = (!request.auto_renew).then(|| invisible_time(request.invisible_duration, MIN_INVISIBLE));
    let filter = request.filter_expression.unwrap_or_default();
    check_filter_size(&filter.expression)?;
    let filter_type = if filter.r#type() == FilterType::Sql { Subscription::SQL92 } else { Subscription::TAG };
    let has_header =
        |key: &str, value: &str| headers.get(key).is_some_and(|it| it.as_encoded_bytes() == value.as_bytes());
    Ok(ReceiveRequest {
        group,
        topic,
        filter_type: ByteString::from_static(filter_type),
        filter: filter.expression,
        max_messages: usize::try_from(request.batch_size).unwrap_or(0),
        invisible_time: invisible_time.transpose()?,
        wait: wait(request.long_polling_timeout, time_left, || request_timeout(call))?,
        attempt_id: attempt_id.map(Into::into),
        from_first: has_header(metadata::CONSUME_FROM, "first"),
        is_orderly: has_header(metadata::CONSUME_ORDER, "true"),
        orders_by_key: has_header(metadata::CONSUME_ORDER, "key"),
        max_retries: None,
    })
}

/// Reads the field `invisible_duration`, which has to be set.
pub(super) fn invisible_time(duration: Option<ProtoDuration>, min: Duration) -> Result<Duration, Rejection> {
    // Applications look for these words of Apache's proxy.
    let problem = match duration.and_then(from_proto_duration) {
        Some(time) if time > MAX_INVISIBLE => "the invisibleTime is too large",
        Some(time) if time >= min => return Ok(time),
        _ => "the invisibleTime is too small",
    };
    let hours = MAX_INVISIBLE.as_secs() / 3600;
    let message = format!("{problem}; set invisible_duration to a time from {} ms to {hours} h", min.as_millis());
    Err(Rejection::new(Code::IllegalInvisibleTime, message))
}

fn request_timeout(call: &Call) -> Duration {
    let announced = call.session.membership().settings.as_ref().and_then(|settings| settings.request_timeout);
    announced.and_then(from_proto_duration).unwrap_or(DEFAULT_REQUEST_TIMEOUT)
}

/// Returns how long a receive waits for a message: as long as the client asks, if its deadline allows that.
fn wait(
    asked: Option<ProtoDuration>,
    time_left: Option<Duration>,
    request_timeout: impl FnOnce() -> Duration,
) -> Result<Duration, Rejection> {
    let illegal = |message: &str| Rejection::new(Code::IllegalPollingTime, message);
    let time_left = time_left.unwrap_or(Duration::MAX);
    let available = time_left
        .checked_sub(RESPONSE_MARGIN)
        .ok_or_else(|| illegal("the call's deadline leaves no time for a response; raise the request timeout"))?;
    let asked = match asked {
        Some(asked) => from_proto_duration(asked).ok_or_else(|| illegal("long_polling_timeout is negative"))?,
        // A client that sets no long_polling_timeout has added its request timeout to the deadline.
        None => time_left.saturating_sub(request_timeout() / 2),
    };
    Ok(asked.min(available).min(MAX_HOLD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_limited_by_the_deadline_and_to_twenty_seconds() {
        let illegal = Err(Code::IllegalPollingTime);
        for (asked_seconds, left_millis, expected) in [
            (Some(0), Some(3000), Ok(0)),
            (Some(1), Some(4000), Ok(1000)),
            (Some(5), Some(5000), Ok(4800)),
            (Some(30), Some(33_000), Ok(20_000)),
            (Some(5), None, Ok(5000)),
            (None, Some(8000), Ok(6500)),
            (None, Some(1000), Ok(0)),
            (None, None, Ok(20_000)),
            (Some(5), Some(199), illegal),
            (Some(-1), Some(3000), illegal),
        ] {
            let asked = asked_seconds.map(|seconds| ProtoDuration { seconds, nanos: 0 });
            let found = wait(asked, left_millis.map(Duration::from_millis), || DEFAULT_REQUEST_TIMEOUT);
            let found = found.map(|wait| wait.as_millis()).map_err(|rejection| rejection.code);
            assert_eq!(found, expected, "{asked_seconds:?} s with {left_millis:?} ms left");
        }
    }
}
