//! Computes a message's identity, and the key of its inbox row. Pure.

use sha2::{Digest, Sha256};

/// A row's key begins with this much of a business key, so that consecutive order numbers are neighbours in the index.
const SORTED_KEY_BYTES: usize = 32;

pub(crate) fn identity(id: &str, fingerprint: u32) -> String {
    format!("{id}#{fingerprint:08x}")
}

/// Returns the id in an [`identity`].
pub(crate) fn id_in(identity: &str) -> String {
    identity.rsplit_once('#').unwrap_or_default().0.to_owned()
}

/// Returns a prefix that keeps new rows together in the index, followed by a hash. `docs/reference/sql-contract.md` defines it.
pub(crate) fn stored_key([group, topic, tag]: [&str; 3], key: &str, time: Option<Vec<u8>>) -> Vec<u8> {
    let mut hash = Sha256::new();
    for part in [group, topic, tag, key] {
        hash.update((part.len() as u32).to_be_bytes());
        hash.update(part);
    }
    let digest = hash.finalize();
    match time {
        // PostgreSQL adds one byte for the length, and pads to eight. The hash only separates messages with the same prefix.
        Some(time) => [&time, &digest[..9]].concat(),
        None => [&[0xff], &key.as_bytes()[..key.len().min(SORTED_KEY_BYTES)], &digest[..16]].concat(),
    }
}

/// Returns the four bytes of time and two of the counter in an id of RocketMQ's clients. Those for gRPC make 34 digits.
pub(crate) fn time_and_counter(id: &str) -> Option<Vec<u8>> {
    if id.len() < 32 || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let time = if id.len() == 34 { 18 } else { id.len() - 12 };
    hex::decode([&id[time..time + 8], &id[id.len() - 4..]].concat()).ok()
}
