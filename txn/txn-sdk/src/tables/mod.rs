//! The SDK's tables, with one function for each query. The SQL is in `database/statements`. The callers decide what the rows mean.

pub(crate) mod direct_topic;
pub(crate) mod exemption;
pub(crate) mod expiry;
pub(crate) mod identity;
pub(crate) mod inbox;
pub(crate) mod lease;
pub(crate) mod marker;
pub(crate) mod order;
pub(crate) mod outbox;
pub(crate) mod writes;

use mq_protocol::subscription_id;

/// A hash of a group's name, with 31 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct GroupId(i64);

impl GroupId {
    pub(crate) fn of(group: impl AsRef<[u8]>) -> Self {
        Self(subscription_id::group_id(group))
    }
}
