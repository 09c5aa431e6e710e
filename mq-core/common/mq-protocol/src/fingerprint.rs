//! Hashes of a message's content. They distinguish messages that have the same id.
//!
//! Clients reuse ids: the Java client keeps the id of a `Message` object for every send, and a consumed message that is
//! forwarded keeps its id as well.

use std::collections::BTreeSet;
use std::fmt;

use twox_hash::XxHash3_64;

use crate::properties::name;

/// A hash of a message's body and user properties, including its tags and keys.
///
/// Brokers and clients do not change it in a repeated send, a redelivery, a retry or a dead letter, but a tracing agent
/// may. It does not cover the id or the topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageContentHash(pub u64);

impl MessageContentHash {
    /// Hashes a message. The order of the properties does not matter, because Java keeps them in a hash map.
    #[must_use]
    pub fn new<'p>(properties: impl IntoIterator<Item = (&'p str, &'p str)>, body: &[u8]) -> Self {
        let content = properties.into_iter().filter(|(name, _)| !is_system_property(name));
        let hashes = content
            .map(|(name, value)| XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(name.as_bytes()), value.as_bytes()));
        Self(hashes.fold(XxHash3_64::oneshot(body), u64::wrapping_add))
    }
}

/// Writes 16 hexadecimal digits.
impl fmt::Display for MessageContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Returns the fingerprint that inboxes store, as the SQL contract defines it for all languages. It must not change.
///
/// `keys` is the value of the property KEYS. No other property counts, because tracing agents rewrite theirs at each
/// attempt to send, under names that nobody can list.
#[must_use]
pub fn inbox_fingerprint(keys: &str, body: &[u8]) -> u32 {
    let keys = keys.split(' ').filter(|key| !key.is_empty());
    let checksums: BTreeSet<u32> = keys.map(|key| crc32fast::hash(key.as_bytes())).collect();
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(body);
    for checksum in checksums {
        hasher.update(&checksum.to_be_bytes());
    }
    hasher.finalize()
}

/// Returns true for a property that clients or brokers add, change or remove while they transport a message.
#[rustfmt::skip]
fn is_system_property(property: &str) -> bool {
    matches!(
        property,
        // Sends.
        name::UNIQ_KEY | name::WAIT | name::MSG_REGION | name::TRACE_ON | name::CLUSTER | name::PRIORITY
        | name::REAL_TOPIC | name::REAL_QUEUE_ID | "__BORNHOST" | "BORN_TIMESTAMP" | "__CRC32#" | "DUP_INFO"
        // Transactions.
        | name::TRANSACTION_PREPARED | name::PRODUCER_GROUP | name::TRANSACTION_ID | name::TRANSACTION_CHECK_TIMES
        | name::TRAN_PREPARED_QUEUE_OFFSET | name::CHECK_IMMUNITY_SECONDS | name::MAX_CHECKS | name::SHARED_ID
        | name::PART | name::FOLLOWERS | name::PARKED_HALF | name::PARKED_REASON | name::PARKED_HISTORY
        | name::SDK_TRANSACTION | name::SDK_DATABASE | name::MOVED_FROM | name::SENDER | name::SENDER_USER
        // Delays.
        | name::DELAY | name::TIMER_DELIVER_MS | name::TIMER_DELAY_MS | name::TIMER_DELAY_SEC | name::TIMER_OUT_MS
        | name::TIMER_ENQUEUE_MS | name::TIMER_DEQUEUE_MS | name::TIMER_ROLL_TIMES | "TIMER_DELAY_LEVEL"
        | name::TIMER_DELETE_KEY | name::TIMER_FIRST_OFFSET | name::TIMER_WINDOW_MS | name::DELAYED_SINCE_MS
        | name::DELAYED_LEVEL
        // Deliveries and retries.
        | name::RETRY_TOPIC | name::ORIGIN_MESSAGE_ID | name::RECONSUME_TIME | name::MAX_RECONSUME_TIMES | name::POP_CK
        | name::FIRST_POP_TIME | name::DLQ_ORIGIN_TOPIC | name::DLQ_ORIGIN_MESSAGE_ID | name::HANDLER_ERROR
        | name::NEXT_TRY_MS | name::WAITING_FROM | "POP_CK_OFFSET" | "MIN_OFFSET" | "MAX_OFFSET" | "CONSUME_START_TIME"
        // Each attempt to send has a span of its own.
        | "traceparent" | "tracestate" | "TRACE_CONTEXT"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of each library have the same example.
    #[test]
    fn inbox_fingerprint_matches_the_example_of_the_contract() {
        assert_eq!(inbox_fingerprint("b a", b"123456789"), 0x83c9_fa2a);
    }

    #[test]
    fn only_the_body_and_user_properties_change_a_fingerprint() {
        let original = MessageContentHash::new([("a", "1"), ("b", "2")], b"body");
        for (properties, body, is_equal) in [
            (&[("b", "2"), ("a", "1")][..], "body", true),
            (&[("a", "1"), ("RETRY_TOPIC", "T"), ("b", "2"), ("DELAY", "3")], "body", true),
            (&[("a", "1"), ("b", "2"), (name::DELAYED_SINCE_MS, "7")], "body", true),
            (&[("a", "1"), ("b", "2")], "other", false),
            (&[("a", "2"), ("b", "1")], "body", false),
            (&[("a", "1")], "body", false),
            (&[("a", "1"), ("b", "2"), ("TAGS", "t")], "body", false),
            (&[("a", "1"), ("b", "2"), ("KEYS", "k")], "body", false),
        ] {
            let fingerprint = MessageContentHash::new(properties.iter().copied(), body.as_bytes());
            assert_eq!(fingerprint == original, is_equal, "{properties:?} {body}");
        }
    }
}
