//! The stored form of a signing key: the chaining values of its inner and outer hash, as 80 hexadecimal digits.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha1::Sha1;
use sha1::digest::common::hazmat::{SerializableState, SerializedState};
use subtle::ConstantTimeEq;

use crate::signature::{DIGEST_BYTES, SigningKey};

impl SigningKey {
    fn to_bytes(&self) -> [u8; 2 * DIGEST_BYTES] {
        let mut bytes = [0; 2 * DIGEST_BYTES];
        bytes[..DIGEST_BYTES].copy_from_slice(&SerializableState::serialize(&self.inner)[..DIGEST_BYTES]);
        bytes[DIGEST_BYTES..].copy_from_slice(&SerializableState::serialize(&self.outer)[..DIGEST_BYTES]);
        bytes
    }

    fn from_hex(text: &str) -> Option<Self> {
        let mut bytes = [0_u8; 2 * DIGEST_BYTES];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        Some(Self { inner: restore_hash(&bytes[..DIGEST_BYTES])?, outer: restore_hash(&bytes[DIGEST_BYTES..])? })
    }
}

/// Restores a hash that has consumed one block. `sha1` serializes the chaining value, then the count of blocks in
/// little-endian order, then its buffer. A test with a stored key fails if that layout changes.
fn restore_hash(chaining_value: &[u8]) -> Option<Sha1> {
    let mut state = SerializedState::<Sha1>::default();
    state[..DIGEST_BYTES].copy_from_slice(chaining_value);
    state[DIGEST_BYTES] = 1;
    <Sha1 as SerializableState>::deserialize(&state).ok()
}

impl PartialEq for SigningKey {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes().as_slice().ct_eq(other.to_bytes().as_slice()).into()
    }
}

impl Eq for SigningKey {}

impl Serialize for SigningKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(self.to_bytes()))
    }
}

impl<'de> Deserialize<'de> for SigningKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::from_hex(&text).ok_or_else(|| D::Error::custom("a signing key has 80 hexadecimal digits"))
    }
}
