//! Searches the archived log for a snapshot, which says where a restore has to begin.

use std::ops::Range;

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt};
use mq_protocol::ids::LogOffset;
use mq_protocol::record::{MAGIC_BLANK, RecordError, StoredMessage};
use mq_protocol::record_view::RecordView;
use mq_protocol::topic;
use mq_tier::Backup;

use super::{RestoreError, joined};
use crate::control::log_start_of_snapshot;

/// The search for a later snapshot ends after so many bytes of a segment, because they are downloaded twice. An earlier
/// snapshot only makes the restore begin earlier than it has to.
const MAX_SEARCHED_BYTES: u64 = 16 << 20;

/// Returns the start of the local log that a late snapshot in `log` names. `log` begins with a segment.
pub(super) async fn find_log_start(backup: &Backup, log: Range<LogOffset>) -> Result<Option<LogOffset>, RestoreError> {
    let segment_bytes = backup.segment_bytes();
    let mut end = log.end;
    while end > log.start {
        let base = LogOffset((end.0 - 1) / segment_bytes * segment_bytes);
        if let Some(log_start) = search_segment(backup, base..end).await? {
            return Ok(Some(log_start));
        }
        end = base;
    }
    Ok(None)
}

/// A master writes a snapshot soon after the start of each segment, so this usually reads one object.
async fn search_segment(backup: &Backup, segment: Range<LogOffset>) -> Result<Option<LogOffset>, RestoreError> {
    let mut at = segment.start;
    let enough = at.plus(MAX_SEARCHED_BYTES).min(segment.end);
    // One stream would fetch several objects ahead.
    let mut chunks = backup.log(at..enough).chain(backup.log(enough..segment.end));
    let mut rest = Bytes::new();
    let mut found = None;
    while (found.is_none() || at.plus(rest.len() as u64) < enough)
        && let Some((_, chunk)) = chunks.try_next().await?
    {
        rest = joined(&rest, chunk);
        loop {
            let (size, is_control) = match RecordView::read(&rest) {
                Ok(record) => (record.size, record.topic == topic::CONTROL),
                Err(RecordError::Short { .. }) => break,
                Err(RecordError::Magic(MAGIC_BLANK)) => return Ok(found),
                Err(error) => return Err(RestoreError::Record { at, error }),
            };
            if is_control {
                let stored = StoredMessage::decode(&rest).map_err(|error| RestoreError::Record { at, error })?;
                found = found.max(log_start_of_snapshot(&stored).map_err(RestoreError::tables)?);
            }
            rest.advance(size as usize);
            at = at.plus(size.into());
        }
    }
    Ok(found)
}
