//! `send`, `txn` and `lite` through gRPC: a closed loop with a fixed number of calls in flight on each connection.
//! The rate counts what the server acknowledged.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::FutureExt;
use mq_grpc_api::time::from_unix_millis;
use mq_grpc_api::v2;
use mq_protocol::random::random_u64;

use super::client::{GrpcClient, is_rejection, resource};
use super::setup::{GrpcTarget, with_topic_suffix};
use crate::counters::LoadCounters;
use crate::options::{LiteOptions, LoadOptions, RunLength, SendOptions, TargetOptions, TxnOptions};
use crate::report::BenchmarkReport;
use crate::run::WorkerSet;
use crate::unix_ms;

#[derive(Clone, Copy)]
enum Workload {
    Normal,
    /// This part of the transactions is rolled back.
    Transactions(f64),
    /// One message goes to each of this many lite topics.
    LiteTopics(u64),
}

/// What all calls of a run share.
struct MessageSource {
    workload: Workload,
    topic: String,
    body: Bytes,
    /// Makes the message ids differ from those of other runs.
    run: u64,
    next_number: Cell<u64>,
    counters: Rc<LoadCounters>,
}

pub(super) async fn send(options: &SendOptions, address: Option<&str>) -> Result<BenchmarkReport> {
    ensure!(options.batch == 1 && options.topics == 1, "--batch and --topics are not available with --grpc");
    ensure!(!options.random_bodies, "--random-bodies is not available with --grpc");
    produce(Workload::Normal, &options.target, address, &options.load, &options.run_length).await
}

pub(super) async fn txn(options: &TxnOptions, address: Option<&str>) -> Result<BenchmarkReport> {
    ensure!((0.0..=1.0).contains(&options.rollback), "--rollback is a part between 0 and 1");
    let target = with_topic_suffix(&options.target, "txn");
    produce(Workload::Transactions(options.rollback), &target, address, &options.load, &options.run_length).await
}

pub(super) async fn lite(options: &LiteOptions, address: Option<&str>) -> Result<BenchmarkReport> {
    let target = with_topic_suffix(&options.target, "lite");
    let run_length = RunLength { seconds: None, count: Some(options.lite_topics), warmup: None };
    produce(Workload::LiteTopics(options.lite_topics), &target, address, &options.load, &run_length).await
}

async fn produce(
    workload: Workload,
    target: &TargetOptions,
    address: Option<&str>,
    load: &LoadOptions,
    run_length: &RunLength,
) -> Result<BenchmarkReport> {
    let LoadOptions { connections, in_flight, size } = *load;
    ensure!(connections > 0, "at least one connection is needed");
    let (scenario, latency_of) = match workload {
        Workload::Normal => ("send", "send to acknowledged"),
        Workload::Transactions(_) => ("txn", "half message to ended"),
        Workload::LiteTopics(_) => ("lite", "send to acknowledged"),
    };
    let (target, run) = GrpcTarget::prepare(scenario, target, address, workload.message_type(), run_length).await?;
    let source = Rc::new(MessageSource {
        workload,
        topic: target.topic().to_owned(),
        body: vec![b'x'; size.max(1)].into(),
        run: random_u64(),
        next_number: Cell::new(0),
        counters: run.counters.clone(),
    });
    // No worker runs before all are connected, so that none sends before the counters begin.
    let mut clients = Vec::new();
    for _ in 0..connections {
        clients.push(Rc::new(GrpcClient::producer(&target).await?));
    }
    let mut workers = WorkerSet::new();
    for client in &clients {
        for _ in 0..in_flight {
            workers.spawn_local(send_until_finished(client.clone(), source.clone()).boxed_local());
        }
    }
    let load = format!("gRPC, {connections} connections x {in_flight} in flight, {size} bytes");
    run.finish(workers, load, latency_of).await
}

async fn send_until_finished(client: Rc<GrpcClient>, source: Rc<MessageSource>) -> Result<()> {
    while let Some(number) = source.take_number() {
        let began = Instant::now();
        match source.deliver(&client, number).await {
            Ok(()) => source.counters.succeeded(began, 1, source.body.len() as u64),
            Err(error) if is_rejection(&error) => source.counters.failed(|| error.to_string()),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

impl MessageSource {
    /// Returns `None` once the run needs no further message.
    fn take_number(&self) -> Option<u64> {
        let number = self.next_number.replace(self.next_number.get() + 1);
        let is_exhausted = matches!(self.workload, Workload::LiteTopics(topics) if number >= topics);
        (!is_exhausted && !self.counters.is_finished()).then_some(number)
    }

    async fn deliver(&self, client: &GrpcClient, number: u64) -> Result<()> {
        let receipt = client.send(self.message(number)).await?;
        let Workload::Transactions(rollback) = self.workload else { return Ok(()) };
        client.end_transaction(&self.topic, receipt, resolution(number, rollback)).await
    }

    fn message(&self, number: u64) -> v2::Message {
        let properties = v2::SystemProperties {
            message_id: format!("01{:016X}{number:016X}", self.run),
            message_type: self.workload.message_type().into(),
            body_encoding: v2::Encoding::Identity.into(),
            born_timestamp: Some(from_unix_millis(unix_ms())),
            lite_topic: matches!(self.workload, Workload::LiteTopics(_)).then(|| format!("lite-{number}")),
            ..Default::default()
        };
        v2::Message {
            topic: Some(resource(&self.topic)),
            system_properties: Some(properties),
            body: self.body.clone(),
            ..Default::default()
        }
    }
}

impl Workload {
    fn message_type(self) -> v2::MessageType {
        match self {
            Self::Normal => v2::MessageType::Normal,
            Self::Transactions(_) => v2::MessageType::Transaction,
            Self::LiteTopics(_) => v2::MessageType::Lite,
        }
    }
}

/// Spreads the rollbacks evenly over the transactions.
fn resolution(number: u64, rollback: f64) -> v2::TransactionResolution {
    let rollbacks_among = |transactions: u64| (transactions as f64 * rollback) as u64;
    if rollbacks_among(number + 1) > rollbacks_among(number) {
        v2::TransactionResolution::Rollback
    } else {
        v2::TransactionResolution::Commit
    }
}
