//! Writes a producer's traces of its sends and of the ends of its transactions.

use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::command::Command;
use mq_protocol::header::SendMessageResponse;
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::{DELAY_PROPERTIES, Properties, name};

use super::outgoing_message::OutgoingMessage;
use super::{HalfReceipt, Producer, SendReceipt, SendStatus, Verdict};
use crate::client::ClientInner;
use crate::clock;
use crate::message::Message;
use crate::trace::{TraceRecord, TracedMessage, TracedMessageKind, Tracer};

/// The region that Apache's client writes for the end of a transaction whose message has none.
const DEFAULT_REGION: &str = "DefaultRegion";

/// The data of a message for its trace.
pub(super) struct MessageTraceInfo {
    id: ByteString,
    tags: Option<ByteString>,
    keys: Option<ByteString>,
    body_bytes: usize,
    kind: TracedMessageKind,
}

impl MessageTraceInfo {
    pub(super) fn new(message: &Message, id: &ByteString) -> Self {
        let properties = &message.properties;
        let has = |property: &str| properties.get(property).is_some();
        let kind = match () {
            () if properties.get(name::TRANSACTION_PREPARED).is_some_and(|half| half == "true") => {
                TracedMessageKind::Half
            }
            () if DELAY_PROPERTIES.into_iter().any(has) => TracedMessageKind::Delayed,
            () => TracedMessageKind::Normal,
        };
        let (tags, keys) = texts(properties);
        Self { id: id.clone(), tags, keys, body_bytes: message.body.len(), kind }
    }
}

fn texts(properties: &Properties) -> (Option<ByteString>, Option<ByteString>) {
    (properties.get(name::TAGS).cloned(), properties.get(name::KEYS).cloned())
}

impl Producer {
    /// Traces a send. Like Apache's client, it traces only messages that a broker stored, and only if the broker wants
    /// it.
    pub(super) fn trace_sent(
        &self,
        outgoing: &OutgoingMessage,
        receipt: &SendReceipt,
        response: &Command,
        took: Duration,
    ) {
        let Some(tracer) = &self.0.tracer else { return };
        let Ok(header) = response.header::<SendMessageResponse>() else { return };
        let (Some(region), true) = (header.region, header.trace_on.unwrap_or(true)) else { return };
        let broker = self.inner().routes.master_of(&receipt.queue.broker_name).unwrap_or_default();
        let cost_ms = took.as_millis() as u64;
        let at = UnixMillis(clock::now().0 - cost_ms as i64);
        for (traced, offset_id) in outgoing.traced.iter().zip(header.msg_id.split(',')) {
            tracer.record(TraceRecord::Sent {
                at,
                region: region.clone(),
                group: self.0.group.clone(),
                message: TracedMessage {
                    topic: outgoing.header.topic.clone(),
                    id: traced.id.clone(),
                    tags: traced.tags.clone(),
                    keys: traced.keys.clone(),
                    broker: broker.clone(),
                    kind: traced.kind,
                },
                body_bytes: traced.body_bytes,
                cost_ms,
                offset_id: offset_id.into(),
                success: receipt.status == SendStatus::SendOk,
            });
        }
    }

    pub(super) fn trace_end(&self, half: &HalfReceipt, verdict: Verdict) {
        if let Some(tracer) = &self.0.tracer {
            trace_end(tracer, self.inner(), half, None, verdict);
        }
    }
}

/// Traces the end of a transaction. `check_properties` has the half's properties if a checkback asked for the end.
pub(super) fn trace_end(
    tracer: &Tracer,
    client: &ClientInner,
    half: &HalfReceipt,
    check_properties: Option<&Properties>,
    verdict: Verdict,
) {
    let (tags, keys) = check_properties.map(texts).unwrap_or_default();
    let region = check_properties.and_then(|properties| properties.get(name::MSG_REGION)).cloned();
    tracer.record(TraceRecord::Ended {
        at: clock::now(),
        region: region.unwrap_or(ByteString::from_static(DEFAULT_REGION)),
        group: half.group.clone(),
        message: TracedMessage {
            topic: half.topic.clone(),
            id: half.message_id.clone(),
            tags,
            keys,
            broker: client.routes.master_of(&half.broker_name).unwrap_or_default(),
            kind: TracedMessageKind::Committed,
        },
        transaction_id: half.transaction_id.clone(),
        verdict,
        by_check: check_properties.is_some(),
    });
}
