//! Turns the next committed bytes into a part or a tail, and puts it.

use std::sync::Arc;

use bytes::Bytes;
use mq_process::run_blocking;
use mq_protocol::ids::{LogOffset, UnixMillis};

use super::ArchiveContext;
use crate::branch::Manifest;
use crate::error::TierError;
use crate::format::cut::part_length;
use crate::format::directory::Directory;
use crate::format::object_keys::{LogDigest, LogObject, MAX_OBJECT_LOG_BYTES, ObjectKind};
use crate::format::queue_table::QueueTable;
use crate::format::records::{check_for_upload, not_a_record};
use crate::format::{part, tail};
use crate::read::OpenPart;

/// How far behind a part's nominal size its end is looked for at first.
const FIRST_SLACK_BYTES: u64 = 64 << 10;

/// Where the uploads of a branch continue.
#[derive(Clone)]
pub(super) struct UploadCursor {
    pub(super) manifest: Arc<Manifest>,
    pub(super) expired: LogOffset,
    pub(super) parts_end: LogOffset,
    pub(super) uploaded_end: LogOffset,
    /// The part whose table of queues the next one continues.
    pub(super) previous: Option<OpenPart>,
}

struct EncodedObject {
    object: LogObject,
    chunks: Vec<Bytes>,
    /// Only a part has one.
    directory: Option<Directory>,
}

impl UploadCursor {
    /// Returns true if the committed log probably has a whole part. It scans nothing.
    pub(super) fn may_have_part(&self, context: &ArchiveContext) -> bool {
        let start = self.parts_end;
        let span = self.manifest.span_from(start);
        let committed = context.store.high_watermark();
        let is_old = |first: UnixMillis| context.store.visible_until().0.saturating_sub(first.0) >= span.limits.span_ms;
        committed >= start.plus(span.limits.bytes).min(context.segment_end(start)).min(span.end)
            || committed > start && context.time_at(start).is_some_and(is_old)
    }

    /// Uploads the next part. If the log has no whole one and `allows_tail`, it uploads the rest as a tail.
    pub(super) async fn upload(
        &mut self,
        context: &Arc<ArchiveContext>,
        allows_tail: bool,
    ) -> Result<Option<LogObject>, TierError> {
        let cursor = self.clone();
        let shared = context.clone();
        let committed = context.store.high_watermark();
        let encoded = run_blocking(move || cursor.encode_next(&shared, committed, allows_tail)).await?;
        let Some(EncodedObject { object, chunks, directory }) = encoded else { return Ok(None) };
        assert!(object.log.end <= committed, "only the committed log below {committed} is uploaded: {object:?}");
        context.bucket().put(&object.key(), chunks).await?;
        if let Some(directory) = directory {
            self.parts_end = self.manifest.skip_gap(object.log.end);
            self.previous = Some(OpenPart { part: object, directory: Arc::new(directory) });
        }
        self.uploaded_end = self.uploaded_end.max(object.log.end).max(self.parts_end);
        Ok(Some(object))
    }

    fn encode_next(
        &self,
        context: &ArchiveContext,
        committed: LogOffset,
        allows_tail: bool,
    ) -> Result<Option<EncodedObject>, TierError> {
        let keys = context.bucket().keys();
        if let Some(log) = self.next_part(context, committed)? {
            let object = self.name(context, ObjectKind::Part, self.parts_end, &log)?;
            let previous = self.previous.as_ref().map(|previous| &*previous.directory);
            let table = QueueTable::continuing(previous, self.parts_end, self.expired);
            let part = part::encode(&object, &log, table, &*context.rules, keys)?;
            context.key_files.insert(object.log, &part.key_index);
            let object = LogObject { size: part.size, ..object };
            return Ok(Some(EncodedObject { object, chunks: part.chunks, directory: Some(part.directory) }));
        }
        if !allows_tail || self.uploaded_end >= committed {
            return Ok(None);
        }
        let log = context.store.verified_log_bytes(self.uploaded_end..committed).map_err(TierError::local)?;
        let object = self.name(context, ObjectKind::Tail, self.uploaded_end, &log)?;
        let (size, chunks) = tail::encode(&object, &log, keys);
        Ok(Some(EncodedObject { object: LogObject { size, ..object }, chunks, directory: None }))
    }

    /// Returns the log of the next part, if all of it is below `committed`.
    fn next_part(&self, context: &ArchiveContext, committed: LogOffset) -> Result<Option<Bytes>, TierError> {
        let start = self.parts_end;
        let span = self.manifest.span_from(start);
        let last_end = context.segment_end(start).min(span.end).min(start.plus(MAX_OBJECT_LOG_BYTES));
        let mut slack = FIRST_SLACK_BYTES;
        loop {
            let end = start.plus(span.limits.bytes).plus(slack).min(last_end).min(committed);
            if end <= start {
                return Ok(None);
            }
            let log = context.store.verified_log_bytes(start..end).map_err(TierError::local)?;
            match part_length(start, &log, span.limits, |record| context.store.followers(record))? {
                Some(length) => return Ok(Some(log.slice(..length))),
                // An inherited span ends with a part, even if the record that has ended that part is not in this log.
                None if end == span.end => return Ok(Some(log)),
                None if end == last_end => return Err(not_a_record(end)),
                None if end == committed => return Ok(None),
                None => slack *= 16,
            }
        }
    }

    /// Checks the log of an object, and returns the object without its size.
    fn name(
        &self,
        context: &ArchiveContext,
        kind: ObjectKind,
        start: LogOffset,
        log: &Bytes,
    ) -> Result<LogObject, TierError> {
        let secrets = (!context.bucket().is_encrypted()).then_some(&*context.rules);
        // A part may have only the blank at the end of a segment.
        let newest = check_for_upload(start, log, secrets)?.or(self.previous.as_ref().map(|it| it.part.newest));
        let branch = self.manifest.span_from(start).branch;
        Ok(LogObject { log: LogDigest::of(start, log), newest: newest.unwrap_or_default(), branch, kind, size: 0 })
    }
}
