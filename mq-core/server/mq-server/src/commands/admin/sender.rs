//! `mq admin message send` and `mq admin cluster latency`: send messages by hand and measure the time.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::Admin;
use mq_client::{Message, MessageQueue, Producer, SendReceipt, TRACE_TOPIC};
use mq_protocol::frame::MAX_FRAME_BYTES;

use super::parse_key_value;
use crate::options::time::parse_duration;
use crate::output::OutputTable;

/// The limit of one command.
const MAX_SENDS: i64 = 10_000;
const GROUP: &str = "mq-admin";

#[derive(Debug, Args)]
pub(super) struct SendOptions {
    topic: String,
    /// The body as text; `-` reads it from standard input.
    #[arg(required_unless_present = "body_file")]
    body: Option<String>,
    /// Send the bytes of this file as the body; `-` is standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "body")]
    body_file: Option<PathBuf>,
    #[arg(long)]
    tags: Option<String>,
    /// A key by which the message can be found; may be given several times.
    #[arg(long = "key", value_name = "KEY")]
    keys: Vec<String>,
    #[arg(long = "property", value_name = "NAME=VALUE", value_parser = parse_key_value)]
    properties: Vec<(String, String)>,
    /// Deliver the message after this time: 30s, 5m, 2h.
    #[arg(long, value_parser = parse_duration)]
    delay: Option<Duration>,
    /// Send only to this broker, given by its name.
    #[arg(long)]
    broker: Option<String>,
    /// Send only to this queue.
    #[arg(long)]
    queue: Option<u32>,
    /// Send the message this many times.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=MAX_SENDS))]
    count: u32,
    /// Write a trace, as clients with tracing do.
    #[arg(long)]
    trace: bool,
}

impl SendOptions {
    fn read_body(&self) -> Result<Vec<u8>> {
        match (self.body.as_deref(), &self.body_file) {
            (Some(text), _) if text != "-" => Ok(text.as_bytes().to_vec()),
            (_, Some(path)) => read_body_file(path),
            _ => read_body_file(Path::new("-")),
        }
    }

    fn message(&self, body: &[u8]) -> Message {
        let mut message = Message::new(self.topic.as_str(), body.to_vec());
        if let Some(tags) = &self.tags {
            message = message.tags(tags.as_str());
        }
        if !self.keys.is_empty() {
            message = message.keys(&self.keys);
        }
        if let Some(delay) = self.delay {
            message = message.delay(delay);
        }
        self.properties.iter().fold(message, |message, (name, value)| message.property(name.as_str(), value.as_str()))
    }

    /// Returns `None` if the producer may choose the queue.
    async fn queues(&self, producer: &Producer) -> Result<Option<Vec<MessageQueue>>> {
        if self.broker.is_none() && self.queue.is_none() {
            return Ok(None);
        }
        let mut queues = producer.queues(&self.topic).await?;
        queues.retain(|it| self.broker.as_ref().is_none_or(|name| it.broker_name == *name));
        queues.retain(|it| self.queue.is_none_or(|id| it.queue_id == id));
        ensure!(
            !queues.is_empty(),
            "{} has no such queue that is writable; check `brokerPermission` and `mq admin topic route`",
            self.topic
        );
        Ok(Some(queues))
    }
}

/// Returns the bytes of a file. `-` is standard input.
pub(super) fn read_body_file(path: &Path) -> Result<Vec<u8>> {
    if path.as_os_str() == "-" {
        return read_limited(std::io::stdin()).context("cannot read the body from standard input");
    }
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    read_limited(file).with_context(|| format!("cannot read the body from {}", path.display()))
}

/// Stops at the size of a frame, which no message can exceed. The broker's own limit is usually lower.
fn read_limited(source: impl Read) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    source.take(MAX_FRAME_BYTES as u64 + 1).read_to_end(&mut body)?;
    ensure!(body.len() <= MAX_FRAME_BYTES, "it has more than {MAX_FRAME_BYTES} bytes");
    Ok(body)
}

/// Returns a row for each send.
pub(super) async fn send(admin: &Admin, options: &SendOptions) -> Result<OutputTable> {
    let body = options.read_body()?;
    let trace = options.trace.then(|| TRACE_TOPIC.into());
    let builder =
        Producer::builder("").client(admin.client().clone()).group(GROUP).options(|settings| settings.trace = trace);
    let producer = builder.build().await?;
    let queues = options.queues(&producer).await?;
    let columns = ["broker", "queue", "offset", "unique key", "offset id", "outcome", "took ms"];
    let mut table = OutputTable::new(&columns).optional(&["offset id"]);
    let mut stats = LatencyStats::default();
    for index in 0..options.count as usize {
        let queue = queues.as_ref().map(|queues| &queues[index % queues.len()]);
        let (receipt, took) = match timed_send(&producer, options.message(&body), queue).await {
            Err(error) if index > 0 => {
                return Err(
                    error.context(format!("{index} of {} messages were stored before a send failed", options.count))
                );
            }
            sent => sent?,
        };
        stats.add(took);
        table.row([
            receipt.queue.broker_name.as_str().into(),
            receipt.queue.queue_id.into(),
            receipt.queue_offset.0.into(),
            receipt.message_id.to_string().into(),
            receipt.offset_message_id.to_string().into(),
            receipt.status.to_string().into(),
            millis(took),
        ]);
    }
    producer.close().await;
    Ok(table.remark(format!("mean {} ms, slowest {} ms", millis(stats.mean()), millis(stats.slowest))))
}

/// Measures sends to each broker. They go to a topic that has the broker's name and exists on that broker only.
pub(super) async fn latency(admin: &Admin, count: u32) -> Result<OutputTable> {
    let producer = Producer::builder("").client(admin.client().clone()).group(GROUP).build().await?;
    let mut table = OutputTable::new(&["cluster", "broker", "sends", "mean ms", "slowest ms"]);
    for master in admin.masters().await? {
        let mut stats = LatencyStats::default();
        for _ in 0..count {
            let message = Message::new(master.name.as_str(), "how long does it take?");
            let sent = timed_send(&producer, message, None).await;
            stats.add(sent.with_context(|| format!("broker {}", master.name))?.1);
        }
        let [mean, slowest] = [stats.mean(), stats.slowest].map(millis);
        table.row([master.cluster.into(), master.name.into(), count.into(), mean, slowest]);
    }
    producer.close().await;
    Ok(table)
}

async fn timed_send(
    producer: &Producer,
    message: Message,
    to: Option<&MessageQueue>,
) -> Result<(SendReceipt, Duration)> {
    let began = Instant::now();
    let receipt = match to {
        Some(queue) => producer.send_to_queue(message, queue).await?,
        None => producer.send(message).await?,
    };
    Ok((receipt, began.elapsed()))
}

#[derive(Default)]
struct LatencyStats {
    count: u32,
    total: Duration,
    slowest: Duration,
}

impl LatencyStats {
    fn add(&mut self, took: Duration) {
        self.count += 1;
        self.total += took;
        self.slowest = self.slowest.max(took);
    }

    fn mean(&self) -> Duration {
        self.total / self.count.max(1)
    }
}

fn millis(took: Duration) -> serde_json::Value {
    ((took.as_secs_f64() * 10_000.0).round() / 10.0).into()
}
