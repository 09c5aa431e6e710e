//! Measures a gRPC send that passes through two processes: two of our brokers, or Apache's proxy and broker.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use mq_admin::{Admin, TopicSettings};
use mq_bench::measurement::Measurement;
use mq_bench::options::TargetOptions;
use mq_bench::statistics::alternating_order;
use mq_client::ClientOptions;
use mq_test_support::try_eventually;
use mq_testkit::apache::{ApacheOptions, ApacheProxy, LOW_IDLE_CPU};
use mq_testkit::cluster::TestNameServer;
use mq_testkit::multi_broker::MultiBrokerOptions;
use mq_testkit::scaling::{BROKER_A, BROKER_B};

use super::{MultiBrokerBenchOptions, QUEUES, TOPIC, WARMUP, process_ids, replica_groups, start_cluster};
use crate::scenarios::{Operation, run_grpc, target, timed};
use crate::servers::{ApacheServer, BenchmarkServer as _, directory};

/// The client dials `entry`, and the broker of `target` stores the message.
struct ForwardingPath {
    entry: SocketAddr,
    target: TargetOptions,
}

impl ForwardingPath {
    fn cpu_us_per_send(&self, seconds: f64) -> Result<f64> {
        let scenario = Operation::Send.scenario(self.target.clone(), timed(seconds, WARMUP.as_secs_f64()));
        let report = run_grpc(&scenario, self.entry)?;
        ensure!(report.messages > 0, "no send to {} has succeeded", self.entry);
        Ok(report.cpu_us_per_message())
    }
}

pub(super) fn compare(options: &MultiBrokerBenchOptions) -> Result<Vec<Measurement>> {
    let cluster = start_cluster(MultiBrokerOptions { replicas: 0, ..replica_groups(2) })?;
    // A broker that is not writable has to forward every send.
    cluster.mq(&["admin", "broker", "stop-writes", BROKER_A])?;
    let ours = ForwardingPath {
        entry: cluster.master(BROKER_A)?,
        target: target(cluster.master(BROKER_B)?, &process_ids(&cluster, &[BROKER_A, BROKER_B]), TOPIC),
    };

    // The scenarios block this thread, so the name server needs another.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let name_server = runtime.block_on(TestNameServer::start())?;
    let home = directory(&std::env::temp_dir())?;
    let broker = ApacheServer::new(home.path(), "SYNC_FLUSH")?.with_settings(LOW_IDLE_CPU);
    let mut broker = broker.registered_at(name_server.address);
    broker.start()?;
    runtime.block_on(create_normal_topic(name_server.address))?;
    let proxy = ApacheOptions { name_server: Some(name_server.address), heap: "1g", ..ApacheOptions::new(home.path()) };
    let proxy = ApacheProxy::start(&proxy)?;
    let processes = [broker.process_id()?, proxy.process_id().context("Apache's proxy does not run")?];
    let apache = ForwardingPath { entry: proxy.grpc, target: target(broker.address(), &processes, TOPIC) };
    apache.cpu_us_per_send(options.warmup)?;

    let paths = [ours, apache];
    let mut cpu_us = [Vec::new(), Vec::new()];
    for index in alternating_order(options.runs, paths.len()) {
        cpu_us[index].push(paths[index].cpu_us_per_send(options.seconds)?);
    }
    let name = "µs of both brokers' CPU per forwarded gRPC send, beside Apache's proxy and broker";
    Ok(vec![Measurement::paired(name, &cpu_us[0], &cpu_us[1])])
}

/// Apache's proxy rejects sends to a topic without a message type.
async fn create_normal_topic(name_server: SocketAddr) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_server.to_string()))?;
    let settings =
        TopicSettings { attributes: Some("+message.type=NORMAL".into()), ..TopicSettings::with_queues(QUEUES) };
    let create = async || Box::pin(admin.create_topic(TOPIC, settings.clone())).await;
    Ok(try_eventually("Apache's broker has the topic", create).await?)
}
