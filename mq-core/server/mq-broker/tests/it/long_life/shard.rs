//! The machines of one broker, and what an operator or a fault does to them.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use mq_broker::tier::testing::{BucketFault, FaultyStore};
use mq_broker::{BrokerConfig, Listeners, NodeHandle, RestoreOptions, RestoreReport, restore_on};
use mq_protocol::body::{self, ReplicationStatus, SubscriptionGroupTable, TopicConfigTable};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::ids::UnixMillis;
use mq_store::backend::CrashBackend;
use mq_store::{Backend, ManualClock};
use mq_test_support::eventually;

use super::bucket::SharedBucket;
use super::consumers::{POPPERS, PULLERS};
use super::model::{ARCHIVE_RETENTION, MasterIncarnation};
use super::plan::{TOPICS, Topology};
use crate::group::Group;
use crate::harness::{BrokerEnv, Client, TestBroker};
use crate::tier::use_bucket;

pub(super) const SEGMENT_BYTES: u64 = 64 << 10;
pub(super) const MIN_FREE_BYTES: u64 = 1 << 20;

/// Files are small and expire at any hour. The retention, and what happens on a full disk, are the defaults. The
/// settings of the tier count only with a bucket. They also make each node poll it every 20 ms.
fn common_settings() -> String {
    let hours: Vec<_> = (0..24).map(|hour| format!("{hour:02}")).collect();
    format!(
        "mappedFileSizeCommitLog={SEGMENT_BYTES}\nmappedFileSizeConsumeQueue=400\nmappedFileSizeTimerLog=65536\n\
         minFreeDiskBytes={MIN_FREE_BYTES}\nmessageIndexEnable=false\ncleanResourceInterval=50\ndeleteWhen={}\n\
         messageDelayLevel=10s 30m 2h 15d\nserverChannelMaxIdleTimeSeconds=0\nautoCreateTopicEnable=false\n\
         tieredStorePartBytes=16384\ntieredStoreGroupCommitTimeout=20\ntieredStoreFileReservedTime={}\n",
        hours.join(";"),
        ARCHIVE_RETENTION.as_secs() / 3600
    )
}

/// Returns a machine's overrides of [`common_settings`]. The model expects the retention of machine 0, the first
/// master.
fn own_settings(machine: usize) -> &'static str {
    match machine {
        0 => "",
        1 => "fileReservedTime=1\ntieredStoreFileReservedTime=24\ntieredStoreCacheBytes=4194304\n",
        _ => "fileReservedTime=24\ntieredStoreFileReservedTime=1\nreadAheadMessageSizeThreshold=16384\n",
    }
}

pub(super) enum Shard {
    /// A single broker, or a master and its slave.
    Standalone(StandaloneShard),
    Group {
        group: Box<Group>,
        restarts: u64,
    },
}

pub(super) struct StandaloneShard {
    name: &'static str,
    name_server: SocketAddr,
    machines: Vec<StandaloneBrokerMachine>,
    master: usize,
    restarts: u64,
}

struct StandaloneBrokerMachine {
    env: BrokerEnv,
    disk: CrashBackend,
    bucket: Option<Arc<FaultyStore>>,
    /// For clients, and one above it for slaves. They outlive a broker, so that nobody else takes their ports.
    ports: [TcpListener; 2],
    broker: Option<TestBroker>,
}

impl StandaloneBrokerMachine {
    fn new(clock: Arc<ManualClock>, bucket: Option<Arc<FaultyStore>>) -> Self {
        let [port] = mq_net::free_ports().unwrap();
        let ports = [port, port + 1].map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
        let disk = CrashBackend::new();
        Self { env: BrokerEnv { clock, ..BrokerEnv::on(Arc::new(disk.clone())) }, disk, bucket, ports, broker: None }
    }

    async fn halt(&mut self, kills: bool) {
        let broker = self.broker.take().unwrap();
        // The tasks of an abandoned broker end a moment after its connections. A killed process uploads nothing more.
        let disconnected = self.bucket.as_ref().filter(|_| kills).map(|bucket| (bucket, bucket.fault()));
        if let Some((bucket, _)) = disconnected {
            bucket.set_fault(Some(BucketFault::Down));
        }
        if kills {
            broker.abandon().await;
        } else {
            broker.stop().await.unwrap();
        }
        self.env.wait_unlocked().await;
        if let Some((bucket, fault)) = disconnected {
            bucket.set_fault(fault);
        }
    }

    fn wipe(&mut self) {
        self.disk = CrashBackend::new();
        self.env = BrokerEnv { clock: self.env.clock.clone(), ..BrokerEnv::on(Arc::new(self.disk.clone())) };
    }

    async fn get(&self, code: i32) -> Command {
        self.broker.as_ref().unwrap().connect().await.call(Command::request(code)).await
    }

    /// Returns the topics, the groups, the topics in which they have offsets, and the broker's permission.
    async fn tables(&self) -> impl PartialEq {
        let topics = self.get(request::GET_ALL_TOPIC_CONFIG).await;
        let groups = self.get(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG).await;
        let topics: TopicConfigTable = body::from_json("topics", &topics.body).unwrap();
        let groups: SubscriptionGroupTable = body::from_json("groups", &groups.body).unwrap();
        let queues: Vec<_> = TOPICS.map(|topic| topics.topic_config_table.get(topic).cloned()).into();
        let settings = self.get(request::GET_BROKER_CONFIG).await;
        let is_writable = String::from_utf8_lossy(&settings.body).contains("brokerPermission=6");
        let offsets = String::from_utf8_lossy(&self.get(request::GET_ALL_CONSUMER_OFFSET).await.body).into_owned();
        let subscriptions =
            TOPICS.map(|topic| [PULLERS, POPPERS].map(|group| offsets.contains(&format!("\"{topic}@{group}\""))));
        (queues, groups.subscription_group_table, subscriptions, is_writable)
    }
}

impl StandaloneShard {
    fn power_on(&mut self, machine: usize) {
        let role = match self.machines.len() {
            1 => String::new(),
            _ if machine == self.master => {
                "brokerRole=SYNC_MASTER\ninSyncReplicas=1\nslaveTimeout=600000\nhaMaxTimeSlaveNotCatchup=600000".into()
            }
            _ => {
                let master = self.machines[self.master].ports[1].local_addr().unwrap();
                format!("brokerRole=SLAVE\nbrokerId=1\nhaMasterAddress={master}")
            }
        };
        let settings =
            format!("{}brokerName={}\nnamesrvAddr={}\n{role}", common_settings(), self.name, self.name_server);
        let StandaloneBrokerMachine { env, bucket, ports, broker, .. } = &mut self.machines[machine];
        let [clients, slaves] = ports.each_ref().map(|port| {
            port.set_nonblocking(true).unwrap();
            tokio::net::TcpListener::from_std(port.try_clone().unwrap()).unwrap()
        });
        let listeners = Listeners {
            clients: vec![clients.into()],
            slaves: Some(slaves.into()).filter(|_| machine == self.master),
            http2: None,
        };
        *broker = Some(env.start_on(listeners, |config| {
            assert_eq!(config.apply(&settings).unwrap(), []);
            assert_eq!(config.apply(own_settings(machine)).unwrap(), []);
            if let Some(bucket) = bucket {
                use_bucket(config, bucket);
            }
        }));
    }

    /// Restores the master on its empty disk, and starts all machines.
    async fn restore(&mut self) -> RestoreReport {
        let StandaloneBrokerMachine { env, bucket, .. } = &self.machines[self.master];
        let store_root = env.directory.path().to_owned();
        let mut config = BrokerConfig { broker_name: self.name.into(), store_root, ..BrokerConfig::default() };
        assert_eq!(config.apply(&common_settings()).unwrap(), []);
        use_bucket(&mut config, bucket.as_ref().unwrap());
        let report = Box::pin(restore_on(env.backend.clone(), &config, RestoreOptions::default())).await.unwrap();
        self.restarts += 1;
        for machine in [self.master].into_iter().chain(self.slave()) {
            self.power_on(machine);
        }
        self.in_sync().await;
        report
    }

    fn slave(&self) -> Option<usize> {
        (self.machines.len() == 2).then(|| 1 - self.master)
    }

    /// Waits until the slave has the master's log and tables, as an operator does before a promotion.
    async fn in_sync(&self) {
        let Some(slave) = self.slave() else { return };
        let master = &self.machines[self.master];
        eventually("the slave has the log and the tables", async || {
            let status = master.get(request::GET_BROKER_HA_STATUS).await;
            let status: ReplicationStatus = body::from_json("status", &status.body).unwrap();
            let end = status.master_commit_log_max_offset;
            status.in_sync_slave_nums == 1
                && status.ha_connection_info.iter().all(|slave| slave.slave_ack_offset == end)
                && master.tables().await == self.machines[slave].tables().await
        })
        .await;
    }

    async fn restart(&mut self, machine: usize, kills: bool, wipes: bool) {
        self.machines[machine].halt(kills).await;
        if wipes {
            self.machines[machine].wipe();
        }
        self.restarts += u64::from(machine == self.master);
        self.power_on(machine);
        self.in_sync().await;
    }

    async fn fail_over(&mut self, kills: bool) {
        let Some(slave) = self.slave() else { return self.restart(0, kills, false).await };
        self.in_sync().await;
        let former = std::mem::replace(&mut self.master, slave);
        self.machines[former].halt(kills).await;
        self.machines[slave].halt(false).await;
        // The log of a killed master may be longer than its successor's, so that it cannot follow with it.
        if kills {
            self.machines[former].wipe();
        }
        self.restarts += 1;
        self.power_on(slave);
        self.power_on(former);
        self.in_sync().await;
    }
}

impl Shard {
    /// Starts a group with a name server of its own.
    pub(super) async fn start_group(bucket: Option<&SharedBucket>) -> Self {
        let mut group = Group::prepare(1, &common_settings()).await;
        group.machines.iter_mut().for_each(|machine| machine.clock = machine.env.clock.clone());
        (0..3).for_each(|machine| group.configure(machine, own_settings(machine)));
        if let Some(bucket) = bucket {
            (0..3).for_each(|machine| group.use_bucket(machine, bucket.view(machine)));
        }
        group.bootstrap().await;
        Self::Group { group: Box::new(group), restarts: 0 }
    }

    pub(super) async fn start_standalone(
        name: &'static str,
        topology: Topology,
        name_server: SocketAddr,
        now: UnixMillis,
        bucket: Option<&SharedBucket>,
    ) -> Self {
        let count = if topology == Topology::Pair { 2 } else { 1 };
        let new_machine = |machine| {
            let view = bucket.map(|bucket| bucket.view(machine).clone());
            StandaloneBrokerMachine::new(Arc::new(ManualClock::at(now)), view)
        };
        let machines = (0..count).map(new_machine).collect();
        let mut standalone = StandaloneShard { name, name_server, machines, master: 0, restarts: 0 };
        (0..count).for_each(|machine| standalone.power_on(machine));
        standalone.in_sync().await;
        Self::Standalone(standalone)
    }

    pub(super) fn clocks(&self) -> Vec<&ManualClock> {
        match self {
            Self::Standalone(standalone) => standalone.machines.iter().map(|machine| &*machine.env.clock).collect(),
            Self::Group { group, .. } => group.machines.iter().map(|machine| &*machine.clock).collect(),
        }
    }

    pub(super) fn disks(&self) -> Vec<&CrashBackend> {
        match self {
            Self::Standalone(standalone) => standalone.machines.iter().map(|machine| &machine.disk).collect(),
            Self::Group { group, .. } => group.machines.iter().map(|machine| &machine.disk).collect(),
        }
    }

    /// Returns the offset at which the log begins on the machine that has kept most of it.
    pub(super) fn oldest_log_offset(&self) -> u64 {
        let files = self.disks().into_iter().flat_map(|disk| disk.list("commitlog").unwrap());
        files.filter_map(|file| file.name.parse().ok()).min().unwrap_or(0)
    }

    pub(super) async fn term(&self) -> MasterIncarnation {
        match self {
            Self::Standalone(standalone) => standalone.restarts,
            // A busy machine may add an election at any time.
            Self::Group { group, restarts } => restarts + group.state().await.epoch.0,
        }
    }

    pub(super) async fn master(&self) -> usize {
        match self {
            Self::Standalone(standalone) => standalone.master,
            Self::Group { group, .. } => group.master_where(|_| true).await,
        }
    }

    pub(super) async fn master_node(&self) -> &NodeHandle {
        let master = self.master().await;
        match self {
            Self::Standalone(standalone) => &standalone.machines[master].broker.as_ref().unwrap().node,
            Self::Group { group, .. } => group.node(master),
        }
    }

    pub(super) async fn connect(&self) -> Client {
        match self {
            Self::Standalone(standalone) => {
                standalone.machines[standalone.master].broker.as_ref().unwrap().connect().await
            }
            Self::Group { group, .. } => group.connect(group.master_where(|_| true).await).await,
        }
    }

    /// Connects to the slave of a pair. The followers of a group forward their requests to the master.
    pub(super) async fn connect_to_slave(&self) -> Option<Client> {
        let Self::Standalone(standalone) = self else { return None };
        standalone.in_sync().await;
        Some(standalone.machines[standalone.slave()?].broker.as_ref()?.connect().await)
    }

    pub(super) async fn restart(&mut self, machine: usize, kills: bool) {
        match self {
            Self::Standalone(standalone) => standalone.restart(machine % standalone.machines.len(), kills, false).await,
            Self::Group { group, restarts } => {
                let machine = machine % 3;
                if kills {
                    group.kill(machine).await;
                } else {
                    group.stop(machine).await;
                }
                *restarts += 1;
                group.power_on(machine);
                group.in_sync(3).await;
            }
        }
    }

    pub(super) async fn fail_over(&mut self, kills: bool) {
        match self {
            Self::Standalone(standalone) => standalone.fail_over(kills).await,
            Self::Group { group, .. } => {
                let master = group.in_sync(3).await;
                if kills {
                    group.kill(master).await;
                    group.master_where(|successor| successor != master).await;
                    group.power_on(master);
                } else {
                    group.transfer((master + 1) % 3).await;
                }
                group.in_sync(3).await;
            }
        }
    }

    /// Kills all machines, and gives them empty disks.
    pub(super) async fn destroy_disks(&mut self) {
        match self {
            Self::Standalone(standalone) => {
                for machine in &mut standalone.machines {
                    machine.halt(true).await;
                    machine.wipe();
                }
            }
            Self::Group { group, .. } => group.destroy_disks().await,
        }
    }

    /// Restores one machine from the bucket, and lets the others copy it.
    pub(super) async fn restore(&mut self) -> RestoreReport {
        match self {
            Self::Standalone(standalone) => standalone.restore().await,
            Self::Group { group, restarts } => {
                *restarts += 1;
                group.restore().await
            }
        }
    }

    pub(super) fn group(&self) -> &Group {
        let Self::Group { group, .. } = self else { panic!("this shard is not a group") };
        group
    }

    /// Replaces the disk of the machine that the next hand-over makes the master. A single broker keeps its disk.
    pub(super) async fn replace_disk(&mut self) {
        match self {
            Self::Standalone(standalone) => {
                if let Some(slave) = standalone.slave() {
                    standalone.restart(slave, false, true).await;
                }
            }
            Self::Group { group, .. } => {
                let follower = (group.in_sync(3).await + 1) % 3;
                group.kill(follower).await;
                group.wipe(follower);
                group.power_on(follower);
                group.in_sync(3).await;
            }
        }
    }
}
