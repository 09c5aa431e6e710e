//! Filters the messages of a topic. The broker compares hashes of tags, and the client compares the tags themselves.

use mq_protocol::body::Subscription;

use crate::message::ReceivedMessage;

/// Selects the messages of a topic that a consumer gets. The default takes all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    kind: &'static str,
    expression: String,
}

impl Filter {
    /// Takes all messages.
    #[must_use]
    pub fn all() -> Self {
        Self::tags(Subscription::ALL)
    }

    /// Filters by one tag, or by several joined by `||`. `*` takes all messages.
    #[must_use]
    pub fn tags(expression: impl Into<String>) -> Self {
        Self { kind: Subscription::TAG, expression: expression.into() }
    }

    /// Filters by an SQL92 condition over properties. The broker needs `enablePropertyFilter=true`.
    #[must_use]
    pub fn sql(expression: impl Into<String>) -> Self {
        Self { kind: Subscription::SQL92, expression: expression.into() }
    }

    pub(crate) fn subscription(&self, topic: &str, version: i64) -> Subscription {
        if self.kind == Subscription::TAG {
            return Subscription::tags(topic, &self.expression, version);
        }
        Subscription {
            topic: topic.into(),
            expression_type: self.kind.into(),
            sub_string: self.expression.clone(),
            sub_version: version,
            ..Subscription::default()
        }
    }
}

impl Default for Filter {
    fn default() -> Self {
        Self::all()
    }
}

/// Says whether a message matches the subscription. This is needed because two tags may have the same hash on the
/// broker.
pub(super) fn matches_tags(subscription: &Subscription, message: &ReceivedMessage) -> bool {
    !subscription.is_tag()
        || subscription.tags_set.is_empty()
        || message.tags().is_some_and(|tag| subscription.tags_set.contains(tag))
}
