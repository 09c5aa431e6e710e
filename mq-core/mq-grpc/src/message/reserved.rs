//! The property names that belong to brokers and clients. A gRPC client may not send them as user properties, and does
//! not get them as such.

use mq_protocol::properties::name;

/// Our own properties begin with it.
const OWN_PREFIX: &str = "CHECKBACK_";

/// Returns true for the names that Apache's proxy reserves, for our own, and for those that have a field in
/// `SystemProperties`. `TRANSACTION_CHECK_TIMES` and `__transactionId__` are not reserved, because checkers read them.
pub(crate) fn is_reserved(key: &str) -> bool {
    match key {
        // These have a field.
        name::TAGS | name::KEYS | name::UNIQ_KEY | name::SHARDING_KEY | name::PRIORITY | name::POP_CK => true,
        name::CHECK_IMMUNITY_SECONDS | name::DLQ_ORIGIN_TOPIC | name::DLQ_ORIGIN_MESSAGE_ID => true,
        name::BORN_HOST | name::TRACE_CONTEXT | name::LITE_TOPIC | "BORN_TIMESTAMP" => true,
        // These tell the broker how to store and deliver a message.
        name::WAIT | name::CLUSTER | name::MSG_REGION | name::TRACE_ON | name::INSTANCE_ID => true,
        name::REAL_TOPIC | name::REAL_QUEUE_ID | "INNER_MULTI_DISPATCH" | "INNER_MULTI_QUEUE_OFFSET" => true,
        name::TRANSACTION_PREPARED | name::PRODUCER_GROUP | name::TRAN_PREPARED_QUEUE_OFFSET => true,
        name::DELAY | name::TIMER_DELIVER_MS | name::TIMER_DELAY_MS | name::TIMER_DELAY_SEC => true,
        name::TIMER_OUT_MS | name::TIMER_ENQUEUE_MS | name::TIMER_DEQUEUE_MS | name::TIMER_ROLL_TIMES => true,
        name::TIMER_DELETE_KEY | "TIMER_DELAY_LEVEL" | "__CRC32#" => true,
        // Retries and replies use these.
        name::RETRY_TOPIC | name::ORIGIN_MESSAGE_ID | name::RECONSUME_TIME | name::MAX_RECONSUME_TIMES => true,
        name::FIRST_POP_TIME | "POP_CK_OFFSET" | "ARRIVE_TIME" => true,
        name::CORRELATION_ID | name::REPLY_TO_CLIENT | name::TTL | name::MESSAGE_TYPE | name::PUSH_REPLY_TIME => true,
        // Only Apache's clients and brokers use these.
        "MIN_OFFSET" | "MAX_OFFSET" | "CONSUME_START_TIME" | "DUP_INFO" | "EXTEND_UNIQ_INFO" => true,
        "BUYER_ID" | "TRANSFER_FLAG" | "CORRECTION_FLAG" | "MQ2_FLAG" => true,
        // An inbox recognises the copies from an outbox by it.
        name::SDK_OUTBOX_TRANSACTION => false,
        _ => key.starts_with(OWN_PREFIX),
    }
}

/// Returns true for the properties of the SQL contract. A half message that names its checker group may have them.
pub(crate) fn is_contract_property(key: &str) -> bool {
    matches!(key, name::CHECKER_GROUP | name::SDK_TRANSACTION | name::SDK_DATABASE)
}
