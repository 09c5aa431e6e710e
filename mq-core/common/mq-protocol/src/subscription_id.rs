//! The hashes by which the SDK's tables name a group and a topic. `docs/reference/sql-contract.md` defines them.

use sha2::{Digest, Sha256};

#[must_use]
pub fn of(group: &str, topic: &str) -> i64 {
    group_id(group) << 32 | i64::from(name_hash(topic))
}

/// A hash of a group's name, with 31 bits.
#[must_use]
pub fn group_id(group: impl AsRef<[u8]>) -> i64 {
    i64::from(name_hash(group) & 0x7fff_ffff)
}

/// Returns the [`group_id`] and the [`name_hash`] of the topic.
#[must_use]
pub fn split(subscription_id: i64) -> (i64, u32) {
    (subscription_id >> 32, subscription_id as u32)
}

#[must_use]
pub fn name_hash(name: impl AsRef<[u8]>) -> u32 {
    let digest = Sha256::digest(name);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_are_those_of_the_sql_contract() {
        let id = of("points", "PAID");
        assert_eq!(id, 4_992_809_862_300_260_070);
        assert_eq!(split(id), (group_id("points"), name_hash("PAID")));
    }
}
