//! Rate and pause through a failover, with the push consumers of both official Java clients and with our SDK.
//! The assertions are upper limits of deliveries, so a slow machine cannot fail them.

use std::collections::BTreeSet;
use std::future::pending;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, succeeded};
use mq_lab::java;
use mq_protocol::codes::request;
use mq_protocol::command::Command as Request;
use mq_protocol::header::{ConsumerConnectionList, SendMessage};
use mq_testkit::child::LoggedChild;
use mq_testkit::process::{START_TIMEOUT, is_ready_in, mq_binary};
use sqlx::SqlitePool;
use txn_sdk::{Consumer, Inbox, Msg, Transaction};

use super::{NEWEST_JAVA, built};

const TOPIC: &str = "peak";
const QUEUES: u32 = 4;
const REMOTING_GROUP: &str = "java-remoting";
const GRPC_GROUP: &str = "java-grpc";
const SDK_GROUP: &str = "rust-sdk";
const GROUPS: [&str; 3] = [REMOTING_GROUP, GRPC_GROUP, SDK_GROUP];
const PER_SECOND: u32 = 20;
/// How many messages an idle group may get ahead of its rate.
const MAX_BURST: u32 = PER_SECOND;
/// How long a pause is watched. The Java client repeats a failed pull after 3 s.
const WATCH_TIME: Duration = Duration::from_secs(4);
const OPTIONS_VARIABLE: &str = "RATE_CONSUMER";

/// The master is killed during a pause. A kill during a gRPC receive may lose the response, which costs a retry with or
/// without a rate.
#[test]
#[ignore = "needs an official gRPC client"]
fn delivery_limits_hold_through_a_failover_without_a_retry() {
    let options = GroupOptions { topics: &[TOPIC], ..GroupOptions::default() };
    let mut cluster = ReplicaGroup::start(tempfile::tempdir().unwrap(), &options).unwrap();
    administer_groups(&cluster, "create", &["--from", "start"]);
    administer_groups(&cluster, "rate", &[&PER_SECOND.to_string()]);
    let master = cluster.in_sync().unwrap();
    let slave = cluster.replicas()[(master + 1) % 3].to_string();
    let name_servers = cluster.name_servers();
    let home = cluster.directory.path();
    let consumers = [
        ConsumerProcess::java(REMOTING_GROUP, "java-clients/java-clients.jar", &name_servers, home),
        ConsumerProcess::java(GRPC_GROUP, NEWEST_JAVA, &slave, home),
        ConsumerProcess::sdk(&name_servers, home),
    ];

    administer_groups(&cluster, "pause", &[]);
    send(&cluster, 0..100);
    assert_paused(&cluster, &consumers, 0..100);
    assert_resumed_at_rate(&cluster, &consumers, 0..100);

    administer_groups(&cluster, "pause", &[]);
    send(&cluster, 100..200);
    cluster.in_sync().unwrap();
    cluster.kill(GroupNodeId::Replica(master)).unwrap();
    assert_paused(&cluster, &consumers, 100..200);
    assert_resumed_at_rate(&cluster, &consumers, 100..200);
}

fn assert_paused(cluster: &ReplicaGroup, consumers: &[ConsumerProcess], backlog: Range<u32>) {
    for group in GROUPS {
        let header = ConsumerConnectionList { consumer_group: group.into() };
        let query = Request::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header);
        cluster
            .retry("the consumer is online at the master", || succeeded(cluster.call_master(query.clone())?))
            .unwrap();
    }
    std::thread::sleep(WATCH_TIME);
    for consumer in consumers {
        assert_eq!(consumer.count(&backlog), 0, "{} got messages during its pause", consumer.group);
    }
}

fn assert_resumed_at_rate(cluster: &ReplicaGroup, consumers: &[ConsumerProcess], backlog: Range<u32>) {
    let began = Instant::now();
    administer_groups(cluster, "resume", &[]);
    let is_drained = || {
        let mut missing = Vec::new();
        for consumer in consumers {
            let count = consumer.count(&backlog);
            // The clock is read after the count, so any delay only raises the limit.
            let elapsed = began.elapsed();
            let limit = f64::from(MAX_BURST) + f64::from(PER_SECOND) * elapsed.as_secs_f64();
            assert!(count as f64 <= limit, "{} got {count} messages in {elapsed:?}", consumer.group);
            if count < backlog.len() {
                missing.push(format!("{} has {count} messages:\n{}", consumer.group, consumer.child.log()));
            }
        }
        ensure!(missing.is_empty(), "{}", missing.concat());
        Ok(())
    };
    cluster.retry("all groups have drained the backlog", is_drained).unwrap();
}

/// Runs `mq admin group VERB GROUP ARGUMENTS` for each group.
fn administer_groups(cluster: &ReplicaGroup, verb: &str, arguments: &[&str]) {
    for group in GROUPS {
        let mut command = Command::new(mq_binary().unwrap());
        command.args(["admin", "group", verb, group, "-n", &cluster.name_servers()]).args(arguments);
        let run = || {
            let output = command.output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        };
        cluster.retry(&format!("`mq admin group {verb}` succeeds"), run).unwrap();
    }
}

fn send(cluster: &ReplicaGroup, numbers: Range<u32>) {
    for number in numbers {
        let header =
            SendMessage { queue_id: (number % QUEUES) as i32, ..SendMessage::new("shop".into(), TOPIC.into()) };
        let mut send = Request::request(request::SEND_MESSAGE_V2).with_body(number.to_string());
        header.encode_v2(&mut send.ext);
        cluster.retry("a message is sent", || succeeded(cluster.call_master(send.clone())?)).unwrap();
    }
}

/// A consumer that prints `read NUMBER RETRIES` for each delivery.
struct ConsumerProcess {
    group: &'static str,
    log: PathBuf,
    child: LoggedChild,
}

impl ConsumerProcess {
    fn java(group: &'static str, jar: &str, address: &str, home: &Path) -> Self {
        let mut command = java::client(home);
        command.args(["-cp", &built(jar), "checkback.PushReader", address, TOPIC, group]);
        Self::start(group, command, home)
    }

    fn sdk(name_servers: &str, home: &Path) -> Self {
        let database_url = format!("sqlite://{}?mode=rwc", home.join("inbox.db").display());
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "grpc_clients::rate::child", "--nocapture"]);
        command.env(OPTIONS_VARIABLE, format!("{name_servers} {database_url}"));
        Self::start(SDK_GROUP, command, home)
    }

    fn start(group: &'static str, mut command: Command, home: &Path) -> Self {
        let log = home.join(format!("{group}.log"));
        let mut child = LoggedChild::new(group, log.clone());
        child.start(&mut command, START_TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes)).unwrap();
        Self { group, log, child }
    }

    /// Returns how many of these messages have arrived. Panics if any delivery was a retry.
    fn count(&self, numbers: &Range<u32>) -> usize {
        let log = std::fs::read_to_string(&self.log).unwrap();
        let mut arrived = BTreeSet::<u32>::new();
        for line in log.split_inclusive('\n').filter_map(|line| line.strip_prefix("read ")?.strip_suffix('\n')) {
            let (number, retries) = line.split_once(' ').unwrap();
            assert_eq!(retries, "0", "{} used a retry of message {number}", self.group);
            arrived.insert(number.parse().unwrap());
        }
        arrived.range(numbers.clone()).count()
    }
}

/// Runs the SDK's consumer until it is killed. Without its variable, as an ordinary test, it does nothing.
#[tokio::test]
async fn child() -> Result<()> {
    let Ok(options) = std::env::var(OPTIONS_VARIABLE) else { return Ok(()) };
    let (name_servers, database_url) = options.split_once(' ').unwrap();
    let inbox = Inbox::new(SqlitePool::connect(database_url).await?);
    // With one handler, no delivery can fail because it waits too long for SQLite's lock.
    let consumer =
        Consumer::builder(name_servers).group(SDK_GROUP).inbox(inbox).on(TOPIC, print_delivery).concurrency(1);
    // The test harness may have begun a line.
    println!("\nready");
    Ok(Box::pin(consumer.run_until(pending())).await?)
}

async fn print_delivery(_: &mut Transaction<SqlitePool>, delivery: Msg<u32>) -> Result<()> {
    println!("read {} {}", delivery.body, delivery.message.reconsume_times);
    Ok(())
}
