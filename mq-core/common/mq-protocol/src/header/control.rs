//! Requests of tools to connected consumers, which the broker forwards: 221, 223, 307, 309.

use bytestring::ByteString;

use super::headers;

headers! {
    /// INVOKE_BROKER_TO_GET_CONSUMER_STATUS (223), and GET_CONSUMER_STATUS_FROM_CLIENT (221), which the broker sends to
    /// a consumer.
    ConsumerStatus {
        topic: ByteString = "topic",
        group: ByteString = "group",
        /// A client id. If it is absent or blank, every member of the group.
        client_addr: Option<ByteString> = "clientAddr",
    }

    /// GET_CONSUMER_RUNNING_INFO (307).
    ConsumerRunningInfo {
        consumer_group: ByteString = "consumerGroup",
        client_id: ByteString = "clientId",
        jstack_enable: Option<bool> = "jstackEnable",
        /// Our own field: the offset id of a message. A consumer with an inbox adds what its inbox says about the
        /// message.
        inbox_of: Option<ByteString> = "checkbackInboxOf",
    }

    /// CONSUME_MESSAGE_DIRECTLY (309).
    ConsumeMessageDirectly {
        consumer_group: ByteString = "consumerGroup",
        client_id: Option<ByteString> = "clientId",
        /// The offset id, which locates the stored message.
        msg_id: Option<ByteString> = "msgId",
        broker_name: Option<ByteString> = "brokerName",
        topic: Option<ByteString> = "topic",
        /// Our own field: the inbox handles the message again, although its effect is committed.
        repeats: Option<bool> = "checkbackRepeats",
        /// Our own field: the name of the person who repeats the message, for the audit log.
        by: Option<ByteString> = "checkbackBy",
    }
}
