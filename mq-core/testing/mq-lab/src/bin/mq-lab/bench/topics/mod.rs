//! `topics`: what many topics cost when they are created, at each send, at a start after `kill -9` and at a failover. All brokers
//! use SYNC_FLUSH. They run one after the other, and each store serves all measurements of its broker.

mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::statistics::{SamplesByMetric, alternating_order};
use mq_lab::group::senders::{RustProducerThread, outages};
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup};

use self::TopicsBenchPart::{Create, Failover, Sends, Start};
use super::apache::{Failures, time_to_first_acknowledgement};
use super::scenarios::{self, LOAD, timed};
use super::servers::{ApacheServer, BenchmarkServer, CheckbackServer, check_space, directory};

const FLUSH: &str = "SYNC_FLUSH";
const REPLICAS: usize = 3;
/// Disk space of a store beside its messages: two files of the log, the index and the queues.
const STORE_OVERHEAD_GIB: u64 = 3;
const WARMUP_SECONDS: f64 = 1.0;
/// Small messages that a broker gets directly before it is killed, so that each start has the same amount to recover.
const MESSAGES_BEFORE_KILL: u64 = 200_000;
const KILL_TOPIC: &str = "bench-kills";
/// The default of our client.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

// The names of the samples.
const CREATION_RATE: &str = "creation rate";
const CREATED: &str = "created";
const FIRST_TENTH: &str = "first tenth";
const LAST_TENTH: &str = "last tenth";
const ONE_TOPIC: &str = "one topic";
const ALL_TOPICS: &str = "all topics";
const START: &str = "start";
const EMPTY_OUTAGE: &str = "empty outage";
const OUTAGE: &str = "outage";

#[derive(Args)]
pub(crate) struct TopicsBenchOptions {
    /// Topics, with one queue each.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..=90_000))]
    topics: u32,
    /// Consumer groups. Each topic has an offset of one of them.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=90_000))]
    groups: u32,
    /// GiB in the log at each kill.
    #[arg(long, default_value_t = 10)]
    gib: u64,
    /// Runs of each load, and kills of each broker; the table has their medians.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds that each run of sends is measured.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Seconds after which a broker stops creating topics one by one.
    #[arg(long, default_value_t = 60)]
    create_seconds: u64,
    /// Measures only this part. Can be repeated.
    #[arg(long)]
    only: Vec<TopicsBenchPart>,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TopicsBenchPart {
    /// Creating the topics one by one, beside Apache's broker.
    Create,
    /// Sends over all topics beside sends to one, to a single broker and to a replica group.
    #[value(name = "send")]
    Sends,
    /// The start after kill -9, beside Apache's.
    Start,
    /// The outage of a replica group whose master is killed, beside that of an empty group.
    Failover,
}

impl TopicsBenchOptions {
    fn has(&self, part: TopicsBenchPart) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

#[derive(Default)]
struct TopicsBenchSamples {
    ours: SamplesByMetric,
    apache: SamplesByMetric,
    group: SamplesByMetric,
}

pub(crate) fn compare(options: &TopicsBenchOptions) -> Result<()> {
    if options.has(Start) || options.has(Failover) {
        let stores = if options.has(Failover) { REPLICAS as u64 } else { 1 };
        check_space(&options.dir, stores * (options.gib + STORE_OVERHEAD_GIB), "--gib")?;
    }
    let mut samples = TopicsBenchSamples::default();
    let mut failures = Failures::default();
    if options.has(Create) || options.has(Sends) || options.has(Start) {
        eprintln!("our single broker");
        let server = CheckbackServer::new(&options.dir, FLUSH)?;
        failures.note("our single broker", measure_single(options, server, options.has(Sends), &mut samples.ours));
    }
    if options.has(Create) || options.has(Start) {
        eprintln!("Apache's broker");
        let server = ApacheServer::new(&options.dir, FLUSH)?;
        failures.note("Apache's broker", measure_single(options, server, false, &mut samples.apache));
    }
    if options.has(Sends) || options.has(Failover) {
        eprintln!("our replica group");
        failures.note("our replica group", measure_group(options, &mut samples.group));
    }
    let goals = print_and_check(&results(options, &samples));
    failures.check().and(goals)
}

/// Each broker recovers a store that it wrote itself, because its checkpoint decides how much of the log it reads again.
fn measure_single(
    options: &TopicsBenchOptions,
    mut server: impl BenchmarkServer,
    has_sends: bool,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    server.start()?;
    let mut created = 0;
    if options.has(Create) {
        let seconds = workload::create_one_by_one(server.address(), options)?;
        record_creation(&seconds, samples);
        created = seconds.len() as u32;
    }
    if !has_sends && !options.has(Start) {
        return Ok(());
    }
    workload::populate(server.address(), created, options)?;
    let logged_bytes = if has_sends { measure_sends(server.address(), options, samples)? } else { 0 };
    if options.has(Start) {
        workload::fill(server.address(), logged_bytes, options)?;
        for run in 1..=options.runs {
            eprintln!("start after kill -9, run {run} of {}", options.runs);
            workload::send_all(server.address(), options.topics, LOAD, MESSAGES_BEFORE_KILL)?;
            server.kill()?;
            samples.record(START, time_to_first_acknowledgement(&mut server)?);
        }
    }
    Ok(())
}

/// `seconds` has the time that each topic took.
fn record_creation(seconds: &[f64], samples: &mut SamplesByMetric) {
    let mean_ms = |part: &[f64]| part.iter().sum::<f64>() * 1000.0 / part.len() as f64;
    let tenth = seconds.len() / 10;
    samples.record(CREATED, seconds.len() as f64);
    samples.record(CREATION_RATE, 1000.0 / mean_ms(seconds));
    samples.record(FIRST_TENTH, mean_ms(&seconds[..tenth]));
    samples.record(LAST_TENTH, mean_ms(&seconds[seconds.len() - tenth..]));
}

fn measure_group(options: &TopicsBenchOptions, samples: &mut SamplesByMetric) -> Result<()> {
    let layout =
        GroupOptions { replicas: REPLICAS, configuration: "", topics: &[KILL_TOPIC], ..GroupOptions::default() };
    let mut group = ReplicaGroup::start(directory(&options.dir)?, &layout)?;
    if options.has(Failover) {
        measure_outages(&mut group, EMPTY_OUTAGE, options, samples)?;
    }
    let master = group.replicas()[group.in_sync()?];
    workload::populate(master, 0, options)?;
    let logged_bytes = if options.has(Sends) { measure_sends(master, options, samples)? } else { 0 };
    if options.has(Failover) {
        workload::fill(master, logged_bytes, options)?;
        measure_outages(&mut group, OUTAGE, options, samples)?;
    }
    Ok(())
}

/// Sends to one topic and to all in turn. Returns about how many bytes that has added to the log.
fn measure_sends(broker: SocketAddr, options: &TopicsBenchOptions, samples: &mut SamplesByMetric) -> Result<u64> {
    eprintln!("sends to one topic and to {} in turn", options.topics);
    let loads = [(ONE_TOPIC, 1), (ALL_TOPICS, options.topics)];
    let mut messages = 0.0;
    for turn in alternating_order(options.runs, loads.len()) {
        let (name, topics) = loads[turn];
        let report = scenarios::run(&workload::send(broker, topics, LOAD, timed(options.seconds, WARMUP_SECONDS)))?;
        samples.record(name, report.messages_per_second);
        messages += report.messages_per_second * (options.seconds + WARMUP_SECONDS);
    }
    Ok(messages as u64 * workload::SMALL_RECORD_BYTES)
}

/// Kills the master and starts it again at once, while a producer of our client sends.
fn measure_outages(
    group: &mut ReplicaGroup,
    name: &str,
    options: &TopicsBenchOptions,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    let producer = RustProducerThread::start(&group.name_servers(), KILL_TOPIC, SEND_TIMEOUT);
    for run in 1..=options.runs {
        eprintln!("{name}, run {run} of {}", options.runs);
        let master = GroupNodeId::Replica(group.in_sync()?);
        let kill = || group.kill(master).and_then(|()| group.restart(master)).and_then(|()| group.in_sync().map(drop));
        for outage in outages(std::slice::from_ref(&producer.sender), kill)? {
            samples.record(name, outage.as_secs_f64());
        }
    }
    producer.end().map(drop)
}

fn results(options: &TopicsBenchOptions, samples: &TopicsBenchSamples) -> Vec<Measurement> {
    let TopicsBenchSamples { ours, apache, group } = samples;
    let TopicsBenchOptions { topics, groups, gib, create_seconds, .. } = options;
    let beside_apache = |what: &str, name: &str| {
        Measurement::new(format!("{what}, beside Apache's"), ours.median(name)).with_reference(apache.median(name))
    };
    let growth = |whose: &str, samples: &SamplesByMetric| {
        let what = format!("{whose}: ms for a topic of the last tenth, beside one of the first");
        Measurement::new(what, samples.median(LAST_TENTH)).with_reference(samples.median(FIRST_TENTH))
    };
    let sends = |whose: &str, samples: &SamplesByMetric| {
        let what = format!("{whose}: sends a second over {topics} topics, beside one topic");
        Measurement::paired(what, samples.values(ALL_TOPICS), samples.values(ONE_TOPIC))
            .with_goal(Goal::RatioAtLeast(0.7))
    };
    let contents = format!("{topics} topics, {groups} groups and {gib} GiB");
    let created = beside_apache(&format!("topics created one by one within {create_seconds} s"), CREATED);
    let start = beside_apache(&format!("seconds of a start after kill -9 with {contents}"), START);
    let outage = format!("seconds of outage at a failover with {contents}, beside an empty group's");
    let outage = Measurement::new(outage, group.median(OUTAGE)).with_reference(group.median(EMPTY_OUTAGE));
    let rows = [
        (Create, created.with_goal(Goal::AtLeast(f64::from(*topics)))),
        (Create, beside_apache("topics created a second", CREATION_RATE).with_goal(Goal::RatioAtLeast(10.0))),
        (Create, growth("ours", ours).with_goal(Goal::RatioAtMost(1.5))),
        (Create, growth("Apache", apache)),
        (Sends, sends("single broker", ours)),
        (Sends, sends("replica group", group)),
        (Failover, outage.with_goal(Goal::RatioAtMost(4.0))),
        (Start, start.with_goal(Goal::RatioAtMost(0.2))),
    ];
    rows.into_iter().filter(|(part, _)| options.has(*part)).map(|(_, row)| row).collect()
}
