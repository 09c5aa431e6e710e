//! `latency`: an open loop. Messages are sent at a fixed rate, however long the responses take, and each carries the
//! time at which it was *due*. A stall of the broker or of this generator therefore counts for every message that it
//! delayed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures_util::FutureExt;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_protocol::ids::UnixMillis;
use mq_protocol::record;

use crate::counters::LoadCounters;
use crate::frames::{BORN, KEY, RequestTemplate, ResponseFrame};
use crate::histogram::LatencyHistogram;
use crate::options::LatencyOptions;
use crate::pacer::{Pacer, STAMP_BYTES, TimestampedRequestTemplates};
use crate::producer::{ProducerWorkload, produce};
use crate::pull::pull_header;
use crate::report::{BenchmarkReport, Quantiles};
use crate::run::{BenchmarkRun, DRAIN_TIMEOUT, WorkerSet};
use crate::target::TargetTopic;
use crate::unix_ms;

const HOLD_MS: i64 = 15_000;
const BATCH: i32 = 32;
/// How often the end of a run looks for messages that are still on their way.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) async fn latency(options: &LatencyOptions) -> Result<BenchmarkReport> {
    let run = BenchmarkRun::new("latency", &options.target, &options.run_length).await?;
    let state = Rc::new(LatencyRunState::new(options.rate));
    let mut workers = WorkerSet::new();
    create_topic(&run.destination).await?;
    let mut connection = run.destination.connect().await?;
    for queue in 0..run.destination.queues {
        let (_, end) = run.destination.bounds(&mut connection, queue).await?;
        workers.spawn_local(
            poll_queue(run.destination.clone(), queue, end, state.clone(), run.counters.clone()).boxed_local(),
        );
    }
    let size = options.size.max(STAMP_BYTES);
    workers.spawn_local(
        send_at_fixed_rate(run.destination.clone(), size, state.clone(), run.counters.clone()).boxed_local(),
    );
    let measured = run.measure(&mut workers, || state.measure_from_now()).await?;
    // Deliveries of what was sent in time still count.
    state.stop_sending();
    let drained = async {
        while state.outstanding() > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        let missing = state.outstanding();
        run.counters.failed(|| format!("{missing} acknowledged messages were not delivered within {DRAIN_TIMEOUT:?}"));
    }
    let acknowledged = Quantiles::new(&state.acknowledged());
    let load = format!(
        "{} messages/s by the clock, {size} bytes; acknowledged: p50 {:.3} ms, p99 {:.3} ms",
        options.rate, acknowledged.p50, acknowledged.p99
    );
    run.report(load, &measured, "due to delivered", &run.counters.latency())
}

/// Sends one message, because a broker knows the ends of queues only once the topic exists.
async fn create_topic(destination: &TargetTopic) -> Result<()> {
    let counters = Rc::new(LoadCounters::new(Some(1)));
    counters.end();
    let work =
        ProducerWorkload { size: 1, batch: 1, in_flight: 1, transactions: None, topics: 1, random_bodies: false };
    produce(destination.clone(), work, 0, counters.clone()).await?;
    let (failed, why) = counters.failures();
    ensure!(failed == 0, "the broker takes no sends to {}: {}", destination.topic, why.unwrap_or_default());
    Ok(())
}

/// The state that the sender and the readers share.
struct LatencyRunState {
    run: u64,
    pacer: Arc<Pacer>,
    received: Cell<u64>,
    rejected: Cell<u64>,
    /// When measuring began, in microseconds since the start.
    measured_from: Cell<u64>,
    acknowledged: RefCell<LatencyHistogram>,
}

impl LatencyRunState {
    fn new(rate: u64) -> Self {
        Self {
            run: unix_ms() as u64 ^ u64::from(std::process::id()) << 44,
            pacer: Arc::new(Pacer::new(rate)),
            received: Cell::new(0),
            rejected: Cell::new(0),
            measured_from: Cell::new(u64::MAX),
            acknowledged: RefCell::default(),
        }
    }

    fn measure_from_now(&self) {
        self.measured_from.set(self.pacer.now_us());
    }

    fn stop_sending(&self) {
        self.pacer.stop();
    }

    fn outstanding(&self) -> u64 {
        self.pacer.sent().saturating_sub(self.received.get() + self.rejected.get())
    }

    /// The times from due to acknowledged.
    fn acknowledged(&self) -> LatencyHistogram {
        self.acknowledged.borrow().clone()
    }

    fn is_measured(&self, due_us: u64) -> bool {
        due_us >= self.measured_from.get()
    }
}

impl Drop for LatencyRunState {
    fn drop(&mut self) {
        self.stop_sending();
    }
}

/// Starts the sending thread, and records how long after its due time each send is acknowledged.
async fn send_at_fixed_rate(
    destination: TargetTopic,
    size: usize,
    state: Rc<LatencyRunState>,
    counters: Rc<LoadCounters>,
) -> Result<()> {
    let mut connection = destination.connect().await?;
    let templates = (0..destination.queues).map(|queue| template(&destination, queue, size, state.run)).collect();
    let socket = connection.clone_writer()?;
    let pacer = state.pacer.clone();
    let mut sending =
        tokio::task::spawn_blocking(move || pacer.send(socket, &TimestampedRequestTemplates { templates, size }));
    let responses = Cell::new(0);
    let mut each = |response: ResponseFrame<'_>| {
        // Responses may arrive slightly out of order, which hardly changes the distribution of their times.
        let due_us = state.pacer.due_us(responses.replace(responses.get() + 1));
        if response.code != response::SUCCESS {
            state.rejected.set(state.rejected.get() + 1);
            counters.failed(|| response.error_text());
        } else if state.is_measured(due_us) {
            state.acknowledged.borrow_mut().record(Duration::from_micros(state.pacer.now_us().saturating_sub(due_us)));
        }
        Ok(())
    };
    loop {
        tokio::select! {
            sent = &mut sending => break sent.context("the sender panicked")??,
            read = connection.read_frames(&mut each) => read?,
        }
    }
    while responses.get() < state.pacer.sent() {
        connection.read_frames(&mut each).await?;
    }
    Ok(())
}

fn template(destination: &TargetTopic, queue: u32, size: usize, run: u64) -> RequestTemplate {
    let mut header = SendMessage::new("mq-bench".into(), destination.topic.as_str().into());
    header.default_topic_queue_nums = Some(destination.queues as i32);
    header.queue_id = queue as i32;
    header.born_timestamp = UnixMillis(BORN);
    header.properties = Some(format!("UNIQ_KEY\u{1}{run:016X}{KEY}\u{2}WAIT\u{1}true\u{2}").into());
    let mut body = run.to_be_bytes().to_vec();
    body.resize(size.max(STAMP_BYTES), b'x');
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(body);
    header.encode_v2(&mut command.ext);
    destination.template(command)
}

/// Long-polls a queue from its end, and records how long after its due time each message of this run arrives.
async fn poll_queue(
    destination: TargetTopic,
    queue: u32,
    from: u64,
    state: Rc<LatencyRunState>,
    counters: Rc<LoadCounters>,
) -> Result<()> {
    let mut connection = destination.connect().await?;
    let mut from = from;
    let mut out = Vec::new();
    loop {
        out.clear();
        let header = pull_header(&destination, queue, from, BATCH, HOLD_MS);
        destination.template(Command::request_with(request::PULL_MESSAGE, &header)).put(&mut out, 0, 0, 0);
        connection.write(&out).await?;
        let mut has_response = false;
        while !has_response {
            connection
                .read_frames(|response| {
                    if response.slot() != Some(0) {
                        return Ok(());
                    }
                    has_response = true;
                    let Ok(next) = response.number("nextBeginOffset") else {
                        bail!("queue {queue} cannot be read: {}", response.error_text());
                    };
                    from = next;
                    if response.code == response::SUCCESS {
                        record_arrivals(response.body, &state, &counters)?;
                    }
                    Ok(())
                })
                .await?;
        }
    }
}

fn record_arrivals(body: &[u8], state: &LatencyRunState, counters: &LoadCounters) -> Result<()> {
    let now_us = state.pacer.now_us();
    for stored in record::decode_all(&Bytes::copy_from_slice(body))? {
        let body = &stored.message.body;
        let Some(([run, due], _)) = body.as_chunks::<8>().0.split_first_chunk::<2>() else { continue };
        if u64::from_be_bytes(*run) != state.run {
            continue;
        }
        state.received.set(state.received.get() + 1);
        let due_us = u64::from_be_bytes(*due);
        if state.is_measured(due_us) {
            counters.succeeded_in(Duration::from_micros(now_us.saturating_sub(due_us)), 1, body.len() as u64);
        }
    }
    Ok(())
}
