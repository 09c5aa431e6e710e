//! Runs the code blocks of `docs/operate/apache.md` on Apache's broker and name server, while producers of the official Java
//! client keep sending. Only the addresses and the directory differ from the page.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::{ClientOptions, PullConsumer, QueueOffset};
use mq_lab::group::senders::{JavaProducerOptions, JavaProducerProcess, SenderHandle};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_test_support::{equal, eventually, eventually_blocking, try_eventually_blocking};
use mq_testkit::apache::{self, ApacheBroker, ApacheOptions};
use mq_testkit::child::LoggedChild;
use mq_testkit::cluster::create_topics;
use mq_testkit::process::{START_TIMEOUT, free_ports, is_ready_in, mq_binary};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{CONFIGURATION, read_topic};

const PAGE: &str = include_str!("../../../../../../docs/operate/apache.md");
/// Brokers find a new name server soon, and Apache's does not spin until it first saves its counts of transactions.
const MORE_SETTINGS: &str =
    "bindAddress=127.0.0.1\nregisterNameServerPeriod=10000\ntransactionMetricFlushInterval=200\n";
const MESSAGES: &str = "messages";
const TRANSACTIONS: &str = "transactions";
/// The sends of each producer in each stage. They cover every kind of transaction.
const SENDS: usize = 10;

struct Site {
    name_server: SocketAddr,
    runtime: Runtime,
    directory: TempDir,
}

impl Site {
    fn shell(&self, script: &str) -> Command {
        let home = self.directory.path();
        let script = script.replace("10.0.0.1", "127.0.0.1").replace("9876", &self.name_server.port().to_string());
        let path = format!("{}:{}", home.display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script.replace("/var/lib/rocketmq", &home.display().to_string())]).current_dir(home);
        shell.env_clear().env("PATH", path).env("HOME", home);
        shell
    }

    /// Returns stdout.
    fn run(&self, script: &str) -> Result<String> {
        let output = self.shell(script).output()?;
        let stdout = String::from_utf8(output.stdout)?;
        ensure!(output.status.success(), "`{script}` failed: {stdout}{}", String::from_utf8_lossy(&output.stderr));
        Ok(stdout)
    }

    fn start(&self, command: &str) -> Result<LoggedChild> {
        let log = self.directory.path().join(format!("{}.log", command.split(' ').nth(1).unwrap()));
        let mut child = LoggedChild::new("mq", log.clone());
        let mut shell = self.shell(&format!("exec {command}"));
        child.start(&mut shell, START_TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes))?;
        Ok(child)
    }

    fn start_apache_name_server(&self) -> Result<LoggedChild> {
        let home = self.directory.path().join("apache-namesrv");
        let options = ApacheOptions { starts_fast: true, ..ApacheOptions::new(&home) };
        let configuration = format!("bindAddress=127.0.0.1\nlistenPort={}\n", self.name_server.port());
        let mut command = apache::java(&options, "org.apache.rocketmq.namesrv.NamesrvStartup", &configuration)?;
        let mut child = LoggedChild::new("Apache's name server", home.join("apache.log"));
        child.start(&mut command, apache::START_TIMEOUT, |_| Ok(TcpStream::connect(self.name_server).is_ok()))?;
        Ok(child)
    }

    /// Returns a new consumer, once the name server has routes to both topics.
    async fn reader(&self) -> PullConsumer {
        let reader = PullConsumer::builder(self.name_server.to_string()).group("readers");
        let reader = reader.client_options(|options| options.request_timeout = super::TIMEOUT).build().await.unwrap();
        for topic in [MESSAGES, TRANSACTIONS] {
            eventually(format!("{topic} has a route"), async || reader.queues(topic).await).await;
        }
        reader
    }

    /// Waits for more sends. Then checks the offset that the group committed in the last stage, and commits the next one.
    fn serves_clients(&self, senders: &[SenderHandle], stage: u64) -> Result<()> {
        senders.iter().try_for_each(|sender| sender.wait_for_sends(SENDS))?;
        self.runtime.block_on(Box::pin(async {
            let reader = self.reader().await;
            let queue = reader.queues(MESSAGES).await?.remove(0);
            if stage > 1 {
                equal(reader.committed(&queue).await?, Some(QueueOffset(stage - 1))).map_err(anyhow::Error::msg)?;
            }
            anyhow::Ok(reader.commit_at(&queue, QueueOffset(stage)).await?)
        }))
    }

    fn bodies(&self, topic: &str) -> BTreeSet<String> {
        let messages = self.runtime.block_on(Box::pin(async { read_topic(&self.reader().await, topic).await }));
        messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
    }
}

#[test]
#[ignore = "needs Apache RocketMQ"]
fn clients_lose_nothing_when_the_guide_moves_them_from_apache_and_back() -> Result<()> {
    let blocks: Vec<_> =
        PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1.trim()).collect();
    let [check, backup, start_broker, inspect, start_name_server] = blocks[..] else {
        panic!("the guide has other steps: {blocks:#?}");
    };
    let [port] = free_ports()?;
    let name_server = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let site = Site { name_server, runtime: Runtime::new()?, directory: tempfile::tempdir()? };
    let home = site.directory.path();
    std::os::unix::fs::symlink(mq_binary()?.canonicalize()?, home.join("mq"))?;
    let mut apache_name_server = site.start_apache_name_server()?;
    let mut apache = ApacheBroker::start(ApacheOptions {
        name_server: Some(name_server),
        configuration: format!("{CONFIGURATION}{MORE_SETTINGS}"),
        starts_fast: true,
        ..ApacheOptions::new(home)
    })?;
    site.runtime.block_on(create_topics(&name_server.to_string(), &[MESSAGES, TRANSACTIONS], 1))?;
    let readers = SubscriptionGroupConfig { group_name: "readers".into(), ..SubscriptionGroupConfig::default() };
    site.runtime.block_on(async {
        let options = ClientOptions { request_timeout: super::TIMEOUT, ..ClientOptions::new(name_server.to_string()) };
        Admin::new(options)?.put_group(&readers).await
    })?;
    let options = JavaProducerOptions { route_interval: Duration::from_secs(1), send_timeout: Duration::from_secs(30) };
    let mut java = JavaProducerProcess::start(&name_server.to_string(), home, &options)?;
    let senders = [java.send(MESSAGES)?, java.transact(TRANSACTIONS)?];
    site.serves_clients(&senders, 1)?;
    let inspects = || {
        let output = try_eventually_blocking("the cluster is inspected", || site.run(inspect))?;
        ensure!(output.contains("broker-a") && output.contains("readers"), "{output}");
        anyhow::Ok(())
    };

    site.run(check)?;
    apache.stop()?;
    site.run(backup)?;
    let mut our_broker = site.start(start_broker)?;
    site.serves_clients(&senders, 2)?;
    inspects()?;
    apache_name_server.stop()?;
    let mut our_name_server = site.start(start_name_server)?;
    site.serves_clients(&senders, 3)?;
    inspects()?;

    ensure!(our_broker.stop()?.success(), "{}", our_broker.log());
    apache.restart()?;
    site.serves_clients(&senders, 4)?;
    ensure!(our_name_server.stop()?.success(), "{}", our_name_server.log());
    let _apache_name_server = site.start_apache_name_server()?;
    site.serves_clients(&senders, 5)?;

    java.end()?;
    let [acknowledged, committed] = senders.map(|sender| BTreeSet::from_iter(sender.outcomes().published));
    eventually_blocking("no acknowledged message is lost", || {
        equal(acknowledged.difference(&site.bodies(MESSAGES)).next(), None::<&String>)
    });
    eventually_blocking("exactly the committed transactions are published", || {
        equal(committed.symmetric_difference(&site.bodies(TRANSACTIONS)).next(), None::<&String>)
    });
    Ok(())
}
