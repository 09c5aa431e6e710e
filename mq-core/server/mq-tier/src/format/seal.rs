//! Sections, of which all objects consist: compressed, encrypted if there are keys, and checksummed.
//!
//! ```text
//! plain       0 u8                              │ length u32, zstd frame │          CRC-32 u32
//! encrypted   1 u8, key id 4, nonce 12 bytes    │ the same, encrypted    │ tag 16 │ CRC-32 u32
//! ```
//! Checksum and tag also cover the object's key and the section's position, so a section is valid only in its place.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

use super::codec::{DecodeError, Decoder, TRUNCATED, ensure, u32_at};
use crate::error::TierError;

const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
/// Higher levels take CPU time from sends.
const ZSTD_LEVEL: i32 = 1;

struct EncryptionKey {
    id: [u8; 4],
    key: LessSafeKey,
}

/// Keys for AES-256-GCM. The first one encrypts, and all decrypt.
#[derive(Clone, Default)]
pub struct EncryptionKeys(Arc<[EncryptionKey]>);

impl EncryptionKeys {
    /// Reads a line of 64 hex digits for each key. A text without a key is an error.
    pub fn parse(text: &str) -> Result<Self, TierError> {
        let invalid = |what: String| {
            TierError::Config(format!("{what}; a key is a line of 64 hex digits, as from `openssl rand -hex 32`"))
        };
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty()) {
            let bytes = hex::decode(line).unwrap_or_default();
            let key = UnboundKey::new(&AES_256_GCM, &bytes)
                .map_err(|_| invalid(format!("line {number} of the encryption key file is not a key")))?;
            let id = *digest(&SHA256, &bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes");
            keys.push(EncryptionKey { id, key: LessSafeKey::new(key) });
        }
        if keys.is_empty() { Err(invalid("the encryption key file is empty".into())) } else { Ok(Self(keys.into())) }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for EncryptionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionKeys({})", self.0.len())
    }
}

/// Where a section lies in its object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Section {
    pub(crate) at: u64,
    pub(crate) bytes: u32,
}

impl Section {
    pub(crate) fn end(self) -> u64 {
        self.at + u64::from(self.bytes)
    }
}

fn associated_data(key: &str, at: u64) -> Vec<u8> {
    [key.as_bytes(), &at.to_be_bytes()].concat()
}

fn checksum(associated: &[u8], bytes: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(associated);
    sum.update(bytes);
    sum.finalize()
}

/// Builds an object from sections.
pub(crate) struct ObjectEncoder<'k> {
    keys: &'k EncryptionKeys,
    key: String,
    compressor: zstd::bulk::Compressor<'static>,
    frame: Vec<u8>,
    chunks: Vec<Bytes>,
    size: u64,
}

impl<'k> ObjectEncoder<'k> {
    pub(crate) fn new(keys: &'k EncryptionKeys, key: String) -> Self {
        let compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).expect("zstd has this level");
        Self { keys, key, compressor, frame: Vec::new(), chunks: Vec::new(), size: 0 }
    }

    pub(crate) fn section(&mut self, raw: &[u8]) -> Section {
        self.frame.clear();
        self.frame.reserve(zstd::zstd_safe::compress_bound(raw.len()));
        self.compressor.compress_to_buffer(raw, &mut self.frame).expect("the buffer has room for any frame");
        let associated = associated_data(&self.key, self.size);
        let mut out = Vec::with_capacity(self.frame.len() + 48);
        let encryption = self.keys.0.first().map(|key| (key, random::<NONCE_LEN>()));
        match &encryption {
            Some((key, nonce)) => out.extend([ENCRYPTED].iter().chain(&key.id).chain(nonce)),
            None => out.push(PLAIN),
        }
        let head = out.len();
        out.extend_from_slice(&(raw.len() as u32).to_be_bytes());
        out.extend_from_slice(&self.frame);
        if let Some((key, nonce)) = encryption {
            let nonce = Nonce::assume_unique_for_key(nonce);
            let tag = key.key.seal_in_place_separate_tag(nonce, Aad::from(&associated), &mut out[head..]);
            out.extend_from_slice(tag.expect("a section is shorter than the limit of GCM").as_ref());
        }
        out.extend_from_slice(&checksum(&associated, &out).to_be_bytes());
        let section = Section { at: self.size, bytes: out.len() as u32 };
        self.unsealed(out);
        section
    }

    /// Appends bytes that say where a section is.
    pub(crate) fn unsealed(&mut self, bytes: Vec<u8>) {
        self.size += bytes.len() as u64;
        self.chunks.push(bytes.into());
    }

    /// Returns the length of the object, and its bytes.
    pub(crate) fn finish(self) -> (u64, Vec<Bytes>) {
        (self.size, self.chunks)
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system has random numbers");
    bytes
}

/// Opens the sections of one object.
pub(crate) struct SectionDecoder {
    keys: EncryptionKeys,
    key: String,
    decompressor: zstd::bulk::Decompressor<'static>,
}

impl SectionDecoder {
    pub(crate) fn new(keys: &EncryptionKeys, key: String) -> Self {
        Self { keys: keys.clone(), key, decompressor: zstd::bulk::Decompressor::default() }
    }

    /// Returns the contents of the section `sealed`, which lies at `at` and may have up to `max_bytes`.
    pub(crate) fn open(&mut self, at: u64, sealed: &[u8], max_bytes: u64) -> Result<Vec<u8>, DecodeError> {
        let (body, sum) = sealed.split_last_chunk().ok_or(TRUNCATED)?;
        let associated = associated_data(&self.key, at);
        ensure(checksum(&associated, body) == u32::from_be_bytes(*sum), "a checksum is wrong")?;
        let mut decoder = Decoder(body);
        let mut decrypted;
        let plain: &[u8] = match decoder.bytes(1)?[0] {
            PLAIN => decoder.0,
            ENCRYPTED => {
                let id = decoder.bytes(4)?;
                let key = self.keys.0.iter().find(|key| key.id == id).ok_or(DecodeError::UnknownKey)?;
                let nonce = Nonce::try_assume_unique_for_key(decoder.bytes(NONCE_LEN)?).map_err(|_| TRUNCATED)?;
                decrypted = decoder.0.to_vec();
                let opened = key.key.open_in_place(nonce, Aad::from(&associated), &mut decrypted);
                opened.map_err(|_| DecodeError::Corrupt("its authentication tag is wrong"))?
            }
            _ => return Err(DecodeError::Corrupt("it has an unknown format")),
        };
        let bytes = u32_at(plain, 0)? as usize;
        ensure(bytes as u64 <= max_bytes, "a section is longer than its limit")?;
        let mut raw = Vec::with_capacity(bytes);
        let written = self.decompressor.decompress_to_buffer(&plain[4..], &mut raw);
        ensure(written.is_ok_and(|written| written == bytes), "a section cannot be decompressed")?;
        Ok(raw)
    }

    /// Opens a section of the whole `object`.
    pub(crate) fn open_in(&mut self, object: &[u8], section: Section, max_bytes: u64) -> Result<Vec<u8>, DecodeError> {
        self.open(section.at, object.get(section.at as usize..section.end() as usize).ok_or(TRUNCATED)?, max_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(keys: &EncryptionKeys, raw: &[u8]) -> Vec<u8> {
        let mut encoder = ObjectEncoder::new(keys, "a".into());
        encoder.section(raw);
        encoder.finish().1.concat()
    }

    #[test]
    fn section_is_valid_only_in_its_place() {
        for keys in [EncryptionKeys::default(), EncryptionKeys::parse(&"ab".repeat(32)).unwrap()] {
            let sealed = sealed(&keys, b"text");
            let open = |key: &str, at| SectionDecoder::new(&keys, key.into()).open(at, &sealed, 4);
            assert_eq!(open("a", 0).unwrap(), b"text");
            assert!(open("b", 0).is_err() && open("a", 1).is_err());
        }
    }

    #[test]
    fn section_beyond_its_limit_is_not_decompressed() {
        let keys = EncryptionKeys::default();
        let opened = SectionDecoder::new(&keys, "a".into()).open(0, &sealed(&keys, &[0; 1000]), 999);
        assert_eq!(opened, Err(DecodeError::Corrupt("a section is longer than its limit")));
    }

    #[test]
    fn altered_ciphertext_with_a_right_checksum_is_rejected() {
        let keys = EncryptionKeys::parse(&"ab".repeat(32)).unwrap();
        let mut sealed = sealed(&keys, b"text");
        sealed.truncate(sealed.len() - 4);
        sealed[20] ^= 1;
        sealed.extend(checksum(&associated_data("a", 0), &sealed).to_be_bytes());
        let opened = SectionDecoder::new(&keys, "a".into()).open(0, &sealed, 4);
        assert_eq!(opened, Err(DecodeError::Corrupt("its authentication tag is wrong")));
    }
}
