//! The keys of objects below a broker's prefix.
//!
//! ```text
//! branches/{branch}                                     manifest
//! {branch}/log/{folder}/{start}-{end}-{crc}-{newest}    part
//! {branch}/tail/{start}-{end}-{crc}-{newest}            tail
//! {branch}/expired/{end}                                marker
//! ```

use std::fmt;
use std::ops::Range;

use mq_protocol::ids::{LogOffset, UnixMillis};
use serde::{Deserialize, Serialize};

pub(crate) const MANIFESTS: &str = "branches";
/// The log of one folder. With parts of 32 MiB, its listing has three pages.
pub(crate) const FOLDER_BYTES: u64 = 64 << 30;
/// The most log that an object may have, which limits what a decoder allocates. The last part of a file that has ended
/// early has a blank of almost the file's length.
pub(crate) const MAX_OBJECT_LOG_BYTES: u64 = 2 << 30;
/// The highest nominal size of a part.
pub(crate) const MAX_PART_BYTES: u64 = 256 << 20;

/// A greater id is a newer branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct BranchId {
    pub(crate) generation: u32,
    pub(crate) tag: u64,
}

impl BranchId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (generation, tag) = text.split_once('-')?;
        let id = Self { generation: generation.parse().ok()?, tag: u64::from_str_radix(tag, 16).ok()? };
        (id.to_string() == text).then_some(id)
    }

    pub(crate) fn manifest(self) -> String {
        format!("{MANIFESTS}/{self}")
    }

    pub(crate) fn folders(self) -> String {
        format!("{self}/log")
    }

    pub(crate) fn folder(self, folder: u64) -> String {
        format!("{self}/log/{folder:06}")
    }

    pub(crate) fn tails(self) -> String {
        format!("{self}/tail")
    }

    pub(crate) fn markers(self) -> String {
        format!("{self}/expired")
    }

    pub(crate) fn marker(self, end: LogOffset) -> String {
        format!("{self}/expired/{:020}", end.0)
    }
}

impl fmt::Display for BranchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}-{:016x}", self.generation, self.tag)
    }
}

impl From<BranchId> for String {
    fn from(id: BranchId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for BranchId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("not the id of a branch")
    }
}

/// The folder of a part that starts at `start`.
pub(crate) fn folder_of(start: LogOffset) -> u64 {
    start.0 / FOLDER_BYTES
}

/// A range of the log with the CRC-32 of its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogDigest {
    pub(crate) start: LogOffset,
    pub(crate) end: LogOffset,
    pub(crate) crc: u32,
}

impl LogDigest {
    pub(crate) fn of(start: LogOffset, log: &[u8]) -> Self {
        Self { start, end: start.plus(log.len() as u64), crc: crc32fast::hash(log) }
    }

    pub(crate) fn range(self) -> Range<LogOffset> {
        self.start..self.end
    }

    pub(crate) fn bytes(self) -> u64 {
        self.end.0 - self.start.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ObjectKind {
    Part,
    Tail,
}

/// A part or a tail, as a listing shows it. Objects sort by their start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogObject {
    pub(crate) log: LogDigest,
    /// The newest store time of its records.
    pub(crate) newest: UnixMillis,
    pub(crate) branch: BranchId,
    pub(crate) kind: ObjectKind,
    /// The length of the object. It is not in the key.
    pub(crate) size: u64,
}

impl LogObject {
    pub(crate) fn parse(branch: BranchId, kind: ObjectKind, name: &str, size: u64) -> Option<Self> {
        let mut fields = name.splitn(4, '-');
        let start: LogOffset = fields.next()?.parse().ok()?;
        let end: LogOffset = fields.next()?.parse().ok()?;
        let crc = u32::from_str_radix(fields.next()?, 16).ok()?;
        let newest = fields.next()?.parse().ok()?;
        let is_valid = start < end && end.0 - start.0 <= MAX_OBJECT_LOG_BYTES;
        is_valid.then_some(Self { log: LogDigest { start, end, crc }, newest, branch, kind, size })
    }

    pub(crate) fn key(&self) -> String {
        let LogDigest { start, end, crc } = self.log;
        let directory = match self.kind {
            ObjectKind::Part => self.branch.folder(folder_of(start)),
            ObjectKind::Tail => self.branch.tails(),
        };
        format!("{directory}/{:020}-{:020}-{crc:08x}-{:013}", start.0, end.0, self.newest.0)
    }
}
