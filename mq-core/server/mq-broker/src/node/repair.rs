//! Repairs a replica's log from the other replicas of its group: when the replica meets damage that it cannot start
//! with, and when an operator asks.

use std::sync::Arc;

use mq_auth::AuthenticationMode;
use mq_net::Connector;
use mq_process::spawn_blocking;
use mq_protocol::ids::LogOffset;
use mq_replica::group::{LogRepairError, Member, ReplicaRepairContribution, StoreIdentity, fetch_damaged};
use mq_store::{Backend, LogRepairSession};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::interruption::LogDamage;
use super::{Node, StoreDirectoryError};
use crate::broker::settings::store_options;
use crate::broker::{RunError, file_backend};
use crate::config::BrokerConfig;

/// Compares the whole log of a stopped replica with its checksums, and fetches the damaged ranges from the other
/// replicas. The list is empty if no range was damaged. It blocks its thread.
pub fn repair_replica(config: &BrokerConfig) -> Result<Vec<ReplicaRepairContribution>, StoreDirectoryError> {
    repair_replica_on(file_backend(config)?, config)
}

/// Like [`repair_replica`], with any backend.
pub fn repair_replica_on(
    backend: Arc<dyn Backend>,
    config: &BrokerConfig,
) -> Result<Vec<ReplicaRepairContribution>, StoreDirectoryError> {
    repair(backend, config, &config.name_servers, LogOffset::ZERO, &CancellationToken::new())
}

fn repair(
    backend: Arc<dyn Backend>,
    config: &BrokerConfig,
    name_servers: &[String],
    from: LogOffset,
    stop: &CancellationToken,
) -> Result<Vec<ReplicaRepairContribution>, StoreDirectoryError> {
    let identity = StoreIdentity::read(&*backend)?.ok_or(StoreDirectoryError::NoReplica)?;
    let log = LogRepairSession::find(backend, &store_options(config), from, || stop.is_cancelled())?
        .ok_or(LogRepairError::Stopped)?;
    let security = &config.security;
    let is_migrating =
        security.authentication == AuthenticationMode::Permissive && !security.tls_mode().connects_with_tls();
    let node_connector =
        security.tls.as_ref().filter(|_| is_migrating).map(|tls| Connector::with_tls(tls.tls_connector()));
    Ok(fetch_damaged(log, &identity, &security.connector(), node_connector.as_ref(), name_servers, stop)?)
}

impl Node {
    /// Repairs the damage that has kept the store from opening, or that has closed it. It succeeds after `shutdown`,
    /// and if it has repaired something, so that the store may open now.
    pub(super) async fn repair_damage(
        &self,
        member: &Arc<Member>,
        damage: LogDamage,
        shutdown: &CancellationToken,
    ) -> Result<(), RunError> {
        let LogDamage { at, description: damage } = damage;
        warn!("{damage}; this replica fetches the damaged ranges from the other replicas");
        let stop = shutdown.child_token();
        let _ends_the_repair = stop.drop_guard_ref();
        let (backend, node, member, until) = (self.backend.clone(), self.handle(), member.clone(), stop.clone());
        let repairing = move || repair(backend, node.config(), &member.name_servers(), at, &until);
        let error = match spawn_blocking(repairing).await.expect("a repair does not panic") {
            Ok(repaired) if repaired.is_empty() => {
                let reason = "no checksum covers the damaged bytes, so a copy of them could not be verified".to_owned();
                return Err(RunError::NotRepaired { damage, reason });
            }
            Ok(_) | Err(StoreDirectoryError::Fetch(LogRepairError::Stopped)) => return Ok(()),
            Err(error) => error,
        };
        let reason = error.to_string();
        match error {
            StoreDirectoryError::Fetch(LogRepairError::Incomplete { repaired, .. }) if !repaired.is_empty() => {
                warn!("the store is opened again after a partial repair: {reason}");
                Ok(())
            }
            StoreDirectoryError::Fetch(LogRepairError::Incomplete { all_responded: true, .. }) => {
                Err(RunError::NotRepaired { damage, reason })
            }
            _ => Err(RunError::RepairFailed { damage, reason }),
        }
    }
}
