//! Exports the offsets of a master for its control records, and imports them on a slave. They have the format
//! of the journal.

use bytes::Bytes;

use super::OffsetTable;
use super::changes::{self, OffsetChange, OffsetChangeBuffer};
use super::resets::PendingResets;

/// Limit of offsets in one record. They take less than a MiB, even with the longest names.
const MAX_OFFSETS_PER_RECORD: usize = 2048;

impl OffsetTable {
    /// Returns all offsets in parts, and keeps their changes from now on.
    pub(crate) fn record_all(&self) -> Vec<Bytes> {
        let snapshot = {
            let mut table = self.table.lock();
            table.unrecorded = Some(OffsetChangeBuffer::default());
            table.snapshot()
        };
        let part = |changes: &[OffsetChange<'_>]| {
            let mut part = OffsetChangeBuffer::default();
            changes.iter().for_each(|change| part.add(*change));
            take(&mut part)
        };
        snapshot.changes().collect::<Vec<_>>().chunks(MAX_OFFSETS_PER_RECORD).map(part).collect()
    }

    /// Returns the changes since the last call, or since [`Self::record_all`]. `None`: they were too many to keep.
    pub(crate) fn record_changes(&self) -> Option<Bytes> {
        self.table.lock().unrecorded.as_mut().filter(|unrecorded| !unrecorded.overflowed()).map(take)
    }

    /// Returns the resets that no consumer has confirmed yet.
    pub(crate) fn resets(&self) -> PendingResets {
        self.table.lock().resets.clone()
    }

    pub(crate) fn copy_resets(&self, master: PendingResets) {
        self.table.lock().resets = master;
    }

    /// Applies recorded changes. If they `have_all` offsets, the others are removed.
    pub(crate) fn replay(&self, have_all: bool, recorded: &[Bytes]) {
        let mut table = self.table.lock();
        if have_all {
            let groups: Vec<String> = table.offsets.keys().cloned().collect();
            groups.iter().for_each(|group| table.change(OffsetChange::GroupDeleted(group)));
        }
        recorded.iter().flat_map(|bytes| changes::read(bytes)).for_each(|change| table.change(change));
    }
}

fn take(waiting: &mut OffsetChangeBuffer) -> Bytes {
    let mut bytes = Vec::new();
    waiting.swap(&mut bytes);
    bytes.into()
}
