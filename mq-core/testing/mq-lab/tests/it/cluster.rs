//! The in-process cluster: it is ready when `start` returns, and graceful restarts lose nothing.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use mq_admin::{Admin, TopicSettings};
use mq_client::{ClientOptions, Message, Producer};
use mq_lab::crash::log_scan::LogTransactionSummary;
use mq_lab::crash::{CrashTarget, CrashTest, DurabilityGuarantee};
use mq_test_support::test_seed;
use mq_testkit::cluster::{Cluster, ClusterOptions};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const CONFIGURATION: &str = "\
mappedFileSizeCommitLog=4194304
maxMessageSize=65536
transactionTimeOut=300
transactionCheckInterval=300
transactionCheckMax=3
";

struct InProcessCrashTarget {
    cluster: Option<Cluster>,
    runtime: Runtime,
    directory: TempDir,
}

impl CrashTarget for InProcessCrashTarget {
    fn start(&mut self) -> Result<SocketAddr> {
        let options = ClusterOptions {
            configuration: CONFIGURATION.into(),
            store: Some(self.directory.path().into()),
            ..ClusterOptions::default()
        };
        let cluster = self.cluster.insert(self.runtime.block_on(Cluster::start(options))?);
        Ok(cluster.broker)
    }
    fn crash(&mut self) -> Result<()> {
        let cluster = self.cluster.take().context("it does not run")?;
        self.runtime.block_on(cluster.stop())
    }
    fn log(&mut self) -> Result<LogTransactionSummary> {
        Ok(LogTransactionSummary::from_directory(self.directory.path())?)
    }
}

#[test]
fn no_guarantee_is_violated_by_graceful_restarts_under_load() {
    let seed = test_seed();
    let mut target =
        InProcessCrashTarget { runtime: Runtime::new().unwrap(), directory: TempDir::new().unwrap(), cluster: None };
    let test = CrashTest {
        seed,
        guarantee: DurabilityGuarantee::Everything,
        crashes: 3,
        producers: 3,
        with_grpc: false,
        load: (Duration::from_millis(300), Duration::from_millis(600)),
        settle_timeout: Duration::from_secs(180),
    };
    let replay = super::replay("graceful", seed);
    let report = test.run(&mut target).unwrap_or_else(|error| panic!("{error:#}\n{replay}"));
    println!("{report}");
    report.verify(50).unwrap_or_else(|broken| panic!("{broken}\n{replay}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_created_topic_has_its_route_at_once() {
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let producer = Producer::builder(cluster.name_servers()).build().await.unwrap();
    for round in 0..25 {
        let created = format!("created-{round}");
        let sent = format!("sent-{round}");
        admin.create_topic(&created, TopicSettings::with_queues(4)).await.unwrap();
        producer.send(Message::new(sent.as_str(), "hello")).await.unwrap();
        admin.route(&created).await.unwrap_or_else(|error| panic!("round {round}: {error}"));
        admin.route(&sent).await.unwrap_or_else(|error| panic!("round {round}: {error}"));
    }
    cluster.stop().await.unwrap();
}
