//! Reads the names of topics and groups from requests. Namespaces are ignored, as in Apache's proxy.

use mq_grpc_api::v2::{Code, Resource};
use mq_protocol::topic;

use crate::rejection::Rejection;

/// Returns the name of a topic that clients may use.
pub(crate) fn topic_name(resource: Option<&Resource>) -> Result<&str, Rejection> {
    let name = resource.map_or("", |resource| &resource.name);
    topic::check_topic(name).map_err(|error| Rejection::new(Code::IllegalTopic, error.to_string()))?;
    if topic::is_system(name) {
        return Err(Rejection::new(
            Code::IllegalTopic,
            format!("topic {name} belongs to the system; use another name"),
        ));
    }
    Ok(name)
}

/// Returns the name of a consumer group that clients may use.
pub(crate) fn group_name(resource: Option<&Resource>) -> Result<&str, Rejection> {
    let name = resource.map_or("", |resource| &resource.name);
    topic::check_group(name).map_err(|error| Rejection::new(Code::IllegalConsumerGroup, error.to_string()))?;
    if name.starts_with(topic::SYSTEM_GROUP_PREFIX) {
        let message = format!("group {name} belongs to the system; use another name");
        return Err(Rejection::new(Code::IllegalConsumerGroup, message));
    }
    Ok(name)
}
