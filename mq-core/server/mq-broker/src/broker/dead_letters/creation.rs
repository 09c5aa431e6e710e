//! Makes the dead letters of all consumers, whether they pull, pop or send their own retries.
//!
//! While an operator forbids writes to a group's dead letters, its messages stay with the group. A consumer's request
//! is rejected then, and a message that the broker would move is delivered again. A read-only broker still moves
//! popped messages, or a message that always fails would keep it from being drained.

use std::sync::{Arc, LazyLock};

use mq_net::LogThrottle;
use mq_protocol::body::{TopicConfig, perm};
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::pop::normal_topic;
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{Message, StoredMessage};
use tracing::warn;

use crate::broker::Broker;
use crate::delivery::pop::retry_copy;
use crate::error::BrokerError;

impl Broker {
    /// Returns the topic of a group's dead letters. It waits for the disk if it has to create the topic.
    ///
    /// # Errors
    /// `PermissionDenied` if the topic is not writable.
    pub(crate) fn dead_letter_topic(&self, group: &str) -> Result<Arc<TopicConfig>, BrokerError> {
        static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
        let config = self.metadata.topics.dead_letter(group, self.clock.now())?;
        if !perm::writable(config.perm) {
            if let Some(suppressed) = THROTTLE.count() {
                warn!(topic = %config.topic_name, suppressed, "dead letter not stored: its topic is not writable");
            }
            return Err(BrokerError::not_writable(&config.topic_name));
        }
        Ok(config)
    }

    /// Turns the copy for a message's next attempt into a dead letter. The group has consumed it from `origin`.
    pub(crate) fn dead_letter(&self, group: &str, origin: &str, copy: Message) -> Result<Message, BrokerError> {
        let topic = self.dead_letter_topic(group)?.topic_name.as_str().into();
        let mut properties = copy.parsed_properties();
        let origin_id = properties.get(name::ORIGIN_MESSAGE_ID).cloned().unwrap_or_default();
        properties.remove(name::DELAY);
        properties.remove(name::NEXT_TRY_MS);
        properties.remove(name::WAITING_FROM);
        properties.set(name::RETRY_TOPIC, origin);
        properties.set(name::DLQ_ORIGIN_TOPIC, origin);
        properties.set(name::DLQ_ORIGIN_MESSAGE_ID, origin_id);
        // These two repeat other properties, so they must not make the message too long to store.
        if properties.encode().len() > MAX_PROPERTIES_BYTES {
            properties.remove(name::DLQ_ORIGIN_TOPIC);
            properties.remove(name::DLQ_ORIGIN_MESSAGE_ID);
        }
        Ok(Message { topic, queue_id: QueueId(0), properties: properties.encode(), ..copy })
    }

    /// Returns the dead letter of a popped message. `error` is the handler's error in the last attempt.
    pub(crate) fn popped_dead_letter(
        &self,
        group: &str,
        stored: &StoredMessage,
        pop_time: UnixMillis,
        error: Option<&str>,
    ) -> Result<Message, BrokerError> {
        let origin = normal_topic(&stored.message.topic, group);
        let copy = retry_copy(self.log.store_host, stored.clone(), origin, pop_time, error);
        self.dead_letter(group, origin, copy)
    }
}
