//! Apache RocketMQ's own group, to compare with: three brokers in controller mode on loopback, and one name server that contains
//! their controller. Each JVM has a heap of 1 GiB.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use mq_protocol::body::{self, ClusterInfo, ReplicationStatus};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_test_support::{BlockingFrameClient, try_eventually_blocking};
use mq_testkit::apache::{ApacheBroker, ApacheOptions, START_TIMEOUT, java};
use mq_testkit::child::LoggedChild;
use mq_testkit::cluster::create_topics;
use mq_testkit::process::free_ports;
use tempfile::TempDir;

use super::{BROKER_NAME, succeeded};

const REPLICAS: usize = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A send is acknowledged once the master has synced it and every slave of the in-sync set has it. The controller
/// assigns the ids.
const CONFIGURATION: &str = "\
enableControllerMode=true
allAckInSyncStateSet=true
flushDiskType=SYNC_FLUSH
brokerId=-1
brokerRole=SLAVE
bindAddress=127.0.0.1
";

/// Its calls block the thread. Dropping it kills all JVMs.
pub struct ApacheGroup {
    pub name_server: SocketAddr,
    pub brokers: Vec<ApacheBroker>,
    _namesrv: LoggedChild,
    pub directory: TempDir,
}

impl ApacheGroup {
    /// Returns once all brokers are in sync and have the topics, of four queues each.
    pub fn start(directory: TempDir, topics: &[&str]) -> Result<Self> {
        let [name_server, controller] = free_ports()?.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let options = |folder: &str| ApacheOptions { heap: "1g", ..ApacheOptions::new(&directory.path().join(folder)) };
        let namesrv = start_name_server(&options("namesrv"), name_server, controller)?;
        let broker = |number| {
            let configuration = format!("{CONFIGURATION}controllerAddr={controller}");
            ApacheBroker::start(ApacheOptions {
                name_server: Some(name_server),
                configuration,
                ..options(&format!("broker-{number}"))
            })
        };
        let brokers = (0..REPLICAS).map(broker).collect::<Result<_>>()?;
        let group = Self { name_server, brokers, _namesrv: namesrv, directory };
        group.in_sync()?;
        mq_bench::block_on(create_topics(&name_server.to_string(), topics, 4))?;
        // Slaves copy topics at intervals, and a new master would lack one that it has not copied yet.
        group.until("all brokers have the topics", || {
            group.brokers.iter().try_for_each(|broker| {
                let table = call(broker.broker, request::GET_ALL_TOPIC_CONFIG)?.body;
                let table = String::from_utf8_lossy(&table);
                topics.iter().all(|topic| table.contains(topic)).then_some(()).context("a topic is missing")
            })
        })?;
        Ok(group)
    }

    /// Waits until both slaves are in the master's in-sync set, and returns the master's number.
    pub fn in_sync(&self) -> Result<usize> {
        self.until("Apache's brokers are in sync", || {
            let response = call(self.name_server, request::GET_BROKER_CLUSTER_INFO)?;
            let info: ClusterInfo = body::from_json("clusters", &response.body)?;
            let address = info.broker_addr_table.get(BROKER_NAME).and_then(|broker| broker.broker_addrs.get(&0));
            let master = self.brokers.iter().position(|broker| Some(&broker.broker.to_string()) == address);
            let master = master.context("the name server knows no master")?;
            let response = call(self.brokers[master].broker, request::GET_BROKER_HA_STATUS)?;
            let status: ReplicationStatus = body::from_json("status", &response.body)?;
            let slaves = status.ha_connection_info.iter().filter(|slave| slave.in_sync).count();
            (status.master && slaves == REPLICAS - 1).then_some(master).with_context(|| format!("{status:?}"))
        })
    }

    #[track_caller]
    fn until<T>(&self, what: &str, attempt: impl Fn() -> Result<T>) -> Result<T> {
        try_eventually_blocking(what, attempt)
            .map_err(|error| anyhow!("{error}\n{}", self.brokers.iter().map(ApacheBroker::log).collect::<String>()))
    }
}

fn start_name_server(options: &ApacheOptions, address: SocketAddr, controller: SocketAddr) -> Result<LoggedChild> {
    let configuration = format!(
        "bindAddress=127.0.0.1\nlistenPort={}\nenableControllerInNamesrv=true\ncontrollerDLegerGroup=controller\n\
         controllerDLegerPeers=n0-{controller}\ncontrollerDLegerSelfId=n0\ncontrollerStorePath={}\n",
        address.port(),
        options.directory.join("controller").display()
    );
    let mut command = java(options, "org.apache.rocketmq.namesrv.NamesrvStartup", &configuration)?;
    let mut child = LoggedChild::new("Apache's name server", options.directory.join("apache.log"));
    child.start(&mut command, START_TIMEOUT, |_| Ok(TcpStream::connect(controller).is_ok()))?;
    Ok(child)
}

fn call(server: SocketAddr, code: i32) -> Result<Command> {
    succeeded(BlockingFrameClient::connect(server)?.call(Command::request(code), RESPONSE_TIMEOUT)?)
}
