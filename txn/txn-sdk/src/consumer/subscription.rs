//! Decides which handler gets a message, and which tags the brokers send. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::{Filter, ReceivedMessage};

use super::{ConsumeError, HandlerError};

/// The messages that a handler gets. A topic's name converts into a subscription to all of its messages.
#[derive(Clone, Debug)]
pub struct Subscription {
    topic: String,
    /// `None`: all messages.
    tags: Option<BTreeSet<String>>,
}

impl Subscription {
    /// Selects the messages of a topic that carry one of these [tags](crate::Message::tags), for example
    /// `Subscription::tags("ORDERS", ["PAID", "REFUNDED"])`. Other handlers of the consumer may take other tags of the topic.
    ///
    /// The broker skips the messages that no connected instance wants, and the group does not get them later. Add a
    /// tag to the group before a producer uses it.
    pub fn tags<T: Into<String>>(topic: impl Into<String>, tags: impl IntoIterator<Item = T>) -> Self {
        Self { topic: topic.into(), tags: Some(tags.into_iter().map(Into::into).collect()) }
    }

    fn matches(&self, topic: &str, tag: &str) -> bool {
        self.topic == topic && self.tags.as_ref().is_none_or(|tags| tags.contains(tag))
    }
}

impl<T: Into<String>> From<T> for Subscription {
    fn from(topic: T) -> Self {
        Self { topic: topic.into(), tags: None }
    }
}

/// The subscriptions of a consumer, by the positions of their handlers.
#[derive(Default)]
pub(super) struct SubscriptionTable(Vec<SubscriptionEntry>);

struct SubscriptionEntry {
    subscription: Subscription,
    takes_batches: bool,
}

impl SubscriptionTable {
    pub(super) fn add(&mut self, subscription: Subscription, takes_batches: bool) {
        self.0.push(SubscriptionEntry { subscription, takes_batches });
    }

    pub(super) fn batch_handlers(&self) -> usize {
        self.0.iter().filter(|entry| entry.takes_batches).count()
    }

    pub(super) fn handler(&self, message: &ReceivedMessage) -> Result<usize, HandlerError> {
        let tag = message.tags().unwrap_or_default();
        let position = self.0.iter().position(|entry| entry.subscription.matches(&message.topic, tag));
        position.ok_or_else(|| HandlerError::NoHandler { topic: message.topic.to_string(), tag: tag.to_owned() })
    }

    /// Returns the handler whose batches the message may join. A retry stays alone, because it would probably fail the batch.
    pub(super) fn batch_handler(&self, message: &ReceivedMessage) -> Option<usize> {
        if message.reconsume_times > 0 || message.repeats {
            return None;
        }
        self.handler(message).ok().filter(|position| self.0[*position].takes_batches)
    }

    /// Returns the filter of each topic.
    pub(super) fn filters(&self) -> Result<Vec<(String, Filter)>, ConsumeError> {
        let mut topics: BTreeMap<&String, Option<BTreeSet<String>>> = BTreeMap::new();
        for SubscriptionEntry { subscription: Subscription { topic, tags }, .. } in &self.0 {
            if let Some(tags) = tags
                && (tags.is_empty() || !tags.iter().all(|tag| is_literal(tag)))
            {
                return Err(ConsumeError::InvalidTags { topic: topic.clone(), tags: tags.iter().cloned().collect() });
            }
            match (topics.get_mut(topic), tags) {
                (None, _) => {
                    topics.insert(topic, tags.clone());
                }
                (Some(Some(earlier)), Some(tags)) if earlier.is_disjoint(tags) => earlier.extend(tags.iter().cloned()),
                (Some(_), _) => return Err(ConsumeError::TwoHandlers(topic.clone())),
            }
        }
        let filter = |tags| Filter::tags(Vec::<String>::from_iter(tags).join(" || "));
        Ok(topics.into_iter().map(|(topic, tags)| (topic.clone(), tags.map_or_else(Filter::all, filter))).collect())
    }
}

/// Says whether a broker reads the text as exactly this tag. Its expressions have no escapes.
fn is_literal(tag: &str) -> bool {
    !tag.is_empty() && tag != "*" && !tag.contains("||") && tag.trim() == tag
}
