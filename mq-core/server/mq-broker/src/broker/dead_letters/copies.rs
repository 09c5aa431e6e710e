//! The copy with which an operator gives a group a message again, and the retry topic in which the group finds it. A
//! copy keeps the unique key and the born time, so that an inbox recognises it.

use std::borrow::Cow;
use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::Arc;

use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use mq_protocol::dead_letter::DeadLetterCursor;
use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::lite::LiteGroupSettings;
use mq_protocol::message_id::offset_id;
use mq_protocol::pop::normal_topic;
use mq_protocol::properties::{self, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::{sys_flag, topic};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::error::BrokerError;

/// Properties that a copy must not keep: retry counts, past delays, and what marks a dead letter.
const DROPPED_PROPERTIES: [&str; 11] = [
    name::RECONSUME_TIME,
    name::MAX_RECONSUME_TIMES,
    name::DELAY,
    name::TIMER_ROLL_TIMES,
    name::REAL_TOPIC,
    name::REAL_QUEUE_ID,
    name::HANDLER_ERROR,
    name::NEXT_TRY_MS,
    name::DLQ_ORIGIN_TOPIC,
    name::DLQ_ORIGIN_MESSAGE_ID,
    name::TRANSACTION_PREPARED,
];
/// These limits keep the memory of unfinished resends at about 35 MiB. Beyond them, a message may get a second copy.
const MAX_UNFINISHED_RESENDS: usize = 8;
const MAX_REMEMBERED_COPIES: usize = 200_000;

/// Returns the topic from which a group has consumed a dead letter or a pulled retry.
pub(crate) fn original_topic(message: &Message) -> Option<&str> {
    message.property(name::RETRY_TOPIC).or_else(|| message.property(name::DLQ_ORIGIN_TOPIC))
}

/// Returns the topic under which a consumer of `group` sees any stored message.
pub(crate) fn consumed_topic<'m>(group: &str, message: &'m Message) -> &'m str {
    if !topic::is_retry_or_dead_letter(&message.topic) {
        return &message.topic;
    }
    original_topic(message).unwrap_or_else(|| normal_topic(&message.topic, group))
}

/// Returns the id under which clients show a message.
pub(crate) fn unique_key(stored: &StoredMessage) -> Cow<'_, str> {
    match stored.message.property(name::UNIQ_KEY) {
        Some(key) => Cow::Borrowed(key),
        None => Cow::Owned(offset_id(stored.message.store_host, stored.log_offset)),
    }
}

/// Returns a copy for queue 0 of `retries` that has all its attempts again. Consumers see it as a message of `origin`.
pub(crate) fn fresh_copy(message: Message, origin: &str, retries: &TopicConfig, store_host: SocketAddr) -> Message {
    let mut properties = message.parsed_properties();
    for dropped in DROPPED_PROPERTIES {
        properties.remove(dropped);
    }
    properties.set(name::RETRY_TOPIC, origin);
    Message {
        topic: retries.topic_name.as_str().into(),
        queue_id: QueueId(0),
        sys_flag: sys_flag::with_transaction_bits(message.sys_flag, sys_flag::TRANSACTION_NONE),
        store_host,
        reconsume_times: 0,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: properties.encode(),
        ..message
    }
}

/// What all dead letters and copies of one message share. Those that differ in topic or content are different messages,
/// also if they have the same unique key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct MessageIdentity {
    topic_and_key: u64,
    content: MessageContentHash,
}

impl MessageIdentity {
    /// `body` is the message's body, inflated if another copy may be compressed in another way.
    pub(crate) fn new(stored: &StoredMessage, body: &[u8]) -> Self {
        let message = &stored.message;
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        Self {
            topic_and_key: hasher.hash_one((original_topic(message), unique_key(stored))),
            content: MessageContentHash::new(properties::pairs(&message.properties), body),
        }
    }
}

/// The messages that resends have copied so far, so that their next requests do not copy them again.
#[derive(Default)]
pub(crate) struct UnfinishedResends(Mutex<VecDeque<UnfinishedResend>>);

struct UnfinishedResend {
    group: String,
    rest: DeadLetterCursor,
    copied: HashSet<MessageIdentity>,
}

impl UnfinishedResends {
    /// Returns what the resend that continues at `cursor` has copied, and forgets it.
    pub(crate) fn take(&self, group: &str, cursor: &DeadLetterCursor) -> HashSet<MessageIdentity> {
        let mut resends = self.0.lock();
        let index = resends.iter().position(|resend| resend.group == group && resend.rest == *cursor);
        index.and_then(|index| resends.remove(index)).map(|resend| resend.copied).unwrap_or_default()
    }

    pub(crate) fn keep(&self, group: &str, rest: &DeadLetterCursor, copied: HashSet<MessageIdentity>) {
        if rest.is_done() || copied.len() > MAX_REMEMBERED_COPIES {
            return;
        }
        let mut resends = self.0.lock();
        resends.truncate(MAX_UNFINISHED_RESENDS - 1);
        resends.push_front(UnfinishedResend { group: group.to_owned(), rest: rest.clone(), copied });
    }
}

impl Broker {
    /// Returns the settings of a group that can get a message a second time.
    pub(crate) fn group_with_retries(&self, group: &str) -> Result<Arc<SubscriptionGroupConfig>, BrokerError> {
        let settings = self.metadata.group(group)?;
        if let Some(LiteGroupSettings { parent, .. }) = LiteGroupSettings::from_group(&settings) {
            return Err(BrokerError::invalid_message(format!(
                "group [{group}] consumes lite topics, so it gets no message a second time; send a new one to \
                 topic[{parent}], or consume the group's dead letters"
            )));
        }
        Ok(settings)
    }

    /// Returns the retry topic of a group's pulls. It waits for the disk if it has to create it.
    pub(crate) fn pull_retry_topic(&self, group: &str) -> Result<Arc<TopicConfig>, BrokerError> {
        Ok(self.metadata.topics.retry(group, self.metadata.group(group)?.retry_queue_nums, self.clock.now())?)
    }

    /// Returns the retry topic of a group's pops of `topic`. It waits for the disk if it has to create it.
    pub(crate) fn pop_retry_topic(&self, group: &str, topic: &str) -> Result<Arc<TopicConfig>, BrokerError> {
        let name = self.settings.config.pop.retry_topic_kind().topic(topic, group);
        Ok(self.metadata.topics.pop_retry(name, self.clock.now())?)
    }

    /// Returns true if a connected consumer subscribes to `%RETRY%group`, as those do that pull.
    pub(crate) fn pulls_retries(&self, group: &str) -> bool {
        self.peers.clients.subscription(group, &topic::retry_topic(group)).is_some()
    }
}
