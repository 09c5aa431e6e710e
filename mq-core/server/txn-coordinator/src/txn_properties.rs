//! Reads and checks the properties that describe a message's transaction. Pure.

use std::time::Duration;

use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::properties::{self, MAX_ORDER_KEY_BYTES, Properties, name};
use mq_protocol::record::Message;

use crate::half::{HalfError, HalfTransactionFields};
use crate::types::{MessagePartNumber, OrderDigest, OrderId, TransactionKey};

/// Longest immunity. It is the time for which Apache keeps messages. With a longer one the half message would never be
/// checked.
const MAX_IMMUNITY: Duration = Duration::from_secs(72 * 3600);
/// Longest group, key and shared id, because they are kept in memory while their transaction is open.
const MAX_NAME_BYTES: usize = 255;
/// Highest limit of checks. With more, a transaction would be checked for longer than its messages are kept.
const MAX_CHECKS: u16 = 1_000;

/// The properties of a message that describe its transaction.
#[derive(Default)]
pub(crate) struct TxnProperties<'t> {
    pub(crate) group: Option<&'t str>,
    pub(crate) id: Option<&'t str>,
    pub(crate) shared_id: Option<&'t str>,
    pub(crate) part: Option<&'t str>,
    pub(crate) immunity: Duration,
    pub(crate) check_max: Option<&'t str>,
    pub(crate) delay_ms: Option<&'t str>,
    pub(crate) order_key: Option<&'t str>,
    pub(crate) order_after: Option<&'t str>,
    pub(crate) order_home: Option<&'t str>,
    pub(crate) marker_id: Option<&'t str>,
    pub(crate) database: Option<&'t str>,
}

impl<'t> TxnProperties<'t> {
    pub(crate) fn add(&mut self, name: &str, value: &'t str) {
        let field = match name {
            name::PRODUCER_GROUP => &mut self.group,
            name::UNIQ_KEY => &mut self.id,
            name::SHARED_ID => &mut self.shared_id,
            name::PART => &mut self.part,
            name::MAX_CHECKS => &mut self.check_max,
            name::DELAY_FROM_COMMIT_MS => &mut self.delay_ms,
            name::ORDER_KEY => &mut self.order_key,
            name::ORDER_AFTER => &mut self.order_after,
            name::ORDER_HOME => &mut self.order_home,
            name::SDK_TRANSACTION => &mut self.marker_id,
            name::SDK_DATABASE => &mut self.database,
            name::CHECK_IMMUNITY_SECONDS => return self.immunity = parse_immunity(value),
            _ => return,
        };
        *field = field.or(Some(value));
    }

    /// Returns the key of the transaction of `message`, which is published in `topic`. `None`: it is not in a transaction.
    /// Only the properties that the broker stores count as content, so that a restart computes the same key.
    pub(crate) fn key(&self, message: &Message, stored_properties: &str, topic: &str) -> Option<TransactionKey> {
        let group = message.properties.slice_ref(self.group?);
        let id = self.id?;
        if self.part().total > 1
            && let Some(shared_id) = self.shared_id
        {
            return Some(TransactionKey::shared(group, shared_id));
        }
        let content = match (self.marker_id, self.database) {
            // The SDK writes a marker for each message, so it identifies the message whatever a retry adds.
            (Some(marker_id), Some(_)) => MessageContentHash::new([("marker", marker_id)], &message.body),
            // Other senders reuse ids. No consumer gets a discarded copy, so it must not differ in any user property.
            _ => MessageContentHash::new(properties::pairs(stored_properties), &message.body),
        };
        Some(TransactionKey::new(group, id, topic, content))
    }

    /// Returns the id of the message with `marker_id` in this message's order. `None`: it has no order key.
    fn order_id(&self, topic: &str, marker_id: &str) -> Option<OrderId> {
        Some(OrderId::new([self.group?, topic, self.order_key?, self.database?, marker_id]))
    }

    pub(crate) fn order_digest(&self, topic: &str) -> Option<OrderDigest> {
        Some(self.order_id(topic, self.marker_id?)?.digest())
    }

    pub(crate) fn fields(&self, transaction: TransactionKey, topic: &str) -> HalfTransactionFields {
        HalfTransactionFields {
            transaction,
            part: self.part(),
            immunity: self.immunity,
            check_max: self.check_max(),
            order_digest: self.order_digest(topic),
        }
    }

    /// Returns the part of a stored message, whose properties were checked before.
    pub(crate) fn part(&self) -> MessagePartNumber {
        let part = if self.shared_id.is_some() { self.part.and_then(MessagePartNumber::parse) } else { None };
        part.unwrap_or(MessagePartNumber::WHOLE)
    }

    pub(crate) fn check_max(&self) -> Option<u16> {
        self.check_max?.parse().ok().filter(|max| (1..=MAX_CHECKS).contains(max))
    }

    pub(crate) fn check(&self) -> Result<(), HalfError> {
        check_length(name::PRODUCER_GROUP, self.group, MAX_NAME_BYTES)?
            .ok_or(HalfError::Missing(name::PRODUCER_GROUP))?;
        check_length(name::UNIQ_KEY, self.id, MAX_NAME_BYTES)?.ok_or(HalfError::Missing(name::UNIQ_KEY))?;
        let malformed = |name, value: &str, expected| HalfError::Malformed {
            name,
            value: value.chars().take(64).collect(),
            expected,
        };
        match (check_length(name::SHARED_ID, self.shared_id, MAX_NAME_BYTES)?, self.part) {
            (None, None) => {}
            (Some(_), None) => return Err(HalfError::Missing(name::PART)),
            (None, Some(_)) => return Err(HalfError::Missing(name::SHARED_ID)),
            (Some(_), Some(part)) => {
                MessagePartNumber::parse(part)
                    .ok_or_else(|| malformed(name::PART, part, "i/n with i from 1 to n, and n at most 32"))?;
            }
        }
        if let (Some(max), None) = (self.check_max, self.check_max()) {
            return Err(malformed(name::MAX_CHECKS, max, "a number from 1 to 1000"));
        }
        if let Some(delay) = self.delay_ms.filter(|delay| !delay.parse().is_ok_and(|delay: i64| delay > 0)) {
            return Err(malformed(name::DELAY_FROM_COMMIT_MS, delay, "a positive number of milliseconds"));
        }
        self.check_order()
    }

    fn check_order(&self) -> Result<(), HalfError> {
        if self.order_key.is_none() && self.order_home.is_none() && self.order_after.is_none() {
            return Ok(());
        }
        check_length(name::ORDER_KEY, self.order_key, MAX_ORDER_KEY_BYTES)?
            .ok_or(HalfError::Missing(name::ORDER_KEY))?;
        if self.delay_ms.is_some() {
            return Err(HalfError::DelayedInOrder);
        }
        self.order_home.ok_or(HalfError::Missing(name::ORDER_HOME))?;
        self.marker_id.ok_or(HalfError::Missing(name::SDK_TRANSACTION))?;
        self.database.ok_or(HalfError::Missing(name::SDK_DATABASE))?;
        Ok(())
    }
}

/// Checks the length of a name that is kept in memory.
fn check_length<'t>(name: &'static str, value: Option<&'t str>, limit: usize) -> Result<Option<&'t str>, HalfError> {
    match value {
        Some(value) if Properties::has_separator(value) => Err(HalfError::Separator(name)),
        Some(value) if value.len() > limit => Err(HalfError::TooLong { name, bytes: value.len(), limit }),
        value => Ok(value),
    }
}

pub(crate) fn read_properties(message: &Message) -> TxnProperties<'_> {
    let mut txn = TxnProperties::default();
    properties::pairs(&message.properties).for_each(|(name, value)| txn.add(name, value));
    txn
}

/// Returns the id of a half message or parked copy. `None`: it has no order key.
pub(crate) fn order_id_of(record: &Message) -> Option<OrderId> {
    let txn = read_properties(record);
    txn.order_id(record.property(name::REAL_TOPIC)?, txn.marker_id?)
}

/// Returns the id of the predecessor that a half message or parked copy names.
pub(crate) fn predecessor_of(record: &Message) -> Option<OrderId> {
    let txn = read_properties(record);
    txn.order_id(record.property(name::REAL_TOPIC)?, txn.order_after?)
}

fn parse_immunity(seconds: &str) -> Duration {
    let seconds = seconds.parse::<i64>().ok().and_then(|seconds| u64::try_from(seconds).ok());
    seconds.map_or(Duration::ZERO, |seconds| Duration::from_secs(seconds).min(MAX_IMMUNITY))
}
