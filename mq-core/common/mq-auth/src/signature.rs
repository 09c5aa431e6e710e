//! The signature that clients and servers both compute: HMAC-SHA1 of a request's field values and its body.

use std::fmt;

use sha1::{Digest, Sha1};
use smallvec::SmallVec;

/// The ext field of a remoting request that names the user.
pub const ACCESS_KEY_FIELD: &str = "AccessKey";
/// The ext field of a remoting request that has the signature, in base64.
pub const SIGNATURE_FIELD: &str = "Signature";

pub(crate) const DIGEST_BYTES: usize = 20;
const BLOCK_BYTES: usize = 64;

/// Names and values. The fields of a request fit without an allocation, unless the client repeats them.
pub(crate) type Fields<'a> = SmallVec<[(&'a str, &'a str); 24]>;

/// Returns the fields that a signature covers, in the order in which it covers them.
pub(crate) fn signed_fields<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> Fields<'a> {
    let mut fields: Fields<'a> = fields.into_iter().filter(|(name, _)| *name != SIGNATURE_FIELD).collect();
    // The first byte gives the same order, and decides for the fields of a send without a call of `memcmp`.
    fields.sort_unstable_by_key(|&(name, _)| (name.as_bytes().first().copied(), name));
    fields
}

/// The two hashes of HMAC after their first block, which is the padded secret (RFC 2104, section 4).
///
/// They suffice to sign, so a server stores them instead of the password. The `hmac` crate cannot export them.
#[derive(Clone)]
pub(crate) struct SigningKey {
    pub(crate) inner: Sha1,
    pub(crate) outer: Sha1,
}

impl SigningKey {
    pub(crate) fn new(secret: &str) -> Self {
        let mut block = [0_u8; BLOCK_BYTES];
        if secret.len() > BLOCK_BYTES {
            block[..DIGEST_BYTES].copy_from_slice(&Sha1::digest(secret));
        } else {
            block[..secret.len()].copy_from_slice(secret.as_bytes());
        }
        let padded = |pad: u8| Sha1::new_with_prefix(block.map(|byte| byte ^ pad));
        Self { inner: padded(0x36), outer: padded(0x5c) }
    }

    pub(crate) fn sign(&self, fields: &[(&str, &str)], body: &[u8]) -> [u8; DIGEST_BYTES] {
        let mut inner = self.inner.clone();
        for (_, value) in fields {
            inner.update(value.as_bytes());
        }
        inner.update(body);
        self.outer.clone().chain_update(inner.finalize()).finalize().into()
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey(..)")
    }
}
