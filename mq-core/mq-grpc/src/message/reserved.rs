//! The property names that belong to brokers and clients. A gRPC client may not send them as user properties, and does
//! not get them as such.

use mq_protocol::fingerprint::is_user_property;
use mq_protocol::properties::name;

/// Returns true for the names of brokers and clients, which include those that have a field in `SystemProperties`. It is
/// false for every property that an inbox's fingerprint covers, so that consumers of both protocols compute the same one.
pub(crate) fn is_reserved(key: &str) -> bool {
    match key {
        // Checkers read these.
        name::TRANSACTION_CHECK_TIMES | name::TRANSACTION_ID => false,
        // An inbox recognises the copies from an outbox by it.
        name::SDK_OUTBOX_TRANSACTION => false,
        // Tracing libraries send these as user properties.
        "traceparent" | "tracestate" => false,
        _ => !is_user_property(key),
    }
}

/// Returns true for the properties of the SQL contract. A half message that names its checker group may have them.
pub(crate) fn is_contract_property(key: &str) -> bool {
    matches!(key, name::CHECKER_GROUP | name::SDK_TRANSACTION | name::SDK_DATABASE)
}
