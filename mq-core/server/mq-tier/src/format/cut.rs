//! Decides where a part ends. The result depends only on the log, so all replicas make the same parts.

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::StoredMessage;
use serde::{Deserialize, Serialize};

use super::records::{Records, not_a_record};
use crate::error::TierError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartLimits {
    pub(crate) bytes: u64,
    pub(crate) span_ms: i64,
}

/// Returns the length of the part at the front of `log`, which begins at `start` and may end anywhere in its segment.
/// `None`: the part needs more of the log.
pub(crate) fn part_length(
    start: LogOffset,
    log: &Bytes,
    limits: PartLimits,
    followers: impl Fn(&StoredMessage) -> usize,
) -> Result<Option<usize>, TierError> {
    let mut records = Records::new(log, 0);
    let mut first_time = None;
    // The records of a group have one store time. So only those since its last change are decoded to find the groups.
    let mut time = None;
    let mut time_changed_at = 0;
    for record in &mut records {
        let stored = record.view.store_timestamp;
        if time.replace(stored) != Some(stored) {
            time_changed_at = record.at;
            if stored.0.saturating_sub(first_time.get_or_insert(stored).0) >= limits.span_ms && record.at > 0 {
                return Ok(Some(record.at));
            }
        }
        if record.end() as u64 >= limits.bytes {
            return group_end(start, log, time_changed_at, record.end(), followers);
        }
    }
    blank_end(start, log, &records)
}

/// Returns the first end of a group at or after `min`. A group begins at `from`.
fn group_end(
    start: LogOffset,
    log: &Bytes,
    from: usize,
    min: usize,
    followers: impl Fn(&StoredMessage) -> usize,
) -> Result<Option<usize>, TierError> {
    let mut records = Records::new(log, from);
    let mut missing = 0;
    for record in &mut records {
        missing = if missing == 0 { followers(&record.decode(log)?) } else { missing - 1 };
        if missing == 0 && record.end() >= min {
            return Ok(Some(record.end()));
        }
    }
    blank_end(start, log, &records)
}

/// Returns the end of the segment, if `records` has stopped at a whole blank.
fn blank_end(start: LogOffset, log: &[u8], records: &Records<'_>) -> Result<Option<usize>, TierError> {
    let rest = log.len() - records.at;
    match records.next_head() {
        Some((size, true)) if size == rest => Ok(Some(log.len())),
        Some((size, _)) if size <= rest => Err(not_a_record(start.plus(records.at as u64))),
        _ => Ok(None),
    }
}
