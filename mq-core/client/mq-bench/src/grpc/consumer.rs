//! `pop` and `idle` through gRPC, with simple consumers. A received message counts once the server has confirmed the
//! acknowledgements of its whole batch, each of which is a call of its own.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use mq_grpc_api::v2;

use super::client::GrpcClient;
use super::setup::{GrpcTarget, with_topic_suffix};
use crate::counters::LoadCounters;
use crate::histogram::LatencyHistogram;
use crate::options::{IdleOptions, PopOptions, RunLength};
use crate::report::BenchmarkReport;
use crate::run::WorkerSet;
use crate::unix_ms;

/// The shortest poll that Apache's proxy 5.5.0 allows. It rejects a call whose deadline comes sooner.
const READER_POLL_TIME: Duration = Duration::from_secs(5);
/// The poll of a push consumer.
const IDLE_POLL_TIME: Duration = Duration::from_secs(20);
/// Apache's broker holds at most 1,024 polls of one group.
const IDLE_CONSUMERS_PER_GROUP: usize = 100;

/// Reads a topic from its first message to its last.
struct BacklogReader {
    target: GrpcTarget,
    queue: v2::MessageQueue,
    consumers: u32,
    batch: u64,
    counters: Rc<LoadCounters>,
}

pub(super) async fn receive(options: &PopOptions, address: Option<&str>) -> Result<BenchmarkReport> {
    let backlog = &options.backlog;
    let (target, run) =
        GrpcTarget::prepare("pop", &backlog.target, address, v2::MessageType::Normal, &backlog.run_length()).await?;
    let consumers = run.destination.queues;
    let batch = u64::try_from(options.batch)?;
    let queue = target.queue().await?;
    let broker = target.broker.clone();
    let reader = BacklogReader { target, queue, consumers, batch, counters: run.counters.clone() };
    let mut workers = WorkerSet::new();
    workers.spawn_local(reader.read(backlog.seconds.is_some()).boxed_local());
    let load = format!("gRPC, {consumers} consumers, {batch} messages a receive, one acknowledgement a message");
    let report = run.finish(workers, load, "receive to acknowledged").await;
    if !options.keep_groups {
        Box::pin(broker.delete_groups(run.counters.temporary_groups.take())).await;
    }
    let report = report?;
    ensure!(report.messages > 0, "topic {} holds nothing; fill it with: mq bench send", report.topic);
    Ok(report)
}

impl BacklogReader {
    /// Each round reads as a new group, because a group gets a message once.
    async fn read(self, repeats: bool) -> Result<()> {
        let run = unix_ms();
        let mut round = 0;
        loop {
            let group = format!("mq-bench-receive-{run:X}-{round}");
            self.counters.temporary_groups.borrow_mut().push(group.clone());
            let backlog = self.target.create_group(&group).await?;
            let unrequested = Cell::new(backlog);
            try_join_all((0..self.consumers).map(|_| self.consume(&group, &unrequested))).await?;
            if !repeats || backlog == 0 || self.counters.is_finished() {
                return Ok(());
            }
            round += 1;
        }
    }

    /// Asks only for messages that no other consumer has asked for, so that no poll waits at the end of the topic.
    async fn consume(&self, group: &str, unrequested: &Cell<u64>) -> Result<()> {
        let client = GrpcClient::consumer(&self.target, group).await?;
        while unrequested.get() > 0 && !self.counters.is_finished() {
            let requested = unrequested.get().min(self.batch);
            unrequested.set(unrequested.get() - requested);
            let began = Instant::now();
            let messages = client.receive(&self.queue, i32::try_from(requested)?, READER_POLL_TIME).await?;
            let received = messages.len() as u64;
            unrequested.set(unrequested.get() + requested.saturating_sub(received));
            if messages.is_empty() {
                break;
            }
            let bytes: usize = messages.iter().map(|message| message.body.len()).sum();
            try_join_all(messages.into_iter().map(|message| client.acknowledge(message))).await?;
            self.counters.succeeded(began, received, bytes as u64);
        }
        Ok(())
    }
}

/// Each consumer has a connection, a telemetry stream and one poll on an empty topic.
pub(super) async fn idle(options: &IdleOptions, address: Option<&str>) -> Result<BenchmarkReport> {
    let IdleOptions { consumers, seconds, .. } = *options;
    let run_length = RunLength { seconds: Some(seconds), count: None, warmup: Some(0.0) };
    let empty_topic = with_topic_suffix(&options.target, "idle");
    let (target, run) =
        GrpcTarget::prepare("idle", &empty_topic, address, v2::MessageType::Normal, &run_length).await?;
    let queue = Rc::new(target.queue().await?);
    let mut workers = WorkerSet::new();
    let mut startups = LatencyHistogram::default();
    for number in 0..consumers {
        let group = format!("mq-bench-idle-{}", number / IDLE_CONSUMERS_PER_GROUP);
        if number.is_multiple_of(IDLE_CONSUMERS_PER_GROUP) {
            target.create_group(&group).await?;
        }
        let began = Instant::now();
        let client = GrpcClient::consumer(&target, &group).await?;
        startups.record(began.elapsed());
        workers.spawn_local(poll_forever(client, queue.clone()).boxed_local());
    }
    let measured = run.measure(&mut workers, || ()).await?;
    // The workers still run, so the report has the server's memory with all consumers.
    run.report(format!("gRPC, {consumers} consumers that wait"), &measured, "connect to settings", &startups)
}

async fn poll_forever(client: GrpcClient, queue: Rc<v2::MessageQueue>) -> Result<()> {
    loop {
        client.receive(&queue, 1, IDLE_POLL_TIME).await?;
    }
}
