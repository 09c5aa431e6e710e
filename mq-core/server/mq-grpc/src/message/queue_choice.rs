//! Chooses the queue of a message. A message group or a lite topic gets it from the topic's placement.

use mq_grpc_api::v2::{self, MessageType};
use mq_protocol::body::TopicConfig;
use mq_protocol::cluster::KeyPlacement;
use mq_protocol::ids::QueueId;

use super::message_type::declared_type;

/// Returns the message group or the lite topic.
pub(crate) fn placement_key(system: &v2::SystemProperties) -> Option<&str> {
    [system.message_group(), system.lite_topic()].into_iter().find(|key| !key.is_empty())
}

pub(crate) fn placement_keys(messages: &[v2::Message]) -> impl Iterator<Item = &str> {
    messages.iter().filter_map(|message| placement_key(message.system_properties.as_ref()?))
}

pub(crate) fn has_placement_key(messages: &[v2::Message]) -> bool {
    placement_keys(messages).next().is_some()
}

/// Returns `None` if any queue will do. The service layer chooses the queue of a priority.
pub(super) fn queue_of(
    system: &v2::SystemProperties,
    topic: &TopicConfig,
    placement: Option<&KeyPlacement>,
) -> Option<QueueId> {
    match placement.zip(placement_key(system)) {
        Some((placement, key)) => Some(placement.queue_of(key).1),
        // A message without a priority has the lowest.
        None => (declared_type(topic) == Some(MessageType::Priority)).then_some(QueueId(0)),
    }
}
