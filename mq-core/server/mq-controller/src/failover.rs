//! The decisions of the controller's leader that depend on who lives: whom it elects, and which commands it holds back.
//! They are pure, and `failover_cases.txt` has their cases. A wrong one costs time but no message, because `state.rs`
//! elects from the in-sync set only.

use std::cmp::Reverse;
use std::time::Duration;

use mq_protocol::group::{GroupCommand, GroupState};
use mq_protocol::ids::ReplicaId;

use crate::liveness::{GroupLiveness, Liveness, STARTUP_TIMEOUT};

/// How long a master has to hand over to its successor by itself.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A replica that has been up for this long did not start together with the one that registers.
pub const MIN_STABLE_UPTIME: Duration = Duration::from_secs(10);

/// Returns the command that the leader proposes for this group now.
#[must_use]
pub fn next_command(group: &GroupState, observed: &GroupLiveness) -> Option<GroupCommand> {
    let elect = |to, gone| GroupCommand::Elect { version: group.version, to, gone };
    let best = best_candidate(group, observed);
    let election = match group.master {
        Some(master) if matches!(observed.liveness(master), Liveness::Dead | Liveness::Starting) => {
            best.map(|to| elect(to, Some(master)))
        }
        Some(_) => None,
        None => best.filter(|to| group.successor == Some(*to) || !waits(group, observed)).map(|to| elect(to, None)),
    };
    election.or_else(|| {
        let overdue = group.successor.filter(|_| observed.successor_for >= HANDOVER_TIMEOUT)?;
        Some(if observed.is_candidate(overdue) { elect(overdue, None) } else { GroupCommand::Transfer { to: None } })
    })
}

/// Prefers the successor, then a disk with room, then anyone but the last master, then the longest log, then the lowest
/// id.
fn best_candidate(group: &GroupState, observed: &GroupLiveness) -> Option<ReplicaId> {
    group.in_sync.iter().copied().filter(|id| observed.is_candidate(*id)).max_by_key(|id| {
        let end = observed.health(*id).map(|health| health.end);
        (group.successor == Some(*id), observed.has_room(*id), observed.last_master != Some(*id), end, Reverse(*id))
    })
}

/// Returns true if a replica of the set may soon be a better candidate.
fn waits(group: &GroupState, observed: &GroupLiveness) -> bool {
    let mut others = group.in_sync.iter().filter(|id| observed.last_master != Some(**id));
    observed.vacant_for < STARTUP_TIMEOUT
        && others.any(|id| !observed.is_candidate(*id) && observed.liveness(*id) != Liveness::Dead)
}

/// Returns true if an election may be due before the next regular check.
#[must_use]
pub fn is_urgent(group: &GroupState, observed: &GroupLiveness) -> bool {
    match group.master {
        Some(master) => observed.health(master).is_some_and(|health| health.is_suspect),
        None => observed.vacant_for < STARTUP_TIMEOUT,
    }
}

/// Returns the command as the leader proposes it, or the reason why the leader rejects it.
pub fn validate(
    mut command: GroupCommand,
    group: &GroupState,
    observed: &GroupLiveness,
) -> Result<GroupCommand, String> {
    let may_live = |id: &ReplicaId| observed.liveness(*id) != Liveness::Dead;
    match &mut command {
        GroupCommand::Register(register) => {
            let own = group.replica_with(register.token).map(|(id, _)| id);
            let others = group.in_sync.iter().filter(|id| Some(**id) != own);
            let mut others = others.filter_map(|id| observed.health(*id));
            register.leaves &= others.any(|health| health.up_for >= MIN_STABLE_UPTIME && !health.is_suspect);
        }
        GroupCommand::Forget { id } if may_live(id) => {
            return Err(format!("replica {id} is alive, or was so a moment ago; stop it first"));
        }
        GroupCommand::AcceptLoss { to, .. } => {
            if let Some(id) = group.in_sync.iter().find(|id| may_live(id)) {
                return Err(format!(
                    "replica {id} of the in-sync set is alive, or was so a moment ago, and has every acknowledged \
                     message; let it lead, or stop it first"
                ));
            }
            if group.replicas.contains_key(to) && observed.health(*to).is_none() {
                return Err(format!("replica {to} is not alive, so it could not lead; start it first"));
            }
        }
        GroupCommand::Delete { .. } => {
            if let Some(id) = group.replicas.keys().find(|id| may_live(id)) {
                return Err(format!("replica {id} is alive, or was so a moment ago; stop all replicas first"));
            }
        }
        _ => {}
    }
    Ok(command)
}
