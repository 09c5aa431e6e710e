//! Lets a group try its dead letters again. The copies go to the group's retry topic, so that no other group gets them.
//! They keep their unique keys and born times, so that an inbox recognises them.

use std::collections::BTreeSet;

use mq_client::{ClientError, Message, Producer, ReceivedMessage, SendError, SendReceipt, property};
use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::pop::PopTopicKind;
use mq_protocol::{ByteString, topic};

use crate::Admin;

/// The producer group of the copies.
const GROUP: &str = "mq-admin";
/// The limit of one call, which holds all of them in memory.
const MAX_DEAD_LETTERS: usize = 1000;

/// Properties that a copy must not keep: retry counts and past delays.
const DROPPED_PROPERTIES: [&str; 10] = [
    property::RECONSUME_TIME,
    property::MAX_RECONSUME_TIMES,
    property::DELAY,
    property::REAL_TOPIC,
    property::REAL_QUEUE_ID,
    property::HANDLER_ERROR,
    property::NEXT_TRY_MS,
    property::DLQ_ORIGIN_TOPIC,
    property::DLQ_ORIGIN_MESSAGE_ID,
    property::TRANSACTION_PREPARED,
];

/// A dead letter that its group gets again.
#[derive(Clone, Debug)]
pub struct ResentDeadLetter {
    pub dead_letter: ReceivedMessage,
    /// The id of the copy in the retry topic.
    pub offset_message_id: ByteString,
}

/// What all dead letters of one message share. Those that differ in topic or content are different messages, also if
/// they have the same id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadLetterIdentity {
    original_topic: Option<String>,
    unique_id: String,
    fingerprint: MessageContentHash,
}

impl From<&ReceivedMessage> for DeadLetterIdentity {
    fn from(dead_letter: &ReceivedMessage) -> Self {
        // Dead letters with the same identity are resent only once, so the hash must cover all user properties.
        let properties = dead_letter.properties.iter().map(|(name, value)| (&**name, &**value));
        Self {
            original_topic: dead_letter.original_topic().map(str::to_owned),
            unique_id: dead_letter.message_id.to_string(),
            fingerprint: MessageContentHash::new(properties, &dead_letter.body),
        }
    }
}

/// What [`Admin::was_resent`] needs of a dead letter. It shares no memory with the message, whose body may have
/// megabytes.
#[derive(Clone, Debug)]
pub struct DeadLetterSummary {
    pub identity: DeadLetterIdentity,
    message_id: String,
    broker_name: String,
    log_offset: LogOffset,
    store_timestamp: UnixMillis,
}

impl From<&ReceivedMessage> for DeadLetterSummary {
    fn from(dead_letter: &ReceivedMessage) -> Self {
        Self {
            identity: DeadLetterIdentity::from(dead_letter),
            message_id: dead_letter.message_id.to_string(),
            broker_name: dead_letter.queue.broker_name.to_string(),
            log_offset: dead_letter.log_offset,
            store_timestamp: dead_letter.store_timestamp,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ResendError {
    #[error("group {group} has no dead letter with the key {key}")]
    NoDeadLetter { group: String, key: String },
    #[error("{0} has no property with its original topic")]
    NoTopic(ByteString),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Send(#[from] SendError),
}

impl Admin {
    /// Sends each dead letter with this key (one of KEYS, or a unique key) once, even if it became one several times.
    /// The dead letters themselves stay in their topic.
    pub async fn resend(&self, group: &str, key: &str) -> Result<Vec<ResentDeadLetter>, ResendError> {
        let dead_letters = self.all_messages_by_key(&topic::dead_letter_topic(group), key, MAX_DEAD_LETTERS).await?;
        if dead_letters.is_empty() {
            return Err(ResendError::NoDeadLetter { group: group.to_owned(), key: key.to_owned() });
        }
        self.resend_dead_letters(group, dead_letters).await
    }

    /// Sends each of these dead letters once, even if several of them have one [`DeadLetterIdentity`].
    pub async fn resend_dead_letters(
        &self,
        group: &str,
        mut dead_letters: Vec<ReceivedMessage>,
    ) -> Result<Vec<ResentDeadLetter>, ResendError> {
        let mut known = BTreeSet::new();
        dead_letters.retain(|dead_letter| known.insert(DeadLetterIdentity::from(dead_letter)));
        let producer = Producer::builder("").client(self.client().clone()).group(GROUP);
        let producer = producer.send_timeout(self.0.request_timeout()).build().await?;
        let resent = send_copies(&producer, group, dead_letters).await;
        producer.close().await;
        resent
    }

    /// Returns true if the group got a copy of this dead letter after it became one.
    pub async fn was_resent(&self, group: &str, dead_letter: &DeadLetterSummary) -> Result<bool, ClientError> {
        let mut copies = Vec::new();
        for topic in retry_topics(group, dead_letter.identity.original_topic.as_deref()) {
            copies.extend(self.messages_by_key(&topic, &dead_letter.message_id, true).await?);
        }
        let is_later = |copy: &ReceivedMessage| match *copy.queue.broker_name == *dead_letter.broker_name {
            true => copy.log_offset > dead_letter.log_offset,
            false => copy.store_timestamp > dead_letter.store_timestamp,
        };
        let is_copy = |copy: &&ReceivedMessage| DeadLetterIdentity::from(*copy) == dead_letter.identity;
        Ok(copies.iter().filter(is_copy).any(is_later))
    }
}

/// Returns the retry topics of a group: the one for consumers that pull, then those for consumers that pop `popped`.
pub(crate) fn retry_topics(group: &str, popped: Option<&str>) -> Vec<String> {
    let pops = popped.into_iter().flat_map(|topic| PopTopicKind::RETRIES.map(|mark| mark.topic(topic, group)));
    std::iter::once(topic::retry_topic(group)).chain(pops).collect()
}

async fn send_copies(
    producer: &Producer,
    group: &str,
    dead_letters: Vec<ReceivedMessage>,
) -> Result<Vec<ResentDeadLetter>, ResendError> {
    let mut resent = Vec::new();
    for dead_letter in dead_letters {
        let receipt = send_copy(producer, group, &dead_letter).await?;
        resent.push(ResentDeadLetter { dead_letter, offset_message_id: receipt.offset_message_id });
    }
    Ok(resent)
}

/// Prefers the dead letter's own broker. The copy is the only record of the resend, so if another broker stored it and
/// was then removed, `mq explain` would advise a second resend.
async fn send_copy(
    producer: &Producer,
    group: &str,
    dead_letter: &ReceivedMessage,
) -> Result<SendReceipt, ResendError> {
    let copy = copy(group, dead_letter)?;
    let queues = producer.queues(&topic::retry_topic(group)).await.unwrap_or_default();
    if let Some(queue) = queues.iter().find(|queue| queue.broker_name == dead_letter.queue.broker_name) {
        match producer.send_to_queue(copy.clone(), queue).await {
            // Another broker may accept it, for example if this one has a full disk.
            Err(error) if !error.may_be_stored() => {}
            result => return Ok(result?),
        }
    }
    // If the route could not be read above, this reports why.
    Ok(producer.send(copy).await?)
}

fn copy(group: &str, dead_letter: &ReceivedMessage) -> Result<Message, ResendError> {
    let original = dead_letter.original_topic().ok_or_else(|| ResendError::NoTopic(dead_letter.message_id.clone()))?;
    let copy = Message::new(topic::retry_topic(group), dead_letter.body.clone()).flag(dead_letter.flag);
    let kept = dead_letter.properties.iter().filter(|(name, _)| !DROPPED_PROPERTIES.contains(&&***name));
    let copy = kept.fold(copy, |copy, (name, value)| copy.property(name.clone(), value.clone()));
    Ok(copy.born_at(dead_letter.born_timestamp).property(property::RETRY_TOPIC, original))
}
