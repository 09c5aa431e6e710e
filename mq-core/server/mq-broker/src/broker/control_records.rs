//! Collects the changes of a master from its tables, and appends them to the log as control records.

use std::io;
use std::sync::Arc;

use mq_protocol::body::DelayOffsetTable;
use mq_protocol::ids::{Epoch, LogOffset};
use mq_protocol::topic::is_retry_or_dead_letter;
use mq_store::{AppendError, Clock};
use serde::{Deserialize, Serialize};
use txn_coordinator::{CheckCount, HalfOffset};

use super::replica::GroupReplicaState;
use super::{Broker, ReplicationState};
use crate::control::{ControlRecord, ControlRecorder, ReplicatedTableName, TopicDeletionTracker, has_snapshot};
use crate::delivery::deleted_copies::current_mark;
use crate::delivery::schedule_progress;
use crate::error::BrokerError;
use crate::tables::audit::{AuditEntry, AuditLog};
use crate::tables::durable_table::{ObservableTable, TableObserver};

/// Limit of half messages in one record of checks.
const MAX_CHECKS_PER_RECORD: usize = 16 << 10;

/// The saved progress of delay levels and timers. Each comes with the offset at or after which its uncounted deliveries
/// lie.
#[derive(Serialize, Deserialize)]
pub(super) struct DelayAndTimerProgress {
    pub(super) delays: DelayOffsetTable,
    pub(super) delays_uncounted_from: LogOffset,
    /// The bytes of the timers' checkpoint. `None`: timers are switched off.
    pub(super) timers: Option<(Vec<u8>, LogOffset)>,
}

#[derive(Serialize)]
struct AuditedChange<'l> {
    at: i64,
    by: &'l str,
    #[serde(flatten)]
    entry: &'l AuditEntry,
}

impl Broker {
    /// Writes a line of the audit, and returns once it is on disk.
    pub(crate) fn audit(&self, by: &str, entry: &AuditEntry) -> io::Result<()> {
        self.audit_trail().write(&AuditedChange { at: self.clock.now().0, by, entry })?;
        let change = (!entry.change.is_empty()).then_some(entry.change.as_str());
        tracing::info!(target: "audit", by, change, "{}", entry.action);
        Ok(())
    }

    /// Audits a change that has been made. It stands without its line, because it may be the way to free a full disk.
    pub(crate) fn audit_completed(&self, by: &str, entry: &AuditEntry) {
        if let Err(error) = self.audit(by, entry) {
            tracing::warn!(target: "audit", by, change = entry.change.as_str(), %error, "checkback/audit.jsonl lacks this change: {}", entry.action);
        }
    }

    pub(crate) fn audit_trail(&self) -> AuditRecorder<'_> {
        AuditRecorder { audit: &self.metadata.audit, replication: &self.replication, clock: &*self.clock }
    }

    /// Appends the first records of an epoch. A group's first master adds its tables, which every replica that joins
    /// must have.
    pub(crate) fn record_epoch_start(&self, replica: &GroupReplicaState, epoch: Epoch) -> io::Result<()> {
        let master = replica.member.id().unwrap_or_default();
        let recorder = self.replication.recorder.as_ref().expect("every replica has a recorder");
        recorder.record(&ControlRecord::EpochOpened { epoch, master }).map_err(io::Error::other)?;
        if !has_snapshot(&self.log.store, replica.start_of_group()).map_err(io::Error::other)? {
            // The snapshot gets its own recorder, because the tables are only observed once this broker leads.
            let recorder =
                Arc::new(ControlRecorder::new(self.log.store.clone(), self.log.store_host, self.clock.clone()));
            self.observe_tables(&recorder, false);
            self.record_snapshot(&recorder).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Records all tables, and every change of them from now on, if this broker has a recorder. A master calls it
    /// before it takes messages. It may wait for the disk.
    pub(crate) fn start_recording(&self) {
        let Some(recorder) = &self.replication.recorder else { return };
        self.observe_tables(recorder, true);
        // After an error, the snapshot is due with the next changes.
        let _ = self.record_snapshot(recorder);
    }

    /// Deletes topics from the table, with the pops of their groups and with what [`Broker::forget_topic`] deletes.
    pub(crate) fn delete_topics(&self, names: &[String]) -> Result<(), BrokerError> {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        for name in &names {
            for group in self.metadata.offsets.groups_of(name) {
                self.discard_pops(&group, name)?;
            }
        }
        // An error skips no topic, because a repeated request finds only the topics that are still in the table.
        let forget_all = || names.iter().map(|name| self.forget_topic(name)).fold(Ok(()), Result::and);
        self.metadata.topics.delete(&names, self.clock.now(), forget_all)
    }

    /// Deletes the messages, offsets and placement of a topic. A master waits until its slaves have the deletion
    /// record. If they take too long, the messages are deleted later.
    pub(crate) fn forget_topic(&self, topic: &str) -> Result<(), BrokerError> {
        self.metadata.offsets.forget_topic(topic);
        self.metrics.stats.forget_topic(topic);
        let mark = (!is_retry_or_dead_letter(topic)).then(|| current_mark(&self.log.store));
        // The messages are deleted even if the placement cannot be.
        let placement_deleted = self.metadata.cluster.forget_topic(topic, mark);
        let Some(end) = TopicDeletionTracker::append(&self.log.store, topic, self.log.store_host, self.clock.now())?
        else {
            return placement_deleted;
        };
        if self.replication.slave_timeout().is_none() {
            self.log.store.flush().map_err(AppendError::from)?;
        }
        let limit = self.settings.config.replication.slave_timeout;
        self.log.store.wait_for_high_watermark(end, limit).map_err(|_| BrokerError::replication_timeout(limit))?;
        self.log.deletions.apply(&self.log.store)?;
        placement_deleted
    }

    fn observe_tables(&self, recorder: &Arc<ControlRecorder>, keeps_observing: bool) {
        let observer = |name| -> TableObserver {
            let recorder = recorder.clone();
            Box::new(move |update| recorder.update(name, update))
        };
        self.metadata.users.observe(observer(ReplicatedTableName::Users), keeps_observing);
        self.metadata.topics.saved().observe(observer(ReplicatedTableName::Topics), keeps_observing);
        self.metadata.groups.saved().observe(observer(ReplicatedTableName::Groups), keeps_observing);
        self.metadata.request_modes.saved().observe(observer(ReplicatedTableName::RequestModes), keeps_observing);
        self.metadata.cluster.saved().observe(observer(ReplicatedTableName::Cluster), keeps_observing);
        recorder.table(ReplicatedTableName::QueueLocks, &self.leader_state.queue_locks.owners());
        recorder.table(ReplicatedTableName::OrderlyPops, &self.delivery.pops.orders().file());
        recorder.table(ReplicatedTableName::Resets, &self.metadata.offsets.resets());
        recorder.table(ReplicatedTableName::Settings, &self.shared_settings());
        self.record_deliveries(recorder);
    }

    fn record_snapshot(&self, recorder: &ControlRecorder) -> Result<(), AppendError> {
        recorder.snapshot(self.metadata.offsets.record_all(), records_of_checks(&self.transactions.counts()))
    }

    fn record_deliveries(&self, recorder: &ControlRecorder) {
        let (delays, from) = schedule_progress::saved(&self.settings.config.config_directory());
        let timers = self.delivery.timers().ok().map(|timers| timers.checkpoint());
        let timers = timers.map(|(checkpoint, from)| (checkpoint.encode().to_vec(), from));
        recorder.table(
            ReplicatedTableName::Deliveries,
            &DelayAndTimerProgress { delays, delays_uncounted_from: from.unwrap_or_default(), timers },
        );
    }

    /// Records the progress of delay levels, timers and pops. It may wait for the disk.
    pub(crate) fn record_progress(&self) {
        if let Some(recorder) = self.replication.leading_recorder() {
            self.record_deliveries(recorder);
            self.delivery.pops.note_progress(&self.metadata.offsets);
        }
    }

    /// Records what has changed in memory. Returns the offset up to which the log has to be committed for all replicas
    /// to have every table as it is now.
    pub(crate) fn record_changes(&self) -> Result<LogOffset, AppendError> {
        let Some(recorder) = self.replication.leading_recorder() else { return Ok(LogOffset::ZERO) };
        let _turn = self.replication.recording.lock();
        if self.leader_state.queue_locks.take_changed() {
            recorder.table(ReplicatedTableName::QueueLocks, &self.leader_state.queue_locks.owners());
        }
        recorder.table(ReplicatedTableName::Resets, &self.metadata.offsets.resets());
        recorder.table(ReplicatedTableName::Settings, &self.shared_settings());
        let orders = self.delivery.pops.orders().take_unrecorded();
        orders.inspect(|orders| recorder.table(ReplicatedTableName::OrderlyPops, orders));
        let wants_snapshot = recorder.wants_snapshot() || self.log.archive.is_some() && recorder.has_log_start_moved();
        match self.metadata.offsets.record_changes().filter(|_| !wants_snapshot) {
            Some(changes) if changes.is_empty() => {}
            Some(changes) => recorder.record(&ControlRecord::OffsetChanges(changes))?,
            None => self.record_snapshot(recorder)?,
        }
        Ok(self.log.store.end())
    }
}

/// Records the actions of operators, in the audit file and as control records.
#[derive(Clone, Copy)]
pub(crate) struct AuditRecorder<'b> {
    audit: &'b AuditLog,
    replication: &'b ReplicationState,
    pub(crate) clock: &'b dyn Clock,
}

impl AuditRecorder<'_> {
    /// Writes a line of the audit. Its control record precedes the records of its action in the log.
    pub(crate) fn write(&self, line: &impl Serialize) -> io::Result<()> {
        self.audit.write(line)?;
        let Some(recorder) = self.replication.leading_recorder() else { return Ok(()) };
        let writer = self.replication.role.replica().and_then(|replica| replica.member.id());
        let record = ControlRecord::Audit(writer.unwrap_or_default(), serde_json::to_value(line)?);
        recorder.record(&record).map_err(io::Error::other)
    }
}

impl ReplicationState {
    /// Records how often half messages were checked.
    pub(crate) fn record_checks(&self, counts: &[(HalfOffset, CheckCount)]) {
        if let Some(recorder) = self.leading_recorder() {
            // After an error, the next snapshot has the counts.
            let _ = records_of_checks(counts).iter().try_for_each(|record| recorder.record(record));
        }
    }
}

fn records_of_checks(counts: &[(HalfOffset, CheckCount)]) -> Vec<ControlRecord> {
    let plain = |(half, count): &(HalfOffset, CheckCount)| (half.0, count.checks, count.attempts);
    counts
        .chunks(MAX_CHECKS_PER_RECORD)
        .map(|counts| ControlRecord::Checks(counts.iter().map(plain).collect()))
        .collect()
}
