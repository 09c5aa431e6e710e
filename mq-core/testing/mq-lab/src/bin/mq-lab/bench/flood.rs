//! `flood`: every connection sends at a fixed rate, whether or not the broker responds, as fast as the socket takes it.
//! What exceeds the broker's capacity waits in the sockets, and what it still acknowledges is its goodput.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use mq_bench::counters::LoadCounters;
use mq_bench::options::{RunLength, TargetOptions};
use mq_bench::producer::{ProducerWorkload, send_templates};
use mq_bench::report::BenchmarkReport;
use mq_bench::run::{BenchmarkRun, WorkerSet};
use mq_bench::target::TargetTopic;
use mq_bench::unix_ms;

/// Requests are encoded ahead up to this many bytes; the rest of what is due follows once the socket has taken them.
const BURST_BYTES: usize = 256 << 10;
/// The number of requests that one connection times separately. Sockets hold fewer.
const SLOTS: usize = 1 << 16;
/// How long a sender waits when nothing is due and no response arrives.
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Args)]
pub(crate) struct FloodOptions {
    #[command(flatten)]
    pub(crate) target: TargetOptions,
    /// Messages a second, of all connections together.
    #[arg(long, default_value_t = 1_000_000)]
    pub(crate) rate: u64,
    #[arg(long, default_value_t = 4)]
    pub(crate) connections: usize,
    /// Body bytes.
    #[arg(long, default_value_t = 256)]
    pub(crate) size: usize,
    #[command(flatten)]
    pub(crate) run_length: RunLength,
}

pub(crate) async fn flood(options: &FloodOptions) -> Result<BenchmarkReport> {
    let FloodOptions { connections, size, .. } = *options;
    ensure!(connections > 0, "at least one connection is needed");
    let run = BenchmarkRun::new("flood", &options.target, &options.run_length).await?;
    let rate = (options.rate / connections as u64).max(1);
    let mut workers = WorkerSet::new();
    run.counters.expect_connections(connections);
    for connection in 0..connections {
        workers.spawn_local(send(run.destination.clone(), size, rate, connection, run.counters.clone()));
    }
    let load = format!("{} messages/s on {connections} connections, {size} bytes", options.rate);
    run.finish(workers, load, "written to acknowledged").await
}

struct SendProgress {
    sent: u64,
    responses: u64,
    /// When the request of each slot was encoded.
    began: Vec<Instant>,
}

async fn send(
    destination: TargetTopic,
    size: usize,
    rate: u64,
    connection: usize,
    counters: Rc<LoadCounters>,
) -> Result<()> {
    let mut socket = destination.connect().await?;
    let work = ProducerWorkload { size, batch: 1, in_flight: 1, transactions: None, topics: 1, random_bodies: false };
    let templates = send_templates(&destination, work, connection);
    let start = Instant::now();
    let mut sends = SendProgress { sent: 0, responses: 0, began: vec![start; SLOTS] };
    let mut out = Vec::with_capacity(2 * BURST_BYTES);
    let mut has_response = false;
    while !counters.is_finished() || sends.responses < sends.sent {
        let due = if counters.is_finished() {
            0
        } else {
            (start.elapsed().as_micros() * u128::from(rate) / 1_000_000) as u64
        };
        let now = Instant::now();
        let born_ms = unix_ms();
        while sends.sent < due && out.len() < BURST_BYTES {
            let slot = sends.sent as usize % SLOTS;
            sends.began[slot] = now;
            templates[sends.sent as usize % templates.len()].put(&mut out, slot as u32, born_ms, sends.sent);
            sends.sent += 1;
        }
        socket
            .exchange(&mut out, PAUSE, |response| {
                let Some(slot) = response.slot().filter(|slot| *slot < SLOTS) else { return Ok(()) };
                sends.responses += 1;
                if response.code == 0 {
                    counters.succeeded(sends.began[slot], 1, size as u64);
                } else {
                    counters.failed(|| response.error_text());
                }
                Ok(())
            })
            .await?;
        if sends.responses > 0 && !std::mem::replace(&mut has_response, true) {
            counters.on_first_response();
        }
    }
    Ok(())
}
