//! Signatures of sessions and of requests to partners: HMAC-SHA256 over a timestamp, a nonce and a body.
//!
//! ```text
//! signed text = "{timestamp seconds}.{nonce}." + raw body        signature = "v1=" + hex(HMAC-SHA256(secret, text))
//! ```

use std::fmt;
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use subtle::ConstantTimeEq;
use thiserror::Error;

/// The largest difference between a signed timestamp and the receiver's clock, in either direction.
pub const MAX_AGE_SECONDS: i64 = 300;

pub const TIMESTAMP_HEADER: &str = "x-merchant-timestamp";
pub const NONCE_HEADER: &str = "x-merchant-nonce";
pub const SIGNATURE_HEADER: &str = "x-merchant-signature";

const MIN_SECRET_BYTES: usize = 16;

/// The three headers of a signed request, unparsed.
#[derive(Clone, Copy, Debug)]
pub struct RequestSignature<'a> {
    pub timestamp: &'a str,
    pub nonce: &'a str,
    pub signature: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SignatureError {
    #[error("the signature is missing, or was not made with the shared key")]
    Forged,
    #[error("the timestamp is more than {MAX_AGE_SECONDS} s from now: check the clock")]
    Stale,
}

/// A key that two services share, or a token. `Debug` does not print it.
#[derive(Clone)]
pub struct Secret(Arc<[u8]>);

impl Secret {
    pub fn new(key: impl AsRef<[u8]>) -> Secret {
        Secret(key.as_ref().into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn sign(&self, timestamp: &str, nonce: &str, body: &[u8]) -> String {
        format!("v1={}", self.hmac_hex(&[timestamp.as_bytes(), b".", nonce.as_bytes(), b".", body]))
    }

    /// Returns the HMAC-SHA256 of the concatenated parts, in hexadecimal digits.
    pub fn hmac_hex(&self, parts: &[&[u8]]) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes a key of any length");
        for part in parts {
            mac.update(part);
        }
        hex::encode(mac.finalize().into_bytes())
    }

    /// Checks who signed the text, and when. The signature comes first, so that a stranger learns nothing about the clock.
    pub fn check(&self, signed: RequestSignature<'_>, text: &[u8], now_ms: i64) -> Result<(), SignatureError> {
        let RequestSignature { timestamp, nonce, signature } = signed;
        if !self.verify(timestamp, nonce, text, signature) {
            return Err(SignatureError::Forged);
        }
        check_age(timestamp, now_ms)
    }

    pub fn verify(&self, timestamp: &str, nonce: &str, body: &[u8], signature: &str) -> bool {
        constant_time_eq(self.sign(timestamp, nonce, body).as_bytes(), signature.as_bytes())
    }
}

/// Reads a secret from the command line. A short one could be guessed from a signature.
impl std::str::FromStr for Secret {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() < MIN_SECRET_BYTES {
            return Err(format!("a secret has at least {MIN_SECRET_BYTES} bytes: try `openssl rand -hex 16`"));
        }
        Ok(Secret::new(text))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Fails unless the Unix seconds of `timestamp` are within [`MAX_AGE_SECONDS`] of now.
pub fn check_age(timestamp: &str, now_ms: i64) -> Result<(), SignatureError> {
    let sent_s: i64 = timestamp.parse().map_err(|_| SignatureError::Stale)?;
    let is_fresh = (now_ms / 1000).abs_diff(sent_s) <= MAX_AGE_SECONDS.unsigned_abs();
    if is_fresh { Ok(()) } else { Err(SignatureError::Stale) }
}

/// Compares secrets in constant time, so that the duration does not reveal where they differ.
pub fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_part_breaks_the_signature() {
        let secret = Secret::new("key");
        let signature = secret.sign("1700000000", "n1", b"{}");
        let cases: [(&str, &str, &[u8], bool); 5] = [
            ("1700000000", "n1", b"{}", true),
            ("1700000001", "n1", b"{}", false),
            ("1700000000", "n2", b"{}", false),
            ("1700000000", "n1", b"{} ", false),
            ("1700000000.n1", "", b"{}", false),
        ];
        for (timestamp, nonce, body, valid) in cases {
            assert_eq!(secret.verify(timestamp, nonce, body, &signature), valid, "{timestamp} {nonce}");
        }
        assert!(!Secret::new("other").verify("1700000000", "n1", b"{}", &signature));
    }
}
