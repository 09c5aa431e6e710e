//! The handle with which a producer recalls a delayed message. It identifies the message and its timer slot.

use base64::Engine;
use bytestring::ByteString;

use crate::java::BASE64_URL;

const VERSION: &str = "v1";

/// Sent as base64url of `v1 topic broker time key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecallHandle {
    pub topic: ByteString,
    pub broker_name: ByteString,
    /// One millisecond after the message's timer slot.
    pub deliver_ms: i64,
    pub unique_key: ByteString,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a recall handle; use the recallHandle of the send response")]
pub struct RecallHandleError;

impl RecallHandle {
    #[must_use]
    pub fn encode(&self) -> String {
        let Self { topic, broker_name, deliver_ms, unique_key } = self;
        BASE64_URL.encode(format!("{VERSION} {topic} {broker_name} {deliver_ms} {unique_key}"))
    }

    pub fn decode(text: &str) -> Result<Self, RecallHandleError> {
        let bytes = BASE64_URL.decode(text).map_err(|_| RecallHandleError)?;
        let plain = String::from_utf8(bytes).map_err(|_| RecallHandleError)?;
        let mut parts = plain.split(' ');
        let mut part = || parts.next().filter(|part| !part.is_empty()).ok_or(RecallHandleError);
        if part()? != VERSION {
            return Err(RecallHandleError);
        }
        Ok(Self {
            topic: part()?.into(),
            broker_name: part()?.into(),
            deliver_ms: part()?.parse().map_err(|_| RecallHandleError)?,
            unique_key: part()?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response of Apache RocketMQ 5.4.0.
    const APACHES: &str = "djEgdGltZXIzX213cThpMm83XzQxIGJyb2tlci1hIDE3OTUyNTUwNjMwMDEgQzAwMDAyMDIzN0I0MURCRDE2QTY2\
                           OTIyNjA1OTAwQkQ=";

    #[test]
    fn apaches_handle_is_read_and_written_back() {
        let handle = RecallHandle::decode(APACHES).expect("a handle");
        assert_eq!(handle.topic, "timer3_mwq8i2o7_41");
        assert_eq!(handle.broker_name, "broker-a");
        assert_eq!(handle.deliver_ms, 1_795_255_063_001);
        assert_eq!(handle.unique_key, "C000020237B41DBD16A66922605900BD");
        assert_eq!(handle.encode(), APACHES);
        assert_eq!(RecallHandle::decode(APACHES.trim_end_matches('=')), Ok(handle));
    }

    #[test]
    fn texts_of_every_length_survive() {
        for length in 0..40 {
            let bytes: Vec<u8> = (0..length).map(|n: u8| n.wrapping_mul(37).wrapping_add(200)).collect();
            assert_eq!(BASE64_URL.decode(BASE64_URL.encode(&bytes)), Ok(bytes));
        }
    }

    #[test]
    fn invalid_handles_are_rejected() {
        let encode = |plain: &[u8]| BASE64_URL.encode(plain);
        for text in
            ["", "=", "A", "djEg!", "djEgdA==", &encode(b"v2 t b 1 k"), &encode(b"v1 t b x k"), &encode(b"\xFF")]
        {
            assert_eq!(RecallHandle::decode(text), Err(RecallHandleError), "{text}");
        }
    }
}
