//! Turns the messages of one SendMessage call into the sends that the service layer takes. Pure.
//!
//! A gRPC producer has no group. As in Apache's proxy, the topic's name serves as one.

use std::time::Duration;

use bytes::Bytes;
use mq_broker::{ProducerIdentity, SendProperties, SendRequest};
use mq_grpc_api::time::{from_proto_duration, to_unix_millis};
use mq_grpc_api::v2::{self, Code, Encoding, MessageType};
use mq_protocol::ByteString;
use mq_protocol::body::TopicConfig;
use mq_protocol::cluster::KeyPlacement;
use mq_protocol::compression::{InflateError, inflate_gzip_or_zlib};
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::properties::{self, name};

use super::message_type::check_accepted;
use super::queue_choice::queue_of;
use super::validation::{ValidMessage, body_too_large, validate};
use crate::rejection::Rejection;

/// Limit of the bodies of one call after inflating them. It is the size of the largest request without compression.
const MAX_INFLATED_BYTES: usize = 16 << 20;
/// Room for the names of a message's system properties, and for those that are numbers.
const SYSTEM_PROPERTIES_BYTES: usize = 160;

pub(crate) struct IncomingMessage {
    pub(crate) id: String,
    pub(crate) message_type: MessageType,
    queue_id: QueueId,
    born_timestamp: UnixMillis,
    properties: ByteString,
    pub(crate) body: Bytes,
}

impl IncomingMessage {
    pub(crate) fn to_send<'a>(&'a self, topic: &'a ByteString) -> SendRequest<'a> {
        SendRequest {
            queue_id: Some(self.queue_id),
            born_timestamp: self.born_timestamp,
            // Only the query for a route may create a topic, because it asks the other brokers first.
            default_topic: "",
            ..SendRequest::new(topic, topic, SendProperties::parse(&self.properties), &self.body)
        }
    }
}

/// What the messages of one call have in common.
pub(crate) struct Destination<'t> {
    pub(crate) topic: &'t TopicConfig,
    pub(crate) sender: &'t ProducerIdentity,
    /// `None`: no message has a message group or a lite topic.
    pub(crate) placement: Option<&'t KeyPlacement>,
    /// The queue for messages that do not choose one. They share it, and so keep their order.
    pub(crate) default_queue: u32,
    pub(crate) max_body_bytes: usize,
    pub(crate) now: UnixMillis,
}

impl Destination<'_> {
    /// Fails at the first message that breaks a rule.
    pub(crate) fn convert(&self, messages: Vec<v2::Message>) -> Result<Vec<IncomingMessage>, Rejection> {
        let mut converted = Vec::with_capacity(messages.len());
        let mut inflated_bytes = 0;
        for message in messages {
            let valid = validate(&message, self.max_body_bytes)?;
            check_accepted(self.topic, valid.message_type)?;
            converted.push(IncomingMessage {
                message_type: valid.message_type,
                queue_id: queue_of(valid.system, self.topic, self.placement).unwrap_or(QueueId(self.default_queue)),
                born_timestamp: valid.system.born_timestamp.map_or(self.now, |born| UnixMillis(to_unix_millis(born))),
                properties: encode_properties(&self.topic.topic_name, self.sender, &valid).into(),
                body: match valid.system.body_encoding() {
                    Encoding::Gzip => self.inflate(&message.body, &mut inflated_bytes)?,
                    Encoding::Identity | Encoding::Unspecified => message.body,
                },
                id: message.system_properties.map(|system| system.message_id).unwrap_or_default(),
            });
        }
        Ok(converted)
    }

    /// A body is stored inflated, because remoting consumers cannot read gzip.
    fn inflate(&self, body: &[u8], inflated_bytes: &mut usize) -> Result<Bytes, Rejection> {
        let body = inflate_gzip_or_zlib(body, self.max_body_bytes).map_err(|error| match error {
            InflateError::TooLarge { limit } => body_too_large("the inflated body", limit),
            damaged => Rejection::new(Code::MessageCorrupted, damaged.to_string()),
        })?;
        *inflated_bytes += body.len();
        let limit = MAX_INFLATED_BYTES.max(self.max_body_bytes);
        if *inflated_bytes > limit {
            let message = format!("the bodies inflate to more than {limit} bytes; send the messages in parts");
            return Err(Rejection::new(Code::PayloadTooLarge, message));
        }
        Ok(body)
    }
}

fn encode_properties(topic: &str, sender: &ProducerIdentity, message: &ValidMessage<'_>) -> String {
    let ValidMessage { system, user_properties, .. } = message;
    let is_half = message.message_type == MessageType::Transaction;
    let separators = 2 * user_properties.len() + system.keys.len();
    let mut text = String::with_capacity(message.property_bytes + separators + topic.len() + SYSTEM_PROPERTIES_BYTES);
    let mut push = |name: &str, value: &str| {
        if !value.is_empty() {
            properties::push(&mut text, name, value);
        }
    };
    push(name::UNIQ_KEY, &system.message_id);
    push(name::TAGS, system.tag());
    match &system.keys[..] {
        [key] => push(name::KEYS, key),
        keys => push(name::KEYS, &keys.join(" ")),
    }
    push(name::SHARDING_KEY, system.message_group());
    push(name::LITE_TOPIC, system.lite_topic());
    push(name::TRACE_CONTEXT, system.trace_context());
    push(name::BORN_HOST, &system.born_host);
    if let Some(time) = system.delivery_timestamp {
        push(name::TIMER_DELIVER_MS, &to_unix_millis(time).to_string());
    }
    if message.message_type == MessageType::Priority {
        push(name::PRIORITY, &system.priority().to_string());
    }
    if is_half {
        push(name::TRANSACTION_PREPARED, "true");
        push(name::PRODUCER_GROUP, topic);
        if let Some(wait) = system.orphaned_transaction_recovery_duration.and_then(from_proto_duration) {
            push(name::CHECK_IMMUNITY_SECONDS, &whole_seconds(wait).to_string());
        }
    }
    for (name, value) in *user_properties {
        push(name, value);
    }
    if is_half {
        sender.add_as_sender(&mut text);
    }
    text
}

/// Rounds up, so that no check comes early.
fn whole_seconds(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests {
    use mq_grpc_api::time::{from_unix_millis, to_proto_duration};
    use mq_protocol::compression::deflate_zlib;

    use super::*;
    use crate::message::validation::tests::{Change, message, system};

    const DEFAULT_QUEUE: u32 = 5;
    const MAX_BODY_BYTES: usize = 64 << 10;
    /// "paid", as `gzip` writes it.
    const GZIP: &[u8] =
        b"\x1F\x8B\x08\x00\x00\x00\x00\x00\x02\x03\x2B\x48\xCC\x4C\x01\x00\x38\xAB\x8E\xFD\x04\x00\x00\x00";

    fn convert(messages: Vec<v2::Message>) -> Result<Vec<IncomingMessage>, Rejection> {
        let mut topic = TopicConfig::new("T", 8, 6);
        let message_type = validate(&messages[0], MAX_BODY_BYTES)?.message_type;
        topic.attributes.insert("message.type".into(), message_type.as_str_name().into());
        let now = UnixMillis(1);
        let placement = KeyPlacement::parse(1, "a:8");
        Destination {
            topic: &topic,
            sender: &ProducerIdentity { client_id: "p".into(), user: None },
            placement: placement.as_ref(),
            default_queue: DEFAULT_QUEUE,
            max_body_bytes: MAX_BODY_BYTES,
            now,
        }
        .convert(messages)
    }

    fn compressed(body: Bytes) -> v2::Message {
        v2::Message { body, ..message(|m| system(m).set_body_encoding(Encoding::Gzip)) }
    }

    #[test]
    fn fields_become_properties_and_choose_the_queue() {
        let half: Change = |m| {
            system(m).set_message_type(MessageType::Transaction);
            system(m).orphaned_transaction_recovery_duration = Some(to_proto_duration(Duration::from_millis(1500)));
        };
        let cases: [(Change, &str, u32); 12] = [
            (|_| {}, "", DEFAULT_QUEUE),
            (|m| system(m).tag = Some("paid".into()), "TAGS=paid;", DEFAULT_QUEUE),
            (|m| system(m).keys = vec!["a".into(), "b".into()], "KEYS=a b;", DEFAULT_QUEUE),
            (|m| system(m).born_host = "shop".into(), "__BORNHOST=shop;", DEFAULT_QUEUE),
            (|m| system(m).trace_context = Some("00-ab".into()), "TRACE_CONTEXT=00-ab;", DEFAULT_QUEUE),
            (|m| m.user_properties = [("k".into(), "v".into())].into(), "k=v;", DEFAULT_QUEUE),
            (|m| system(m).queue_id = 1, "", DEFAULT_QUEUE),
            (|m| system(m).message_group = Some("order-1".into()), "__SHARDINGKEY=order-1;", 3),
            (|m| system(m).lite_topic = Some("order-1".into()), "__LITE_TOPIC=order-1;", 3),
            (|m| system(m).delivery_timestamp = Some(from_unix_millis(7001)), "TIMER_DELIVER_MS=7001;", DEFAULT_QUEUE),
            (|m| system(m).priority = Some(0), "_SYS_MSG_PRIORITY_=0;", 0),
            (half, "TRAN_MSG=true;PGROUP=T;CHECK_IMMUNITY_TIME_IN_SECONDS=2;CHECKBACK_SENDER=p;", DEFAULT_QUEUE),
        ];
        for (change, expected, queue) in cases {
            let IncomingMessage { properties, queue_id, .. } = convert(vec![message(change)]).unwrap().remove(0);
            let readable = properties.replace('\u{1}', "=").replace('\u{2}', ";");
            assert_eq!((readable, queue_id), (format!("UNIQ_KEY=ID;{expected}"), QueueId(queue)));
        }
    }

    #[test]
    fn compressed_bodies_are_inflated_within_limits() {
        let zeros = |bytes| deflate_zlib(&vec![0; bytes]);
        let largest = zeros(MAX_BODY_BYTES);
        for (bodies, expected) in [
            (vec![Bytes::from_static(GZIP)], Ok(Bytes::from("paid"))),
            (vec![deflate_zlib(b"paid")], Ok(Bytes::from("paid"))),
            (vec![Bytes::from("paid")], Err(Code::MessageCorrupted)),
            (vec![zeros(MAX_BODY_BYTES + 1)], Err(Code::MessageBodyTooLarge)),
            (vec![largest; MAX_INFLATED_BYTES / MAX_BODY_BYTES + 1], Err(Code::PayloadTooLarge)),
        ] {
            let converted = convert(bodies.into_iter().map(compressed).collect());
            assert_eq!(converted.map(|mut all| all.remove(0).body).map_err(|rejection| rejection.code), expected);
        }
    }
}
