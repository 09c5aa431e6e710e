//! The consumer: typed handlers with batches, order and retries, with or without an inbox.

mod admission;
mod at_least_once;
mod availability;
mod batch_queue;
mod conflict;
mod delivery;
mod exactly_once;
mod handlers;
mod horizon;
mod identity;
mod inbox;
mod mode;
mod outcome;
mod registry;
mod run;
mod shard;
mod subscription;
mod suspects;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mq_client::{ReceivedMessage, SecurityOptions, Supervisor};

use crate::database::Database;
use crate::metrics::{MetricSample, TxnCounters};
pub use at_least_once::AtLeastOnce;
use availability::ShardAvailability;
use handlers::{BoxedHandler, HandlerError};
pub use handlers::{HandlerResult, Msg, RawBody};
pub use identity::DedupeKey;
pub use inbox::{Inbox, InboxError, InboxReader};
pub use mode::DeliveryMode;
pub use outcome::{PermanentError, RetryAfter};
pub use run::ConsumeError;
pub use subscription::Subscription;
use subscription::SubscriptionTable;
use suspects::SuspectMessages;

const DEFAULT_CONCURRENCY: usize = 20;
const DEFAULT_MAX_BATCH: usize = 32;
/// It outlasts a broker's failover, and a killed instance holds its messages no longer.
const DEFAULT_INVISIBLE_TIME: Duration = Duration::from_secs(10);
/// The cap of `max_batch`. It equals a transaction's limit on publishes, so a handler can publish once per message.
const LARGEST_BATCH: usize = 1000;
/// The cap of `linger`. With a longer wait, the group would look stalled to operators.
const LONGEST_LINGER: Duration = Duration::from_secs(60);

/// A consumer whose guarantee is not chosen yet. Made by [`Consumer::builder`].
#[derive(Debug)]
#[must_use]
pub struct ConsumerBuilder {
    name_servers: String,
    security: Option<SecurityOptions>,
    group: String,
}

impl ConsumerBuilder {
    /// Sets the consumer group, which is required. Its instances share the messages and the inbox rows.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.group = group.into();
        self
    }

    /// Sets the credentials and the TLS options. The default is [`SecurityOptions::from_env`]. The user needs Sub on the
    /// group and on each topic.
    pub fn security(mut self, security: SecurityOptions) -> Self {
        self.security = Some(security);
        self
    }

    /// Handlers write to the database of `inbox`, which ensures that each message takes effect once.
    pub fn inbox<D: Database>(self, inbox: Inbox<D>) -> Consumer<Inbox<D>> {
        // A consumer fails with its producer. Otherwise handlers that publish would use up the retries of all messages.
        let producer = inbox.shards.first().and_then(|shard| shard.producer.clone());
        self.with_mode(inbox, producer.map(|producer| producer.supervisor.clone()).unwrap_or_default())
    }

    /// Handlers get no transaction, and may get a message more than once. Use it to call a partner or Redis: see [`AtLeastOnce`].
    pub fn at_least_once(self) -> Consumer<AtLeastOnce> {
        self.with_mode(AtLeastOnce { outage_probe: None }, Supervisor::default())
    }

    fn with_mode<M: DeliveryMode>(self, mode: M, supervisor: Supervisor) -> Consumer<M> {
        let Self { name_servers, security, group } = self;
        Consumer {
            group,
            shards: (0..mode.shard_count()).map(|_| ShardAvailability::default()).collect(),
            mode,
            state: (),
            handlers: Vec::new(),
            options: ConsumerOptions {
                name_servers,
                security,
                concurrency: DEFAULT_CONCURRENCY,
                max_batch: DEFAULT_MAX_BATCH,
                linger: Duration::ZERO,
                max_retries: None,
                invisible_time: DEFAULT_INVISIBLE_TIME,
                instance: None,
                offset_commit_interval: mq_client::PushOptions::default().commit_interval,
                is_ordered: false,
                supervisor,
            },
            subscriptions: SubscriptionTable::default(),
            counters: Arc::default(),
            suspects: SuspectMessages::default(),
        }
    }
}

/// Passes the messages of a consumer group to typed handlers. `M` is its guarantee, and `S` its [state](Self::with_state).
///
/// | builder | handler | guarantee |
/// |---|---|---|
/// | [`inbox`](ConsumerBuilder::inbox) | `async \|tx, message\|` | What the handler does in `tx` happens exactly once |
/// | [`at_least_once`](ConsumerBuilder::at_least_once) | `async \|message\|` | The handler runs at least once |
///
/// Checkback's broker delivers the messages of each [order key](crate::Message::in_commit_order) one after the other, and
/// different keys at the same time. It retries a failed message at growing intervals, unless the handler returns
/// [`RetryAfter`] or [`PermanentError`].
///
/// A handler is an async function or closure that returns a [`HandlerResult`]. As in axum, it must be `Send` and `'static`, and each
/// call gets a clone of it. With an inbox, a [timeout](Inbox::handler_timeout) limits it. With [`Inbox::for_producer`], it may [publish](crate::Transaction::publish).
///
#[doc = concat!("```no_run\n", include_str!("../../examples/service.rs"), "```")]
#[must_use = "it consumes when it runs"]
pub struct Consumer<M: DeliveryMode, S = ()> {
    group: String,
    mode: M,
    state: S,
    /// In the order of `subscriptions`.
    handlers: Vec<BoxedHandler<M::Context>>,
    options: ConsumerOptions,
    subscriptions: SubscriptionTable,
    counters: Arc<TxnCounters>,
    suspects: SuspectMessages,
    shards: Arc<[ShardAvailability]>,
}

struct ConsumerOptions {
    name_servers: String,
    security: Option<SecurityOptions>,
    concurrency: usize,
    max_batch: usize,
    linger: Duration,
    max_retries: Option<u32>,
    invisible_time: Duration,
    offset_commit_interval: Duration,
    instance: Option<String>,
    is_ordered: bool,
    supervisor: Supervisor,
}

impl ConsumerOptions {
    /// Returns the options of the client with which the inbox's cleaner asks the brokers.
    fn brokers(&self) -> mq_client::ClientOptions {
        let mut options = mq_client::ClientOptions::new(self.name_servers.as_str());
        options.security.clone_from(&self.security);
        options
    }
}

/// The counters of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerCounters {
    supervisor: Supervisor,
    counters: Arc<TxnCounters>,
    shards: Arc<[ShardAvailability]>,
}

impl ConsumerCounters {
    /// Returns true while the consumer runs, [its database is available](Self::is_database_available), and no broker rejects its
    /// reads, as for a deleted group or a revoked secret. An unreachable broker changes nothing. Use it for a readiness check.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.counters.is_consuming.load(Ordering::Relaxed) && self.is_database_available()
    }

    /// Returns false once the inbox's database has been unreachable, silent or read-only for three seconds.
    /// It is true without an inbox, and on SQLite. With shards, it is true while any of them is available.
    /// After a [panic](ConsumeError::TaskPanicked), it is false for every kind of consumer.
    #[must_use]
    pub fn is_database_available(&self) -> bool {
        self.supervisor.check().is_ok() && availability::downtime(&self.shards) < availability::NOT_READY_AFTER
    }

    /// Returns `consumer_handled_total`, `inbox_duplicate_total`, `inbox_key_taken_total`, `inbox_too_old_total`,
    /// `consumer_failed_total`, `consumer_postponed_total` and the gauges `consumer_stuck_keys` and `inbox_oldest_due_row_seconds`.
    #[must_use]
    pub fn samples(&self) -> Vec<MetricSample> {
        self.counters.consumer_samples()
    }
}

/// The result of one delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryResult {
    /// The handler succeeded. With an inbox, its effect is committed.
    Done,
    /// An earlier delivery of the message took effect. The handler did not run.
    Duplicate,
    /// Another message with the same [`DedupeKey`] took effect. The handler did not run.
    KeyTaken {
        /// The unique key of that message.
        by: String,
    },
    /// The delivery failed. Deliver it again later, and count a retry. The text says why.
    RetryLater(String),
    /// The handler has returned [`RetryAfter`]. Deliver the message again after this time, and count no retry.
    RetryAfter(Duration),
    /// The handler has returned [`PermanentError`]. Do not deliver the message again. The text says why.
    DeadLetter(String),
    /// The database or a partner is unavailable, or an earlier message of the same order key failed. Deliver the message again
    /// later, and count no retry. The text says why.
    Postponed(String),
}

impl Consumer<AtLeastOnce> {
    /// Returns a builder. `name_servers` lists the name servers of Checkback or Apache RocketMQ in the form of
    /// `NAMESRV_ADDR`, for example `10.0.0.1:9876;10.0.0.2:9876`.
    pub fn builder(name_servers: impl Into<String>) -> ConsumerBuilder {
        ConsumerBuilder { name_servers: name_servers.into(), security: None, group: String::new() }
    }
}

impl<M: DeliveryMode, S> Consumer<M, S> {
    /// Passes `&T` as the first argument to the handlers that are added after this call. They can be methods of `T`,
    /// or closures such as `async |state, tx, paid: Msg<OrderPaid>| …`.
    pub fn with_state<T>(self, state: Arc<T>) -> Consumer<M, Arc<T>> {
        let Self { group, mode, handlers, options, subscriptions, counters, suspects, shards, .. } = self;
        Consumer { group, mode, state, handlers, options, subscriptions, counters, suspects, shards }
    }

    /// Sets how many handler calls run at the same time. Each call gets one message or one batch. The default is 20. A
    /// message from `mq admin message repeat` does not count towards this limit.
    ///
    /// With an inbox, each call takes a connection from your pool. All handlers together leave one of its connections free,
    /// unless the pool allows only one.
    pub fn concurrency(mut self, calls: usize) -> Self {
        self.options.concurrency = calls.max(1);
        self
    }

    /// Sets how many messages a [batch handler](Consumer::on_batch) gets at most. The default is 32. Zero counts as 1, and more
    /// than 1,000 as 1,000.
    pub fn max_batch(mut self, messages: usize) -> Self {
        self.options.max_batch = messages.clamp(1, LARGEST_BATCH);
        self
    }

    /// Sets how long a message for a batch handler waits for further ones. A batch starts when it is [full](Self::max_batch), or
    /// when its oldest message has waited this long. For example, 20 ms give batches of about ten at 500 messages a second.
    ///
    /// The default is zero, so batches form only while the [concurrency](Self::concurrency) is used up. More than a minute
    /// counts as a minute. A message first waits for the earlier batch of its order key.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.options.linger = linger.min(LONGEST_LINGER);
        self
    }

    /// Sets how long the messages of a killed instance wait before another one gets them, from 1 s to 12 hours. The default is
    /// ten seconds. A running instance renews this time, so it does not limit handlers.
    pub fn invisible_time(mut self, time: Duration) -> Self {
        self.options.invisible_time = time.clamp(Duration::from_secs(1), Duration::from_hours(12));
        self
    }

    /// Names this member of the group in operators' tools. The default is random.
    ///
    /// On Apache's broker, the queues of a consumer [in order](Self::in_order) stay locked for a minute after it is killed. A process
    /// with the same name and IP address takes them over at once. Two running members must never share both.
    pub fn instance(mut self, name: impl Into<String>) -> Self {
        self.options.instance = Some(name.into());
        self
    }

    /// Sets how often the consumer reports its offsets to Apache's brokers, which compute the group's lag from them. The default is
    /// five seconds. Less than 10 ms counts as 10 ms.
    pub fn offset_commit_interval(mut self, interval: Duration) -> Self {
        self.options.offset_commit_interval = interval.max(Duration::from_millis(10));
        self
    }

    /// Sets how often a message is delivered again before it becomes a dead letter. Without this the group's setting on the
    /// broker counts (`mq admin group create GROUP --retry-max-times`), which is 16 by default. A consumer
    /// [in order](Self::in_order) ignores that setting. An outage of the database uses no retries.
    pub fn max_retries(mut self, deliveries: u32) -> Self {
        self.options.max_retries = Some(deliveries);
        self
    }

    /// Also orders the messages without an order key: those of one queue count as one key. On Apache's broker, only this keeps the
    /// order of keys. Set it in all instances of the group.
    ///
    /// A message whose handler fails is tried again after a second, and the later messages of its key wait. Retries are unlimited
    /// unless [`Consumer::max_retries`] sets a limit.
    pub fn in_order(mut self) -> Self {
        self.options.is_ordered = true;
        self
    }

    /// Adds the [counters](Self::counters) to a registry, with the label `group`. It needs the feature `prometheus`.
    ///
    /// # Errors
    ///
    /// Fails if the registry already contains the counters of this group, or other metrics with these names.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        let counters = self.counters();
        crate::metrics::register(registry, &self.group, move || counters.samples())
    }

    /// Returns the counters, which stay readable while the consumer runs.
    #[must_use]
    pub fn counters(&self) -> ConsumerCounters {
        let supervisor = self.options.supervisor.clone();
        ConsumerCounters { supervisor, counters: self.counters.clone(), shards: self.shards.clone() }
    }

    /// Handles one message as if a broker had delivered it. Never fails and never panics. Use it for tests, with
    /// [`ReceivedMessage::undelivered`], and for messages that do not come from a broker.
    pub async fn deliver(&self, message: ReceivedMessage) -> DeliveryResult {
        self.deliver_batch(vec![message]).await.pop().expect("each message has a result")
    }
}
