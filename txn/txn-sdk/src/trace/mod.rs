//! The spans that belong to a message. With the feature `opentelemetry` they continue the trace that the message
//! carries. Without it they are plain spans of `tracing`, and messages get no trace context.

#[cfg_attr(feature = "opentelemetry", path = "opentelemetry.rs")]
#[cfg_attr(not(feature = "opentelemetry"), path = "plain.rs")]
mod backend;

use mq_client::{Message, ReceivedMessage};
use tracing::{Span, field::Empty, info_span};

use crate::id::TransactionId;
pub(crate) use backend::{record_failure, with_context};

/// Returns the span in which a half message is sent.
pub(crate) fn half_span(id: TransactionId, message: &Message) -> Span {
    let span = info_span!("txn.half", %id, topic = message.topic(), otel.name = Empty, otel.kind = Empty);
    backend::describe_send(&span, message);
    span
}

/// Returns the span in which a checkback is answered.
pub(crate) fn check_span(id: TransactionId, times: u32, half: &ReceivedMessage) -> Span {
    let span = info_span!("txn.check", %id, times);
    backend::continue_trace(&span, &half.properties);
    span
}

/// Returns the span in which a consumer processes a message.
pub(crate) fn delivery_span(group: &str, message: &ReceivedMessage) -> Span {
    let span = info_span!(
        "consumer.handle",
        group,
        topic = %message.topic,
        message_id = %message.message_id,
        otel.name = Empty,
        otel.kind = Empty,
    );
    backend::describe_delivery(&span, group, message);
    span
}
