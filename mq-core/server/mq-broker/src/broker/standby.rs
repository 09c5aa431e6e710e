//! Applies the master's control records to the tables of a group's slave, so that it can lead at once. A restore from
//! the archive gets its tables in the same way.

use std::error::Error;
use std::sync::atomic::Ordering;

use mq_auth::{AuthenticationMode, UserTable};
use mq_protocol::body;
use mq_protocol::ids::{LogOffset, ReplicaId};
use mq_store::ReadError;
use mq_store::timer::TimerCheckpoint;
use parking_lot::MutexGuard;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tracing::error;
use txn_coordinator::{CheckCount, HalfOffset};

use super::Broker;
use super::control_records::DelayAndTimerProgress;
use super::replica::GroupReplicaState;
use crate::config::ConfigError;
use crate::control::{ControlRecordReplayer, ControlReplayBatch, ControlReplayError, ReplicatedTableName, has_users};

type TableError = Box<dyn Error + Send + Sync>;
/// Each line comes with the log offset of its record, and with its writer.
type RecordedAuditLines = Vec<(LogOffset, ReplicaId, Value)>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum StandbyError {
    #[error(transparent)]
    Replay(#[from] ControlReplayError),
    #[error("a table cannot be changed: {0}")]
    Table(#[from] TableError),
    #[error(transparent)]
    Settings(#[from] ConfigError),
}

impl StandbyError {
    /// Returns true if another attempt would fail in the same way.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Self::Replay(ControlReplayError::Unknown { .. }))
    }

    /// Returns the failed read of the log, if that is the cause.
    pub(crate) fn failed_read(&self) -> Option<&ReadError> {
        let Self::Replay(ControlReplayError::Read(read)) = self else { return None };
        Some(read)
    }
}

impl Broker {
    /// Applies all committed control records and verdicts, unless this replica is elected. It may wait for the disk.
    pub(crate) fn replay_committed(&self, replica: &GroupReplicaState) -> Result<(), StandbyError> {
        let replay = replica.replay.lock();
        if replica.leader.get().is_some() { Ok(()) } else { self.catch_up(replica, replay) }
    }

    /// Returns true if files should not expire yet, because this replica is behind and its group may have a longer
    /// retention by now. It may wait for the disk.
    pub(crate) fn defers_expiry(&self) -> bool {
        let Some(replica) = self.replication.role.replica() else { return false };
        // With a tier the archive has the files, and a full disk could never catch up.
        if self.log.archive.is_some() || !self.log.store.has_room() {
            return false;
        }
        self.readiness().is_err() || self.replay_committed(replica).is_err()
    }

    fn catch_up(
        &self,
        replica: &GroupReplicaState,
        mut replay: MutexGuard<'_, ControlRecordReplayer>,
    ) -> Result<(), StandbyError> {
        let mut apply_all = || {
            self.transactions.catch_up().map_err(ControlReplayError::from)?;
            while let Some(replayed) = replay.next(&self.log.store, replica.start_of_group())? {
                let audit = self.apply(replayed)?;
                self.copy_audit(replica, audit)?;
            }
            Ok(())
        };
        apply_all().inspect_err(|_| *replay = ControlRecordReplayer::default())
    }

    /// Restricts the port for slaves to nodes if the log has a user that is not applied yet. An elected replica serves
    /// that port before it takes over, because it needs slaves to commit its log. It may wait for the disk.
    pub(crate) fn protect_copied_log(&self, replica: &GroupReplicaState) -> Result<(), StandbyError> {
        let port = replica.member.port();
        if self.authentication_mode() != AuthenticationMode::Disabled
            && !port.is_nodes_only()
            && has_users(&self.log.store, replica.start_of_group())?
        {
            port.restrict_to_nodes();
        }
        Ok(())
    }

    /// Makes an elected replica ready to lead, once its whole log is committed. It may wait for the disk.
    pub(crate) fn take_over(&self, replica: &GroupReplicaState) -> Result<(), StandbyError> {
        self.catch_up(replica, replica.replay.lock())?;
        // The election may have come before this replica learnt of the archive.
        self.settings.check_tier_is_on()?;
        self.adopt_retention_of_slaves();
        *replica.replay.lock() = ControlRecordReplayer::default();
        replica.member.mark_bootstrapped().map_err(TableError::from)?;
        self.delivery.pops.reload(&self.metadata.offsets);
        self.leader_state.queue_locks.renew_all(self.clock.uptime());
        self.leader_state.timers.iter().for_each(|driver| driver.lock().lead());
        self.read_rest_of_log().map_err(ControlReplayError::from)?;
        self.start_recording();
        let uses_catalog = self.uses_catalog();
        replica.awaits_catalog.store(uses_catalog, Ordering::Release);
        self.replication.set_leading();
        if !uses_catalog && let Err(error) = self.create_initial_user() {
            error!(%error, "the user of initAuthenticationUser cannot be created");
        }
        Ok(())
    }

    /// Applies the whole log of a slave that a restore has filled. It may wait for the disk.
    pub(crate) fn replay_restored_log(&self) -> Result<(), StandbyError> {
        self.log.deletions.apply(&self.log.store).map_err(ControlReplayError::from)?;
        self.transactions.catch_up().map_err(ControlReplayError::from)?;
        let mut replay = ControlRecordReplayer::default();
        while let Some(replayed) = replay.next(&self.log.store, LogOffset::ZERO)? {
            for (_, _, line) in self.apply(replayed)? {
                self.metadata.audit.write(&line).map_err(TableError::from)?;
            }
        }
        if let Some(driver) = &self.leader_state.timers {
            driver.lock().save_followed().map_err(TableError::from)?;
        }
        Ok(())
    }

    /// Returns the batch's lines of the audit, which it does not write.
    fn apply(&self, replayed: ControlReplayBatch) -> Result<RecordedAuditLines, TableError> {
        let ControlReplayBatch { tables, entries, has_all_offsets, offsets, queue_ends, checks, audit } = replayed;
        // The progress of delay levels and timers refers to these offsets.
        self.log.store.continue_queues(&queue_ends)?;
        for (name, table) in tables {
            self.install(name, &table)?;
        }
        for (name, changed) in entries {
            self.install_entries(name, &changed)?;
        }
        self.metadata.offsets.replay(has_all_offsets, &offsets);
        if !checks.is_empty() {
            let count = |(half, checks, attempts)| (HalfOffset(half), CheckCount { checks, attempts });
            self.transactions.take_counts(&checks.into_iter().map(count).collect::<Vec<_>>())?;
        }
        Ok(audit)
    }

    fn copy_audit(&self, replica: &GroupReplicaState, audit: RecordedAuditLines) -> Result<(), TableError> {
        for (at, writer, line) in audit {
            if at > replica.audited.read() && Some(writer) != replica.member.id() {
                self.metadata.audit.write(&line)?;
                replica.audited.write(at);
            }
        }
        Ok(())
    }

    fn install_entries(&self, name: ReplicatedTableName, entries: &Value) -> Result<(), TableError> {
        let now = self.clock.now();
        match name {
            ReplicatedTableName::Topics => {
                let gone = self.metadata.topics.copy_entries(Deserialize::deserialize(entries)?, now)?;
                gone.iter().for_each(|topic| self.metrics.stats.forget_topic(topic));
            }
            ReplicatedTableName::Groups => {
                let gone = self.metadata.groups.copy_entries(Deserialize::deserialize(entries)?, now)?;
                gone.iter().for_each(|group| self.metrics.stats.forget_group(group));
            }
            other => unreachable!("{other:?} is replayed as a whole"),
        }
        Ok(())
    }

    fn install(&self, name: ReplicatedTableName, table: &Value) -> Result<(), TableError> {
        let now = self.clock.now();
        match name {
            ReplicatedTableName::Users => {
                let users = UserTable::from_json(&body::to_json(table))?;
                self.protect_log(&users);
                self.metadata.users.copy(users)?;
            }
            ReplicatedTableName::Topics => self
                .metadata
                .topics
                .copy(parse_table(table)?, now)?
                .iter()
                .for_each(|gone| self.metrics.stats.forget_topic(gone)),
            ReplicatedTableName::Groups => {
                let gone = self.metadata.groups.copy(parse_table(table)?, now)?;
                gone.iter().for_each(|group| self.metrics.stats.forget_group(group));
            }
            ReplicatedTableName::RequestModes => self.metadata.request_modes.copy(parse_table(table)?)?,
            ReplicatedTableName::Cluster => self.metadata.cluster.copy(parse_table(table)?)?,
            ReplicatedTableName::QueueLocks => self.leader_state.queue_locks.copy(parse_table(table)?),
            ReplicatedTableName::OrderlyPops => self.delivery.pops.orders().copy(parse_table(table)?),
            ReplicatedTableName::Resets => self.metadata.offsets.copy_resets(parse_table(table)?),
            ReplicatedTableName::Settings => self.copy_settings(parse_table(table)?)?,
            ReplicatedTableName::Deliveries => {
                let DelayAndTimerProgress { delays, delays_uncounted_from, timers } = parse_table(table)?;
                self.leader_state.schedule.lock().follow(&delays, delays_uncounted_from);
                let timers = timers.and_then(|(bytes, from)| Some((TimerCheckpoint::read(&bytes)?, from)));
                if let Some((driver, (checkpoint, uncounted_from))) = self.leader_state.timers.as_ref().zip(timers) {
                    driver.lock().follow(checkpoint, uncounted_from)?;
                }
            }
        }
        Ok(())
    }
}

/// Reads a table like its file.
fn parse_table<T: DeserializeOwned>(table: &Value) -> Result<T, TableError> {
    Ok(body::from_json("recorded table", &body::to_json(table))?)
}
