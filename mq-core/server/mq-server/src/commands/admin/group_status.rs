//! The part of `mq admin cluster status` about replica groups. It joins what the controller has decided with what each replica
//! reports, and shows the replicas even without a controller. They respond at different times, so it joins only data of the
//! newest epoch.

use std::collections::{BTreeMap, BTreeSet};

use mq_admin::{Admin, verify_replica_status};
use mq_client::ClientError;
use mq_protocol::group::{ReplicaGroupReport, ReplicaGroupReports, ReplicaRole, ReplicaStatus};
use mq_protocol::ids::{Epoch, ReplicaId};
use serde_json::Value;

/// The columns that only replica groups have. They follow those of master and slaves.
pub(super) const COLUMNS: [&str; 4] = ["epoch", "log epoch", "min", "controller"];

/// The state of one replica group, as reported by the controller and the reachable replicas.
#[derive(Default)]
pub(super) struct ReplicaGroupStatus {
    /// `None`: the controller has no leader, or does not know the group.
    report: Option<ReplicaGroupReport>,
    members: Vec<ReplicaStatusResult>,
}

struct ReplicaStatusResult {
    id: Option<ReplicaId>,
    address: String,
    status: Result<ReplicaStatus, ClientError>,
}

/// Queries the replicas of the controller's groups, and those at the `other` addresses. Returns the groups by broker name, and the
/// errors of other addresses.
pub(super) async fn gather(
    admin: &Admin,
    reports: ReplicaGroupReports,
    mut other: BTreeSet<String>,
) -> (BTreeMap<String, ReplicaGroupStatus>, BTreeMap<String, ClientError>) {
    let replicas = reports.values().flat_map(|report| report.state.replicas.values());
    other.extend(replicas.map(|replica| replica.addresses.clients.clone()));
    let addresses: Vec<String> = other.into_iter().collect();
    let statuses = admin.replica_statuses(&addresses).await;
    join(reports, addresses.into_iter().zip(statuses).collect())
}

/// Gives each replica of the controller its own response. Any other response gets a row of its own. `responses` has
/// the address of every replica.
fn join(
    reports: ReplicaGroupReports,
    responses: BTreeMap<String, Result<ReplicaStatus, ClientError>>,
) -> (BTreeMap<String, ReplicaGroupStatus>, BTreeMap<String, ClientError>) {
    let mut groups: BTreeMap<String, ReplicaGroupStatus> = BTreeMap::new();
    let mut shown = BTreeSet::new();
    for (name, report) in reports {
        let mut members = Vec::new();
        for (id, replica) in &report.state.replicas {
            let address = replica.addresses.clients.clone();
            let response = &responses[&address];
            let status = response.clone().and_then(|status| verify_replica_status(replica, status));
            if status.is_ok() || response.is_err() {
                shown.insert(address.clone());
            }
            members.push(ReplicaStatusResult { id: Some(*id), address, status });
        }
        groups.insert(name, ReplicaGroupStatus { report: Some(report), members });
    }
    let mut errors = BTreeMap::new();
    for (address, response) in responses.into_iter().filter(|(address, _)| !shown.contains(address)) {
        match response {
            Ok(status) => {
                let members = &mut groups.entry(status.group.clone()).or_default().members;
                members.push(ReplicaStatusResult { id: status.id, address, status: Ok(status) });
            }
            Err(error) => {
                errors.insert(address, error);
            }
        }
    }
    groups.values_mut().for_each(|group| group.members.sort_by_key(|member| member.id));
    (groups, errors)
}

impl ReplicaGroupStatus {
    /// Returns a row for each replica. `controller` is the address of the controller's leader.
    pub(super) fn rows(&self, name: &str, controller: Option<&str>) -> Vec<Vec<Value>> {
        let master = self.master();
        let row = |member: &ReplicaStatusResult| {
            let status = member.status.as_ref().ok();
            let number = |pick: fn(&ReplicaStatus) -> u64| Value::from(status.map(pick));
            let slave = status.filter(|status| !is_leader(status));
            let progress = master.zip(member.id).and_then(|(master, id)| master.slaves.get(&id));
            let replicated = progress.map(|progress| progress.acknowledged).or(slave.map(|slave| slave.durable));
            vec![
                name.into(),
                member.id.map(|id| id.0).into(),
                member.address.as_str().into(),
                status.map(|status| role(status, self.epoch())).into(),
                self.sync_state(member).into(),
                number(|status| status.end.0),
                number(|status| status.durable.0),
                number(|status| status.committed.0),
                master.zip(replicated).map(|(master, replicated)| master.end.0.saturating_sub(replicated.0)).into(),
                progress.map(|progress| progress.lag_ms).into(),
                status.map(|status| status.release.as_str()).into(),
                number(|status| status.epoch.0),
                number(|status| status.epochs.last().map_or(0, |last| last.epoch.0)),
                self.report.as_ref().map(|report| report.state.min).into(),
                controller.into(),
            ]
        };
        self.members.iter().map(row).collect()
    }

    fn statuses(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.members.iter().filter_map(|member| member.status.as_ref().ok())
    }

    /// Returns the newest epoch that the controller or a replica has reported.
    fn epoch(&self) -> Epoch {
        let decided = self.report.as_ref().map(|report| report.state.epoch);
        self.statuses().map(|status| status.epoch).chain(decided).max().unwrap_or_default()
    }

    /// Returns the controller's report, unless a replica has seen a later election.
    fn current_report(&self) -> Option<&ReplicaGroupReport> {
        self.report.as_ref().filter(|report| report.state.epoch == self.epoch())
    }

    /// Returns the replica that reports itself as the leader of the newest epoch.
    fn master(&self) -> Option<&ReplicaStatus> {
        self.statuses().find(|status| is_leader(status) && status.epoch == self.epoch())
    }

    /// Says whether a replica is in the in-sync set, or why not.
    fn sync_state(&self, member: &ReplicaStatusResult) -> &'static str {
        let Some((report, id)) = self.current_report().zip(member.id) else { return "unknown" };
        let is_connected = self.master().is_some_and(|master| master.slaves.contains_key(&id));
        match (report.state.in_sync.contains(&id), member.status.is_ok()) {
            (true, true) => "in sync",
            (true, false) => "in sync, no response",
            (false, false) => "no response",
            (false, true) if is_connected => "catching up",
            (false, true) => "not connected",
        }
    }

    /// Returns a summary of the group, and what is wrong with it.
    pub(super) fn remarks(&self, name: &str, has_controller: bool) -> Vec<String> {
        let mut remarks = match &self.report {
            Some(report) if self.current_report().is_some() => summary(name, report),
            Some(_) => {
                vec![format!("{name} has moved on to epoch {} since the controller responded: try again", self.epoch())]
            }
            None if has_controller => vec![format!(
                "the controller does not know {name}, so no replica can take over. If the replicas are empty, run \
                 `mq admin cluster bootstrap`. Otherwise run `mq cluster init` on the replica with the highest log epoch and \
                 end (docs/operate/repairs.md#most-name-servers-have-lost-their-disks)"
            )],
            None => Vec::new(),
        };
        for ReplicaStatusResult { id, address, status } in &self.members {
            let problem = status.as_ref().map_or_else(|error| Some(error.to_string()), |status| status.problem.clone());
            let replica = id.map_or_else(|| address.clone(), |id| id.to_string());
            remarks.extend(problem.map(|problem| format!("{name} {replica}: {problem}")));
        }
        remarks
    }
}

fn summary(name: &str, ReplicaGroupReport { state, alive, .. }: &ReplicaGroupReport) -> Vec<String> {
    let in_sync = join_ids(&state.in_sync);
    let master = state.master.map_or_else(|| "no master".to_owned(), |id| format!("master {id}"));
    let complete = state.in_sync.intersection(alive).count();
    let warning = match complete {
        0 => Some(format!(
            "no in-sync replica of {name} is running, so it accepts no messages: start one. If their disks are lost, see \
             `mq admin cluster accept-loss`"
        )),
        _ if complete < state.min => Some(format!(
            "{name} accepts no messages until {} replicas run and are in sync: start another, or see `mq admin cluster set min`",
            state.min
        )),
        1 => Some(format!("new messages of {name} have one copy")),
        _ => None,
    };
    let line = format!("{name}: epoch {}, {master}, in sync {in_sync}, min {}", state.epoch, state.min);
    [line].into_iter().chain(warning).collect()
}

fn is_leader(status: &ReplicaStatus) -> bool {
    matches!(status.role, ReplicaRole::Master | ReplicaRole::Elected)
}

fn role(status: &ReplicaStatus, newest: Epoch) -> &'static str {
    match status.role {
        _ if is_leader(status) && status.epoch < newest => "DEPOSED",
        ReplicaRole::Waiting => "WAITING",
        ReplicaRole::Slave => "SLAVE",
        ReplicaRole::Elected => "ELECTED",
        ReplicaRole::Master => "MASTER",
    }
}

/// Writes ids as `1, 2, 3`.
pub(super) fn join_ids<'i>(ids: impl IntoIterator<Item = &'i ReplicaId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(ToString::to_string).collect();
    if ids.is_empty() { "none".into() } else { ids.join(", ") }
}

#[cfg(test)]
mod tests {
    use mq_protocol::group::{GroupState, Replica, ReplicaAddresses};
    use mq_protocol::ids::DirectoryToken;

    use super::*;

    /// The controller has replicas 1 and 2 in sync, and names 1 the master of its epoch.
    fn group(decided: u64, reported: [(ReplicaRole, u64); 2]) -> ReplicaGroupStatus {
        let ids = [1, 2].map(ReplicaId);
        let state =
            GroupState { epoch: Epoch(decided), master: Some(ids[0]), in_sync: ids.into(), ..Default::default() };
        let member = |(id, (role, epoch))| {
            let status = ReplicaStatus { role, epoch: Epoch(epoch), ..ReplicaStatus::default() };
            ReplicaStatusResult { id: Some(id), address: String::new(), status: Ok(status) }
        };
        let report = ReplicaGroupReport { state, alive: ids.into(), ..ReplicaGroupReport::default() };
        ReplicaGroupStatus { report: Some(report), members: ids.into_iter().zip(reported).map(member).collect() }
    }

    #[test]
    fn response_from_a_reused_address_does_not_count_for_the_former_replica() {
        let addresses = ReplicaAddresses { clients: "host:1".into(), slaves: String::new() };
        let stopped = Replica { token: DirectoryToken(1), addresses, ..Replica::default() };
        let state = GroupState { replicas: [(ReplicaId(1), stopped)].into(), ..GroupState::default() };
        let report = ReplicaGroupReport { state, ..ReplicaGroupReport::default() };
        let status = ReplicaStatus { group: "a".into(), token: DirectoryToken(2), ..ReplicaStatus::default() };
        let (groups, _) = join([("a".to_owned(), report)].into(), [("host:1".to_owned(), Ok(status))].into());
        let members: Vec<_> = groups["a"].members.iter().map(|member| (member.id, member.status.is_ok())).collect();
        assert_eq!(members, [(None, true), (Some(ReplicaId(1)), false)]);
    }

    #[test]
    fn rows_and_remarks_join_only_what_belongs_to_the_newest_epoch() {
        use ReplicaRole::{Master, Slave, Waiting};
        for (decided, reported, rows, remark) in [
            (4, [(Master, 4), (Slave, 4)], ["MASTER, in sync, null", "SLAVE, in sync, 0"], "a: epoch 4, master 1"),
            (4, [(Waiting, 3), (Master, 3)], ["WAITING, in sync, null", "DEPOSED, in sync, null"], "a: epoch 4"),
            (
                4,
                [(Master, 4), (Master, 5)],
                ["DEPOSED, unknown, null", "MASTER, unknown, null"],
                "a has moved on to epoch 5",
            ),
        ] {
            let group = group(decided, reported);
            let role_state_and_lag = |row: &Vec<Value>| format!("{}, {}, {}", row[3], row[4], row[8]).replace('"', "");
            assert_eq!(group.rows("a", None).iter().map(role_state_and_lag).collect::<Vec<_>>(), rows);
            let remarks = group.remarks("a", true);
            assert!(remarks.len() == 1 && remarks[0].starts_with(remark), "{remarks:?}");
        }
    }
}
