//! Reads of messages that only the bucket has, through a proxy that counts requests: one queue of many, and `mq explain`.
//!
//! The broker restarts before each read. It then has no block in memory, and its footers on disk.

use std::process::Command as Process;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mq_bench::goals::{Goal, Measurement};
use mq_bench::statistics::SamplesByMetric;
use mq_lab::group::succeeded;
use mq_lab::tier::{BucketProxy, RESPONSE_TIMEOUT, parts};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{EndTransaction, SendMessage};
use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::{Properties, name};
use mq_protocol::sys_flag;
use mq_test_support::{BlockingFrameClient, try_eventually_blocking};
use mq_testkit::S3Server;
use mq_testkit::process::mq_binary;
use mq_testkit::s3::S3Object;

use super::{MIB, NO_LOCAL_RETENTION, QUEUES, SEGMENT_BYTES, TOPIC, TierBenchOptions, TierBroker};

const REQUEST_DELAY: Duration = Duration::from_millis(30);
const PULL_MESSAGES: f64 = 32.0;
/// The reference's rate is steady, so it reads only this many pulls of the queue.
const REFERENCE_REQUESTS: usize = 100;
/// A broker that has sent no request for this time has finished its start.
const QUIET_TIME: Duration = Duration::from_millis(500);

const EXPLAIN_OBJECTS: usize = 1_000;
const EXPLAIN_PART_BYTES: u64 = 64 << 10;
const EXPLAIN_SEGMENT_BYTES: u64 = 1 << 20;
/// A record has more than 400 bytes, so they fill more than [`EXPLAIN_OBJECTS`] parts.
const EXPLAIN_MESSAGES: u64 = 170_000;
const KEY: &str = "order-4711";
const UNIQUE_KEY: &str = "C0DE0000000000000000000000004711";
const PRODUCER_GROUP: &str = "bench-orders";

// The names of the samples.
const QUEUE_MIB: &str = "queue";
const FETCHED_MIB: &str = "fetched";
const REQUESTS: &str = "requests";
const RATE: &str = "rate";
const REFERENCE_RATE: &str = "reference rate";

fn start_behind_proxy(options: &TierBenchOptions, s3: &S3Server, settings: &str) -> Result<(TierBroker, BucketProxy)> {
    let proxy = BucketProxy::start(s3.address())?;
    let settings = format!("{settings}{NO_LOCAL_RETENTION}{}", S3Server::configuration_at(proxy.address()));
    Ok((TierBroker::start(options, "broker-a", &settings)?, proxy))
}

/// Empties the broker's memory. The proxy counts from 0 afterwards.
fn restart_quietly(broker: &mut TierBroker, proxy: &BucketProxy) -> Result<()> {
    proxy.set_delay(Duration::ZERO);
    // Tails are not due while the read is measured.
    broker.process.arguments = vec!["--set".into(), "tieredStoreGroupCommitTimeout=600000".into()];
    broker.restart()?;
    let mut last_request = Instant::now();
    try_eventually_blocking("the broker sends no request to the bucket", || {
        if proxy.take_traffic().requests > 0 {
            last_request = Instant::now();
        }
        last_request.elapsed() >= QUIET_TIME
    })?;
    proxy.set_delay(REQUEST_DELAY);
    Ok(())
}

pub(super) fn one_queue(options: &TierBenchOptions, s3: &S3Server) -> Result<Vec<Measurement>> {
    let (mut broker, proxy) = start_behind_proxy(options, s3, &format!("mappedFileSizeCommitLog={SEGMENT_BYTES}\n"))?;
    broker.fill(options.messages)?;
    broker.remove_local_log(SEGMENT_BYTES)?;
    let parts = parts(s3)?;
    // The filler's bodies compress to nearly nothing.
    let stored_share_mib = parts.iter().map(|part| part.bytes).sum::<u64>() as f64 / MIB / f64::from(QUEUES);
    let mut samples = SamplesByMetric::default();
    for _ in 0..options.runs {
        restart_quietly(&mut broker, &proxy)?;
        let report = broker.load(&["pull"], TOPIC, 1)?;
        let traffic = proxy.take_traffic();
        let expected = options.messages / u64::from(QUEUES);
        ensure!(report.messages >= expected * 9 / 10, "expected about {expected} messages, got {}", report.messages);
        let queue_mib = report.mib_per_second * report.seconds;
        samples.record(QUEUE_MIB, queue_mib);
        samples.record(FETCHED_MIB, traffic.response_bytes as f64 / MIB);
        samples.record(REQUESTS, traffic.requests as f64);
        samples.record(RATE, report.messages_per_second);
        let pull_bytes = queue_mib * MIB / report.messages as f64 * PULL_MESSAGES;
        samples.record(REFERENCE_RATE, rate_with_one_request_per_pull(&proxy, &parts, pull_bytes as u64)?);
    }
    let fetched = samples.values(FETCHED_MIB);
    Ok(vec![
        Measurement::paired("MiB fetched for one queue of 64, beside its records", fetched, samples.values(QUEUE_MIB))
            .with_goal(Goal::RatioAtMost(1.2)),
        Measurement::new("MiB fetched, beside a 64th of the compressed parts", samples.median(FETCHED_MIB))
            .with_reference(stored_share_mib),
        Measurement::new("requests for that queue, beside the number of parts", samples.median(REQUESTS))
            .with_reference(parts.len() as f64),
        Measurement::paired(
            "messages read a second, beside one request for each pull of 32",
            samples.values(RATE),
            samples.values(REFERENCE_RATE),
        )
        .with_goal(Goal::RatioAtLeast(5.0)),
    ])
}

/// Gets one range after the other on one connection, and returns the messages a second that they would have.
fn rate_with_one_request_per_pull(proxy: &BucketProxy, parts: &[S3Object], pull_bytes: u64) -> Result<f64> {
    let parts = parts.iter().filter(|part| part.bytes >= pull_bytes).cycle().take(REFERENCE_REQUESTS);
    let mut arguments = vec!["--range".to_owned(), format!("0-{}", pull_bytes - 1)];
    arguments.extend(parts.map(|part| S3Server::url(proxy.address(), &part.key)));
    let began = Instant::now();
    let fetched = S3Server::request(&arguments)?.len() as u64;
    let seconds = began.elapsed().as_secs_f64();
    ensure!(fetched == REFERENCE_REQUESTS as u64 * pull_bytes, "the ranged gets returned {fetched} bytes");
    Ok(REFERENCE_REQUESTS as f64 * PULL_MESSAGES / seconds)
}

pub(super) fn explain(options: &TierBenchOptions, s3: &S3Server) -> Result<Vec<Measurement>> {
    let settings =
        format!("mappedFileSizeCommitLog={EXPLAIN_SEGMENT_BYTES}\ntieredStorePartBytes={EXPLAIN_PART_BYTES}\n");
    let (mut broker, proxy) = start_behind_proxy(options, s3, &settings)?;
    broker.fill(EXPLAIN_MESSAGES / 2)?;
    commit_transaction(&broker)?;
    broker.fill(EXPLAIN_MESSAGES / 2)?;
    broker.remove_local_log(EXPLAIN_SEGMENT_BYTES)?;
    let objects = parts(s3)?.len();
    ensure!(objects >= EXPLAIN_OBJECTS, "expected {EXPLAIN_OBJECTS} parts, got {objects}");
    // The first search caches the footers that the broker has not kept from its uploads.
    run_explain(&broker)?;
    restart_quietly(&mut broker, &proxy)?;
    let began = Instant::now();
    run_explain(&broker)?;
    let seconds = began.elapsed().as_secs_f64();
    let requests = proxy.take_traffic().requests;
    ensure!(requests > 0, "the message did not come from the bucket");
    Ok(vec![
        Measurement::new(format!("requests of `mq explain` for one key among {objects} objects"), requests as f64)
            .with_goal(Goal::AtMost(10.0)),
        Measurement::new("seconds of that `mq explain`", seconds),
    ])
}

fn run_explain(broker: &TierBroker) -> Result<()> {
    let mut explain = Process::new(mq_binary()?);
    let output =
        explain.args(["explain", KEY, "--output", "json", "-n", &broker.process.name_server.to_string()]).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(text.contains(UNIQUE_KEY), "`mq explain` did not find the message: {text}");
    Ok(())
}

/// A transaction leaves more records than a plain message, and `mq explain` reads them all.
fn commit_transaction(broker: &TierBroker) -> Result<()> {
    let mut properties = Properties::default();
    properties.set(name::KEYS, KEY);
    properties.set(name::UNIQ_KEY, UNIQUE_KEY);
    properties.set(name::TRANSACTION_PREPARED, "true");
    properties.set(name::PRODUCER_GROUP, PRODUCER_GROUP);
    let header = SendMessage {
        queue_id: 0,
        sys_flag: sys_flag::TRANSACTION_PREPARED,
        born_timestamp: UnixMillis(mq_bench::unix_ms()),
        properties: Some(properties.encode()),
        ..SendMessage::new(PRODUCER_GROUP.into(), TOPIC.into())
    };
    let mut half = Command::request(request::SEND_MESSAGE_V2).with_body("paid");
    header.encode_v2(&mut half.ext);
    let mut client = BlockingFrameClient::connect(broker.address())?;
    let receipt = succeeded(client.call(half, RESPONSE_TIMEOUT)?)?;
    let field = |name: &str| receipt.ext.get(name).with_context(|| format!("the response to a send has no {name}"));
    let verdict = EndTransaction {
        topic: Some(TOPIC.into()),
        producer_group: PRODUCER_GROUP.into(),
        tran_state_table_offset: QueueOffset(field("queueOffset")?.parse()?),
        commit_log_offset: parse_offset_id(field("msgId")?).context("the message id has no offset")?.1,
        commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
        from_transaction_check: Some(false),
        msg_id: Some(UNIQUE_KEY.into()),
        transaction_id: Some(UNIQUE_KEY.into()),
        bname: None,
    };
    succeeded(client.call(Command::request_with(request::END_TRANSACTION, &verdict), RESPONSE_TIMEOUT)?).map(drop)
}
