//! A replica's requests to the name servers that are its controller: heartbeats, registration and commands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mq_net::{Connector, RpcClient};
use mq_protocol::body::to_json;
use mq_protocol::catalog::{CatalogChanges, CatalogQuery};
use mq_protocol::cluster::CatalogCursor;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{self, GroupCommand, GroupProposal, HEARTBEAT_INTERVAL, HeartbeatResponse, ProposalResult};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::Member;

/// A name server that is silent for this long is asked anew, over another connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A lost packet of a new connection is sent again after a second. Another attempt is quicker once a network heals.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
/// Pause before a command is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// `namesrvAddr` may have the leader under another spelling. Its own response arrives within this time, and saves a
/// second connection.
const LEADER_HINT_DELAY: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);

impl Member {
    /// Sends heartbeats and keeps the replica registered until `stop`. It blocks its thread, which should be one of its
    /// own: a busy broker must not look dead.
    pub fn run_heartbeats(self: Arc<Self>, stop: &CancellationToken) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for name_server in &self.options.name_servers {
            runtime.spawn(self.clone().send_heartbeats(name_server.clone()));
        }
        runtime.spawn(self.clone().send_heartbeats_to_unlisted_leader());
        runtime.block_on(stop.run_until_cancelled(self.run_registration()));
        // A lookup of a host name may still run.
        runtime.shutdown_background();
        Ok(())
    }

    /// The controller's leader elects only replicas whose heartbeats it gets itself.
    async fn send_heartbeats_to_unlisted_leader(self: Arc<Self>) {
        let mut hints = self.hints.subscribe();
        loop {
            let leader = hints.borrow().unlisted();
            let mut sending = JoinSet::new();
            if let Some(leader) = leader.clone() {
                let member = self.clone();
                sending.spawn(async move {
                    sleep(LEADER_HINT_DELAY).await;
                    info!(leader, "namesrvAddr lacks the controller's leader, which another name server has named");
                    member.send_heartbeats(leader).await;
                });
            }
            let _ = hints.wait_for(|hints| hints.unlisted() != leader).await;
        }
    }

    async fn send_heartbeats(self: Arc<Self>, name_server: String) {
        loop {
            if let Err(error) = self.send_heartbeats_on_one_connection(&name_server).await {
                debug!(name_server, %error, "a heartbeat got no response");
            }
            self.hints.send_if_modified(|hints| hints.note(&name_server, None));
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn send_heartbeats_on_one_connection(&self, name_server: &str) -> io::Result<()> {
        let mut client = connect(&self.options.connector, name_server, RESPONSE_TIMEOUT).await?;
        let mut membership = self.membership();
        loop {
            let heartbeat = Command::request(request::REPLICA_HEARTBEAT).with_body(to_json(&self.heartbeat()));
            let response: HeartbeatResponse = call(&mut client, heartbeat).await?;
            self.hints.send_if_modified(|hints| hints.note(name_server, Some(&response)));
            self.on_heartbeat_response(response);
            let _ = timeout(HEARTBEAT_INTERVAL, membership.changed()).await;
        }
    }

    async fn run_registration(&self) {
        let mut membership = self.membership();
        loop {
            let is_registered = membership.borrow_and_update().registration().is_some();
            let Some(register) = self.register_command().filter(|_| !is_registered) else {
                let _ = membership.changed().await;
                continue;
            };
            let replaces = register.replaces;
            let problem = match self.propose(GroupCommand::Register(register)).await {
                Ok(ProposalResult { state: Some(state), rejection: None }) => {
                    info!(epoch = %state.epoch, "registered at the controller");
                    self.registered(state);
                    self.set_problem(None);
                    continue;
                }
                Ok(ProposalResult { state, rejection }) => {
                    self.on_heartbeat_response(HeartbeatResponse { state, ..HeartbeatResponse::default() });
                    // The replica did not know its last registration, for example because its process has just started.
                    if self.register_command().is_some_and(|next| next.replaces != replaces) {
                        continue;
                    }
                    format!("the controller rejects it: {}", rejection.unwrap_or_default())
                }
                Err(errors) => format!("no name server leads the controller ({errors})"),
            };
            self.set_problem(Some(format!("the replica is not registered, and keeps trying: {problem}")));
            sleep(2 * RETRY_DELAY).await;
        }
    }

    /// Returns the configured name servers, and the controller's leader if they lack it.
    #[must_use]
    pub fn name_servers(&self) -> Vec<String> {
        self.options.name_servers.iter().cloned().chain(self.hints.borrow().unlisted()).collect()
    }

    /// Proposes a command to the controller. An error lists each name server's failure. The command may take effect
    /// despite an error.
    pub async fn propose(&self, command: GroupCommand) -> Result<ProposalResult, String> {
        let proposal = GroupProposal { group: self.group(), command };
        self.call_leader(Command::request(request::GROUP_COMMAND).with_body(to_json(&proposal))).await
    }

    /// Returns every change of the catalog that was decided before this call. An error has what each name server said.
    pub async fn read_catalog(&self, after: Option<CatalogCursor>) -> Result<CatalogChanges, String> {
        let query = CatalogQuery { cluster: self.options.cluster.clone(), after };
        self.call_leader(Command::request(request::GET_CATALOG).with_body(to_json(&query))).await
    }

    /// Sends a request to all name servers, and returns the response of the one that leads.
    async fn call_leader<T: DeserializeOwned + Send + 'static>(&self, request: Command) -> Result<T, String> {
        let mut calls = JoinSet::new();
        for name_server in self.name_servers() {
            let request = request.clone();
            let connector = self.options.connector.clone();
            calls.spawn(async move {
                call_once::<T>(&connector, &name_server, request)
                    .await
                    .map_err(|error| format!("{name_server}: {error}"))
            });
        }
        let mut errors = Vec::new();
        while let Some(response) = calls.join_next().await {
            match response {
                Ok(Ok(decision)) => return Ok(decision),
                Ok(Err(error)) => errors.push(error),
                Err(error) => errors.push(error.to_string()),
            }
        }
        errors.sort();
        Err(errors.join("; "))
    }
}

pub(super) async fn connect(connector: &Connector, address: &str, request_timeout: Duration) -> io::Result<RpcClient> {
    Ok(RpcClient::connect(&connector.clone().timeout(CONNECT_TIMEOUT), address).await?.with_timeout(request_timeout))
}

/// Sends one request to a name server, over a connection of its own.
pub(super) async fn call_once<T: DeserializeOwned>(
    connector: &Connector,
    name_server: &str,
    request: Command,
) -> io::Result<T> {
    call(&mut connect(connector, name_server, RESPONSE_TIMEOUT).await?, request).await
}

async fn call<T: DeserializeOwned>(client: &mut RpcClient, request: Command) -> io::Result<T> {
    let response = client.exchange(request).await?;
    match response.code {
        response::SUCCESS => Ok(group::decode(&response.body)?),
        code => {
            // Advice follows a semicolon. It is for tools, and every name server would give the same.
            let remark = response.remark.unwrap_or_default();
            let is_for_tools = code == response::CONTROLLER_NOT_LEADER;
            let fact = remark.split_once("; ").filter(|_| is_for_tools).map_or(&*remark, |(fact, _)| fact);
            Err(io::Error::other(format!("code {code}, {fact}")))
        }
    }
}
