//! Replica groups as their controller has them, and operators' commands to it. The controller runs inside the name
//! servers, and only its leader responds.

use std::time::Duration;

use mq_client::{CallError, ClientError};
use mq_protocol::ByteString;
use mq_protocol::body::{self, MASTER_ID};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{
    ControllerMemberChange, ControllerMembers, GroupCommand, GroupProposal, GroupState, ProposalResult,
    ReplicaGroupReport, ReplicaGroupReports, ReplicaRole,
};
use mq_protocol::ids::ReplicaId;
use mq_protocol::rejections::NOT_LEADER_REMARK;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::{Admin, from_json};

/// Pause before a query is repeated whose result is about to change.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a command is sent if the controller's leader changes or its response is lost each time.
const MAX_COMMAND_ATTEMPTS: u32 = 3;

/// What the controller's leader knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerStatus {
    /// The name server that leads.
    pub leader: ByteString,
    pub groups: ReplicaGroupReports,
}

impl ControllerStatus {
    /// Returns the group with this broker name. Without a name it returns the only group.
    pub fn group(&self, wanted: Option<&str>) -> Result<(&str, &ReplicaGroupReport), ClientError> {
        let mut found = self.groups.iter().filter(|(name, _)| wanted.is_none_or(|wanted| *name == wanted));
        if let (Some((name, group)), None) = (found.next(), found.next()) {
            return Ok((name, group));
        }
        let names = self.groups.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        Err(ClientError::Invalid(match wanted {
            _ if self.groups.is_empty() => {
                "the controller has no replica group; `mq admin cluster bootstrap` creates one".into()
            }
            Some(wanted) => format!("there is no replica group {wanted}; there are {names}"),
            None => format!("there are several replica groups; name one of {names}"),
        }))
    }
}

impl Admin {
    /// Finds the controller's leader, and waits for it during an election. All name servers are asked at once, so that
    /// a silent one costs no time. `None`: the name servers have no controller.
    pub async fn find_controller(&self) -> Result<Option<ControllerStatus>, ClientError> {
        let mut queries = JoinSet::new();
        for address in self.0.name_servers() {
            queries.spawn(self.clone().groups_at(address.clone()));
        }
        let mut errors = Vec::new();
        while let Some(response) = queries.join_next().await {
            match response.expect("the task neither panics nor is aborted") {
                Ok((leader, response)) => {
                    let groups = from_json(&leader, request::GET_GROUPS, &response)?;
                    return Ok(Some(ControllerStatus { leader, groups }));
                }
                Err(error) => errors.push(error),
            }
        }
        let error = errors.into_iter().max_by_key(|error| (is_not_leader(error), error.code().is_some()));
        match error.expect("there is at least one name server") {
            error if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => Ok(None),
            error => Err(error.into()),
        }
    }

    /// Finds the controller's leader. Name servers without a controller are an error.
    pub async fn controller(&self) -> Result<ControllerStatus, ClientError> {
        let none = "the name servers have no controller, so there is no replica group; see `mq namesrv --controller`";
        self.find_controller().await?.ok_or_else(|| ClientError::Invalid(none.into()))
    }

    /// Asks one name server until it responds as the leader, or names a leader that does.
    async fn groups_at(self, address: ByteString) -> Result<(ByteString, Command), CallError> {
        let deadline = Instant::now() + self.0.request_timeout();
        loop {
            let response = self.0.call_name_server(&address, Command::request(request::GET_GROUPS)).await;
            // A leader among the client's own name servers is being asked already.
            if let Some(leader) = response.as_ref().err().and_then(named_leader)
                && !self.0.name_servers().contains(&leader)
                && let Ok(response) = self.0.call_name_server(&leader, Command::request(request::GET_GROUPS)).await
            {
                return Ok((leader, response));
            }
            match response {
                Err(error) if is_not_leader(&error) && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                response => return Ok((address, response?)),
            }
        }
    }

    /// Has the controller change a group, and returns the group after that. A rejection is an error with the
    /// controller's reason.
    ///
    /// A command whose outcome is unknown is sent again. If the outcome stays unknown, the error says so.
    pub async fn change_group(&self, group: &str, command: GroupCommand) -> Result<GroupState, ClientError> {
        let proposal = GroupProposal { group: group.into(), command };
        let mut is_in_doubt = false;
        let outcome = self.propose(&proposal, &mut is_in_doubt).await;
        let problem = match outcome {
            Ok(ProposalResult { state, rejection: None }) => return Ok(state.unwrap_or_default()),
            // The controller rejects the repetition of a command that has taken effect.
            Ok(ProposalResult { state: Some(state), .. }) if is_in_doubt && is_in_effect(&proposal.command, &state) => {
                return Ok(state);
            }
            Ok(ProposalResult { state: None, .. })
                if is_in_doubt && matches!(proposal.command, GroupCommand::Delete { .. }) =>
            {
                return Ok(GroupState::default());
            }
            Ok(ProposalResult { rejection: Some(reason), .. }) => format!("{group} stays as it is: {reason}"),
            Err(error) if is_in_doubt => {
                format!("the command may have changed {group}; see `mq admin cluster status`: {error}")
            }
            Err(error) => return Err(error),
        };
        Err(ClientError::Invalid(problem))
    }

    /// Has the controller create a group from this many empty replicas. Returns false if the group exists already.
    ///
    /// It tries again for `within` while name servers or replicas are missing. A replica with data is an error at once.
    pub async fn bootstrap_group(&self, group: &str, replicas: usize, within: Duration) -> Result<bool, ClientError> {
        let began = Instant::now();
        let proposal = GroupProposal { group: group.into(), command: GroupCommand::Bootstrap { replicas } };
        let mut is_in_doubt = false;
        loop {
            match self.propose(&proposal, &mut is_in_doubt).await {
                Ok(ProposalResult { rejection: None, .. }) => return Ok(true),
                Ok(ProposalResult { state: Some(_), .. }) => return Ok(is_in_doubt),
                Ok(ProposalResult { rejection: Some(reason), .. }) => {
                    return Err(ClientError::Invalid(format!("{group} is not created: {reason}")));
                }
                Err(error) if error.is_denied() || began.elapsed() >= within => return Err(error),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until this many replicas of a group run and are in sync, and clients find its master.
    pub async fn wait_in_sync(
        &self,
        group: &str,
        replicas: usize,
        within: Duration,
    ) -> Result<GroupState, ClientError> {
        let began = Instant::now();
        loop {
            // The controller may be between two leaders.
            let report = self.controller().await.ok().and_then(|mut controller| controller.groups.remove(group));
            let ReplicaGroupReport { state, alive, .. } = report.unwrap_or_default();
            let in_sync = state.in_sync.intersection(&alive).count();
            if in_sync >= replicas && self.is_served(group, &state).await {
                return Ok(state);
            }
            if began.elapsed() >= within {
                return Err(ClientError::Invalid(format!(
                    "{group} is not ready in time: {in_sync} of {replicas} replicas are in sync; see `mq admin cluster status`"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds a name server to the controller, or removes one. Returns once the change is committed.
    pub async fn change_controller_members(
        &self,
        change: &ControllerMemberChange,
    ) -> Result<ControllerMembers, ClientError> {
        let command = Command::request(request::CHANGE_CONTROLLER_MEMBERS).with_body(body::to_json(change));
        let mut is_in_doubt = false;
        let mut members: ControllerMembers = self.call_leader(command, &mut is_in_doubt).await?;
        members.has_changed |= is_in_doubt;
        Ok(members)
    }

    async fn propose(&self, proposal: &GroupProposal, is_in_doubt: &mut bool) -> Result<ProposalResult, ClientError> {
        let command = Command::request(request::GROUP_COMMAND).with_body(body::to_json(proposal));
        self.call_leader(command, is_in_doubt).await
    }

    /// Sends a command until a leader decides it. Sets `is_in_doubt` if an attempt without a decision may have taken
    /// effect.
    async fn call_leader<T: DeserializeOwned>(
        &self,
        command: Command,
        is_in_doubt: &mut bool,
    ) -> Result<T, ClientError> {
        let mut attempt = 1;
        loop {
            let leader = self.controller().await?.leader;
            let error = match self.0.call_name_server(&leader, command.clone()).await {
                Ok(response) => return from_json(&leader, command.code, &response),
                Err(error) => error,
            };
            *is_in_doubt |= error.may_have_happened();
            if attempt == MAX_COMMAND_ATTEMPTS || !(is_not_leader(&error) || error.may_have_happened()) {
                return Err(error.into());
            }
            attempt += 1;
        }
    }

    /// Has the master of a group hand over to a replica of the in-sync set, and waits until that one leads. If it does
    /// not lead in time, the request is withdrawn.
    pub async fn transfer(&self, group: &str, to: ReplicaId, within: Duration) -> Result<GroupState, ClientError> {
        let deadline = Instant::now() + within;
        self.change_group(group, GroupCommand::Transfer { to: Some(to) }).await?;
        while Instant::now() < deadline {
            // The controller may be between two leaders.
            if let Some(ReplicaGroupReport { state, .. }) =
                self.controller().await.ok().and_then(|mut it| it.groups.remove(group))
            {
                if state.master == Some(to) && self.is_served(group, &state).await {
                    return Ok(state);
                }
                if let Some(other) = state.master.filter(|master| *master != to && state.successor != Some(to)) {
                    let reason =
                        format!("replica {other} is the master of {group}, because replica {to} could not take over");
                    return Err(ClientError::Invalid(format!("{reason}; see `mq admin cluster status`")));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        self.change_group(group, GroupCommand::Transfer { to: None }).await?;
        Err(ClientError::Invalid(format!(
            "replica {to} of {group} does not lead after {within:?}, and the request is withdrawn; see `mq admin cluster status`"
        )))
    }

    /// Says whether the master that the controller has named takes messages, and clients find it.
    pub async fn is_served(&self, group: &str, state: &GroupState) -> bool {
        let Some(master) = state.master.and_then(|id| state.replicas.get(&id)) else { return false };
        let address = &master.addresses.clients;
        let (status, clusters) = tokio::join!(self.status_of(master), self.clusters());
        let brokers = clusters.unwrap_or_default().broker_addr_table;
        status.is_ok_and(|status| status.role == ReplicaRole::Master)
            && brokers.get(group).and_then(|broker| broker.broker_addrs.get(&MASTER_ID)) == Some(address)
    }
}

/// Returns true if the group is as an operator's command asks.
fn is_in_effect(command: &GroupCommand, state: &GroupState) -> bool {
    match command {
        GroupCommand::Forget { id } => !state.replicas.contains_key(id),
        GroupCommand::SetMin { min } => state.min == *min,
        GroupCommand::Transfer { to: Some(to) } | GroupCommand::AcceptLoss { to, .. } => state.master == Some(*to),
        GroupCommand::Transfer { to: None } => state.successor.is_none(),
        GroupCommand::Bootstrap { .. } => true,
        GroupCommand::Register(_)
        | GroupCommand::Elect { .. }
        | GroupCommand::Change { .. }
        | GroupCommand::ChangeCatalog(_)
        | GroupCommand::Delete { .. } => false,
    }
}

fn named_leader(error: &CallError) -> Option<ByteString> {
    let CallError::Rejected(rejection) = error else { return None };
    rejection.remark.strip_prefix(NOT_LEADER_REMARK).map(|address| address.trim().into())
}

fn is_not_leader(error: &CallError) -> bool {
    error.code() == Some(response::CONTROLLER_NOT_LEADER)
}
