//! Decides under which broker id a replica registers at the name servers: 0 while it leads, and its own id otherwise.

use std::convert::Infallible;
use std::time::Duration;

use mq_protocol::body::MASTER_ID;
use tokio::time::timeout;

use super::tasks::TaskGroup;
use crate::broker::replica::GroupReplicaState;
use crate::broker::{PeerRegistries, ReplicationState};
use crate::handle::NodeHandle;
use crate::peers::name_servers::RegistrationRole;

/// How long a former master stays registered as one. Its successor replaces it well within this time, and until then it
/// forwards requests.
pub(super) const FORMER_MASTER_GRACE: Duration = Duration::from_secs(2);

/// Keeps the broker's [`RegistrationRole`] up to date. It begins when the `former` registration of this address has
/// ended.
pub(super) async fn track(
    replication: &ReplicationState,
    peers: &PeerRegistries,
    replica: &GroupReplicaState,
    node: &NodeHandle,
    former: Option<TaskGroup>,
) -> Infallible {
    let mut role = node.watch_role();
    if let Some(former) = former {
        let _ = timeout(FORMER_MASTER_GRACE, node.acquire()).await;
        former.stop().await;
    }
    loop {
        let registration_role = match replica.leader.get() {
            Some(leader) if replication.is_serving_master() => {
                Some(RegistrationRole { broker_id: MASTER_ID, epoch: Some(leader.epoch()) })
            }
            _ => replica.member.id().map(|id| RegistrationRole { broker_id: id.0, epoch: None }),
        };
        peers.name_servers.registrations.set_role(registration_role);
        role.changed().await;
    }
}
