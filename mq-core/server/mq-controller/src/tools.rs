//! Serves the controller commands of Apache's mqadmin. It asks any name server for the leader first, and then the
//! leader. Apache's `syncStateSetEpoch` is a group's version here.

use std::time::Duration;

use mq_protocol::body::{
    BrokerMemberGroup, BrokerReplicasInfo, ReplicaIdentity, ReplicasInfo, SyncStateSet, java_epoch, to_json,
};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::group::{GroupCommand, GroupProposal, GroupState, ReplicaGroupReport};
use mq_protocol::header::{CleanBrokerData, ControllerMetadata, ElectMaster, GetReplicaInfo, MasterOfGroup};
use mq_protocol::ids::ReplicaId;
use mq_protocol::java_properties;
use tokio::time::{Instant, timeout_at};

use crate::controller::Controller;
use crate::error::ControllerError;

/// mqadmin waits for 3 s, and should read why it has to wait longer.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(2_500);

type MqadminCommandResult = Result<Command, ControllerError>;

pub(crate) fn metadata(controller: &Controller, command: &Command) -> MqadminCommandResult {
    let node = &controller.node;
    let leader = node.leader().ok_or(ControllerError::NoLeader)?;
    let peers: Vec<String> = node.voters().iter().map(|(id, address)| format!("{id}:{address}")).collect();
    Ok(command.response(response::SUCCESS).with_header(&ControllerMetadata {
        group: "checkback".into(),
        controller_leader_id: leader.id.to_string().into(),
        controller_leader_address: leader.address.into(),
        is_leader: leader.id == node.id(),
        peers: peers.join(";").into(),
    }))
}

pub(crate) fn settings(controller: &Controller, command: &Command) -> Command {
    let config = &controller.config;
    let settings = [
        ("controllerPeers", config.peers.join(";")),
        ("controllerSelfId", controller.node.id().to_string()),
        ("controllerStorePath", config.directory.display().to_string()),
        ("controllerType", "openraft".to_owned()),
        ("enableElectUncleanMaster", false.to_string()),
        ("peerTimeoutMillis", config.peer_timeout.as_millis().to_string()),
        ("replicaSilenceMillis", config.heartbeat_timeout.as_millis().to_string()),
    ];
    command.response(response::SUCCESS).with_body(java_properties::print(settings))
}

/// Leaves out brokers that are not replica groups, because mqadmin asks for all brokers of a cluster.
pub(crate) async fn in_sync_sets(controller: &Controller, command: &Command) -> MqadminCommandResult {
    let names: Vec<String> = serde_json::from_slice(&command.body)?;
    let groups = controller.groups().await?;
    let requested = groups.iter().filter(|(name, _)| names.contains(name));
    let replicas_info_table = requested.map(|(name, report)| (name.clone(), replicas_info(name, report))).collect();
    Ok(command.response(response::SUCCESS).with_body(to_json(&BrokerReplicasInfo { replicas_info_table })))
}

fn replicas_info(name: &str, report: &ReplicaGroupReport) -> ReplicasInfo {
    let state = &report.state;
    let replicas = |are_in_sync: bool| {
        let wanted = state.replicas.iter().filter(|(id, _)| state.in_sync.contains(id) == are_in_sync);
        let identities = wanted.map(|(id, replica)| ReplicaIdentity {
            broker_name: name.to_owned(),
            broker_id: id.0,
            broker_address: replica.addresses.clients.clone(),
            alive: report.alive.contains(id),
        });
        identities.collect()
    };
    let master = master_of(state);
    ReplicasInfo {
        master_broker_id: master.master_broker_id,
        master_address: master.master_address.map(|address| address.to_string()),
        master_epoch: master.master_epoch,
        sync_state_set_epoch: master.sync_state_set_epoch,
        in_sync_replicas: replicas(true),
        not_in_sync_replicas: replicas(false),
    }
}

fn master_of(state: &GroupState) -> MasterOfGroup {
    let master = state.master.and_then(|id| state.replicas.get(&id));
    MasterOfGroup {
        master_broker_id: state.master.map(|id| id.0),
        master_address: master.map(|replica| replica.addresses.clients.as_str().into()),
        master_epoch: java_epoch(state.epoch.0),
        sync_state_set_epoch: java_epoch(state.version.0),
    }
}

/// Finds a group. If the tool has named a cluster, the group has to belong to it.
async fn find(
    controller: &Controller,
    name: &str,
    cluster: Option<&str>,
) -> Result<ReplicaGroupReport, ControllerError> {
    let report = controller.groups().await?.remove(name).ok_or_else(|| ControllerError::NoGroup(name.to_owned()))?;
    match cluster.filter(|cluster| !cluster.is_empty() && *cluster != report.cluster) {
        Some(cluster) => Err(ControllerError::NoGroup(format!("{name} in the cluster {cluster}"))),
        None => Ok(report),
    }
}

pub(crate) async fn replica_info(controller: &Controller, command: &Command) -> MqadminCommandResult {
    let GetReplicaInfo { broker_name } = command.header()?;
    let state = find(controller, &broker_name, None).await?.state;
    let master = master_of(&state);
    let sync_state_set = state.in_sync.iter().map(|id| id.0).collect();
    let body = to_json(&SyncStateSet { sync_state_set, sync_state_set_epoch: master.sync_state_set_epoch });
    Ok(command.response(response::SUCCESS).with_header(&master).with_body(body))
}

/// Asks the master to hand over, and waits until the controller has elected the successor.
pub(crate) async fn elect_master(controller: &Controller, command: &Command) -> MqadminCommandResult {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    let ElectMaster { cluster_name, broker_name, broker_id } = command.header()?;
    let to = ReplicaId(broker_id);
    let ReplicaGroupReport { cluster, mut state, alive } = find(controller, &broker_name, Some(&cluster_name)).await?;
    if state.in_sync.contains(&to) && !alive.contains(&to) {
        return Err(ControllerError::NotElected(format!("replica {to} is not alive; start it first")));
    }
    if state.master != Some(to) {
        let handed_over = timeout_at(deadline, hand_over(controller, &broker_name, to)).await;
        state = handed_over.unwrap_or(Err(ControllerError::StillHandingOver(to)))?;
    }
    let broker_addrs = state.replicas.iter().map(|(id, replica)| (id.0, replica.addresses.clients.clone())).collect();
    let members = BrokerMemberGroup { cluster, broker_name: broker_name.into(), broker_addrs };
    Ok(command.response(response::SUCCESS).with_header(&master_of(&state)).with_body(to_json(&members)))
}

async fn hand_over(controller: &Controller, name: &str, to: ReplicaId) -> Result<GroupState, ControllerError> {
    let transfer = GroupProposal { group: name.to_owned(), command: GroupCommand::Transfer { to: Some(to) } };
    if let Some(reason) = controller.decide(transfer).await?.rejection {
        return Err(ControllerError::NotElected(reason));
    }
    let mut groups = controller.node.groups.clone();
    let ended = groups.wait_for(|state| state.group(name).is_none_or(|group| group.successor != Some(to))).await;
    let elected = ended.ok().and_then(|state| state.group(name).cloned()).filter(|group| group.master == Some(to));
    elected
        .ok_or_else(|| ControllerError::NotElected(format!("the hand-over to replica {to} was cancelled; try again")))
}

/// Forgets dead replicas one after the other, and stops at the first rejection. `cleanLivingBroker` changes nothing.
pub(crate) async fn forget(controller: &Controller, command: &Command) -> MqadminCommandResult {
    let CleanBrokerData { cluster_name, broker_name, ids } = command.header()?;
    find(controller, &broker_name, cluster_name.as_deref()).await?;
    let ids: Result<Vec<ReplicaId>, _> = ids.unwrap_or_default().split(';').map(|id| id.trim().parse()).collect();
    let unnamed = "name the replicas by their ids, such as -b '2;3'; the controller never forgets a whole group";
    for id in ids.map_err(|_| ControllerError::NotForgotten(unnamed.to_owned()))? {
        let forget = GroupProposal { group: broker_name.to_string(), command: GroupCommand::Forget { id } };
        if let Some(reason) = controller.decide(forget).await?.rejection {
            return Err(ControllerError::NotForgotten(reason));
        }
    }
    Ok(command.response(response::SUCCESS))
}
