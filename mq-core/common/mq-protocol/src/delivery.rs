//! Whether a group's consumers get the messages of a key in their order. Only Checkback's brokers decide that.

use twox_hash::XxHash3_64;

use crate::body::SubscriptionGroupConfig;

/// The attribute of a group. Without it, a group has order by key once a member asks for that.
pub const CONSUME_ORDER: &str = "consume.order";
/// The attribute of a group that says where it begins in a queue: `first`, `last:MILLIS` or `timestamp:MILLIS`.
pub const CONSUME_FROM: &str = "consume.from";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumeOrder {
    Key,
    None,
}

impl ConsumeOrder {
    /// The values of the attribute.
    pub const NAMES: [(&str, Self); 2] = [("key", Self::Key), ("none", Self::None)];

    #[must_use]
    pub fn of(group: &SubscriptionGroupConfig) -> Option<Self> {
        Self::parse(group.attributes.get(CONSUME_ORDER)?)
    }

    fn parse(value: &str) -> Option<Self> {
        Self::NAMES.into_iter().find_map(|(name, order)| (name == value).then_some(order))
    }
}

/// Checks the value of a group's attribute. The error says what is expected. `None`: the key is not one of this module.
#[must_use]
pub fn check_attribute(key: &str, value: &str) -> Option<Result<(), &'static str>> {
    (key == CONSUME_ORDER).then(|| ConsumeOrder::parse(value).map(drop).ok_or("key or none"))
}

/// The hash by which a broker stores an order key or a message's id. It must not change.
#[must_use]
pub fn stable_hash(text: &str) -> u64 {
    XxHash3_64::oneshot(text.as_bytes())
}
