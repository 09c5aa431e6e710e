//! Tests name servers with a controller over real sockets and files. The tests play the replicas.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use mq_namesrv::{ControllerConfig, NameServer, NamesrvConfig};
use mq_protocol::body::to_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{
    self, ControllerMemberChange, ControllerMembers, GroupCommand, GroupProposal, GroupState, HEARTBEAT_INTERVAL,
    HeartbeatResponse, ProposalResult, ReplicaAddresses, ReplicaGroupReports, ReplicaHeartbeat, ReplicaRegistration,
};
use mq_protocol::header::{ControllerMetadata, GetReplicaInfo, MasterOfGroup};
use mq_protocol::ids::{DirectoryToken, Epoch, Incarnation, LogOffset, ReplicaId};
use mq_test_support::{FrameClient, eventually};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::TestNameServer;

const GROUP: &str = "broker-a";
/// The time limit of a failing test.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The name servers of one controller. A stopped one keeps its port, so it looks like a paused process.
struct ControllerCluster {
    ports: Vec<TcpListener>,
    directories: Vec<TempDir>,
    running: Vec<Option<TestNameServer>>,
}

impl ControllerCluster {
    fn stopped(count: usize) -> Self {
        Self {
            ports: (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port")).collect(),
            directories: (0..count).map(|_| TempDir::new().expect("a directory")).collect(),
            running: (0..count).map(|_| None).collect(),
        }
    }

    fn started(count: usize) -> Self {
        let mut nodes = Self::stopped(count);
        (0..count).for_each(|node| nodes.start(node));
        nodes
    }

    fn address(&self, node: usize) -> String {
        self.ports[node].local_addr().expect("bound").to_string()
    }

    fn config(&self, node: usize) -> ControllerConfig {
        let peers = (0..self.ports.len()).map(|peer| self.address(peer)).collect();
        ControllerConfig {
            directory: self.directories[node].path().into(),
            address: self.address(node),
            peers,
            ..ControllerConfig::default()
        }
    }

    fn start(&mut self, node: usize) {
        self.start_with_peers(node, self.config(node).peers);
    }

    fn start_with_peers(&mut self, node: usize, peers: Vec<String>) {
        let port = self.ports[node].try_clone().expect("a descriptor");
        port.set_nonblocking(true).expect("a socket");
        let port = tokio::net::TcpListener::from_std(port).expect("a runtime");
        self.running[node] = Some(TestNameServer::on(port, with(ControllerConfig { peers, ..self.config(node) })));
    }

    fn file(&self, node: usize) -> serde_json::Value {
        let bytes = std::fs::read(self.directories[node].path().join("controller.json")).expect("the file");
        serde_json::from_slice(&bytes).expect("JSON")
    }

    async fn stop(&mut self, node: usize) {
        self.running[node].take().expect("it runs").stop().await;
    }

    async fn call(&self, node: usize, request: Command) -> Command {
        self.running[node].as_ref().expect("it runs").client().await.call(request).await
    }

    /// Asks the running name servers in turn until one takes the request. Returns that one and its response.
    async fn call_leader(&self, request: Command) -> (usize, Command) {
        eventually("a leader responds", async || {
            for node in (0..self.ports.len()).filter(|node| self.running[*node].is_some()) {
                let response = self.call(node, request.clone()).await;
                if response.code != response::CONTROLLER_NOT_LEADER {
                    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
                    return Some((node, response));
                }
            }
            None
        })
        .await
    }

    async fn decide(&self, command: GroupCommand) -> ProposalResult {
        group::decode(&self.call_leader(proposal(command)).await.1.body).expect("a decision")
    }

    /// Repeats a registration as a replica does, once a rejection has shown which one it replaces.
    async fn take(&self, mut command: GroupCommand) -> GroupState {
        loop {
            let ProposalResult { state, rejection } = self.decide(command.clone()).await;
            let state = state.expect("a group");
            let Some(reason) = rejection else { return state };
            let GroupCommand::Register(register) = &mut command else { panic!("{reason}") };
            let replaces = state.predecessor(register.token, &register.addresses.clients);
            assert_ne!(std::mem::replace(&mut register.replaces, replaces), replaces, "{reason}");
        }
    }

    async fn leader_and_state(&self) -> (usize, GroupState) {
        let (leader, response) = self.call_leader(Command::request(request::GET_GROUPS)).await;
        let mut groups: ReplicaGroupReports = group::decode(&response.body).expect("groups");
        (leader, groups.remove(GROUP).expect("the group").state)
    }

    async fn until_master_is(&self, id: u64) -> GroupState {
        let is_elected = |state: &GroupState| state.master == Some(ReplicaId(id));
        eventually("the master is elected", async || Some(self.leader_and_state().await.1).filter(is_elected)).await
    }

    async fn heartbeat_response(&self, node: usize) -> HeartbeatResponse {
        group::decode(&self.call(node, heartbeat(0, None)).await.body).expect("a heartbeat response")
    }

    async fn until_known_at(&self, node: usize, state: &GroupState) {
        let is_known = |known: &GroupState| known.age() >= state.age();
        eventually("the state arrives", async || self.heartbeat_response(node).await.state.filter(is_known)).await;
    }

    /// Registers a replica, which then sends heartbeats to the running name servers until the tasks are dropped.
    async fn replica(&self, token: u64) -> JoinSet<()> {
        let incarnation =
            self.take(register(token)).await.replica_with(DirectoryToken(token)).expect("registered").1.incarnation;
        let mut tasks = JoinSet::new();
        for server in self.running.iter().flatten() {
            let mut stream = mq_net::FramedStream::connect(server.addr).await.expect("it listens");
            tasks.spawn(async move {
                while stream.call(&heartbeat(token, Some(incarnation))).await.is_ok() {
                    tokio::time::sleep(HEARTBEAT_INTERVAL).await;
                }
            });
        }
        tasks
    }

    /// Makes replica 1 the master of an in-sync set of two. Returns the heartbeats of both.
    async fn group_of_two(&self) -> (JoinSet<()>, JoinSet<()>) {
        let replicas = (self.replica(1).await, self.replica(2).await);
        let state = eventually("the set holds both", async || {
            let state = self.until_master_is(1).await;
            let in_sync = state.replicas.iter().map(|(id, replica)| (*id, replica.incarnation)).collect();
            let change = GroupCommand::Change { version: state.version, master: ReplicaId(1), in_sync };
            self.decide(change).await.state.filter(|state| state.in_sync.len() == 2)
        })
        .await;
        // A follower that lost its peers before it had applied the change would never miss the slave.
        for node in (0..self.running.len()).filter(|node| self.running[*node].is_some()) {
            self.until_known_at(node, &state).await;
        }
        replicas
    }

    /// Returns the number of members after the change.
    async fn change_members(&self, change: ControllerMemberChange) -> usize {
        let response = self.call_leader(member_change(&change)).await.1;
        group::decode::<ControllerMembers>(&response.body).expect("members").addresses.len()
    }

    /// Waits until this name server rejects the change with these words.
    async fn until_change_is_rejected(&self, node: usize, change: ControllerMemberChange, words: &str) {
        eventually(words, async || {
            let response = self.call(node, member_change(&change)).await;
            assert_ne!(response.code, response::SUCCESS);
            remark(&response).contains(words).then_some(())
        })
        .await;
    }

    /// The voters as one name server knows them, each as `id:address`.
    async fn voters(&self, node: usize) -> Vec<String> {
        let ask = async || self.call(node, Command::request(request::CONTROLLER_GET_METADATA_INFO)).await.header().ok();
        let metadata: ControllerMetadata = eventually("it knows a leader", ask).await;
        metadata.peers.split(';').map(String::from).collect()
    }
}

fn with(controller: ControllerConfig) -> NamesrvConfig {
    NamesrvConfig { controller: Some(controller), ..NamesrvConfig::default() }
}

/// Token 1 founds the group.
fn register(token: u64) -> GroupCommand {
    GroupCommand::Register(ReplicaRegistration {
        token: DirectoryToken(token),
        addresses: ReplicaAddresses { clients: format!("host-{token}:1"), slaves: format!("host-{token}:2") },
        bootstrap: (token == 1).then_some(Epoch(0)),
        ..ReplicaRegistration::default()
    })
}

fn proposal(command: GroupCommand) -> Command {
    Command::request(request::GROUP_COMMAND).with_body(to_json(&GroupProposal { group: GROUP.into(), command }))
}

fn member_change(change: &ControllerMemberChange) -> Command {
    Command::request(request::CHANGE_CONTROLLER_MEMBERS).with_body(to_json(change))
}

fn heartbeat(token: u64, incarnation: Option<Incarnation>) -> Command {
    let token = DirectoryToken(token);
    let heartbeat = ReplicaHeartbeat {
        group: GROUP.into(),
        token,
        incarnation,
        end: LogOffset::ZERO,
        can_lead: true,
        is_full: false,
    };
    Command::request(request::REPLICA_HEARTBEAT).with_body(to_json(&heartbeat))
}

fn remark(response: &Command) -> &str {
    response.remark.as_deref().unwrap_or_default()
}

#[tokio::test]
async fn a_controller_of_one_replaces_a_dead_master_and_remembers_it_after_a_restart() {
    let mut nodes = ControllerCluster::started(1);
    let (first, _second) = nodes.group_of_two().await;
    let died = Instant::now();
    drop(first);
    let state = nodes.until_master_is(2).await;
    println!("the successor was elected after {:?}", died.elapsed());
    assert_eq!(state.in_sync, [ReplicaId(2)].into());
    let info =
        Command::request_with(request::CONTROLLER_GET_REPLICA_INFO, &GetReplicaInfo { broker_name: GROUP.into() });
    let master: MasterOfGroup = nodes.call_leader(info).await.1.header().expect("Apache's header");
    assert_eq!((master.master_broker_id, master.master_address), (Some(2), Some("host-2:1".into())));
    nodes.stop(0).await;
    nodes.start(0);
    assert_eq!(nodes.leader_and_state().await.1, state);
}

#[tokio::test]
async fn three_name_servers_replace_a_master_that_dies_with_their_leader_and_survive_a_restart_of_all() {
    let mut nodes = ControllerCluster::started(3);
    let (first, _second) = nodes.group_of_two().await;
    let leader = nodes.leader_and_state().await.0;
    let died = Instant::now();
    drop(first);
    nodes.stop(leader).await;
    let state = nodes.until_master_is(2).await;
    println!("the successor was elected after {:?}", died.elapsed());
    nodes.start(leader);
    nodes.until_known_at(leader, &state).await;
    for node in 0..3 {
        nodes.stop(node).await;
    }
    (0..3).for_each(|node| nodes.start(node));
    let after = nodes.take(GroupCommand::SetMin { min: 1 }).await;
    assert_eq!(GroupState { version: state.version, ..after }, state);
}

#[tokio::test]
async fn a_name_server_that_has_missed_more_than_the_log_keeps_gets_the_whole_state() {
    let mut nodes = ControllerCluster::started(3);
    nodes.take(register(1)).await;
    let absent = (nodes.leader_and_state().await.0 + 1) % 3;
    nodes.stop(absent).await;
    for _ in 0..100 {
        nodes.take(GroupCommand::SetMin { min: 1 }).await;
    }
    let (leader, state) = nodes.leader_and_state().await;
    nodes.start(absent);
    nodes.until_known_at(absent, &state).await;
    let entries = nodes.file(leader)["log"].as_object().expect("a log").len();
    assert!(entries < 80, "the log has {entries} entries");
}

#[tokio::test]
async fn a_name_server_with_an_empty_directory_replaces_its_former_voter() {
    let mut nodes = ControllerCluster::started(3);
    let state = nodes.take(register(1)).await;
    let lost = nodes.leader_and_state().await.0;
    let before = nodes.voters(lost).await;
    let former = before.iter().find(|voter| voter.ends_with(&nodes.address(lost))).expect("a voter");
    nodes.stop(lost).await;
    nodes.directories[lost] = TempDir::new().expect("a directory");
    nodes.start(lost);
    let is_replaced = |voters: &Vec<String>| voters.len() == 3 && !voters.contains(former);
    eventually("the voter is replaced", async || Some(nodes.voters(lost).await).filter(is_replaced)).await;
    nodes.stop((lost + 1) % 3).await;
    let after = nodes.take(GroupCommand::SetMin { min: 1 }).await;
    assert_eq!(after.replicas, state.replicas);
}

#[tokio::test]
async fn controller_keeps_its_groups_when_added_name_servers_replace_its_first_one() {
    let mut nodes = ControllerCluster::stopped(3);
    nodes.start_with_peers(0, Vec::new());
    let state = nodes.take(register(1)).await;
    nodes.until_change_is_rejected(0, ControllerMemberChange::Remove(nodes.address(0)), "only name server").await;
    for node in [1, 2] {
        nodes.start(node);
        assert_eq!(nodes.change_members(ControllerMemberChange::Add(nodes.address(node))).await, node + 1);
    }
    assert_eq!(nodes.change_members(ControllerMemberChange::Remove(nodes.address(0))).await, 2);
    nodes.stop(0).await;
    nodes.stop(1).await;
    nodes.start(1);
    assert_eq!(nodes.take(GroupCommand::SetMin { min: 1 }).await.replicas, state.replicas);
}

#[tokio::test]
async fn name_server_of_another_controller_is_not_added() {
    let mut nodes = ControllerCluster::stopped(2);
    for node in 0..2 {
        nodes.start_with_peers(node, Vec::new());
        let is_formed =
            async || nodes.call(node, Command::request(request::GET_GROUPS)).await.code == response::SUCCESS;
        eventually("it forms a controller", async || is_formed().await.then_some(())).await;
    }
    nodes.until_change_is_rejected(0, ControllerMemberChange::Add(nodes.address(1)), "another controller").await;
}

#[tokio::test]
async fn name_server_is_not_removed_when_the_others_would_have_no_majority() {
    let mut nodes = ControllerCluster::started(3);
    nodes.take(register(1)).await;
    nodes.stop(2).await;
    let change = member_change(&ControllerMemberChange::Remove(nodes.address(1)));
    eventually("the leader rejects it", async || {
        for node in 0..2 {
            let response = nodes.call(node, change.clone()).await;
            assert_ne!(response.code, response::SUCCESS);
            if remark(&response).contains("no majority of the remaining") {
                return Some(());
            }
        }
        None
    })
    .await;
}

#[tokio::test]
async fn bootstrap_is_rejected_while_a_replica_has_data() {
    let nodes = ControllerCluster::started(1);
    let reason = eventually("the rejection", async || {
        nodes.call(0, heartbeat(1, Some(Incarnation(1)))).await;
        let response = nodes.call(0, proposal(GroupCommand::Bootstrap { replicas: 1 })).await;
        group::decode::<ProposalResult>(&response.body).ok()?.rejection
    })
    .await;
    assert!(reason.contains("has data"), "{reason}");
}

#[tokio::test]
async fn rejected_registration_returns_reason_without_a_write() {
    let nodes = ControllerCluster::started(1);
    let reason = nodes.decide(register(2)).await.rejection.expect("there is no group");
    assert!(reason.contains("mq admin cluster bootstrap"), "{reason}");
    let before = nodes.file(0);
    nodes.decide(register(2)).await;
    assert_eq!(nodes.file(0), before);
}

#[tokio::test]
async fn name_server_serves_only_heartbeats_when_it_has_no_majority() {
    let mut nodes = ControllerCluster::started(3);
    let state = nodes.take(register(1)).await;
    let left = nodes.leader_and_state().await.0;
    nodes.stop((left + 1) % 3).await;
    nodes.stop((left + 2) % 3).await;
    let response = nodes.call(left, proposal(register(2))).await;
    assert_eq!(response.code, response::CONTROLLER_NOT_LEADER, "{}", remark(&response));
    assert_eq!(nodes.call(left, Command::request(request::GET_GROUPS)).await.code, response::CONTROLLER_NOT_LEADER);
    let heartbeat = eventually("it steps down", async || {
        Some(nodes.heartbeat_response(left).await).filter(|heartbeat| !heartbeat.is_leader)
    })
    .await;
    assert_eq!(heartbeat.state, Some(state));
}

#[tokio::test]
async fn peer_request_is_rejected_when_peer_list_or_target_differs() {
    let mut nodes = ControllerCluster::stopped(3);
    nodes.start(0);
    let mut peers = nodes.config(0).peers;
    peers.sort();
    let hash = crc32fast::hash(peers.join(";").as_bytes());
    let vote = serde_json::json!({ "vote": { "leader_id": { "term": 1, "node_id": 1 }, "committed": false } });
    let identify = |address: &str, peers: u32| serde_json::json!({ "address": address, "peers": peers });
    for (code, payload, words) in [
        (request::RAFT_IDENTIFY, identify(&nodes.address(0), hash ^ 1), "different lists of peers"),
        (request::RAFT_IDENTIFY, identify(&nodes.address(1), hash), "has the address"),
        (request::RAFT_VOTE, vote, "another node"),
    ] {
        let body = to_json(&serde_json::json!({ "to": 0, "request": payload }));
        let response = nodes.call(0, Command::request(code).with_body(body)).await;
        assert!(remark(&response).contains(words), "{}", remark(&response));
    }
}

#[tokio::test]
async fn a_name_server_does_not_start_on_a_used_directory_or_with_wrong_peers() {
    let mut nodes = ControllerCluster::stopped(3);
    let config = nodes.config(0);
    let error = |config| NameServer::new(with(config)).err().expect("rejected").to_string();
    nodes.start(0);
    assert!(error(config.clone()).contains("another name server uses the directory"));
    nodes.stop(0).await;
    let own = config.address.as_str();
    for (peers, words) in [
        (&["other:1", "other:2"][..], "lacks this name server"),
        (&[own, own], "twice"),
        (&[own, "other"], "host:port"),
    ] {
        let peers = peers.iter().map(ToString::to_string).collect();
        let error = error(ControllerConfig { peers, ..config.clone() });
        assert!(error.contains(words), "{error}");
    }
    std::fs::write(config.directory.join("controller.json"), "{").expect("written");
    assert!(error(config).contains("damaged"));
}

#[tokio::test]
async fn a_name_server_whose_controller_cannot_write_ends_with_the_reason() {
    let mut nodes = ControllerCluster::started(1);
    nodes.take(register(1)).await;
    let file = nodes.directories[0].path().join("controller.json");
    std::fs::remove_file(&file).expect("removed");
    std::fs::create_dir(&file).expect("created");
    let running = nodes.running[0].take().expect("it runs");
    let mut client = running.client().await;
    client.post(proposal(register(2))).await;
    let ended = tokio::time::timeout(TEST_TIMEOUT, running.task).await.expect("it ends").expect("no panic");
    let error = ended.expect_err("a failure").to_string();
    assert!(error.contains("controller.json"), "{error}");
}

#[tokio::test]
async fn a_name_server_without_a_controller_says_how_to_get_one() {
    let server = TestNameServer::start(NamesrvConfig::default()).await;
    let response = server.client().await.call(heartbeat(1, None)).await;
    assert_eq!(response.code, response::REQUEST_CODE_NOT_SUPPORTED);
    assert!(remark(&response).contains("--controller"));
    server.stop().await;
}

/// Apache's Java client takes another name server only if it has no open connection when it asks, and it reconnects
/// silently.
#[tokio::test]
async fn name_server_evicts_java_clients_after_serving_routes_when_cut_off() {
    let mut nodes = ControllerCluster::started(3);
    let (_master, slave) = nodes.group_of_two().await;
    let address = nodes.running[0].as_ref().expect("it runs").addr;
    let route = || crate::with_fields(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]);
    let mut broker = FrameClient::connect(address).await;
    assert_eq!(broker.call(crate::register(GROUP, false, crate::json_registration())).await.code, response::SUCCESS);
    let mut java = FrameClient::connect(address).await;
    assert_eq!(java.call(route()).await.code, response::SUCCESS);

    nodes.stop(1).await;
    nodes.stop(2).await;
    drop(slave);
    assert!(java.read().await.is_none());
    assert!(FrameClient::connect(address).await.read().await.is_none());
    let ask_at_once = async || mq_net::FramedStream::connect(address).await.ok()?.call(&route()).await.ok();
    assert_eq!(eventually("a new client gets a response", ask_at_once).await.code, response::SUCCESS);
    assert_eq!(broker.call(route()).await.code, response::SUCCESS, "a broker keeps its connection");
}
