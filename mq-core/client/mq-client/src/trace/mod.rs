//! Traces say what happened to each message. They go to a topic that tools read (`mqadmin queryMsgTraceById`).
//!
//! A task sends the records in batches. A send never waits for its trace and never fails because of it. If the queue is
//! full, records are dropped and counted.

mod record;

use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::properties::name;
use mq_protocol::topic;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::clock;
use crate::message::{Message, ReceivedMessage};
use crate::producer::Producer;
use crate::random_id;

pub use record::{TraceRecord, TracedMessage, TracedMessageKind};

/// The topic that Apache's clients and tools use by default.
pub const TRACE_TOPIC: &str = topic::TRACE;

/// Limit of records that wait to be sent. Apache's client has the same.
const MAX_QUEUED_RECORDS: usize = 2048;
/// Limits of one trace message. It is sent when it reaches one of them.
const MAX_RECORDS: usize = 100;
const MAX_TEXT_BYTES: usize = 100_000;
const MAX_KEY_BYTES: usize = 16_000;
/// Limit of the trace's keys, because they have to fit into a property. A message whose keys do not fit is found by its
/// id only.
const MAX_KEYS_PROPERTY_BYTES: usize = 28_000;
/// How long a record waits for others.
const LINGER: Duration = Duration::from_millis(500);

/// A handle on the task that sends traces. After the last handle is dropped, the task sends what is left and ends.
#[derive(Clone)]
pub(crate) struct Tracer(mpsc::Sender<TraceCommand>);

/// A handle that does not keep the task alive.
#[derive(Clone)]
pub(crate) struct WeakTracer(mpsc::WeakSender<TraceCommand>);

enum TraceCommand {
    Record(Box<TraceRecord>),
    Flush(oneshot::Sender<()>),
}

impl Tracer {
    pub(crate) fn start(client: Client, topic: ByteString, group: &str) -> Self {
        let producer = Producer::unregistered(client.clone(), format!("_INNER_TRACE_PRODUCER-{group}").into());
        let (sender, items) = mpsc::channel(MAX_QUEUED_RECORDS);
        client.supervisor().spawn("the trace task", run(producer, topic, items));
        Self(sender)
    }

    pub(crate) fn downgrade(&self) -> WeakTracer {
        WeakTracer(self.0.downgrade())
    }

    pub(crate) fn record(&self, record: TraceRecord) {
        if self.0.try_send(TraceCommand::Record(Box::new(record))).is_err() {
            tracing::debug!(limit = MAX_QUEUED_RECORDS, "too many traces wait to be sent; one is dropped");
        }
    }

    /// Waits until all earlier records are sent, or until the deadline. After the deadline the task continues to send
    /// them.
    pub(crate) async fn flush(&self, deadline: Instant) {
        let (done, sent) = oneshot::channel();
        let flushed = async {
            if self.0.send(TraceCommand::Flush(done)).await.is_ok() {
                let _ = sent.await;
            }
        };
        let _ = timeout_at(deadline, flushed).await;
    }

    /// Traces that a handler begins with a batch. `None`: no message of it is traced.
    pub(crate) fn begun(&self, group: &ByteString, batch: &[ReceivedMessage]) -> Option<HandlerTraceContext> {
        let traced = |message: &&ReceivedMessage| message.property(name::TRACE_ON) != Some("false");
        let messages: Vec<(ByteString, Option<ByteString>)> = batch
            .iter()
            .filter(traced)
            .map(|message| (message.message_id.clone(), message.properties.get(name::KEYS).cloned()))
            .collect();
        if messages.is_empty() {
            return None;
        }
        let at = clock::now();
        let request_id = ByteString::from(random_id::trace_request());
        for message in batch.iter().filter(traced) {
            self.record(TraceRecord::Begun {
                at,
                region: message.properties.get(name::MSG_REGION).cloned().unwrap_or_default(),
                group: group.clone(),
                request_id: request_id.clone(),
                message_id: message.message_id.clone(),
                failed_before: message.reconsume_times,
                keys: message.properties.get(name::KEYS).cloned(),
            });
        }
        Some(HandlerTraceContext { request_id, messages })
    }

    /// Traces the result of a handler. Each message of the batch gets its share of the time.
    pub(crate) fn handled(&self, group: &ByteString, handling: HandlerTraceContext, took: Duration, success: bool) {
        let HandlerTraceContext { request_id, messages } = handling;
        let cost_ms = took.as_millis() as u64 / messages.len() as u64;
        for (message_id, keys) in messages {
            self.record(TraceRecord::Handled {
                at: clock::now(),
                group: group.clone(),
                request_id: request_id.clone(),
                message_id,
                keys,
                cost_ms,
                success,
                outcome: if success { SUCCESS } else { FAILED },
            });
        }
    }
}

/// The result of a handler, by Apache's numbers.
const SUCCESS: i32 = 0;
const FAILED: i32 = 4;

/// A batch that is being handled.
pub(crate) struct HandlerTraceContext {
    request_id: ByteString,
    messages: Vec<(ByteString, Option<ByteString>)>,
}

impl WeakTracer {
    pub(crate) fn upgrade(&self) -> Option<Tracer> {
        self.0.upgrade().map(Tracer)
    }
}

async fn run(producer: Producer, topic: ByteString, mut items: mpsc::Receiver<TraceCommand>) {
    let mut batch = TraceBatch::default();
    loop {
        let item = match batch.due {
            None => items.recv().await,
            Some(due) => match timeout_at(due, items.recv()).await {
                Ok(item) => item,
                Err(_) => {
                    batch.send(&producer, &topic).await;
                    continue;
                }
            },
        };
        match item {
            Some(TraceCommand::Record(record)) => {
                batch.push(&record);
                if batch.is_full() {
                    batch.send(&producer, &topic).await;
                }
            }
            Some(TraceCommand::Flush(done)) => {
                batch.send(&producer, &topic).await;
                let _ = done.send(());
            }
            None => return batch.send(&producer, &topic).await,
        }
    }
}

/// The trace message that is being filled.
#[derive(Default)]
struct TraceBatch {
    text: String,
    /// The keys in the form of the property `KEYS`.
    keys: String,
    records: usize,
    due: Option<Instant>,
}

impl TraceBatch {
    fn push(&mut self, record: &TraceRecord) {
        record.encode(&mut self.text);
        for key in record.index_keys() {
            let has_room = self.keys.len() + key.len() < MAX_KEYS_PROPERTY_BYTES;
            if has_room && !self.keys.split(' ').any(|known| known == key) {
                self.keys.push_str(if self.keys.is_empty() { "" } else { " " });
                self.keys.push_str(key);
            }
        }
        self.records += 1;
        self.due.get_or_insert_with(|| Instant::now() + LINGER);
    }

    fn is_full(&self) -> bool {
        self.records >= MAX_RECORDS || self.text.len() >= MAX_TEXT_BYTES || self.keys.len() >= MAX_KEY_BYTES
    }

    async fn send(&mut self, producer: &Producer, topic: &ByteString) {
        let Self { text, keys, records, .. } = std::mem::take(self);
        if records == 0 {
            return;
        }
        let message = Message::new(topic.clone(), text).property(name::KEYS, keys);
        if let Err(error) = producer.send(message).await
            && !producer.client().0.has_outage()
        {
            tracing::warn!(%topic, records, %error, "traces are lost");
        }
    }
}
