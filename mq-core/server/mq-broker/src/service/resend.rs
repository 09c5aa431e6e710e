//! Where a dead letter goes that Apache's tools send again. They send it to the group's retry topic, which only
//! consumers that pull read. So a message that was popped goes on to the retry topic of its pops. Such a send changes no
//! dead letter's state.
//!
//! A tool cannot name that topic itself. Its name depends on the broker's settings, and a send to it would count as the
//! retry of a group named `GROUP_TOPIC`.

use std::sync::Arc;

use mq_protocol::body::TopicConfig;

use super::SendRequest;
use crate::broker::Broker;
use crate::error::BrokerError;

/// Returns true if a send to a retry topic is an operator's copy of a dead letter. A consumer's own retry has a count of
/// attempts or a limit of retries.
pub(super) fn is_resent_dead_letter(send: &SendRequest<'_>) -> bool {
    send.properties.options.retry_topic.is_some() && send.reconsume_times == 0 && send.max_reconsume_times.is_none()
}

/// A dead letter of a group that pops.
pub(super) struct PoppedDeadLetter<'h> {
    group: &'h str,
    /// The topic from which the group has popped it.
    pub(super) topic: &'h str,
}

impl<'h> PoppedDeadLetter<'h> {
    /// Returns `None` for any other send to the group's retry topic. A consumer's own retry differs in its count of
    /// attempts.
    pub(super) fn from_send(group: &'h str, send: &SendRequest<'h>) -> Option<Self> {
        let options = &send.properties.options;
        if send.reconsume_times != 0 || !options.was_popped {
            return None;
        }
        Some(Self { group, topic: options.retry_topic? })
    }

    /// Returns the topic in which the group finds the message, and creates it if necessary.
    pub(super) fn retry_topic(&self, broker: &Broker) -> Result<Arc<TopicConfig>, BrokerError> {
        let Self { group, topic } = *self;
        broker.metadata.topic(topic)?;
        broker.group_with_retries(group)?;
        broker.pop_retry_topic(group, topic)
    }
}
