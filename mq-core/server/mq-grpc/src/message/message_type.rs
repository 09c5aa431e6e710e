//! Which types of messages a topic takes, by its attribute `message.type`. Remoting clients are not bound by it.

use mq_grpc_api::v2::{Code, MessageType};
use mq_protocol::body::{TopicConfig, TopicKind};

use crate::rejection::Rejection;

/// Returns `None` for a topic that is MIXED or has no type.
pub(super) fn declared_type(topic: &TopicConfig) -> Option<MessageType> {
    MessageType::from_str_name(topic.attributes.get(TopicKind::ATTRIBUTE)?)
}

/// Returns the types that a topic takes. Clients compare a message with the types in its route before they send it.
/// A topic whose configuration is unknown counts as MIXED.
pub(crate) fn accepted_types(topic: Option<&TopicConfig>) -> &'static [MessageType] {
    use MessageType::{Delay, Fifo, Lite, Normal, Priority, Transaction, Unspecified};
    match topic.and_then(declared_type) {
        Some(Normal) => &[Normal],
        Some(Fifo) => &[Fifo],
        Some(Delay) => &[Delay],
        Some(Transaction) => &[Transaction],
        Some(Lite) => &[Lite],
        // Node's client takes priority 0 for none.
        Some(Priority) => &[Priority, Normal],
        // For the sake of older clients, only the topics that need a newer type have it.
        Some(Unspecified) | None => &[Normal, Fifo, Delay, Transaction],
    }
}

pub(crate) fn check_accepted(topic: &TopicConfig, message_type: MessageType) -> Result<(), Rejection> {
    if accepted_types(Some(topic)).contains(&message_type) {
        return Ok(());
    }
    let name = &topic.topic_name;
    let wanted = message_type.as_str_name();
    let declared = declared_type(topic).map_or("MIXED", |declared| declared.as_str_name());
    let message = format!(
        "topic {name} is {declared} and takes no {wanted} messages; use another topic, or change it: \
         `mq admin topic create {name} --attributes +message.type={wanted}`"
    );
    Err(Rejection::new(Code::MessagePropertyConflictWithType, message))
}
