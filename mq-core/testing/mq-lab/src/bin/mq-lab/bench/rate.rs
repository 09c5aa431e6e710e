//! `rate`: five consumer processes of a group with a rate drain a backlog, and one is killed halfway. Every delivery counts,
//! also a repeated one, because each one is load for the consumers' database.

use std::future::{pending, ready};
use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use mq_admin::Admin;
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::{block_on, unix_ms};
use mq_client::{ClientOptions, ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, ReceivedMessage};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_test_support::try_eventually;
use mq_testkit::child::LoggedChild;
use mq_testkit::cluster::create_topics;
use mq_testkit::process::START_TIMEOUT;

use super::servers::{BenchmarkServer, CheckbackServer, directory};

const TOPIC: &str = "bench-rate";
const GROUP: &str = "bench-limited";
const CONSUMERS: usize = 5;
const QUEUES: u32 = 16;
const PER_SECOND: u32 = 200;
const TOLERANCE: f64 = 0.05;
const WINDOW_SECONDS: u32 = 10;
/// The backlog outlasts the measurement by this time, which covers the start of the consumers.
const SPARE_SECONDS: u32 = 120;

#[derive(Args)]
pub(crate) struct RateBenchOptions {
    /// Seconds that are measured.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(i64::from(WINDOW_SECONDS)..=3600))]
    seconds: u32,
    /// Where the broker keeps its files while it runs.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

struct Delivery {
    at_ms: i64,
    queue: u32,
}

pub(crate) fn measure(options: &RateBenchOptions) -> Result<()> {
    // The flush mode only decides how fast the backlog is written.
    let mut server = CheckbackServer::new(&options.dir, "ASYNC_FLUSH")?;
    server.start()?;
    let name_server = server.name_server().to_string();
    block_on(Box::pin(prepare(&name_server, PER_SECOND * (options.seconds + SPARE_SECONDS))))?;
    let directory = directory(&options.dir)?;
    let logs: Vec<_> = (0..CONSUMERS).map(|number| directory.path().join(format!("consumer-{number}.log"))).collect();
    let mut consumers = logs.iter().map(|log| start_consumer(&name_server, log)).collect::<Result<Vec<_>>>()?;

    let half = Duration::from_secs(options.seconds.into()) / 2;
    let began_ms = unix_ms();
    sleep(half);
    consumers[0].kill()?;
    sleep(half);
    let measured_ms = began_ms..unix_ms();
    consumers[1..].iter_mut().try_for_each(LoggedChild::kill)?;

    let mut deliveries = Vec::new();
    for log in &logs {
        deliveries.extend(read_deliveries(log)?);
    }
    print_and_check(&measurements(&deliveries, &measured_ms))
}

/// Writes the backlog, and creates the group with its rate.
async fn prepare(name_server: &str, backlog: u32) -> Result<()> {
    create_topics(name_server, &[TOPIC], QUEUES).await?;
    let admin = Admin::new(ClientOptions::new(name_server))?;
    try_eventually("the topic has a route", async || admin.route(TOPIC).await).await?;
    let producer = Producer::builder(name_server).group("bench-backlog").build().await?;
    for number in 0..backlog {
        producer.send(Message::json(TOPIC, &number)).await?;
    }
    admin
        .put_group(&SubscriptionGroupConfig { group_name: GROUP.into(), ..SubscriptionGroupConfig::default() })
        .await?;
    admin.set_group_rate(GROUP, PER_SECOND.into()).await?;
    Ok(())
}

/// Returns after the consumer's first delivery.
fn start_consumer(name_server: &str, log: &Path) -> Result<LoggedChild> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["bench", "rate-consumer", name_server]);
    let mut consumer = LoggedChild::new("a consumer", log.to_owned());
    consumer.start(&mut command, START_TIMEOUT, |_| Ok(!read_deliveries(log)?.is_empty()))?;
    Ok(consumer)
}

/// Prints `read UNIX_MS QUEUE` for each delivery, until the process is killed.
pub(crate) fn consume(name_server: &str) -> Result<()> {
    let print = |batch: Vec<ReceivedMessage>| {
        for message in batch {
            writeln!(std::io::stdout(), "read {} {}", unix_ms(), message.queue.queue_id).expect("the log is writable");
        }
        ready(ConsumeAction::Ack)
    };
    block_on(async {
        let builder = PushConsumer::builder(name_server).group(GROUP).subscribe(TOPIC, Filter::all());
        let _consumer = Box::pin(builder.consume_from(ConsumeFrom::First).concurrent(print).start()).await?;
        pending().await
    })
}

fn read_deliveries(log: &Path) -> Result<Vec<Delivery>> {
    let text = std::fs::read_to_string(log)?;
    let mut deliveries = Vec::new();
    for line in text.split_inclusive('\n').filter_map(|line| line.strip_prefix("read ")?.strip_suffix('\n')) {
        let (at_ms, queue) = line.split_once(' ').context("a delivery has no queue")?;
        deliveries.push(Delivery { at_ms: at_ms.parse()?, queue: queue.parse()? });
    }
    Ok(deliveries)
}

fn measurements(deliveries: &[Delivery], measured_ms: &Range<i64>) -> [Measurement; 3] {
    let group_rates = window_rates(deliveries.iter(), measured_ms);
    let lowest = group_rates.iter().copied().fold(f64::NAN, f64::min);
    let highest = group_rates.iter().copied().fold(f64::NAN, f64::max);
    let queue_rates = |queue: u32| window_rates(deliveries.iter().filter(|it| it.queue == queue), measured_ms);
    let slowest_queue = (0..QUEUES).flat_map(queue_rates).fold(f64::NAN, f64::min);
    let rate = f64::from(PER_SECOND);
    let name = format!("{CONSUMERS} consumers at {PER_SECOND}/s, one killed: messages/s in any {WINDOW_SECONDS} s");
    [
        Measurement::new(format!("{name}, min"), lowest).with_goal(Goal::AtLeast(rate * (1.0 - TOLERANCE))),
        Measurement::new(format!("{name}, max"), highest).with_goal(Goal::AtMost(rate * (1.0 + TOLERANCE))),
        Measurement::new(format!("{name}, slowest of {QUEUES} queues beside an even share"), slowest_queue)
            .with_reference(rate / f64::from(QUEUES))
            .with_goal(Goal::RatioAtLeast(0.5)),
    ]
}

/// Returns the deliveries a second of each window within the measured time. A window begins at every millisecond.
fn window_rates<'d>(deliveries: impl Iterator<Item = &'d Delivery>, measured_ms: &Range<i64>) -> Vec<f64> {
    let window_ms = i64::from(WINDOW_SECONDS) * 1000;
    let mut times_ms: Vec<i64> = deliveries.map(|delivery| delivery.at_ms).collect();
    times_ms.sort_unstable();
    let count_before = |end_ms: i64| times_ms.partition_point(|at_ms| *at_ms < end_ms);
    (measured_ms.start..=measured_ms.end - window_ms)
        .map(|start_ms| {
            (count_before(start_ms + window_ms) - count_before(start_ms)) as f64 / f64::from(WINDOW_SECONDS)
        })
        .collect()
}
