//! The invariants of a replica group. This file watches the replicas and panics when one violates one. It does not
//! use the rules by which they keep them.

use std::collections::BTreeSet;
use std::ops::AddAssign;

use mq_protocol::ids::{Epoch, LogOffset};

use super::controller::Controller;
use super::disk::{Disk, RecordId};
use super::replica::Replica;

/// What the runs have done. A model in which nothing happens would keep every invariant.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunStats {
    /// Committed records.
    pub records: u64,
    pub masters: u64,
    /// Logs that lost a tail in a handshake with a master.
    pub cuts: u64,
    /// Responses of "nothing there".
    pub empty_reads: u64,
}

impl AddAssign for RunStats {
    fn add_assign(&mut self, other: Self) {
        self.records += other.records;
        self.masters += other.masters;
        self.cuts += other.cuts;
        self.empty_reads += other.empty_reads;
    }
}

#[derive(Default)]
pub(super) struct InvariantChecker {
    /// Everything that any replica has ever taken for committed.
    committed: Vec<RecordId>,
    opened: BTreeSet<Epoch>,
    pub counts: RunStats,
}

impl InvariantChecker {
    pub(super) fn committed(&self) -> LogOffset {
        LogOffset(self.committed.len() as u64)
    }

    /// Checks the disks after an event.
    pub(super) fn check(&mut self, replicas: &[Replica], controller: &Controller) {
        let before = self.committed.len();
        for replica in replicas {
            self.committed_records_never_change(replica);
        }
        for machine in controller.in_sync() {
            self.an_in_sync_replica_has_all_committed_records(&replicas[*machine]);
        }
        if self.committed.len() > before {
            self.counts.records = self.committed.len() as u64;
            self.a_commit_has_min_copies(replicas, controller.group().unwrap().min);
        }
    }

    fn committed_records_never_change(&mut self, replica: &Replica) {
        let shown = replica.disk.committed_records();
        let (known, new) = shown.split_at(shown.len().min(self.committed.len()));
        assert!(
            starts_with(&self.committed, known),
            "invariant violated: replica {} commits other records",
            replica.machine
        );
        if !new.is_empty() {
            self.committed.extend_from_slice(new);
        }
    }

    /// The controller cannot know of a replaced disk before the replica has registered.
    fn an_in_sync_replica_has_all_committed_records(&self, replica: &Replica) {
        let is_kept = self.is_on(&replica.disk) || replica.has_unreported_disk();
        assert!(
            is_kept,
            "invariant violated: replica {} is in the in-sync set and lacks committed records",
            replica.machine
        );
    }

    /// An acknowledgement may arrive after its disk was replaced.
    fn a_commit_has_min_copies(&self, replicas: &[Replica], min: usize) {
        let copies = replicas.iter().filter(|replica| self.is_on(&replica.disk) || replica.has_lost_a_disk()).count();
        assert!(copies >= min, "invariant violated: a record is committed with {copies}, and min is {min}");
    }

    fn is_on(&self, disk: &Disk) -> bool {
        starts_with(disk.durable_records(), &self.committed)
    }

    /// `sender` has sent the command after which the in-sync set is empty.
    pub(super) fn only_a_lost_disk_empties_the_set(sender: Option<&Replica>) {
        let has_lost_its_disk = sender.is_some_and(Replica::has_unreported_disk);
        assert!(
            has_lost_its_disk,
            "invariant violated: the last replica of the in-sync set leaves it with all its records"
        );
    }

    pub(super) fn an_epoch_is_led_once(&mut self, epoch: Epoch) {
        assert!(self.opened.insert(epoch), "invariant violated: a master opens epoch {epoch} again");
        self.counts.masters += 1;
    }

    pub(super) fn a_cut_spares_committed_records(&mut self, disk: &Disk, at: LogOffset) {
        assert!(
            at >= disk.committed,
            "invariant violated: a slave cuts at {at}, below its committed mark {}",
            disk.committed
        );
        self.counts.cuts += u64::from(at < disk.end());
    }

    /// A master that responds "nothing there" has to show all that was `committed_before` the read.
    pub(super) fn a_read_is_not_stale(&mut self, shown: LogOffset, committed_before: LogOffset) {
        assert!(
            shown >= committed_before,
            "invariant violated: a master finds nothing after {shown} of {committed_before} records"
        );
        self.counts.empty_reads += 1;
    }
}

/// The C library is slow at comparing an empty vector, whose pointer leads to no page. That took a sixth of the model's
/// time.
fn starts_with(log: &[RecordId], prefix: &[RecordId]) -> bool {
    prefix.is_empty() || log.starts_with(prefix)
}
