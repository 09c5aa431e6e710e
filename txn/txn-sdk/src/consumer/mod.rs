//! The consumer. Each message changes the consumer's database exactly once, because inbox row and effect share a
//! transaction.

mod admission;
mod delivery;
mod handlers;
mod horizon;
mod identity;
mod inbox;
mod retention;
mod run;
mod suspects;

use std::{marker::PhantomData, sync::Arc};

use mq_client::{ReceivedMessage, SecurityOptions};
use mq_protocol::ids::UnixMillis;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use crate::database::{Database, DatabaseError};
use crate::metrics::{MetricSample, TxnCounters};
use crate::producer::Transaction;
pub use handlers::{BatchHandler, HandlerError, Handlers, Msg, NoHandler, TopicHandler};
pub use identity::DedupeKey;
pub use inbox::{Inbox, InboxError, InboxReader};
pub(crate) use retention::AllGroupsCleaner;
pub use run::ConsumeError;
use suspects::SuspectMessages;

const DEFAULT_CONCURRENCY: usize = 20;
const DEFAULT_MAX_BATCH: usize = 32;
/// A transaction can publish this many times, so a handler may publish once for each message.
const LARGEST_BATCH: usize = 1000;

/// A consumer that has no inbox yet. Made by [`Consumer::builder`].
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

    /// Handlers write to the database of `inbox`, which lets each message have its effect once.
    pub fn inbox<D: Database>(self, inbox: Inbox<D>) -> Consumer<D, NoHandler> {
        let Self { name_servers, security, group } = self;
        Consumer {
            name_servers,
            security,
            group,
            inbox,
            handlers: NoHandler,
            options: ConsumerOptions {
                concurrency: DEFAULT_CONCURRENCY,
                max_batch: DEFAULT_MAX_BATCH,
                max_retries: None,
                is_ordered: false,
            },
            database: PhantomData,
            counters: Arc::default(),
            suspects: SuspectMessages::default(),
        }
    }
}

/// Consumes topics into a database. The effect there happens exactly once per message; what a handler does outside the
/// transaction (an e-mail, an HTTP call) happens at least once.
///
/// Leave out the parameter `I`. It only lets [`Consumer::builder`] be called before the database's type is known.
#[must_use = "it consumes when it runs"]
pub struct Consumer<D, H, I = Inbox<D>> {
    name_servers: String,
    security: Option<SecurityOptions>,
    group: String,
    inbox: I,
    handlers: H,
    options: ConsumerOptions,
    database: PhantomData<D>,
    counters: Arc<TxnCounters>,
    suspects: SuspectMessages,
}

struct ConsumerOptions {
    concurrency: usize,
    max_batch: usize,
    max_retries: Option<u32>,
    is_ordered: bool,
}

/// The counters of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerCounters(Arc<TxnCounters>);

impl ConsumerCounters {
    /// Returns `inbox_handled_total`, `inbox_duplicate_total`, `inbox_key_taken_total`, `inbox_too_old_total`,
    /// `inbox_failed_total`, `inbox_postponed_total` and the gauge `inbox_stuck_keys`.
    #[must_use]
    pub fn samples(&self) -> Vec<MetricSample> {
        self.0.consumer_samples()
    }
}

/// The result of one delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryResult {
    /// The handler has run, and its effect is committed.
    Done,
    /// An earlier delivery of the message had its effect. The handler did not run.
    Duplicate,
    /// Another message with the same [`DedupeKey`] had its effect. The handler did not run.
    KeyTaken {
        /// The unique key of that message.
        by: String,
    },
    /// The message has failed. Deliver it again later, and count a retry. The text says why.
    RetryLater(String),
    /// The database is unavailable, or an earlier message of the same order key has failed. Deliver the message again
    /// later, and count no retry. The text says why.
    Postponed(String),
}

impl Consumer<(), NoHandler, ()> {
    /// Starts a consumer. `name_servers` has the form of `NAMESRV_ADDR` and belongs to a cluster of Checkback or Apache
    /// RocketMQ.
    pub fn builder(name_servers: impl Into<String>) -> ConsumerBuilder {
        ConsumerBuilder { name_servers: name_servers.into(), security: None, group: String::new() }
    }
}

impl<D: Database, H: Handlers<D>> Consumer<D, H> {
    /// Handles the messages of a topic. `handler` gets the open transaction and the message; when it returns `Ok` its
    /// effect is committed together with the inbox row and the message is acknowledged. On an error nothing is written,
    /// and the message comes again after a growing delay, at last (see [`Consumer::max_retries`]) to the dead-letter topic.
    ///
    /// The handler may [publish](Transaction::publish) if the inbox was made with [`Inbox::for_producer`]. Such a message is
    /// published once, however often the handled one is delivered.
    pub fn on<F, T, E>(self, topic: impl Into<String>, handler: F) -> Consumer<D, TopicHandler<F, (T, E), H>>
    where
        F: for<'t> AsyncFn(&'t mut Transaction<D>, Msg<T>) -> Result<(), E>,
        T: DeserializeOwned,
        E: std::fmt::Display,
    {
        self.with(|rest| TopicHandler { topic: topic.into(), handler, rest, body: PhantomData })
    }

    /// Handles the messages of a topic in batches, each in one transaction. Otherwise it works like [`Consumer::on`].
    ///
    /// `handler` gets 1 to [`max_batch`](Self::max_batch) new messages that have already arrived: the consumer never waits for
    /// more. If it fails, the batch is rolled back and split until the bad message is alone. Only that message uses a retry.
    /// With [`in_order`](Self::in_order), a batch may have several keys, and has the messages of each key in their order.
    pub fn on_batch<F, T, E>(self, topic: impl Into<String>, handler: F) -> Consumer<D, BatchHandler<F, (T, E), H>>
    where
        F: for<'t> AsyncFn(&'t mut Transaction<D>, Vec<Msg<T>>) -> Result<(), E>,
        T: DeserializeOwned,
        E: std::fmt::Display,
    {
        self.with(|rest| BatchHandler(TopicHandler { topic: topic.into(), handler, rest, body: PhantomData }))
    }

    fn with<M>(self, more: impl FnOnce(H) -> M) -> Consumer<D, M> {
        let Self { name_servers, security, group, inbox, handlers, options, database, counters, suspects } = self;
        Consumer {
            name_servers,
            security,
            group,
            inbox,
            handlers: more(handlers),
            options,
            database,
            counters,
            suspects,
        }
    }

    /// Sets how many transactions run at the same time. Each has one message or one batch. The default is 20.
    /// An operator's repeat runs in addition to them.
    pub fn concurrency(mut self, transactions: usize) -> Self {
        self.options.concurrency = transactions.max(1);
        self
    }

    /// Sets how many messages a [batch handler](Self::on_batch) gets at most. The default is 32. Zero counts as 1, and more
    /// than 1,000 as 1,000.
    pub fn max_batch(mut self, messages: usize) -> Self {
        self.options.max_batch = messages.clamp(1, LARGEST_BATCH);
        self
    }

    /// Sets how often a message is delivered again before it becomes a dead letter. Without this the group's setting on the
    /// broker counts (`mq admin group create GROUP --retry-max-times`), which is 16 by default. A consumer
    /// [in order](Self::in_order) ignores that setting. An outage of the database uses no retries.
    pub fn max_retries(mut self, deliveries: u32) -> Self {
        self.options.max_retries = Some(deliveries);
        self
    }

    /// Handles the messages of one [`in_commit_order`](crate::Message::in_commit_order) key and topic one after the other, in
    /// the order of their commits. Different keys run at the same time, up to the [concurrency](Self::concurrency). The
    /// messages of a queue that have no key count as one key. Set it in all instances of the group.
    ///
    /// A message whose handler fails is tried again after a second, and the later messages of its key wait. Other keys
    /// continue until 1,000 messages or 100 MiB wait in the queue. Retries have no limit unless [`Consumer::max_retries`] sets
    /// one. After that the message becomes a dead letter, and its key continues.
    pub fn in_order(mut self) -> Self {
        self.options.is_ordered = true;
        self
    }

    /// Adds the [counters](Self::counters) to a registry, with the label `group`. It needs the feature `prometheus`.
    ///
    /// # Errors
    ///
    /// Fails if the registry has the counters of this group already, or other metrics with these names.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        let counters = self.counters();
        crate::metrics::register(registry, &self.group, move || counters.samples())
    }

    /// Returns the counters, which stay readable while the consumer runs.
    #[must_use]
    pub fn counters(&self) -> ConsumerCounters {
        ConsumerCounters(self.counters.clone())
    }

    /// Creates or migrates the tables, and stores the group's [retention](Inbox::retention) for a checker on this database.
    /// [`Consumer::run_until`] does it too.
    ///
    /// # Errors
    ///
    /// Fails as [`Inbox::prepare`] does.
    pub async fn prepare(&self) -> Result<(), DatabaseError> {
        self.inbox.prepare().await?;
        Box::pin(self.inbox.store_retention(&self.group)).await
    }

    /// Deletes old inbox rows in small batches, and returns their number. Their messages are [rejected](InboxError::TooOld)
    /// from then on. A running consumer does this every few minutes.
    ///
    /// If there are old rows, the call takes at least the [delete delay](Inbox::delete_delay), so it is safe while the group runs.
    ///
    /// # Errors
    ///
    /// Returns the driver's error if the database cannot be reached, if the tables were not [prepared](Self::prepare),
    /// or if a batch waits five seconds for a lock. Earlier batches stay deleted.
    pub async fn clean(&self, now: UnixMillis) -> Result<u64, DatabaseError> {
        self.inbox.cleaner(&self.group)?.clean(now, &CancellationToken::new()).await
    }

    /// Handles a message once more although it had its effect, to repair something. `mq admin message repeat` has a running
    /// consumer do this. It finds the messages, shows them first and writes an audit line.
    pub async fn repeat(&self, message: ReceivedMessage) -> DeliveryResult {
        self.deliver(ReceivedMessage { repeats: true, ..message }).await
    }

    /// Handles one message with the inbox and the handler of its topic. Never fails and never panics. Use it for tests, with
    /// [`ReceivedMessage::undelivered`], and for messages that do not come from a broker.
    pub async fn deliver(&self, message: ReceivedMessage) -> DeliveryResult {
        self.deliver_batch(vec![message]).await.pop().expect("each message has a result")
    }
}
