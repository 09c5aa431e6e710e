//! A replica group: the controller names the master, and the log follows the master.
//!
//! [`Membership`], [`SyncStateTracker`] and [`EpochTable`] decide, and do no IO. A [`Member`] sends heartbeats to the
//! controller. Its store is kept by a [`Follower`] until the replica is elected, and by a [`Leader`] from then on.

mod controller;
mod epochs;
mod follower;
mod identity;
mod leader;
mod leader_hints;
mod member;
mod membership;
mod repair;
mod sender;
mod sync_set;
mod wire;

pub use epochs::{EpochTable, common_point};
pub use follower::Follower;
pub use identity::StoreIdentity;
pub use leader::{Leader, StepDownReason};
pub use member::{Member, MemberOptions};
pub use membership::{Membership, Registration, Role};
pub use repair::{LogRepairError, ReplicaRepairContribution, fetch_damaged};
pub use sync_set::{LeadershipCheckNumber, MasterLogOffsets, SlaveConnectionId, SyncStateTracker};

/// Returns what master and slave compare in their handshake. A store keeps the length of its files whatever the
/// settings say.
fn settings(member: &Member, store: &mq_store::Store) -> Vec<String> {
    let segments = format!("mappedFileSizeCommitLog={}", store.segment_bytes());
    member.options.shared_settings.iter().cloned().chain([segments]).collect()
}
