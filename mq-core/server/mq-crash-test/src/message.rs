//! A message that the test sends itself: the copy of a withheld message, or a timer that fires early.

use std::fmt;

use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::properties::{DELAY_PROPERTIES, Properties, name};
use mq_protocol::{ByteString, Bytes, record, topic};

/// The property that addresses a copy to one group: `MESSAGE_ID TOPIC GROUP`. A handler may forward all properties, so the id and
/// the topic tell a copy from a new message.
const ADDRESS: &str = "CRASH_TEST_ADDRESS";

/// It keeps everything by which an inbox recognises the original.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestMessage {
    pub(crate) topic: ByteString,
    pub(crate) queue_id: QueueId,
    pub(crate) flag: i32,
    pub(crate) sys_flag: i32,
    pub(crate) born_timestamp: UnixMillis,
    pub(crate) properties: Properties,
    pub(crate) body: Bytes,
}

impl From<&record::Message> for TestMessage {
    fn from(message: &record::Message) -> Self {
        Self {
            topic: message.topic.clone(),
            queue_id: message.queue_id,
            flag: message.flag,
            sys_flag: message.sys_flag,
            born_timestamp: message.born_timestamp,
            properties: message.parsed_properties(),
            body: message.body.clone(),
        }
    }
}

impl TestMessage {
    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(|value| &**value)
    }

    /// Returns a copy that only this group receives.
    pub(crate) fn addressed_to(&self, group: &str) -> Self {
        let mut copy = self.clone();
        copy.properties.set(ADDRESS, format!("{}{group}", self.address_prefix()));
        copy
    }

    /// Returns the group of a copy, or `None` for an original.
    pub(crate) fn addressee(&self) -> Option<&str> {
        self.property(ADDRESS)?.strip_prefix(self.address_prefix().as_str())
    }

    fn address_prefix(&self) -> String {
        format!("{} {} ", self.property(name::UNIQ_KEY).unwrap_or_default(), self.topic)
    }

    /// Returns the properties without those that would make the message wait again.
    pub(crate) fn properties_to_send(&self) -> ByteString {
        let mut properties = self.properties.clone();
        for property in DELAY_PROPERTIES.into_iter().chain([name::TRANSACTION_PREPARED]) {
            properties.remove(property);
        }
        properties.encode()
    }
}

/// Writes the topic, the tag, and the keys or the id.
impl fmt::Display for TestMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.topic)?;
        if let Some(tag) = self.property(name::TAGS) {
            write!(f, " {tag}")?;
        }
        let keys = self.property(name::KEYS).or_else(|| self.property(name::UNIQ_KEY));
        write!(f, " ({})", keys.unwrap_or_default())
    }
}

pub(crate) fn is_user_topic(name: &str) -> bool {
    !topic::is_system(name) && !topic::is_retry_or_dead_letter(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_address_does_not_make_a_new_message_a_copy() {
        let mut original = TestMessage { topic: "PAID".into(), ..TestMessage::default() };
        original.properties.set(name::UNIQ_KEY, "first");
        let copy = original.addressed_to("ledger");
        let mut forwarded = copy.clone();
        forwarded.properties.set(name::UNIQ_KEY, "second");
        assert_eq!([original.addressee(), copy.addressee(), forwarded.addressee()], [None, Some("ledger"), None]);
    }
}
