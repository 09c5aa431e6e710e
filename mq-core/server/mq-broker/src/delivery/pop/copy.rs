//! The copy of a popped message for its next attempt. The caller appends it together with the record that closes the
//! original.

use std::net::SocketAddr;

use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};

/// Returns the copy for `topic` of a message that was popped at `pop_time`, with one more attempt. `error` is the
/// handler's error in the last attempt. Without one, the copy loses the error of an earlier attempt.
pub(crate) fn retry_copy(
    store_host: SocketAddr,
    stored: StoredMessage,
    topic: &str,
    pop_time: UnixMillis,
    error: Option<&str>,
) -> Message {
    let StoredMessage { message, log_offset, .. } = stored;
    let mut properties = message.parsed_properties();
    properties.remove(name::POP_CK);
    if message.reconsume_times == 0 || properties.get(name::FIRST_POP_TIME).is_none() {
        properties.set(name::FIRST_POP_TIME, pop_time.to_string());
    }
    if properties.get(name::ORIGIN_MESSAGE_ID).is_none() {
        properties.set(name::ORIGIN_MESSAGE_ID, offset_id(message.store_host, log_offset));
    }
    properties.set_handler_error(error.unwrap_or_default());
    Message {
        topic: topic.into(),
        queue_id: QueueId(0),
        store_host,
        reconsume_times: message.reconsume_times.saturating_add(1),
        prepared_transaction_offset: LogOffset::ZERO,
        properties: properties.encode(),
        ..message
    }
}
