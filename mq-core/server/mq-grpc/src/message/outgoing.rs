//! Turns a stored record into the message that a gRPC client gets, in a receive or in a check.
//!
//! Every body goes out inflated and with a digest, the only form that all official clients read.

use std::collections::HashMap;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use mq_grpc_api::time::from_unix_millis;
use mq_grpc_api::v2::{self, MessageType};
use mq_protocol::command::Language;
use mq_protocol::compression::{self, InflateError};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::{self, name};
use mq_protocol::record::{Message, StoredMessage};

use super::reserved::is_reserved;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyDigest {
    /// All official clients read it.
    Md5,
    /// Much faster than MD5, but clients format it differently. The broker uses Java's format. Rust's client ignores
    /// it.
    Crc32,
}

impl BodyDigest {
    pub(crate) fn for_client(language: Language) -> Self {
        if matches!(language, Language::JAVA | Language::RUST) { Self::Crc32 } else { Self::Md5 }
    }

    fn compute(self, body: &[u8]) -> v2::Digest {
        let (kind, checksum) = match self {
            Self::Md5 => (v2::DigestType::Md5, hex::encode_upper(Md5::digest(body))),
            Self::Crc32 => (v2::DigestType::Crc32, format!("{:X}", crc32fast::hash(body))),
        };
        v2::Digest { r#type: kind.into(), checksum }
    }
}

/// Returns the body as its producer wrote it. It fails if the body is damaged, or inflates beyond `limit` bytes.
pub(crate) fn inflated_body(message: &Message, limit: usize) -> Result<Bytes, InflateError> {
    compression::inflate(message.sys_flag, &message.body, limit)
}

/// Returns the message of a record, with `body` in place of the stored one. It has no fields of a delivery.
pub(crate) fn to_message(stored: &StoredMessage, body: Bytes, digest: BodyDigest) -> v2::Message {
    let message = &stored.message;
    let found = RecordProperties::parse(&message.properties);
    let id = found.unique_key.or(found.origin_id).map(str::to_owned);
    let dead_letter = found.dead_letter_topic.zip(found.dead_letter_id);
    let system = v2::SystemProperties {
        tag: found.tag.map(str::to_owned),
        keys: found.keys.split(' ').filter(|key| !key.is_empty()).map(str::to_owned).collect(),
        message_id: id.unwrap_or_else(|| offset_id(message.store_host, stored.log_offset)),
        body_digest: Some(digest.compute(&body)),
        body_encoding: v2::Encoding::Identity.into(),
        message_type: found.message_type().into(),
        born_timestamp: Some(from_unix_millis(message.born_timestamp.0)),
        born_host: found.born_host.map_or_else(|| message.born_host.ip().to_string(), str::to_owned),
        store_timestamp: Some(from_unix_millis(stored.store_timestamp.0)),
        store_host: message.store_host.to_string(),
        delivery_timestamp: found.deliver_at.or(found.timer_slot).map(from_unix_millis),
        queue_id: message.queue_id.0.cast_signed(),
        queue_offset: Some(stored.queue_offset.0.cast_signed()),
        message_group: found.message_group.map(str::to_owned),
        trace_context: found.trace_context.map(str::to_owned),
        dead_letter_queue: dead_letter
            .map(|(topic, id)| v2::DeadLetterQueue { topic: topic.to_owned(), message_id: id.to_owned() }),
        lite_topic: found.lite_topic.map(str::to_owned),
        priority: found.priority,
        ..v2::SystemProperties::default()
    };
    v2::Message {
        topic: Some(v2::Resource { name: message.topic.to_string(), ..v2::Resource::default() }),
        user_properties: found.user,
        system_properties: Some(system),
        body,
    }
}

/// The properties of a record, sorted in one pass into those with a field of their own and those of the user.
#[derive(Default)]
struct RecordProperties<'r> {
    user: HashMap<String, String>,
    tag: Option<&'r str>,
    keys: &'r str,
    unique_key: Option<&'r str>,
    /// The id of a retried message's first record.
    origin_id: Option<&'r str>,
    born_host: Option<&'r str>,
    message_group: Option<&'r str>,
    trace_context: Option<&'r str>,
    dead_letter_topic: Option<&'r str>,
    dead_letter_id: Option<&'r str>,
    lite_topic: Option<&'r str>,
    priority: Option<i32>,
    deliver_at: Option<i64>,
    /// When a timer was due whose producer named a delay instead of a time.
    timer_slot: Option<i64>,
    has_delay_level: bool,
    is_transactional: bool,
}

impl<'r> RecordProperties<'r> {
    fn parse(text: &'r str) -> Self {
        let mut found = Self::default();
        for (key, value) in properties::pairs(text) {
            match key {
                name::TAGS => found.tag = Some(value),
                name::KEYS => found.keys = value,
                name::UNIQ_KEY => found.unique_key = Some(value),
                name::ORIGIN_MESSAGE_ID => found.origin_id = Some(value),
                name::BORN_HOST => found.born_host = Some(value),
                name::SHARDING_KEY => found.message_group = Some(value),
                name::TRACE_CONTEXT => found.trace_context = Some(value),
                name::DLQ_ORIGIN_TOPIC => found.dead_letter_topic = Some(value),
                name::DLQ_ORIGIN_MESSAGE_ID => found.dead_letter_id = Some(value),
                name::LITE_TOPIC => found.lite_topic = Some(value),
                name::PRIORITY => found.priority = value.parse().ok(),
                name::TIMER_DELIVER_MS => found.deliver_at = value.parse().ok(),
                name::TIMER_OUT_MS => found.timer_slot = value.parse().ok(),
                name::DELAY => found.has_delay_level = value != "0",
                name::TRANSACTION_PREPARED => found.is_transactional = value == "true",
                _ if is_reserved(key) => {}
                _ => _ = found.user.insert(key.to_owned(), value.to_owned()),
            }
        }
        found
    }

    fn message_type(&self) -> MessageType {
        match () {
            () if self.is_transactional => MessageType::Transaction,
            () if self.has_delay_level || self.deliver_at.or(self.timer_slot).is_some() => MessageType::Delay,
            () if self.message_group.is_some() => MessageType::Fifo,
            () if self.priority.is_some() => MessageType::Priority,
            () if self.lite_topic.is_some() => MessageType::Lite,
            () => MessageType::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};

    use super::*;

    /// Converts a record with the properties `name=value;...`.
    fn converted(properties: &str) -> (v2::SystemProperties, HashMap<String, String>) {
        let message = Message {
            topic: "orders".into(),
            queue_id: QueueId(3),
            flag: 0,
            sys_flag: 0,
            born_timestamp: UnixMillis(1),
            born_host: ([10, 0, 0, 1], 4711).into(),
            store_host: ([127, 0, 0, 1], 10911).into(),
            reconsume_times: 0,
            prepared_transaction_offset: LogOffset::ZERO,
            properties: properties.replace('=', "\u{1}").replace(';', "\u{2}").into(),
            body: Bytes::new(),
        };
        let stored = StoredMessage {
            message,
            queue_offset: QueueOffset(7),
            log_offset: LogOffset(255),
            store_timestamp: UnixMillis(2),
            size: 0,
        };
        let message = to_message(&stored, Bytes::from_static(b"a"), BodyDigest::Md5);
        (message.system_properties.unwrap(), message.user_properties)
    }

    #[test]
    fn digest_is_upper_case_md5_with_leading_zeros() {
        assert_eq!(converted("").0.body_digest.unwrap().checksum, "0CC175B9C0F1B6A831C399E269772661");
    }

    #[test]
    fn java_gets_upper_case_crc32_without_leading_zeros() {
        assert_eq!(BodyDigest::for_client(Language::JAVA).compute(b"c").checksum, "6B9DF6F");
        assert_eq!(BodyDigest::for_client(Language::from_name("PYTHON")), BodyDigest::Md5);
    }

    #[test]
    fn only_the_users_properties_are_shown() {
        let (_, user) = converted("color=red;TAGS=t;WAIT=true;__SHARDINGKEY=g;TRACE_CONTEXT=c;CHECKBACK_PART=1/2");
        assert_eq!(user, HashMap::from([("color".to_owned(), "red".to_owned())]));
    }

    #[test]
    fn type_follows_from_the_properties() {
        for (properties, expected) in [
            ("DELAY=0;TRAN_MSG=false", MessageType::Normal),
            ("_SYS_MSG_PRIORITY_=0", MessageType::Priority),
            ("__SHARDINGKEY=g", MessageType::Fifo),
            ("__SHARDINGKEY=g;TIMER_DELIVER_MS=5", MessageType::Delay),
            ("TIMER_DELAY_SEC=1;TIMER_OUT_MS=5", MessageType::Delay),
            ("DELAY=3;TRAN_MSG=true", MessageType::Transaction),
        ] {
            assert_eq!(converted(properties).0.message_type(), expected, "{properties}");
        }
    }

    #[test]
    fn id_is_the_unique_key_or_that_of_the_first_record() {
        for (properties, id) in [
            ("ORIGIN_MESSAGE_ID=first;UNIQ_KEY=key", "key"),
            ("ORIGIN_MESSAGE_ID=first", "first"),
            ("", "7F00000100002A9F00000000000000FF"),
        ] {
            assert_eq!(converted(properties).0.message_id, id);
        }
    }
}
