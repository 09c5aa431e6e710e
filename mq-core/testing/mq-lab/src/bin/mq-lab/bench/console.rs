//! `console`: the console's lists beside the calls of RocketMQ Dashboard, a page among many half messages, and what the console
//! adds to the memory of `mq`.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::{Admin, OffsetResetTarget};
use mq_bench::connection::Connection;
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::statistics::{alternating_order, median};
use mq_bench::{unix_ms, usage};
use mq_client::{ClientOptions, Message, Producer, UnixMillis};
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig, perm};
use mq_protocol::topic::retry_topic;
use mq_testkit::apache::jvm;
use mq_testkit::process::{MqProcess, free_ports, workspace};
use serde_json::Value;
use tempfile::TempDir;

use crate::bench::half_messages::half;
use crate::bench::servers::directory;

const CONFIGURATION: &str =
    "brokerName=broker-a\nmappedFileSizeCommitLog=134217728\nmappedFileSizeConsumeQueue=600000\n";
const QUEUES: u32 = 4;
const FEW_HALF_MESSAGES: u64 = 100;
/// No half message is checked while it is measured.
const IMMUNITY_SECONDS: u32 = 3600;
const TIMEOUT: Duration = Duration::from_secs(120);
/// A broker that has started frees within this time what only its start needed.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How often the pages are loaded before the memory is measured.
const VISITS: usize = 10;

#[derive(Args)]
pub(crate) struct ConsoleBenchOptions {
    /// The number of topics, and of groups. Each group has a lag in one topic, and a retry topic.
    #[arg(long, default_value_t = 2000)]
    count: u64,
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(FEW_HALF_MESSAGES..=1_000_000))]
    half_messages: u64,
    /// Loads of each list; the table has their medians.
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Seconds in which the JVM loads each list before it is measured.
    #[arg(long, default_value_t = 10.0)]
    warmup: f64,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// `mq up`, and the port of its console.
struct ConsoleProcess {
    mq: MqProcess,
    port: u16,
    directory: TempDir,
}

impl ConsoleProcess {
    fn start(parent: &Path) -> Result<Self> {
        let directory = directory(parent)?;
        let [port] = free_ports()?;
        let mut console = Self { mq: MqProcess::new(directory.path(), CONFIGURATION)?, port, directory };
        console.run(true)?;
        Ok(console)
    }

    fn run(&mut self, has_console: bool) -> Result<()> {
        self.mq.arguments =
            vec![if has_console { format!("--console-port={}", self.port) } else { "--no-console".into() }];
        self.mq.start()
    }

    fn get(&self, path: &str) -> Result<Vec<u8>> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        ensure!(response.starts_with(b"HTTP/1.1 200"), "{path}: {}", String::from_utf8_lossy(&response));
        let head = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("the response has no body")?;
        Ok(response.split_off(head + 4))
    }

    /// Returns the milliseconds from the connect until a page is parsed. The number at `pointer` has to be `expected`.
    fn time(&self, path: &str, pointer: &str, expected: u64) -> Result<f64> {
        let began = Instant::now();
        let page: Value = serde_json::from_slice(&self.get(path)?)?;
        let took = began.elapsed();
        ensure!(page.pointer(pointer).and_then(Value::as_u64) == Some(expected), "{path}: {pointer} is not {expected}");
        Ok(took.as_secs_f64() * 1000.0)
    }
}

pub(crate) async fn measure(options: &ConsoleBenchOptions) -> Result<()> {
    eprintln!("{0} topics and {0} groups", options.count);
    let mut console = ConsoleProcess::start(&options.dir)?;
    fill(&console, options.count).await?;
    let mut rows = lists(&console, options)?;
    eprintln!("the memory with and without the console");
    let memory = memory(&mut console)?;
    drop(console);
    eprintln!("{} half messages", options.half_messages);
    rows.extend(half_messages(options).await?);
    rows.push(memory);
    print_and_check(&rows)
}

async fn fill(console: &ConsoleProcess, count: u64) -> Result<()> {
    let admin = Admin::new(ClientOptions {
        request_timeout: TIMEOUT,
        ..ClientOptions::new(console.mq.name_server.to_string())
    })?;
    let names: Vec<[String; 2]> =
        (0..count).map(|number| [format!("topic-{number}"), format!("group-{number}")]).collect();
    let topics = names.iter().flat_map(|[topic, group]| [(topic.clone(), QUEUES), (retry_topic(group), 1)]);
    admin.put_topics(topics.map(|(name, queues)| TopicConfig::new(name, queues, perm::READ_WRITE)).collect()).await?;
    let group = |[_, group]: &[String; 2]| SubscriptionGroupConfig {
        group_name: group.clone(),
        ..SubscriptionGroupConfig::default()
    };
    admin.put_groups(names.iter().map(group).collect()).await?;
    let deadline = Instant::now() + TIMEOUT;
    while admin.route("topic-0").await.is_err() {
        ensure!(Instant::now() < deadline, "the name server does not learn the topics");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let producer =
        Producer::builder("").client(admin.client().clone()).group("bench").send_timeout(TIMEOUT).build().await?;
    for [topic, group] in &names {
        admin.reset(group, topic, OffsetResetTarget::Time(UnixMillis(0))).await?;
        producer.send(Message::new(topic.as_str(), "waits")).await?;
    }
    admin.client().close();
    Ok(())
}

fn lists(console: &ConsoleProcess, options: &ConsoleBenchOptions) -> Result<Vec<Measurement>> {
    let output = dashboard(console, options)?;
    let mut rows = Vec::new();
    for list in ["topics", "groups"] {
        let line = output.lines().find_map(|line| line.strip_prefix(list)?.trim().split_once(' '));
        let (theirs, counted) =
            line.with_context(|| format!("the dashboard's calls have no line for {list}: {output}"))?;
        // Every topic is listed, and every group has a lag of one message.
        ensure!(
            counted.parse::<u64>()? >= options.count,
            "the dashboard's calls have counted only {counted} for {list}"
        );
        let theirs: f64 = theirs.parse()?;
        let times = (0..options.runs).map(|_| console.time(&format!("/api/{list}"), "/total", options.count));
        let ours = median(times.collect::<Result<Vec<_>>>()?);
        let what = format!("ms for the list of {} {list}, beside the dashboard's calls; times as fast", options.count);
        rows.push(
            Measurement::new(what, ours)
                .with_reference(theirs)
                .with_inverse_ratio()
                .with_goal(Goal::RatioAtLeast(10.0)),
        );
    }
    Ok(rows)
}

fn dashboard(console: &ConsoleProcess, options: &ConsoleBenchOptions) -> Result<String> {
    let output = jvm(console.directory.path())
        .arg("-cp")
        .arg(workspace().join("target/mqadmin/mqadmin.jar"))
        .args(["checkback.dashboard.Lists", &console.mq.name_server.to_string(), &console.mq.broker.to_string()])
        .args([options.warmup.to_string(), options.runs.to_string()])
        .stderr(Stdio::inherit())
        .output()
        .context("java does not start")?;
    ensure!(output.status.success(), "the dashboard's calls failed; `make bench-console` builds them");
    Ok(String::from_utf8(output.stdout)?)
}

/// Starts the filled broker with and without its console in turn. The memory with the console is measured right after
/// its pages were loaded, so it includes what the broker needed to serve them.
fn memory(console: &mut ConsoleProcess) -> Result<Measurement> {
    let mut measured = [Vec::new(), Vec::new()];
    for turn in alternating_order(3, measured.len()) {
        let has_console = turn == 1;
        console.mq.stop()?;
        console.run(has_console)?;
        std::thread::sleep(SETTLE_TIME);
        if has_console {
            (0..VISITS).try_for_each(|_| visit(console))?;
        }
        measured[turn].push(usage::anonymous_mib(&[console.mq.process_id().context("mq does not run")?])?);
    }
    let [without, with] = measured.map(median);
    let what = format!("MiB of anonymous memory that the used console adds to the {without:.1} of `mq up`");
    Ok(Measurement::new(what, with - without).with_goal(Goal::AtMost(10.0)))
}

fn visit(console: &ConsoleProcess) -> Result<()> {
    let index = String::from_utf8(console.get("/")?)?;
    ensure!(index.contains("/assets/"), "this mq has no pages; `make bench-console` builds them");
    for asset in index.split('"').filter_map(|part| part.split_once("/assets/")) {
        console.get(&format!("/assets/{}", asset.1))?;
    }
    let pages = "session overview?threshold=0 brokers/broker-a topics topics/topic-0 groups groups/group-0 messages?topic=topic-0 \
                 dead-letters transactions timers";
    pages.split_whitespace().try_for_each(|page| console.get(&format!("/api/{page}")).map(drop))
}

async fn half_messages(options: &ConsoleBenchOptions) -> Result<Vec<Measurement>> {
    let few = with_half_messages(&options.dir, FEW_HALF_MESSAGES).await?;
    let many = with_half_messages(&options.dir, options.half_messages).await?;
    let mut rows = Vec::new();
    for (which, from_end) in [("first", false), ("last", true)] {
        let time = |console: &ConsoleProcess, count: u64| {
            console.time(
                &format!("/api/transactions?from={}", if from_end { count - 50 } else { 0 }),
                "/pending",
                count,
            )
        };
        let mut times = [Vec::new(), Vec::new()];
        for turn in alternating_order(options.runs as usize * 5, times.len()) {
            times[turn].push(if turn == 0 {
                time(&few, FEW_HALF_MESSAGES)?
            } else {
                time(&many, options.half_messages)?
            });
        }
        let [few, many] = times.map(median);
        let what = format!(
            "ms for the {which} page of {} pending half messages, beside that of {FEW_HALF_MESSAGES}",
            options.half_messages
        );
        rows.push(Measurement::new(what, many).with_reference(few).with_goal(Goal::RatioAtMost(2.0)));
    }
    Ok(rows)
}

async fn with_half_messages(parent: &Path, count: u64) -> Result<ConsoleProcess> {
    let console = ConsoleProcess::start(parent)?;
    let template = half(IMMUNITY_SECONDS, 256);
    let mut connection = Connection::open(&console.mq.broker.to_string()).await?;
    connection
        .fill("a half message", count, |out: &mut Vec<u8>, slot, number| template.put(out, slot, unix_ms(), number))
        .await?;
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = console.time("/api/transactions", "/pending", count) {
        ensure!(Instant::now() < deadline, error);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(console)
}
