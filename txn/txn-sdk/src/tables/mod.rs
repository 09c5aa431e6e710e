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

use sha2::{Digest, Sha256};

/// A hash of a group's name, with 31 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct GroupId(i64);

impl GroupId {
    pub(crate) fn of(group: impl AsRef<[u8]>) -> Self {
        Self(name_hash(group.as_ref()) & 0x7fff_ffff)
    }
}

fn name_hash(name: &[u8]) -> i64 {
    let digest = Sha256::digest(name);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]).into()
}
