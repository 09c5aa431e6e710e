//! Queries the state of the controller and the replicas of a [`ReplicaGroup`], and waits for a state. It compares logs
//! by their files.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use mq_protocol::body;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{
    self, GroupCommand, GroupProposal, GroupState, ProposalResult, ReplicaGroupReports, ReplicaRole, ReplicaStatus,
};
use mq_protocol::header::{GetMaxOffset, GetMinOffset, OffsetResponse, PullMessage};
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::record::decode_all;
use mq_test_support::try_eventually_blocking;
use serde::de::DeserializeOwned;

use super::{BROKER_NAME, GroupNodeId, ReplicaGroup, connect};
use crate::crash::log_scan::segments;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const MASTER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

impl ReplicaGroup {
    /// Polls until `probe` returns a value. Fails at once if a process has ended by itself.
    #[track_caller]
    pub fn until<T>(&self, what: &str, mut probe: impl FnMut() -> Option<T>) -> Result<T> {
        let poll = || match self.processes.iter().find(|process| process.child.has_died()) {
            Some(ended) => Some(Err(anyhow!("{} has ended by itself while the test waited until {what}", ended.node))),
            None => probe().map(Ok),
        };
        try_eventually_blocking(what, poll).map_err(|error| anyhow!("{error}\n{}", self.describe()))?
    }

    /// Tries until it succeeds. The error has the last failure.
    pub fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let mut last = String::new();
        let done = self.until(what, || attempt().map_err(|error| last = format!("{error:#}")).ok());
        done.with_context(|| format!("the last attempt failed: {last}"))
    }

    /// The controller's leader and what it has decided, if a leader responds now.
    #[must_use]
    pub fn controller(&self) -> Option<(GroupNodeId, GroupState)> {
        self.nodes().into_iter().filter(|node| matches!(node, GroupNodeId::NameServer(_))).find_map(|node| {
            let mut groups: ReplicaGroupReports = self.call(node, Command::request(request::GET_GROUPS)).ok()?;
            Some((node, groups.remove(BROKER_NAME)?.state))
        })
    }

    pub fn status(&self, replica: usize) -> Result<ReplicaStatus> {
        self.call(GroupNodeId::Replica(replica), Command::request(request::GET_REPLICA_STATUS))
    }

    /// Waits until a replica serves as the master of the controller's epoch, and returns its number.
    pub fn master(&self) -> Result<usize> {
        self.until("the group has a master", || self.current_master())
    }

    /// The number of the master, if one serves now.
    #[must_use]
    pub fn current_master(&self) -> Option<usize> {
        self.master_of(&self.controller()?.1)
    }

    /// Waits until all replicas are in the in-sync set and connected to the master, and returns the master's number.
    pub fn in_sync(&self) -> Result<usize> {
        let replicas = self.replicas().len();
        self.until("all replicas are in sync", || {
            let (_, state) = self.controller()?;
            let master = self.master_of(&state)?;
            let slaves = self.status(master).ok()?.slaves;
            let has_all = state.in_sync.len() == replicas && slaves.len() == replicas - 1;
            (has_all && slaves.keys().all(|id| state.in_sync.contains(id))).then_some(master)
        })
    }

    /// Has the master hand over to this replica, and waits until that one is the master.
    pub fn transfer(&self, replica: usize) -> Result<()> {
        self.until(&format!("replica {replica} is the master"), || {
            let (leader, state) = self.controller()?;
            let to = self.status(replica).ok()?.id;
            if state.master != to && state.successor != to {
                let proposal = GroupProposal { group: BROKER_NAME.into(), command: GroupCommand::Transfer { to } };
                let command = Command::request(request::GROUP_COMMAND).with_body(body::to_json(&proposal));
                self.call::<ProposalResult>(leader, command).ok()?;
            }
            (self.master_of(&state)? == replica).then_some(())
        })
    }

    /// Waits until all replicas have committed what the master has appended by now, and compares those bytes. Returns their
    /// number. It reads whole files, so it suits [`super::SMALL_FILES`].
    pub fn equal_logs(&self) -> Result<u64> {
        self.in_sync()?;
        let end = self.committed()?;
        let log = |replica| {
            let has_all = || self.status(replica).ok().filter(|status| status.committed >= end);
            self.until(&format!("replica {replica} has committed {end} bytes"), has_all)?;
            let mut bytes = segments(&self.store(replica))?.concat();
            ensure!(bytes.len() as u64 >= end.0, "the files of replica {replica} end before {end}");
            bytes.truncate(end.0 as usize);
            Ok(bytes)
        };
        let first = log(0)?;
        for replica in 1..self.replicas().len() {
            let other = log(replica)?;
            if other != first {
                let at = other.iter().zip(&first).take_while(|(other, first)| other == first).count();
                bail!("the logs of replicas 0 and {replica} differ at byte {at}\n{}", self.describe());
            }
        }
        Ok(end.0)
    }

    /// Waits until the master has committed what it has appended by now, and returns that end of the log.
    pub fn committed(&self) -> Result<LogOffset> {
        let mut first: Option<ReplicaStatus> = None;
        self.until("the master has committed its log", || {
            let status = self.status(self.current_master()?).ok()?;
            // A later master may have a shorter log.
            first.take_if(|first| first.epoch != status.epoch);
            let end = first.get_or_insert_with(|| status.clone()).end;
            (status.committed >= end).then_some(end)
        })
    }

    /// Sends a request to the master once. The response may have an error code.
    pub fn call_master(&self, command: Command) -> Result<Command> {
        let master = self.current_master().context("the group has no master")?;
        Ok(connect(&self.operator, self.address(GroupNodeId::Replica(master)))?
            .call(command, MASTER_RESPONSE_TIMEOUT)?)
    }

    /// Pulls all messages of a topic's first queues from the master, and returns their bodies.
    pub fn bodies(&self, topic: &str, queues: u32) -> Result<Vec<String>> {
        let master = self.current_master().context("the group has no master")?;
        let mut peer = connect(&self.operator, self.address(GroupNodeId::Replica(master)))?;
        let mut call = |command| succeeded(peer.call(command, MASTER_RESPONSE_TIMEOUT)?);
        let mut bodies = Vec::new();
        for queue_id in (0..queues).map(QueueId) {
            let mut offset = |request| anyhow::Ok(call(request)?.header::<OffsetResponse>()?.offset);
            let min = GetMinOffset { topic: topic.into(), queue_id, bname: None };
            let max = GetMaxOffset { topic: topic.into(), queue_id, committed: None, bname: None };
            let mut next = offset(Command::request_with(request::GET_MIN_OFFSET, &min))?;
            let end = offset(Command::request_with(request::GET_MAX_OFFSET, &max))?;
            while next < end {
                let header = PullMessage::new("testkit-readers".into(), topic.into(), queue_id, next.0 as i64);
                let records = decode_all(&call(Command::request_with(request::PULL_MESSAGE, &header))?.body)?;
                next = records.last().context("a successful pull has no message")?.queue_offset.plus(1);
                bodies.extend(records.iter().map(|record| String::from_utf8_lossy(&record.message.body).into_owned()));
            }
        }
        Ok(bodies)
    }

    fn master_of(&self, state: &GroupState) -> Option<usize> {
        let address = &state.replicas.get(&state.master?)?.addresses.clients;
        let master = self.replicas().iter().position(|replica| replica.to_string() == *address)?;
        let status = self.status(master).ok()?;
        (status.role == ReplicaRole::Master && status.epoch == state.epoch).then_some(master)
    }

    fn describe(&self) -> String {
        let replicas =
            (0..self.replicas().len()).map(|replica| format!("\nreplica {replica}: {:?}", self.status(replica)));
        format!("controller: {:?}{}", self.controller(), replicas.collect::<String>())
    }

    fn call<T: DeserializeOwned>(&self, node: GroupNodeId, command: Command) -> Result<T> {
        let process = &self.processes[self.host(node)];
        ensure!(!process.is_paused, "{node} is paused");
        let response = succeeded(connect(&self.operator, process.address)?.call(command, RESPONSE_TIMEOUT)?)?;
        group::decode(&response.body).with_context(|| format!("the response of {node} is unreadable"))
    }
}

/// Turns a response with an error code into an error.
pub fn succeeded(response: Command) -> Result<Command> {
    ensure!(response.code == response::SUCCESS, "the response has code {}: {:?}", response.code, response.remark);
    Ok(response)
}
