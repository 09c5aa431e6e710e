//! The SDK's tables, with one function for each query. Knows no broker, and decides nothing.

pub(crate) mod direct_topic;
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

/// Splits rows into batches of 32, 16, 8 … 1. With only six sizes, each connection keeps all statements prepared.
fn batches<T>(mut rows: &[T]) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !rows.is_empty() {
        let (batch, rest) = rows.split_at(32.min(1 << rows.len().ilog2()));
        batches.push(batch);
        rows = rest;
    }
    batches
}
