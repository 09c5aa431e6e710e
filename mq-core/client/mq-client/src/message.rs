//! The messages that users send and receive.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::body::MessageQueue;
use mq_protocol::compression;
use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::message_id;
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, Properties, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::unique_key::UniqueKeyGenerator;
use mq_protocol::{sys_flag, topic};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Larger bodies are not decompressed, so that a small message cannot fill the memory.
const MAX_INFLATED_BYTES: usize = 64 * 1024 * 1024;

/// A message to send.
///
/// ```
/// # use mq_client::Message;
/// # #[derive(serde::Serialize)] struct OrderPaid { order: i64 }
/// let message = Message::json("ORDER_PAID", &OrderPaid { order: 7 }).tags("gift").key("order-7").property("tenant", "a");
/// assert_eq!((message.topic(), &message.body()[..]), ("ORDER_PAID", &br#"{"order":7}"#[..]));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub(crate) topic: ByteString,
    pub(crate) body: Bytes,
    pub(crate) flag: i32,
    pub(crate) properties: Properties,
    /// `None`: the time of the send.
    pub(crate) born_timestamp: Option<UnixMillis>,
    /// Why a builder method could not use its argument. The send returns it as an error.
    pub(crate) build_error: Option<String>,
}

impl Message {
    /// Makes a message for a topic. A send rejects an empty body.
    #[must_use]
    pub fn new(topic: impl Into<ByteString>, body: impl Into<Bytes>) -> Self {
        let mut properties = Properties::default();
        properties.set(name::WAIT, "true");
        Self { topic: topic.into(), body: body.into(), flag: 0, properties, born_timestamp: None, build_error: None }
    }

    /// Makes a message with the value as JSON. If JSON cannot express the value, for example a map whose keys are not
    /// strings, the send rejects the message and says why.
    #[must_use]
    pub fn json<T: Serialize + ?Sized>(topic: impl Into<ByteString>, value: &T) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => Self::new(topic, body),
            Err(error) => Self {
                build_error: Some(format!("the body cannot be written as JSON: {error}")),
                ..Self::new(topic, Bytes::new())
            },
        }
    }

    /// Sets the tag, by which consumers filter. A message has one tag, although the protocol calls the field TAGS.
    #[must_use]
    pub fn tags(self, tag: impl Into<ByteString>) -> Self {
        self.property(name::TAGS, tag)
    }

    /// Sets the key, by which operators find the message.
    #[must_use]
    pub fn key(self, key: impl Into<ByteString>) -> Self {
        self.property(name::KEYS, key)
    }

    /// Sets several keys. A key must not contain a space, because spaces separate them.
    #[must_use]
    pub fn keys<K: AsRef<str>>(self, keys: impl IntoIterator<Item = K>) -> Self {
        let keys: Vec<K> = keys.into_iter().collect();
        let keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
        self.property(name::KEYS, keys.join(" "))
    }

    /// Sets a property of your own, or one of the protocol's ([`mq_protocol::properties::name`]). An empty value
    /// removes it.
    #[must_use]
    pub fn property(mut self, name: impl Into<ByteString>, value: impl Into<ByteString>) -> Self {
        self.properties.set(name, value);
        self
    }

    /// Says what made you send the message, for example the HTTP request. `mq explain` shows it.
    #[must_use]
    pub fn caused_by(self, at: UnixMillis, what: &str) -> Self {
        self.property(name::CAUSE, format!("{} {what}", at.0))
    }

    /// Delays the message by one of 18 levels: 1 s, 5 s, 10 s, 30 s, 1 to 10 min, 20 min, 30 min, 1 h, 2 h. Level 0
    /// means no delay.
    #[must_use]
    pub fn delay_level(self, level: u8) -> Self {
        let level = if level == 0 { String::new() } else { level.to_string() };
        self.property(name::DELAY, level)
    }

    /// Delivers the message at this time, never before it and at most a second after.
    #[must_use]
    pub fn deliver_at(self, time: UnixMillis) -> Self {
        self.property(name::TIMER_DELIVER_MS, time.0.to_string())
    }

    /// Delivers the message after this time, by the broker's clock.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.property(name::TIMER_DELAY_MS, delay.as_millis().to_string())
    }

    /// Sends the message to the queue with this number, or to the last queue if there are fewer. Consumers that pop
    /// begin with the highest queue. A delayed, transactional or ordered message cannot have a priority.
    #[must_use]
    pub fn priority(self, priority: u16) -> Self {
        self.property(name::PRIORITY, priority.to_string())
    }

    /// With `false`, the broker acknowledges the message before it is on disk.
    #[must_use]
    pub fn wait_stored(self, wait: bool) -> Self {
        self.property(name::WAIT, if wait { "true" } else { "false" })
    }

    /// For half messages: sets how long the broker waits before its first check.
    #[must_use]
    pub fn check_after(self, after: Duration) -> Self {
        self.property(name::CHECK_IMMUNITY_SECONDS, after.as_secs().max(1).to_string())
    }

    /// Sets a number for the application, which travels beside the body.
    #[must_use]
    pub fn flag(mut self, flag: i32) -> Self {
        self.flag = flag;
        self
    }

    /// Sets the [born time](ReceivedMessage::born_timestamp) instead of the time of the send. A copy of a received message
    /// should keep the original's, because an inbox judges a message's age by it. A batch ignores it.
    #[must_use]
    pub fn born_at(mut self, time: UnixMillis) -> Self {
        self.born_timestamp = Some(time);
        self
    }

    /// Returns the time of [`Message::born_at`], if it is set.
    #[must_use]
    pub fn born_time(&self) -> Option<UnixMillis> {
        self.born_timestamp
    }

    /// Returns the number of [`Message::flag`].
    #[must_use]
    pub fn user_flag(&self) -> i32 {
        self.flag
    }

    /// Returns the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the body, uncompressed.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Returns all properties, including the protocol's, such as the tag and the keys.
    #[must_use]
    pub fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Rejects a message that no broker would take, before anything is sent.
    pub(crate) fn check(&self, max_message_bytes: usize) -> Result<(), String> {
        topic::check_topic(&self.topic).map_err(|error| error.to_string())?;
        if !topic::is_writable_by_clients(&self.topic) {
            return Err(format!("topic {} belongs to the system and takes no sends", self.topic));
        }
        if let Some(error) = &self.build_error {
            return Err(error.clone());
        }
        if self.body.is_empty() {
            return Err("the body is empty".into());
        }
        if self.body.len() > max_message_bytes {
            return Err(format!("the body takes {} bytes, the limit is {max_message_bytes}", self.body.len()));
        }
        if let Some((name, _)) = self.properties.iter().find(separates) {
            return Err(format!("property {name:?} or its value has a character 1 or 2, which separate properties"));
        }
        let bytes: usize = self.properties.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
        // The client adds an id and a group, the broker a region and a cluster.
        let limit = MAX_PROPERTIES_BYTES - 1024;
        if bytes > limit {
            return Err(format!("the properties take {bytes} bytes, the limit is {limit}"));
        }
        Ok(())
    }
}

fn separates((name, value): &(&ByteString, &ByteString)) -> bool {
    name.is_empty() || Properties::has_separator(name) || Properties::has_separator(value)
}

/// A message that a broker delivered. Its texts and body share the buffer of the delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    /// The topic to which it was sent, also if it comes from the group's retry topic.
    pub topic: ByteString,
    /// The body as the sender wrote it, decompressed.
    pub body: Bytes,
    /// All properties: the sender's, and those that clients and brokers added.
    pub properties: Properties,
    /// The client's unique key, or the position at which the message was stored first. It is the same on every
    /// redelivery.
    pub message_id: ByteString,
    /// The queue from which it was read. For a retry this is a queue of the retry topic.
    pub queue: Arc<MessageQueue>,
    /// The position of the message in [`queue`](Self::queue).
    pub queue_offset: QueueOffset,
    /// The number of deliveries that failed before this one.
    pub reconsume_times: i32,
    /// When the message was sent, by the producer's clock.
    pub born_timestamp: UnixMillis,
    /// When this copy was stored, by the broker's clock.
    pub store_timestamp: UnixMillis,
    /// The number that the sender set with [`Message::flag`].
    pub flag: i32,
    /// The protocol's bits of [`mq_protocol::sys_flag`].
    pub sys_flag: i32,
    /// The position of this copy in the broker's commit log.
    pub log_offset: LogOffset,
    /// The id of the stored copy. It changes when the message is stored again for a retry.
    pub offset_message_id: ByteString,
    /// True if an operator repeats the message on purpose (`mq admin message repeat`). Then an inbox lets it through
    /// although it had its effect.
    pub repeats: bool,
}

impl ReceivedMessage {
    pub(crate) fn new(stored: StoredMessage, broker: &Arc<MessageQueue>) -> Self {
        let message = stored.message;
        let offset_message_id: ByteString = message_id::offset_id(message.store_host, stored.log_offset).into();
        let properties = Properties::parse(&message.properties);
        let retried = topic::is_retry(&message.topic).then(|| properties.get(name::RETRY_TOPIC).cloned()).flatten();
        let (body, sys_flag) = inflated(message.sys_flag, message.body);
        // A message without a unique key is identified by its first position in a log, which its retries name.
        let unique_key = properties.get(name::UNIQ_KEY).or_else(|| properties.get(name::ORIGIN_MESSAGE_ID));
        Self {
            topic: retried.unwrap_or(message.topic),
            body,
            message_id: unique_key.cloned().unwrap_or_else(|| offset_message_id.clone()),
            properties,
            queue: broker.clone(),
            queue_offset: stored.queue_offset,
            reconsume_times: message.reconsume_times,
            born_timestamp: message.born_timestamp,
            store_timestamp: stored.store_timestamp,
            flag: message.flag,
            sys_flag,
            log_offset: stored.log_offset,
            offset_message_id,
            repeats: false,
        }
    }

    /// Makes a message for a test of a handler, without a broker. It has what a consumer would read from the first
    /// offset of the topic's first queue. Like a send, this gives the message a unique key unless it has one; a clone
    /// is the same message, delivered again.
    #[must_use]
    pub fn undelivered(mut message: Message) -> Self {
        if message.properties.get(name::UNIQ_KEY).is_none() {
            message.properties.set(name::UNIQ_KEY, UniqueKeyGenerator::new(Ipv4Addr::LOCALHOST).next(crate::now()));
        }
        let topic = message.topic.to_string();
        let queue = MessageQueue { topic, broker_name: String::new(), queue_id: 0 };
        Self {
            topic: message.topic,
            body: message.body,
            message_id: message.properties.get(name::UNIQ_KEY).cloned().unwrap_or_default(),
            properties: message.properties,
            queue: Arc::new(queue),
            queue_offset: QueueOffset(0),
            reconsume_times: 0,
            born_timestamp: message.born_timestamp.unwrap_or(UnixMillis(0)),
            store_timestamp: UnixMillis(0),
            flag: message.flag,
            sys_flag: 0,
            log_offset: LogOffset(0),
            offset_message_id: ByteString::new(),
            repeats: false,
        }
    }

    /// Returns about how many bytes of memory it takes.
    pub(crate) fn memory(&self) -> usize {
        const OVERHEAD_BYTES: usize = 512;
        self.body.len() + OVERHEAD_BYTES
    }

    /// Copies the fields that share the buffer of a pull's response, so that this message does not keep all of it in
    /// memory.
    pub(crate) fn detach(&mut self) {
        self.topic = ByteString::from(&*self.topic);
        self.message_id = ByteString::from(&*self.message_id);
        self.body = Bytes::copy_from_slice(&self.body);
        self.properties = Properties::parse(&self.properties.encode());
    }

    /// Returns a hash of the body, the tag and the keys. Clients reuse ids, so two deliveries are the same message only
    /// if their [`message_id`](Self::message_id) and their fingerprint are equal.
    #[must_use]
    pub fn fingerprint(&self) -> MessageContentHash {
        let labels = [name::TAGS, name::KEYS].map(|name| (name, self.property(name).unwrap_or_default()));
        MessageContentHash::new(labels, &self.body)
    }

    /// Reads the body as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the body is not JSON, or does not have the shape of `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(&self.body)
    }

    /// Returns the tag, if the message has one.
    #[must_use]
    pub fn tags(&self) -> Option<&str> {
        self.property(name::TAGS)
    }

    /// Returns the keys that the sender set.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.property(name::KEYS).unwrap_or_default().split(' ').filter(|key| !key.is_empty())
    }

    /// Returns the value of a property, if the message has it.
    #[must_use]
    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(|value| &**value)
    }

    /// Returns the topic to which a retry or a dead letter was first sent. `None` for other messages.
    #[must_use]
    pub fn original_topic(&self) -> Option<&str> {
        self.property(name::RETRY_TOPIC).or_else(|| self.property(name::DLQ_ORIGIN_TOPIC))
    }
}

fn inflated(flags: i32, body: Bytes) -> (Bytes, i32) {
    match compression::inflate(flags, &body, MAX_INFLATED_BYTES) {
        Ok(inflated) => (inflated, flags & !sys_flag::COMPRESSED),
        Err(error) => {
            tracing::error!(%error, "a body cannot be decompressed; the consumer gets it as it was stored");
            (body, flags)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_value_is_read_as_it_was_written() {
        let written = BTreeMap::from([("order".to_owned(), vec![7, 8])]);
        let received = ReceivedMessage::undelivered(Message::json("T", &written));
        assert_eq!(received.json::<BTreeMap<String, Vec<u8>>>().expect("readable"), written);
        assert!(received.json::<Vec<u8>>().is_err());
    }

    #[test]
    fn invalid_message_is_rejected_with_the_reason() {
        let ok = || Message::new("T", "body");
        for (message, reason) in [
            (ok(), None),
            (ok().keys(["a", "b"]).tags("t").delay_level(3), None),
            (Message::new("a b", "body"), Some("may only have")),
            (Message::new("RMQ_SYS_TRANS_HALF_TOPIC", "body"), Some("belongs to the system")),
            (Message::new("T", ""), Some("the body is empty")),
            (Message::json("T", &[1, 2]), None),
            (Message::json("T", &BTreeMap::from([((), 1)])), Some("cannot be written as JSON: key must be a string")),
            (Message::new("T", vec![0; 101]), Some("101 bytes, the limit is 100")),
            (ok().property("a", "x\u{2}y"), Some("separate properties")),
            (ok().property("a", "x".repeat(32_000)), Some("the properties take")),
        ] {
            let checked = message.check(100);
            match reason {
                None => assert_eq!(checked, Ok(())),
                Some(reason) => assert!(checked.as_ref().is_err_and(|error| error.contains(reason)), "{checked:?}"),
            }
        }
    }
}
