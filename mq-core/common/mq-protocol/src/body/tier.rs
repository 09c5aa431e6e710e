//! The response to GET_TIER_STATUS (7019), which only Checkback has. Offsets are those of the commit log.

use serde::{Deserialize, Serialize};

use crate::ids::{LogOffset, UnixMillis};

/// What one broker knows about its archive. If the tier is off, only `local_start` and `committed_end` have values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TierStatus {
    pub enabled: bool,
    /// The bucket's URL with this broker's prefix.
    pub bucket: String,
    /// `None` until the broker has found or begun a branch.
    pub branch: Option<String>,
    pub is_encrypted: bool,
    /// True if this broker uploads. Slaves only verify.
    pub is_leader: bool,
    /// The start of the oldest part that has not expired.
    pub start: LogOffset,
    /// The start of the oldest segment on the broker's disk.
    pub local_start: LogOffset,
    /// Why the oldest local segment has not been deleted. `None`: it is the only segment.
    pub kept_because: Option<String>,
    pub parts_end: LogOffset,
    /// The end of parts and tails. A restore gets this far.
    pub uploaded_end: LogOffset,
    pub committed_end: LogOffset,
    /// The store time of the oldest archived record.
    pub oldest_time: Option<UnixMillis>,
    /// The age of the oldest committed byte that is not uploaded, or 0.
    pub pending_ms: u64,
    /// How many ranges of the log were removed before they were archived.
    pub gaps: u64,
    pub damaged_reads: u64,
    /// Why the last attempt to list, verify or upload has failed.
    pub error: Option<String>,
    /// True if `error` lasts until an operator acts.
    pub is_conflict: bool,
    /// The broker's reads from the bucket since its store was opened.
    pub gets: u64,
    pub downloaded_bytes: u64,
}
