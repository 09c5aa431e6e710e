//! Tests of a replica group in one process: real brokers and a real controller, on disks that can lose power and a network that can
//! fail. `mq-lab` has those with real processes. A busy machine may add an election to most tests, so requests are repeated as
//! clients do it.

pub(crate) mod access;
mod catalog;
mod directories;
mod expiry;
mod faults;
mod file_roll;
mod forwarding;
mod handshake;
mod log_start;
mod migration;
mod name_servers;
mod network;
mod probes;
mod recovery;
mod repair;
mod roles;
mod service;
mod shared_settings;
mod stale_log;
mod tables;
mod users;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use mq_broker::{BrokerConfig, Node, NodeHandle, NodeOptions, RunError, Security, bootstrap_group_on};
use mq_namesrv::ControllerConfig;
use mq_protocol::body::to_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{
    self, GroupCommand, GroupProposal, GroupState, ReplicaGroupReports, ReplicaRole, ReplicaStatus,
};
use mq_protocol::topic::{OP_HALF, TRANSACTION_GROUP};
use mq_store::ManualClock;
use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use mq_test_support::{eventually, matching};
use mq_testkit::replica::{REPLICA_SETTINGS, ReplicaThread};

use self::name_servers::NameServers;
use self::network::{CutDirection, Network, NetworkFault, ProxyLinkEndpoint};
use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, START, pulled, query_offset};
use crate::stalled_disk::{StalledDisk, SyncGate};

const NAME: &str = "broker-a";

pub(crate) struct Group {
    pub(crate) machines: Vec<ReplicaMachine>,
    network: Network,
    name_servers: NameServers,
    /// The clock of all machines, unless a test gives them their own.
    clock: Arc<ManualClock>,
}

pub(crate) struct ReplicaMachine {
    config: BrokerConfig,
    pub(crate) disk: CrashBackend,
    stall: SyncGate,
    pub(crate) clock: Arc<ManualClock>,
    /// For clients and for slaves. They outlive a process, so that nobody else takes their ports.
    ports: [TcpListener; 2],
    process: Option<ReplicaThread>,
    pub(crate) env: BrokerEnv,
}

impl Group {
    /// Starts one name server and three replicas, and waits until all are in sync.
    async fn start(settings: &str) -> Self {
        Self::start_with_heartbeat_timeout(ControllerConfig::DEFAULT_HEARTBEAT_TIMEOUT, settings).await
    }

    /// Starts a group in which no late heartbeat causes an election. The controller still notices a process that ends.
    pub(crate) async fn start_stable(settings: &str) -> Self {
        Self::start_with_heartbeat_timeout(Duration::from_secs(3600), settings).await
    }

    async fn start_with_heartbeat_timeout(heartbeat_timeout: Duration, settings: &str) -> Self {
        let mut group = Self::prepare_with_heartbeat_timeout(1, heartbeat_timeout, settings).await;
        group.bootstrap().await;
        group
    }

    pub(crate) async fn bootstrap(&mut self) {
        let first_machine = &self.machines[0];
        bootstrap_group_on(Arc::new(first_machine.disk.clone()), &first_machine.config).unwrap();
        (0..3).for_each(|machine| self.power_on(machine));
        self.in_sync(3).await;
    }

    /// Starts the controller, and no replica.
    pub(crate) async fn prepare(name_servers: usize, settings: &str) -> Self {
        Self::prepare_with_heartbeat_timeout(name_servers, ControllerConfig::DEFAULT_HEARTBEAT_TIMEOUT, settings).await
    }

    async fn prepare_with_heartbeat_timeout(name_servers: usize, heartbeat_timeout: Duration, settings: &str) -> Self {
        let clock = Arc::new(ManualClock::at(START));
        let mut network = Network::default();
        let name_servers = NameServers::start(name_servers, heartbeat_timeout, &mut network).await;
        let mut machines = Vec::new();
        for machine in 0..3 {
            let ports = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
            let [clients, slaves] = ports.each_ref().map(|port| port.local_addr().unwrap());
            let env = BrokerEnv::new();
            let mut config = BrokerConfig {
                store_root: env.directory.path().into(),
                listen_port: clients.port(),
                max_hold: ENDLESS_HOLD,
                ..Default::default()
            };
            assert_eq!(config.apply(&format!("{REPLICA_SETTINGS}{settings}")).unwrap(), []);
            let own = ProxyLinkEndpoint::Machine(machine);
            for name_server in name_servers.addresses() {
                config
                    .name_servers
                    .push(network.proxy(own, ProxyLinkEndpoint::NameServer, name_server).await.to_string());
            }
            config.replication.listen_port =
                Some(network.proxy(ProxyLinkEndpoint::Slave(None), own, slaves).await.port());
            machines.push(ReplicaMachine {
                config,
                disk: CrashBackend::new(),
                stall: SyncGate::default(),
                clock: clock.clone(),
                ports,
                process: None,
                env,
            });
        }
        Self { machines, network, name_servers, clock }
    }

    /// Gives all servers these modes and this certificate. Call it before the replicas start.
    async fn secure(&mut self, security: &Security) {
        let name_servers = 0..self.name_servers.addresses().len();
        for number in name_servers.clone() {
            self.name_servers.stop(number).await;
            self.name_servers.set_security(number, security.clone());
        }
        name_servers.for_each(|number| self.name_servers.power_on(number));
        self.machines.iter_mut().for_each(|machine| machine.config.security = security.clone());
    }

    pub(crate) fn power_on(&mut self, machine: usize) {
        let ReplicaMachine { config, disk, stall, clock, ports, process, .. } = &mut self.machines[machine];
        let disk = StalledDisk { files: disk.clone(), stall: stall.clone() };
        // Apply the settings that were changed at run time, as `mq` does when it starts.
        let mut config = config.clone();
        config.apply_changed().unwrap();
        let options = NodeOptions { config, backend: Some(Arc::new(disk)), clock: clock.clone() };
        *process = Some(ReplicaThread::start(options, ports, None).unwrap());
    }

    /// Ends these machines at the same moment. `mode` says what their disks keep of the bytes that were not synced.
    async fn cut_power(&mut self, machines: &[usize], mode: CrashMode, seed: u64) {
        for machine in machines {
            let disk = &self.machines[*machine].disk;
            // The replica goes on writing while this is planned.
            (0..1000).for_each(|later| disk.plan(disk.operations() + later, InjectedFault::PowerCut));
        }
        for machine in machines {
            let ReplicaMachine { disk, process, .. } = &mut self.machines[*machine];
            process.take().unwrap().kill().await;
            *disk = disk.crash(mode, seed);
        }
    }

    pub(crate) async fn kill(&mut self, machine: usize) {
        self.cut_power(&[machine], CrashMode::Drop, 0).await;
    }

    /// Stops a replica as a signal does.
    pub(crate) async fn stop(&mut self, machine: usize) {
        self.machines[machine].process.as_ref().unwrap().shutdown.cancel();
        self.ended(machine).await.unwrap();
    }

    /// Waits until a replica ends by itself.
    async fn ended(&mut self, machine: usize) -> Result<(), RunError> {
        self.machines[machine].process.take().unwrap().join().await
    }

    /// Gives a machine that is switched off an empty disk.
    pub(crate) fn wipe(&mut self, machine: usize) {
        let ReplicaMachine { config, disk, .. } = &mut self.machines[machine];
        *disk = CrashBackend::new();
        std::fs::remove_dir_all(config.config_directory()).unwrap();
    }

    fn cut_off(&self, machine: usize, direction: CutDirection) {
        let replica = self.status(machine).and_then(|status| status.id);
        self.network.begin(NetworkFault::Cut { machine, replica, direction });
    }

    fn status(&self, machine: usize) -> Option<ReplicaStatus> {
        self.machines[machine].process.as_ref()?.status()
    }

    pub(crate) fn name_server(&self) -> SocketAddr {
        self.name_servers.addresses()[0]
    }

    pub(crate) fn address(&self, machine: usize) -> SocketAddr {
        self.machines[machine].ports[0].local_addr().unwrap()
    }

    pub(crate) fn node(&self, machine: usize) -> &NodeHandle {
        &self.machines[machine].process.as_ref().unwrap().node
    }

    pub(crate) async fn connect(&self, machine: usize) -> Client {
        Client::connect(self.address(machine)).await
    }

    /// Connects as the replicas connect to each other.
    async fn connect_as_node(&self, machine: usize) -> Client {
        Client::connect_with(&self.machines[machine].config.security.connector(), self.address(machine)).await
    }

    pub(crate) async fn state(&self) -> GroupState {
        let response = self.name_servers.query_leader(Command::request(request::GET_GROUPS)).await;
        let groups = response.and_then(|(_, response)| group::decode::<ReplicaGroupReports>(&response.body).ok());
        groups.unwrap_or_default().remove(NAME).unwrap_or_default().state
    }

    /// Waits until a name server leads the controller, and returns its number.
    async fn leading_name_server(&self) -> usize {
        let ask = async || self.name_servers.query_leader(Command::request(request::GET_GROUPS)).await;
        eventually("a name server leads", ask).await.0
    }

    async fn command(&self, command: GroupCommand) {
        let proposal = to_json(&GroupProposal { group: NAME.into(), command });
        self.name_servers.query_leader(Command::request(request::GROUP_COMMAND).with_body(proposal)).await;
    }

    /// Returns the machine that leads the controller's epoch.
    async fn master_now(&self) -> Option<usize> {
        let state = self.state().await;
        let leads = |status: ReplicaStatus| {
            (status.role, status.epoch, status.id) == (ReplicaRole::Master, state.epoch, state.master)
        };
        (0..3).find(|machine| self.status(*machine).is_some_and(leads))
    }

    pub(crate) async fn master_where(&self, wanted: impl Fn(usize) -> bool) -> usize {
        eventually("the expected replica leads", async || self.master_now().await.filter(|master| wanted(*master)))
            .await
    }

    /// Waits until this many running replicas are in sync, and returns the master.
    pub(crate) async fn in_sync(&self, replicas: usize) -> usize {
        eventually("the replicas are in sync", async || self.are_in_sync(replicas).await).await;
        self.master_where(|_| true).await
    }

    async fn are_in_sync(&self, replicas: usize) -> bool {
        let in_sync = self.state().await.in_sync;
        let works = |status: &ReplicaStatus| matches!(status.role, ReplicaRole::Master | ReplicaRole::Slave);
        let working = (0..3).filter_map(|machine| self.status(machine).filter(works)?.id);
        in_sync.len() == replicas && working.filter(|id| in_sync.contains(id)).count() == replicas
    }

    /// Makes this machine the master, as an operator does.
    pub(crate) async fn transfer(&self, to: usize) {
        eventually("the transfer is complete", async || {
            let state = self.state().await;
            let id = self
                .status(to)
                .and_then(|status| status.id)
                .filter(|id| state.master.is_some_and(|master| master != *id));
            if id.is_some() && state.successor.is_none() {
                self.command(GroupCommand::Transfer { to: id }).await;
            }
            self.master_now().await == Some(to)
        })
        .await;
    }

    /// Asks each running replica to delete its expired files. A slave deletes only those that its master has deleted,
    /// so the caller repeats this.
    pub(crate) async fn clean_logs(&self) {
        for machine in (0..3).filter(|machine| self.status(*machine).is_some()) {
            call_ok(&mut self.connect(machine).await, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        }
    }

    /// Waits until the master has no control record left to write, and has committed its log. Returns its status.
    async fn wait_until_idle(&self) -> ReplicaStatus {
        // A master records its progress every ten ticks, if that has changed. It writes to its disk at each tick, so
        // counting the writes instead of the time lets no stall of the machine pass for idleness.
        const IDLE_TICKS: u32 = 40;
        const TICK_INTERVAL: Duration = Duration::from_millis(100);
        // A master also writes one record when it first saves its verdicts, ten seconds after its start.
        eventually("the master saves its verdicts", async || {
            let query = query_offset(TRANSACTION_GROUP, OP_HALF, 0, Some(false));
            self.connect(self.in_sync(3).await).await.call(query).await.code == response::SUCCESS
        })
        .await;
        eventually("the log stands still", async || {
            let master = self.in_sync(3).await;
            let (disk, end) = (&self.machines[master].disk, self.status(master).unwrap_or_default().end);
            for _ in 0..IDLE_TICKS {
                let operations = disk.operations();
                tokio::time::sleep(TICK_INTERVAL).await;
                eventually("the master writes to its disk", async || disk.operations() > operations).await;
            }
            matching(self.status(master).unwrap_or_default(), |status| {
                (status.role, status.end, status.committed) == (ReplicaRole::Master, end, end)
            })
        })
        .await
    }

    /// Waits until all replicas have committed equally long logs, and compares these.
    async fn assert_equal_logs(&self) {
        let master = self.in_sync(3).await;
        let mut range = group::LogRange::default();
        eventually("all replicas have committed the same log", async || {
            let all: Vec<_> = (0..3).filter_map(|machine| self.status(machine)).collect();
            range.from = all.iter().map(|status| status.min).max().unwrap_or_default();
            range.to = self.status(master).unwrap_or_default().end;
            all.len() == 3 && all.iter().all(|status| status.committed == range.to)
        })
        .await;
        let mut sums = Vec::new();
        for machine in 0..3 {
            let request = Command::request(request::GET_LOG_CHECKSUM).with_body(to_json(&range));
            sums.push(call_ok(&mut self.connect_as_node(machine).await, request).await.body);
        }
        assert!(sums.iter().all(|sum| *sum == sums[0]), "{sums:?}");
    }
}

impl Drop for Group {
    #[expect(clippy::print_stdout, reason = "a failing test shows where each replica stands")]
    fn drop(&mut self) {
        for machine in (0..self.machines.len()).filter(|_| std::thread::panicking()) {
            let ended = self.machines[machine].process.as_mut().map(|process| process.ended.try_recv().ok().flatten());
            println!("machine {machine}: ended {ended:?}, {:?}", self.status(machine));
        }
    }
}

/// Returns the first response that does not ask the client to try again.
pub(crate) async fn call_with_retry(client: &mut Client, request: Command) -> Command {
    eventually("the service is available", async || {
        matching(client.call(request.clone()).await, |response| response.code != response::SERVICE_NOT_AVAILABLE)
    })
    .await
}

pub(crate) async fn call_ok(client: &mut Client, request: Command) -> Command {
    let response = call_with_retry(client, request).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    response
}

/// Returns the bodies in queue 0 of a topic.
async fn bodies(client: &mut Client, topic: &str) -> Vec<String> {
    let (mut from, mut all) = (0, Vec::new());
    loop {
        let (code, next, _, _, bodies) =
            pulled(&call_with_retry(client, PullBuilder::new(topic, 0, from).command()).await);
        if code == response::PULL_NOT_FOUND {
            return all;
        }
        all.extend(bodies.iter().map(|body| String::from_utf8_lossy(body).into_owned()));
        from = next.cast_signed();
    }
}

/// Returns the bodies without the copies that a repeated send has made.
pub(crate) async fn distinct_bodies(client: &mut Client, topic: &str) -> Vec<String> {
    let mut bodies = bodies(client, topic).await;
    bodies.dedup();
    bodies
}

fn others(machine: usize) -> [usize; 2] {
    [(machine + 1) % 3, (machine + 2) % 3]
}
