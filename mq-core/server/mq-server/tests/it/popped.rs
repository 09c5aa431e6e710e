//! The messages in the response to a pop, and the requests that settle them. `mq-client` has no consumer that pops.

use mq_protocol::ByteString;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{AckMessage, ChangeInvisibleTime, PopMessage, PopMessageResponse};
use mq_protocol::pop::{PopTopicKind, ReceiptHandle};
use mq_protocol::properties::name;
use mq_protocol::record::{StoredMessage, decode_all};

pub(crate) struct PoppedMessage {
    pub(crate) stored: StoredMessage,
    group: ByteString,
    /// The topic that contains the message, which may be a retry topic.
    topic: ByteString,
    handle: ReceiptHandle,
}

/// Reads the response to a pop that found messages in at most one queue of the topic, besides the retries.
pub(crate) fn popped_messages(pop: &PopMessage, response: &Command) -> Vec<PoppedMessage> {
    let messages = decode_all(&response.body).unwrap();
    // Only a retry comes with its handle.
    let first_without_handle = messages.iter().find(|stored| stored.message.property(name::POP_CK).is_none());
    let start_offset = first_without_handle.map(|stored| stored.queue_offset).unwrap_or_default();
    let read = |stored: StoredMessage| {
        let PopMessageResponse { pop_time, invisible_time, revive_qid, .. } = response.header().unwrap();
        let handle = match stored.message.property(name::POP_CK) {
            Some(text) => text.parse::<ReceiptHandle>().unwrap(),
            None => ReceiptHandle {
                start_offset,
                pop_time,
                invisible_time,
                revive_qid,
                mark: PopTopicKind::Normal,
                broker_name: "broker-a".into(),
                queue_id: stored.message.queue_id,
                offset: Some(stored.queue_offset),
                log_offset: None,
                lite_topic: None,
            },
        };
        let topic = handle.mark.topic(&pop.topic, &pop.consumer_group).into();
        PoppedMessage { stored, group: pop.consumer_group.clone(), topic, handle }
    };
    messages.into_iter().map(read).collect()
}

impl PoppedMessage {
    pub(crate) fn ack(&self) -> Command {
        let header = AckMessage {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id: self.handle.queue_id.0.cast_signed(),
            extra_info: self.handle.to_string().into(),
            offset: self.stored.queue_offset.0.cast_signed(),
            bname: None,
        };
        Command::request_with(request::ACK_MESSAGE, &header)
    }

    pub(crate) fn change_invisible_time(&self, invisible_ms: i64) -> Command {
        let header = ChangeInvisibleTime {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id: self.handle.queue_id.0.cast_signed(),
            extra_info: self.handle.to_string().into(),
            offset: self.stored.queue_offset.0.cast_signed(),
            invisible_time: invisible_ms,
            bname: None,
        };
        Command::request_with(request::CHANGE_MESSAGE_INVISIBLETIME, &header)
    }
}
