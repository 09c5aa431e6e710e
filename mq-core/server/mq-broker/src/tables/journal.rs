//! A journal for a table whose file is written as a whole. It has the changes since the last write, so that a killed
//! process loses almost none.
//!
//! ```text
//! 0 magic, 8 bytes      frames: 0 length u32    4 CRC-32 of what follows, u32    8 kind u8    9 …
//!
//! 1 table     stamp u32      all earlier changes are in the file with this stamp, which is about to be written
//! 5 written                  that file is on disk, and the journal no longer applies to an older one
//! others                     changes, defined by the table's module
//! ```
//!
//! A journal belongs to the last table that it names. It is ignored with a warning if another table is on disk,
//! because
//! Apache wrote it or somebody restored or removed the file. An unreadable journal, and anything after damage, is
//! ignored too.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use mq_store::Backend;
use mq_store::backend::{File, FileAllocationMode, open_if_exists, replace_file};
use tracing::warn;

use crate::tables::config_file::TableFileVersion;

const FRAME_HEAD_BYTES: usize = 8;
/// Beyond this size the journal restarts with the next written table.
const LONG_BYTES: u64 = 1 << 20;
/// Beyond this size the table is written early.
const VERY_LONG_BYTES: u64 = 16 << 20;
/// Beyond this size nothing is added. This happens only if tables cannot be written.
const MAX_BYTES: u64 = 64 << 20;
/// Limit of one addition, which may begin below `MAX_BYTES` and end above it.
const MAX_ADDED_BYTES: u64 = 8 << 20;

const TABLE: u8 = 1;
const WRITTEN: u8 = 5;

/// The journal's path and its magic bytes.
#[derive(Debug)]
pub(crate) struct JournalFileSpec {
    pub(crate) path: &'static str,
    pub(crate) magic: &'static [u8; 8],
}

/// The file and its contents.
type JournalFileAndBytes = (Arc<dyn File>, Vec<u8>);

pub(crate) struct Journal {
    backend: Arc<dyn Backend>,
    spec: &'static JournalFileSpec,
    /// `None`: it could not be created. The next written table tries again.
    file: Option<Arc<dyn File>>,
    end: u64,
    frame: Vec<u8>,
    is_synced: bool,
    failed: bool,
}

impl Journal {
    /// Opens the journal and calls `apply` with the changes since the table on disk, oldest first.
    pub(crate) fn open(
        backend: Arc<dyn Backend>,
        spec: &'static JournalFileSpec,
        table: TableFileVersion,
        apply: impl FnMut(&[u8]),
    ) -> Self {
        let mut journal = Self { backend, spec, file: None, end: 0, frame: Vec::new(), is_synced: true, failed: false };
        match journal.resume(table, apply) {
            Ok(true) => {}
            Ok(false) => journal.begin(table.stamp),
            Err(error) => {
                warn!(%error, path = spec.path, "the journal cannot be used and is reset; only the table is read");
                journal.begin(table.stamp);
            }
        }
        journal
    }

    /// Returns true if the journal can be continued at its end.
    fn resume(&mut self, table: TableFileVersion, apply: impl FnMut(&[u8])) -> io::Result<bool> {
        let path = self.spec.path;
        let Some((file, bytes)) = self.read()? else { return Ok(false) };
        let (frames, end) = whole_frames(&bytes, self.spec.magic);
        let behind = bytes.len() as u64 - end;
        if behind > 0 {
            warn!(path, bytes = behind, "the journal ends with a torn or damaged part, which is ignored");
        }
        let Some(changes) = since_table(&frames, table) else {
            warn!(path, "the journal belongs to another table than the one on disk: ignored");
            return Ok(false);
        };
        // Remove the rest after a torn frame. Otherwise it would follow the next frame.
        file.resize(end, FileAllocationMode::Sparse)?;
        (self.file, self.end, self.is_synced) = (Some(file), end, false);
        changes.for_each(apply);
        Ok(true)
    }

    fn read(&self) -> io::Result<Option<JournalFileAndBytes>> {
        let Some(file) = open_if_exists(&*self.backend, self.spec.path)? else { return Ok(None) };
        let mut bytes = vec![0; file.bytes()?.min(MAX_BYTES + MAX_ADDED_BYTES) as usize];
        file.read_at(0, &mut bytes)?;
        Ok(Some((file, bytes)))
    }

    /// Returns true if the table should be written now, so that the journal can restart.
    pub(crate) fn is_very_long(&self) -> bool {
        self.end >= VERY_LONG_BYTES
    }

    /// Adds changes, whose first byte is their kind. If the write fails, the next table has them.
    pub(crate) fn add(&mut self, changes: &[u8]) {
        if !changes.is_empty() {
            self.write(changes);
        }
    }

    /// Makes all additions survive a power cut.
    pub(crate) fn sync(&mut self) {
        if self.is_synced || self.failed {
            return;
        }
        let Some(file) = &self.file else { return };
        match file.sync() {
            Ok(()) => self.is_synced = true,
            Err(error) => self.fail(&error),
        }
    }

    /// Notes that the table with this stamp is about to be written, and that it has all changes so far.
    pub(crate) fn note_table(&mut self, stamp: u32) {
        self.write(&table_mark(stamp));
    }

    /// Notes that the table with this stamp is on disk.
    pub(crate) fn table_is_written(&mut self, stamp: u32) {
        if self.end >= LONG_BYTES || self.failed || self.file.is_none() {
            self.begin(stamp);
        } else {
            self.write(&[WRITTEN]);
        }
    }

    /// Appends one frame. After a failure it writes nothing until the journal restarts, because frames after a gap are
    /// not read.
    fn write(&mut self, payload: &[u8]) {
        let Some(file) = &self.file else { return };
        if self.failed || self.end >= MAX_BYTES {
            return;
        }
        put_frame(&mut self.frame, payload);
        match file.write_at(self.end, &self.frame) {
            Ok(()) => (self.end, self.is_synced) = (self.end + self.frame.len() as u64, false),
            Err(error) => self.fail(&error),
        }
    }

    fn fail(&mut self, error: &io::Error) {
        self.failed = true;
        warn!(
            %error,
            path = self.spec.path,
            "the journal cannot be written; a crash loses all changes until the table is saved"
        );
    }

    fn begin(&mut self, stamp: u32) {
        let mut bytes = self.spec.magic.to_vec();
        put_frame(&mut self.frame, &table_mark(stamp));
        bytes.extend_from_slice(&self.frame);
        match replace_file(&*self.backend, self.spec.path, &bytes) {
            Ok(file) => {
                (self.file, self.end, self.is_synced, self.failed) = (Some(file), bytes.len() as u64, true, false)
            }
            Err(error) => {
                self.file = None;
                warn!(
                    %error,
                    path = self.spec.path,
                    "the journal cannot be created; a crash loses all changes until the table is saved"
                );
            }
        }
    }
}

fn table_mark(stamp: u32) -> Vec<u8> {
    let mut mark = vec![TABLE];
    mark.put_u32(stamp);
    mark
}

fn put_frame(frame: &mut Vec<u8>, payload: &[u8]) {
    frame.clear();
    frame.put_u32(payload.len() as u32);
    frame.put_u32(crc32fast::hash(payload));
    frame.put_slice(payload);
}

/// Returns the payloads of all complete frames, and where the first incomplete one begins.
fn whole_frames<'b>(bytes: &'b [u8], magic: &[u8]) -> (Vec<&'b [u8]>, u64) {
    let mut frames = Vec::new();
    let Some(mut rest) = bytes.strip_prefix(magic) else { return (frames, 0) };
    while let Some((head, behind)) = rest.split_first_chunk::<FRAME_HEAD_BYTES>() {
        let mut head = &head[..];
        let length = head.get_u32() as usize;
        let crc = head.get_u32();
        let Some((payload, behind)) = behind.split_at_checked(length) else { break };
        if length == 0 || crc32fast::hash(payload) != crc {
            break;
        }
        frames.push(payload);
        rest = behind;
    }
    (frames, (bytes.len() - rest.len()) as u64)
}

/// Returns the changes since the table, if the journal belongs to it: no newer table is known to be on disk, unless
/// this one replaces it.
fn since_table<'f>(frames: &'f [&'f [u8]], table: TableFileVersion) -> Option<impl Iterator<Item = &'f [u8]>> {
    let mut newest = None;
    let mut since = None;
    let mut is_outdated = false;
    for (index, frame) in frames.iter().enumerate() {
        match frame {
            [TABLE, stamp @ ..] => {
                newest = stamp.try_into().ok().map(u32::from_be_bytes);
                if newest == Some(table.stamp) {
                    (since, is_outdated) = (Some(index), false);
                }
            }
            [WRITTEN] => is_outdated |= newest != Some(table.stamp),
            _ => {}
        }
    }
    if is_outdated && !table.is_backup {
        return None;
    }
    Some(frames[since?..].iter().copied().filter(|frame| !matches!(frame, [TABLE, ..] | [WRITTEN])))
}
