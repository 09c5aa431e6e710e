//! One epoch of a replica as the master: it commits the log that it has, serves clients, and steps down in order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mq_net::Listener;
use mq_protocol::ids::Epoch;
use mq_replica::group::{Leader, Member, StepDownReason};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::group::TICK_INTERVAL;
use super::interruption::{LogDamage, RoleTaskFailure};
use super::tasks::TaskGroup;
use super::{Node, wait_committed};
use crate::background::{cluster, recording};
use crate::broker::replica::GroupReplicaState;
use crate::broker::standby::StandbyError;
use crate::broker::{Broker, RunError};
use crate::service::catalog;

/// A master hands over once its disk has been full for this many ticks, while another replica had room.
const FULL_DISK_TICKS: u32 = 10;

/// An elected replica resigns if it needs longer than so many times `haMaxTimeSlaveNotCatchup` to write its epoch to
/// disk.
const OPEN_TIMEOUT_LAGS: u32 = 2;
/// The limit for taking over is long, because the next replica would have to read as much of the log.
const TAKEOVER_TIMEOUT_LAGS: u32 = 60;

/// Why a master stops leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ResignReason {
    #[error(transparent)]
    Group(StepDownReason),
    #[error("the process stops")]
    Shutdown,
    #[error("its disk is full or rejects writes, and another replica has room")]
    DiskFull,
}

impl ResignReason {
    /// Returns true if the master can still commit what it has begun.
    fn is_orderly(self) -> bool {
        !matches!(self, Self::Group(StepDownReason::Deposed | StepDownReason::Stalled))
    }
}

impl Node {
    /// Leads this epoch until the master has stepped down.
    pub(super) async fn lead(
        &self,
        broker: &Arc<Broker>,
        replica: &GroupReplicaState,
        epoch: Epoch,
        slaves: &Listener,
        shutdown: &CancellationToken,
    ) -> Result<(), RoleTaskFailure> {
        let protecting = broker.run_blocking(|broker| broker.protect_copied_log(broker.replication.as_replica()));
        let protected = self.resign_after(&replica.member, TAKEOVER_TIMEOUT_LAGS, protecting).await;
        protected.map_err(|error| takeover_failure(&error))?;
        let member = replica.member.clone();
        let opening = broker.run_blocking(move |broker| {
            let replica = broker.replication.as_replica();
            Leader::open(member, broker.log.store.clone(), epoch, || broker.record_epoch_start(replica, epoch))
        });
        let leader = match self.resign_after(&replica.member, OPEN_TIMEOUT_LAGS, opening).await {
            Ok(Some(leader)) => replica.leader.get_or_init(|| leader),
            Ok(None) => return Ok(()),
            Err(error) => {
                warn!(%error, %epoch, "this replica cannot begin its epoch, and resigns");
                sleep(10 * TICK_INTERVAL).await;
                return Ok(());
            }
        };
        tokio::select! {
            () = leader.run(slaves) => Ok(()),
            ended = self.serve_epoch(broker, &replica.member, leader, shutdown) => ended,
        }
    }

    async fn serve_epoch(
        &self,
        broker: &Arc<Broker>,
        member: &Member,
        leader: &Leader,
        shutdown: &CancellationToken,
    ) -> Result<(), RoleTaskFailure> {
        let reason = reason_to_step_down(member, leader, shutdown);
        tokio::pin!(reason);
        tokio::select! {
            () = wait_committed(&broker.log) => {}
            reason = &mut reason => {
                warn!("the elected replica steps down before it has led: {reason}");
                return Ok(());
            }
        }
        let taking_over = broker.run_blocking(|broker| broker.take_over(broker.replication.as_replica()));
        let taken_over = self.resign_after(member, TAKEOVER_TIMEOUT_LAGS, taking_over).await;
        taken_over.map_err(|error| takeover_failure(&error))?;
        cluster::read_records_at_start(broker).await;
        let awaits_catalog = &broker.replication.as_replica().awaits_catalog;
        if awaits_catalog.load(Ordering::Acquire) {
            tokio::select! {
                () = Box::pin(catalog::catch_up_before_serving(broker)) => awaits_catalog.store(false, Ordering::Release),
                reason = &mut reason => {
                    warn!("the elected replica steps down before it has applied the catalog: {reason}");
                    return Ok(());
                }
            }
        }
        let tasks = TaskGroup::leader(broker);
        self.handle.issue_permits(CancellationToken::new());
        info!(epoch = %leader.epoch(), "this replica is the master");
        let reason = reason.await;
        warn!(epoch = %leader.epoch(), "the master steps down: {reason}");
        let permit_holders = self.handle.revoke_permits();
        // On a disk that hangs the tasks do not end, and the replica has to resign nevertheless.
        let tasks_ended = broker.replication.role_tasks.spawn(tasks.stop());
        if reason.is_orderly() {
            let finishing = async {
                let _ = tasks_ended.await;
                permit_holders.wait().await;
                recording::finish(broker).await;
                wait_committed(&broker.log).await;
            };
            tokio::select! {
                _ = timeout(broker.settings.config.replication.slave_timeout, finishing) => {}
                () = leader.is_deposed() => {}
            }
        }
        // Sessions that still wait tell their clients that the outcome is in doubt.
        broker.log.store.end_appends();
        broker.log.durability.high_watermark.send_modify(|_| ());
        Ok(())
    }

    /// Waits for work on the disk. If it takes longer than so many times `haMaxTimeSlaveNotCatchup`, another replica
    /// may lead.
    async fn resign_after<T>(&self, member: &Member, lags: u32, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        loop {
            match timeout(lags * self.handle.config().replication.max_lag, &mut work).await {
                Ok(done) => return done,
                Err(_) if member.has_successor() => break,
                Err(_) => {}
            }
        }
        warn!("the elected replica resigns, because its disk takes too long");
        member.resign(false);
        work.await
    }
}

fn takeover_failure(error: &StandbyError) -> RoleTaskFailure {
    match error.failed_read().and_then(LogDamage::from_read_error) {
        Some(damage) => RoleTaskFailure::Damaged(damage),
        None => RunError::TakingOver(error.to_string()).into(),
    }
}

async fn reason_to_step_down(member: &Member, leader: &Leader, shutdown: &CancellationToken) -> ResignReason {
    let disk_full = full_for_long(|| member.is_full() && member.has_successor());
    tokio::select! {
        reason = leader.must_step_down() => ResignReason::Group(reason),
        () = shutdown.cancelled() => ResignReason::Shutdown,
        () = disk_full => ResignReason::DiskFull,
    }
}

/// Completes once [`FULL_DISK_TICKS`] samples in a row are true. Equal disks fill together, and the state of a slave's
/// disk takes a few heartbeats to arrive. So one sample is not enough.
async fn full_for_long(mut is_only_this_disk_full: impl FnMut() -> bool) {
    let mut full_ticks = 0;
    while full_ticks < FULL_DISK_TICKS {
        sleep(TICK_INTERVAL).await;
        full_ticks = if is_only_this_disk_full() { full_ticks + 1 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn full_disk_causes_a_handover_only_after_ten_samples_in_a_row() {
        let mut samples = 0;
        full_for_long(|| {
            samples += 1;
            samples != 3
        })
        .await;
        assert_eq!(samples, 13);
    }
}
