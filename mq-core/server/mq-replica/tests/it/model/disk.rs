//! A replica's directory: its identity, its epochs and its log. A record takes one byte of the log.

use fastrand::Rng;
use mq_protocol::group::EpochStart;
use mq_protocol::ids::{DirectoryToken, Epoch, LogOffset};
use mq_replica::group::EpochTable;

/// No two records of a run are equal.
pub(super) type RecordId = u64;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub token: DirectoryToken,
    /// True for the group's first replica, until it has committed a record or connected to a master.
    pub bootstrap: bool,
    /// Each change of this file is synced at once.
    pub epochs: EpochTable,
    pub durable: LogOffset,
    pub committed: LogOffset,
    log: Vec<RecordId>,
}

impl Disk {
    pub(super) fn empty(token: DirectoryToken) -> Self {
        Self { token, ..Self::default() }
    }

    /// Returns what `mq cluster init` makes of a single broker's directory.
    pub(super) fn bootstrapping(token: DirectoryToken, log: Vec<RecordId>) -> Self {
        let mut disk = Self { token, bootstrap: true, log, ..Self::default() };
        disk.epochs.open(EpochStart { epoch: Epoch(0), start: LogOffset::ZERO, nonce: 0 });
        disk.sync();
        disk
    }

    pub(super) fn end(&self) -> LogOffset {
        LogOffset(self.log.len() as u64)
    }

    pub(super) fn records(&self, from: LogOffset, to: LogOffset) -> &[RecordId] {
        &self.log[from.0 as usize..to.0 as usize]
    }

    pub(super) fn durable_records(&self) -> &[RecordId] {
        self.records(LogOffset::ZERO, self.durable)
    }

    pub(super) fn committed_records(&self) -> &[RecordId] {
        self.records(LogOffset::ZERO, self.committed)
    }

    pub(super) fn append(&mut self, records: &[RecordId]) {
        self.log.extend_from_slice(records);
    }

    pub(super) fn sync(&mut self) {
        self.durable = self.end();
    }

    pub(super) fn commit(&mut self, up_to: LogOffset) {
        if up_to > self.committed {
            self.committed = up_to;
            self.bootstrap = false;
        }
    }

    pub(super) fn cut(&mut self, at: LogOffset) {
        self.log.truncate(at.0 as usize);
        self.durable = self.durable.min(at);
    }

    /// Keeps any part of what was not synced. The saved committed mark may be any earlier one.
    pub(super) fn lose_power(&mut self, random: &mut Rng) {
        self.cut(LogOffset(random.u64(self.durable.0..=self.end().0)));
        self.sync();
        self.committed = LogOffset(random.u64(..=self.committed.min(self.durable).0));
    }
}
