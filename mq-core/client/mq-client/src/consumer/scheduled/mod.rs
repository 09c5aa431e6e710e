//! Consumption from a broker that schedules the deliveries. The broker decides order and retries, so no member owns a queue.
//!
//! Each topic has a [`Source`] at each such broker. `receiver.rs` asks it for as many messages as `window.rs` allows,
//! `run.rs` passes them to the handler, and `settler.rs` reports the outcomes and renews each `lease.rs`.

mod calls;
mod lease;
mod receiver;
mod run;
mod settler;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mq_protocol::body::{MASTER_ID, MessageQueue, SCHEDULED_DELIVERY};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) use self::lease::Lease;
use self::window::{Load, ReceiveWindow};
use super::builder::PushOptions;
use super::push_consumer::PushConsumerInner;
use super::read_status::ReadStatus;
use crate::route::Route;

/// How a [`PushConsumer`](crate::PushConsumer) consumes from brokers that schedule its deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledOptions {
    /// How long the messages of a member that has died stay hidden from the others. A running member renews this time.
    pub invisible_time: Duration,
    /// Number of messages of one key that the handler gets at once.
    pub batch: usize,
    /// Number of messages that the handlers can work on at once. The consumer receives more only while they finish quickly.
    pub capacity: usize,
    /// So many postponed messages do not count against `capacity`, so that the outage of one shard stops no other.
    pub max_postponed: usize,
}

/// A topic at one broker.
struct Source {
    /// Any of its queues, which names both.
    queue: Arc<MessageQueue>,
    options: ScheduledOptions,
    /// Ends the receives. Messages that were received are still settled.
    closed: CancellationToken,
    stuck_keys: AtomicUsize,
    read_status: ReadStatus,
}

/// What the sources of a consumer share.
pub(super) struct Sources {
    /// By topic and broker.
    open: Mutex<BTreeMap<(String, String), Arc<Source>>>,
    window: Mutex<ReceiveWindow>,
    window_changed: Notify,
}

impl Sources {
    pub(super) fn new(options: &PushOptions) -> Self {
        let (capacity, max_postponed) = options.scheduled.map_or((1, 0), |it| (it.capacity.max(1), it.max_postponed));
        let window = ReceiveWindow::new(
            Load { runs: capacity, postponed: max_postponed, bytes: options.flow.bytes },
            Instant::now(),
        );
        Self { open: Mutex::default(), window: Mutex::new(window), window_changed: Notify::new() }
    }

    /// Returns the sum of what the brokers have last reported.
    pub(super) fn stuck_keys(&self) -> usize {
        self.open.lock().values().map(|source| source.stuck_keys.load(Ordering::Relaxed)).sum()
    }

    pub(super) fn is_any_rejected(&self) -> bool {
        self.open.lock().values().any(|source| source.read_status.is_rejected())
    }
}

/// How a consumer gets the messages of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    Pull,
    Receive,
    /// The broker has not responded to a heartbeat yet.
    Unknown,
}

impl PushConsumerInner {
    pub(super) fn read_mode(&self, route: &Route, queue: &MessageQueue) -> ReadMode {
        if self.options.scheduled.is_none() || self.broadcast.is_some() {
            return ReadMode::Pull;
        }
        let address = route.member(&queue.broker_name, MASTER_ID);
        match address.and_then(|address| self.inner().has_capability(address, SCHEDULED_DELIVERY)) {
            Some(true) => ReadMode::Receive,
            Some(false) => ReadMode::Pull,
            None => ReadMode::Unknown,
        }
    }

    /// Opens and closes the sources of a topic. Returns false if one waits for the end of this member's pulls.
    pub(super) fn update_sources(self: &Arc<Self>, route: &Route) -> bool {
        let Some(options) = self.options.scheduled else { return true };
        // A scheduler reads the group's retries itself.
        if *route.topic() == *Self::retry_topic(&self.name) {
            return true;
        }
        let mut open = self.sources.open.lock();
        let is_gone = |source: &Source| {
            source.queue.topic == route.topic()
                && (route.readable.iter().all(|queue| queue.broker_name != source.queue.broker_name)
                    || self.read_mode(route, &source.queue) == ReadMode::Pull)
        };
        open.extract_if(.., |_, source| is_gone(source)).for_each(|(_, source)| source.closed.cancel());
        let mut is_complete = true;
        for queues in route.readable.chunk_by(|one, other| one.broker_name == other.broker_name) {
            let queue = &queues[0];
            let name = (queue.topic.clone(), queue.broker_name.clone());
            if open.contains_key(&name) || self.read_mode(route, queue) != ReadMode::Receive {
                continue;
            }
            if queues.iter().any(|queue| self.leaving.lock().contains(queue)) {
                is_complete = false;
                continue;
            }
            let closed = self.stop.child_token();
            let source = Arc::new(Source {
                queue: queue.clone(),
                options,
                closed,
                stuck_keys: AtomicUsize::new(0),
                read_status: ReadStatus::default(),
            });
            open.insert(name, source.clone());
            self.start_source(source);
        }
        is_complete
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
