//! Sends failed messages back to a broker, which delivers them later or moves them to the dead-letter topic.

use mq_protocol::properties::name;
use mq_protocol::topic;

use super::push_consumer::{ConsumeMode, PushConsumerInner};
use crate::error::{ClientError, SendError};
use crate::message::{Message, ReceivedMessage};

/// The delay level of the first retry. Each further retry has the next level.
const FIRST_RETRY_LEVEL: i32 = 3;
/// The delay level that makes a dead letter.
pub(super) const DEAD_LETTER_LEVEL: i32 = -1;

impl PushConsumerInner {
    /// Returns the limit of retries. `None`: the group's setting on the broker counts.
    pub(super) fn max_reconsume_times(&self) -> Option<i32> {
        match (self.options.max_reconsume_times, self.mode) {
            (Some(times), _) => Some(i32::try_from(times).unwrap_or(i32::MAX)),
            (None, ConsumeMode::Concurrent) => None,
            (None, ConsumeMode::Orderly) => Some(i32::MAX),
        }
    }

    /// Sends failed messages back to a broker for a later delivery. Returns those that no broker accepted.
    pub(super) async fn return_failed(
        &self,
        batch: &[ReceivedMessage],
        delay_level: i32,
        error: Option<&str>,
    ) -> Vec<ReceivedMessage> {
        if self.broadcast.is_some() {
            tracing::warn!(group = %self.name, messages = batch.len(), "a handler failed; broadcast messages are not retried");
            return Vec::new();
        }
        let mut not_accepted = Vec::new();
        for message in batch {
            if let Err(error) = self.send_back(message, delay_level, error).await {
                if !self.inner().has_outage() {
                    tracing::warn!(
                        group = %self.name, message_id = %message.message_id, %error,
                        "no broker accepted a failed message for a retry; this client retries it"
                    );
                }
                not_accepted.push(message.clone());
            }
        }
        not_accepted
    }

    /// Sends a failed message back to its broker. If that fails, sends a copy to the retry topic on any broker.
    /// `failure` is the text of the handler's error.
    async fn send_back(
        &self,
        message: &ReceivedMessage,
        delay_level: i32,
        failure: Option<&str>,
    ) -> Result<(), SendError> {
        let max = self.max_reconsume_times();
        let sent: Result<(), ClientError> =
            self.inner().send_back(&self.name, message, delay_level, max, failure).await;
        let Err(error) = sent else { return Ok(()) };
        tracing::debug!(message_id = %message.message_id, %error, "sending a copy to the retry topic instead");
        self.send_retry_copy(message, message.reconsume_times + 1, failure).await
    }

    /// Sends a copy to the retry topic. The broker moves it to the dead-letter topic if it has reached the limit of
    /// retries.
    pub(super) async fn send_retry_copy(
        &self,
        message: &ReceivedMessage,
        times: i32,
        failure: Option<&str>,
    ) -> Result<(), SendError> {
        let mut copy = Message::new(topic::retry_topic(&self.name), message.body.clone()).flag(message.flag);
        for (name, value) in message.properties.iter() {
            copy.properties.set(name.clone(), value.clone());
        }
        copy.properties.remove(name::NEXT_TRY_MS);
        copy.properties.set_handler_error(failure.unwrap_or_default());
        let origin = message.property(name::ORIGIN_MESSAGE_ID).unwrap_or(&message.offset_message_id);
        if let Some(max) = self.max_reconsume_times() {
            copy = copy.property(name::MAX_RECONSUME_TIMES, max.to_string());
        }
        let copy = copy
            .born_at(message.born_timestamp)
            .property(name::ORIGIN_MESSAGE_ID, origin)
            .property(name::RETRY_TOPIC, message.topic.clone())
            .property(name::RECONSUME_TIME, times.to_string())
            .property(name::TRANSACTION_PREPARED, "")
            .property(name::DELAY, (FIRST_RETRY_LEVEL + message.reconsume_times).to_string());
        self.producer.send(copy).await.map(drop)
    }
}
