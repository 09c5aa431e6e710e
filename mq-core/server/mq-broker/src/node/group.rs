//! Runs a replica of a group through all its roles.
//!
//! A [`Broker`] opens as a slave, and becomes the master in place, which is quick. To step down it is closed, and
//! another one opens the store. So nothing that a master had in memory outlives its epoch. The connections of clients
//! stay open all the time.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use mq_net::Listener;
use mq_process::spawn_blocking;
use mq_protocol::group::ReplicaAddresses;
use mq_protocol::ids::Epoch;
use mq_replica::ReplicationConnectionError;
use mq_replica::group::{Member, MemberOptions};
use mq_store::Backend;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::interruption::{LogDamage, RoleTaskFailure};
use super::tasks::TaskGroup;
use super::{Listeners, Node, close, directory, registration_role, stale_log, wait_for_role_tasks};
use crate::background::archive;
use crate::broker::replica::GroupReplicaState;
use crate::broker::settings::{address_for_slaves, advertised_host, replication_port};
use crate::broker::{Broker, RunError, StartError};
use crate::config::{BrokerConfig, Host, SettingScope, scope_of};
use crate::handle::RequestTarget;

/// How often a slave applies control records, and a replica tests its disk.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// A stopping replica forwards requests until no client has relied on it for at least this long.
const FORWARDING_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for which a stopping replica forwards requests. Apache's clients query routes every 30 s.
const MAX_FORWARDING_TIME: Duration = Duration::from_secs(35);
/// A stopping replica no longer waits for idle clients once no other replica could lead for this long: the whole group
/// stops.
const NO_SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the node's membership in its group, with the directory's identity. An empty directory gets a new one.
pub(super) fn member(config: &BrokerConfig, backend: Arc<dyn Backend>) -> Result<Arc<Member>, StartError> {
    let identity = directory::identity(&*backend, config)?;
    super::permissions::make_log_private(config);
    let host = advertised_host(config);
    let mut values = config.values();
    // The member adds the length that the files of its store really have.
    values.remove("mappedFileSizeCommitLog");
    let with_scope = |scope: SettingScope| -> Vec<String> {
        values.iter().filter(|(key, _)| scope_of(key) == scope).map(|(key, value)| format!("{key}={value}")).collect()
    };
    let options = MemberOptions {
        cluster: config.cluster_name.clone(),
        addresses: ReplicaAddresses { clients: host.with_port(config.listen_port), slaves: address_for_slaves(config) },
        // A replica that is bound to one IP, or has a host name, was given that address on purpose.
        has_dynamic_address: config.bind_address.is_unspecified() && matches!(host, Host::Ip(_)),
        name_servers: config.name_servers.clone(),
        shared_settings: with_scope(SettingScope::Identical),
        reported_settings: with_scope(SettingScope::Retention),
        max_lag: config.replication.max_lag,
        connector: config.security.connector(),
        port: replication_port(config),
    };
    Ok(Member::new(options, backend, identity))
}

impl Node {
    /// Serves until `shutdown`. Then a master hands over, and the replica forwards requests for as long as clients rely on it.
    pub(super) async fn run_in_group(
        &self,
        member: &Arc<Member>,
        listeners: Listeners,
        shutdown: &CancellationToken,
    ) -> Result<(), RunError> {
        let Listeners { clients, slaves, http2 } = listeners;
        let slaves = slaves.ok_or_else(|| std::io::Error::other("a replica needs its port for slaves"))?;
        let ended = CancellationToken::new();
        let _ends_the_heartbeats = ended.drop_guard_ref();
        let (shared, stop) = (member.clone(), ended.clone());
        let heartbeats = spawn_blocking(move || shared.run_heartbeats(&stop));
        // In its own task, it accepts clients also while a change of role blocks this one.
        let (router, stop) = (self.remoting.clone(), ended.clone());
        let accepting =
            AbortOnDropHandle::new(mq_process::spawn(async move { router.run(clients, http2, &stop).await }));
        let outcome = tokio::select! {
            ended = heartbeats => ended.expect("heartbeats do not panic").map_err(RunError::from),
            ended = self.run_brokers(member, &slaves, shutdown) => ended,
        };
        // The ports are free once the task has ended.
        accepting.abort();
        let _ = accepting.await;
        outcome
    }

    /// Opens the store again after each time as the master, and after each repair.
    async fn run_brokers(
        &self,
        member: &Arc<Member>,
        slaves: &Listener,
        shutdown: &CancellationToken,
    ) -> Result<(), RunError> {
        let mut as_master = None;
        let mut stepped_down_at = None;
        while !shutdown.is_cancelled() {
            let ran = match self.open_as_slave(member).await {
                Ok(broker) => self.run_broker(&broker, as_master.take(), slaves, shutdown).await,
                Err(error) => Err(error.into()),
            };
            match ran {
                Ok(registration) => {
                    stepped_down_at = registration.is_some().then(Instant::now).or(stepped_down_at);
                    as_master = registration;
                }
                Err(RoleTaskFailure::Damaged(damage)) => self.repair_damage(member, damage, shutdown).await?,
                Err(RoleTaskFailure::StaleLog) => self.delete_stale_log().await?,
                Err(RoleTaskFailure::Failed(error)) => return Err(error),
            }
        }
        if let Some(registration) = as_master {
            if member.has_successor() {
                sleep(registration_role::FORMER_MASTER_GRACE).await;
            }
            registration.stop().await;
        }
        self.forward_while_needed(member, stepped_down_at).await;
        Ok(())
    }

    /// Waits while clients rely on forwarding, or may still do so. A connected client can have a former master in its route
    /// until it next asks the name servers, however rarely it sends.
    async fn forward_while_needed(&self, member: &Member, stepped_down_at: Option<Instant>) {
        let began = Instant::now();
        let is_within = |since: Option<Instant>, limit| since.is_some_and(|since| since.elapsed() < limit);
        let mut successor_seen_at = None;
        // A client sends nothing while its request waits for the master's slaves.
        let unused_for = FORWARDING_IDLE_TIMEOUT.max(self.handle.config().replication.slave_timeout);
        while began.elapsed() < MAX_FORWARDING_TIME {
            successor_seen_at = member.has_successor().then(Instant::now).or(successor_seen_at);
            let has_other_master = matches!(self.handle.target(), RequestTarget::Master { .. });
            let is_used = self.remoting.unused_for() < unused_for && has_other_master;
            let may_be_used = self.remoting.has_connections()
                && is_within(stepped_down_at, MAX_FORWARDING_TIME)
                && is_within(successor_seen_at, NO_SUCCESSOR_TIMEOUT);
            if !is_used && !may_be_used {
                return;
            }
            sleep(TICK_INTERVAL).await;
        }
    }

    async fn open_as_slave(&self, member: &Arc<Member>) -> Result<Arc<Broker>, Box<StartError>> {
        let mut config = self.handle.config().clone();
        let (member, backend, clock) = (member.clone(), self.backend.clone(), self.clock.clone());
        let opening = mq_process::run_blocking(move || -> Result<Arc<Broker>, Box<StartError>> {
            // A tool may have changed settings since the start.
            let pending = config.apply_live_changes().map_err(|error| StartError::Directory(error.to_string()))?;
            let broker = Broker::open(Some(member), backend, config, clock)?;
            broker.settings.restore_pending(pending).map_err(StartError::from)?;
            Ok(broker)
        });
        opening.await
    }

    /// Runs a broker until it is closed. If it has led, its registration at the name servers is returned and still
    /// runs: routes must not be without a master until its successor has registered. `former` is the registration of
    /// the previous broker.
    async fn run_broker(
        &self,
        broker: &Arc<Broker>,
        former: Option<TaskGroup>,
        slaves: &Listener,
        shutdown: &CancellationToken,
    ) -> Result<Option<TaskGroup>, RoleTaskFailure> {
        let replica = broker.replication.as_replica();
        let registration = TaskGroup::registration(broker, CancellationToken::new());
        let common_tasks = TaskGroup::common(broker);
        self.handle.set_broker(Some(broker.clone()));
        replica.member.store_opened(broker.log.store.clone());
        let acting = async {
            match follow(broker, replica, shutdown).await? {
                Some(epoch) => self.lead(broker, replica, epoch, slaves, shutdown).await,
                None => Ok(()),
            }
        };
        let acted = tokio::select! {
            acted = acting => acted,
            () = broker.log.durability.failed.occurred() => Ok(()),
            never = registration_role::track(&broker.replication, &broker.peers, replica, &self.handle, former) => {
                match never {}
            }
            never = watch_disk(broker) => match never {},
        };
        if let Some(failed) = broker.log.durability.failed.get() {
            return Err(RunError::Store(failed.clone()).into());
        }
        self.handle.set_broker(None);
        broker.log.store.end_appends();
        replica.member.resign(shutdown.is_cancelled());
        common_tasks.stop().await;
        wait_for_role_tasks(&broker.replication).await;
        if shutdown.is_cancelled() {
            // The replica has resigned, so its successor does not wait for this.
            archive::upload_rest(broker).await;
        }
        replica.committed.write(broker.log.store.high_watermark());
        let closed = close(broker.clone()).await;
        let closed = acted.and(closed.map_err(RoleTaskFailure::Failed));
        if broker.replication.leads() {
            return closed.map(|()| Some(registration));
        }
        registration.stop().await;
        closed.map(|()| None)
    }
}

/// Follows the masters. Returns the epoch for which this replica is elected, or `None` after `shutdown`.
async fn follow(
    broker: &Arc<Broker>,
    replica: &GroupReplicaState,
    shutdown: &CancellationToken,
) -> Result<Option<Epoch>, RoleTaskFailure> {
    let following = broker.clone();
    // In a task, it runs on a thread that also polls its socket.
    let stop = shutdown.child_token();
    let _ends_the_task = stop.drop_guard_ref();
    let until = stop.clone();
    let following = broker
        .replication
        .role_tasks
        .spawn(async move { following.replication.as_replica().follower.run(&until).await });
    let ended = tokio::select! {
        ended = following => ended.expect("following does not panic"),
        interruption = apply_records(broker) => return Err(interruption),
    };
    if let Err(ReplicationConnectionError::TooOld { end, .. }) = &ended {
        match shutdown.run_until_cancelled(stale_log::is_archived(broker, Some(*end))).await {
            Some(true) => return Err(RoleTaskFailure::StaleLog),
            Some(false) => {}
            None => return Ok(None),
        }
    }
    let elected = ended.map_err(|error| RunError::Following(error.to_string()))?;
    if let Some(epoch) = elected {
        info!(%epoch, id = %replica.member.id().unwrap_or_default(), "this replica is elected");
    }
    Ok(elected)
}

/// Saves the committed mark, and tells the controller whether the disk has room and the replica may lead.
///
/// The mark is also saved while the log stands still, as a test of the disk. Free space does not show that a disk is
/// broken, or that a full copy-on-write file system rejects writes into reserved files. Slaves test theirs in the same
/// way, so that a master does not hand over to a replica with the same trouble.
async fn watch_disk(broker: &Arc<Broker>) -> Infallible {
    loop {
        let probe = broker.run_blocking(|broker| {
            let replica = broker.replication.as_replica();
            let saved = replica.committed.try_write(broker.log.store.high_watermark());
            if let (Err(error), false) = (&saved, replica.member.is_full()) {
                warn!(%error, "the disk rejects writes, so this replica leads only if no other one can");
            }
            replica.member.set_full(saved.is_err() || !broker.log.store.has_room());
            broker.log.store.set_replicas_full(replica.member.are_too_many_full());
            let lacks_archive = broker.lacks_archive();
            let was_ineligible = replica.member.set_ineligible(lacks_archive);
            if lacks_archive && !was_ineligible {
                warn!("this replica cannot lead, because it lacks the archive of its group; see `mq tier status`");
            }
        });
        probe.await;
        sleep(TICK_INTERVAL).await;
    }
}

/// Applies control records as they are committed. Returns why it cannot go on.
async fn apply_records(broker: &Arc<Broker>) -> RoleTaskFailure {
    let mut applied = None;
    loop {
        let visible = broker.log.store.visible();
        if applied != Some(visible) {
            match broker.run_blocking(|broker| broker.replay_committed(broker.replication.as_replica())).await {
                Ok(()) => applied = Some(visible),
                Err(error) if error.is_fatal() => return RunError::Following(error.to_string()).into(),
                Err(error) => {
                    if let Some(damage) = error.failed_read().and_then(LogDamage::from_read_error) {
                        return RoleTaskFailure::Damaged(damage);
                    }
                    warn!(%error, "the slave's tables are behind those of its master");
                    sleep(10 * TICK_INTERVAL).await;
                }
            }
        }
        sleep(TICK_INTERVAL).await;
    }
}
