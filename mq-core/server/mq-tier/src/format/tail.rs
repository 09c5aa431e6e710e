//! Tails: bytes of the log in their order, which only a restore reads.
//!
//! ```text
//! section with up to 1 MiB of log, its length u32 │ …
//! ```

use bytes::Bytes;

use super::codec::{DecodeError, TRUNCATED, ensure};
use super::object_keys::{LogDigest, LogObject};
use super::seal::{EncryptionKeys, ObjectEncoder, SectionDecoder};

const SECTION_BYTES: usize = 1 << 20;

/// Returns the length of the object, and its bytes.
pub(crate) fn encode(tail: &LogObject, log: &[u8], keys: &EncryptionKeys) -> (u64, Vec<Bytes>) {
    let mut encoder = ObjectEncoder::new(keys, tail.key());
    for chunk in log.chunks(SECTION_BYTES) {
        let section = encoder.section(chunk);
        encoder.unsealed(section.bytes.to_be_bytes().to_vec());
    }
    encoder.finish()
}

/// Returns the log of a tail. Each length follows its section, so the log is filled from its end.
pub(crate) fn decode(tail: &LogObject, mut object: &[u8], keys: &EncryptionKeys) -> Result<Vec<u8>, DecodeError> {
    let mut sections = SectionDecoder::new(keys, tail.key());
    let mut log = vec![0; tail.log.bytes() as usize];
    for chunk in log.chunks_mut(SECTION_BYTES).rev() {
        let (rest, length) = object.split_last_chunk().ok_or(TRUNCATED)?;
        let at = rest.len().checked_sub(u32::from_be_bytes(*length) as usize).ok_or(TRUNCATED)?;
        let raw = sections.open(at as u64, &rest[at..], chunk.len() as u64)?;
        chunk[..raw.len()].copy_from_slice(&raw);
        object = &rest[..at];
    }
    ensure(LogDigest::of(tail.log.start, &log) == tail.log, "its log differs from the checksum in its name")?;
    Ok(log)
}
