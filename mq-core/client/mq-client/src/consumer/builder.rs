//! The builder and the handle of a push consumer.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mq_protocol::ByteString;
use mq_protocol::body::{InboxStatus, MessageQueue, StuckKey};
use mq_protocol::topic;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::allocation::AllocationStrategy;
use super::consume_from::ConsumeFrom;
use super::filter::Filter;
use super::handler::{BoxedHandler, MessageHandler};
use super::in_flight::FlowControlLimits;
use super::inbox::InboxLookupFn;
use super::local_offsets::LocalOffsets;
use super::push_consumer::{ConsumeMode, PushConsumerInner};
use super::scheduled::{ScheduledOptions, Sources};
use super::stats::ConsumerStats;
use crate::client::{Client, ClientOptions, RegisteredConsumer, SharedClientOrOptions};
use crate::clock;
use crate::error::{ClientError, RouteError};
use crate::message::ReceivedMessage;
use crate::producer::Producer;
use crate::security::SecurityOptions;
use crate::trace::Tracer;

/// A shorter time would end before a renewal arrives.
const MIN_INVISIBLE_TIME: Duration = Duration::from_secs(1);

/// The concurrency, limits and intervals of a [`PushConsumer`].
#[derive(Clone, Debug)]
pub struct PushOptions {
    /// Where the group begins in a queue for which it has no offset.
    pub consume_from: ConsumeFrom,
    /// How the members of the group share the queues.
    pub allocation: AllocationStrategy,
    /// Number of batches that are handled at the same time, over all queues.
    pub concurrency: usize,
    /// For orderly consumers: the number of retries that are handled at the same time. `None`: half of `concurrency`.
    pub retry_concurrency: Option<usize>,
    /// Number of messages that the handler gets at once.
    pub batch: usize,
    /// Number of messages that one pull returns at most.
    pub pull_batch: u32,
    /// How long a broker may wait for messages before it responds to an empty pull.
    pub hold: Duration,
    /// Number of retries before a message goes to the dead-letter topic. `None`: the group's setting on the broker,
    /// which is 16 by default. For orderly consumers `None` means no limit.
    pub max_reconsume_times: Option<u32>,
    /// The limits of the messages in memory, for each queue.
    pub flow: FlowControlLimits,
    /// For orderly consumers: only messages with the same [`SHARDING_KEY`](crate::property::SHARDING_KEY) wait for each
    /// other. The messages of a queue that have none count as one key. The committed offset stays at the oldest
    /// unhandled message, so the queue's next reader gets all later messages again.
    pub order_by_key: bool,
    /// Lets Checkback's brokers schedule the deliveries: they keep the order of each key, and retry by the group's policy. A
    /// new group begins at the oldest message unless `consume_from` is `Last`. From other brokers the consumer still pulls.
    pub scheduled: Option<ScheduledOptions>,
    /// For orderly consumers: the pause before a failed batch is handled again.
    pub orderly_pause: Duration,
    /// How often offsets are committed while messages are in flight. A queue without any is committed at once.
    pub commit_interval: Duration,
    /// How often the consumer computes its share of the queues, even if no broker reports a change of the group.
    pub rebalance_interval: Duration,
    /// For orderly consumers: how often the locks of the queues are renewed.
    pub lock_interval: Duration,
    /// How long a shutdown waits for handlers.
    pub drain_timeout: Duration,
    /// The topic for traces of handled messages, usually [`TRACE_TOPIC`](crate::TRACE_TOPIC). `None`: no traces.
    pub trace: Option<ByteString>,
}

impl Default for PushOptions {
    fn default() -> Self {
        Self {
            consume_from: ConsumeFrom::Last,
            allocation: AllocationStrategy::Average,
            concurrency: 20,
            retry_concurrency: None,
            batch: 1,
            pull_batch: 32,
            hold: Duration::from_secs(15),
            max_reconsume_times: None,
            flow: FlowControlLimits::default(),
            order_by_key: false,
            scheduled: None,
            orderly_pause: Duration::from_secs(1),
            commit_interval: Duration::from_secs(5),
            rebalance_interval: Duration::from_secs(20),
            lock_interval: Duration::from_secs(20),
            drain_timeout: Duration::from_secs(30),
            trace: None,
        }
    }
}

/// Configures a [`PushConsumer`]. It needs a group, a subscription and a handler.
pub struct PushConsumerBuilder {
    client: SharedClientOrOptions,
    group: ByteString,
    subscriptions: BTreeMap<String, Filter>,
    handler: Option<(ConsumeMode, BoxedHandler)>,
    inbox: Option<InboxLookupFn>,
    broadcast: Option<Option<PathBuf>>,
    options: PushOptions,
}

impl PushConsumerBuilder {
    fn new(name_servers: String) -> Self {
        Self {
            client: SharedClientOrOptions::new(name_servers),
            group: ByteString::new(),
            subscriptions: BTreeMap::new(),
            handler: None,
            inbox: None,
            broadcast: None,
            options: PushOptions::default(),
        }
    }

    /// Sets the consumer group. Its members share the queues and the committed offsets.
    #[must_use]
    pub fn group(mut self, group: impl Into<ByteString>) -> Self {
        self.group = group.into();
        self
    }

    /// Subscribes to a topic. Every member of a group must subscribe to the same topics with the same filters,
    /// except during a deployment. A retry whose tag the filter excludes fails without a call of the handler.
    #[must_use]
    pub fn subscribe(mut self, topic: impl Into<String>, filter: Filter) -> Self {
        self.subscriptions.insert(topic.into(), filter);
        self
    }

    /// Handles messages in any order, several at once.
    #[must_use]
    pub fn concurrent(mut self, handler: impl MessageHandler) -> Self {
        self.handler = Some((ConsumeMode::Concurrent, BoxedHandler::new(handler)));
        self
    }

    /// Handles the messages of a queue one after the other, in the order in which they were sent.
    /// With [`PushOptions::order_by_key`], different keys of a queue are handled at the same time.
    #[must_use]
    pub fn orderly(mut self, handler: impl MessageHandler) -> Self {
        self.handler = Some((ConsumeMode::Orderly, BoxedHandler::new(handler)));
        self
    }

    /// Sets the function that tells operators (`mq explain`) whether a message had its effect in this consumer's
    /// database.
    #[must_use]
    pub fn inbox<F, L>(mut self, lookup: F) -> Self
    where
        F: Fn(ReceivedMessage) -> L + Send + Sync + 'static,
        L: Future<Output = InboxStatus> + Send + 'static,
    {
        self.inbox = Some(InboxLookupFn::new(lookup));
        self
    }

    /// Gives every message to every member. Each member keeps its own offsets in memory.
    #[must_use]
    pub fn broadcast(mut self) -> Self {
        self.broadcast = Some(None);
        self
    }

    /// Gives every message to every member, like [`PushConsumerBuilder::broadcast`], and keeps the offsets in a file.
    #[must_use]
    pub fn broadcast_with_file(mut self, offsets: impl Into<PathBuf>) -> Self {
        self.broadcast = Some(Some(offsets.into()));
        self
    }

    /// Sets where the group begins in a queue for which it has no offset. The default is [`ConsumeFrom::Last`].
    /// The consumer commits that offset before it delivers a message of the queue.
    #[must_use]
    pub fn consume_from(self, from: ConsumeFrom) -> Self {
        self.options(|options| options.consume_from = from)
    }

    /// Changes the consumer's options.
    #[must_use]
    pub fn options(mut self, change: impl FnOnce(&mut PushOptions)) -> Self {
        change(&mut self.options);
        self
    }

    /// Uses the connections of this client. A client can have one consumer of each group.
    #[must_use]
    pub fn client(mut self, client: Client) -> Self {
        self.client.shared = Some(client);
        self
    }

    /// Sets the credentials and the TLS options of the consumer's own client. The default is [`SecurityOptions::from_env`].
    #[must_use]
    pub fn security(self, security: SecurityOptions) -> Self {
        self.client_options(|options| options.security = Some(security))
    }

    /// Changes the options of the consumer's own client. They have no effect on a shared [`client`](Self::client).
    #[must_use]
    pub fn client_options(mut self, change: impl FnOnce(&mut ClientOptions)) -> Self {
        change(&mut self.client.options);
        self
    }

    /// Joins the group and begins to consume. If a server cannot be reached, this is not an error, and the consumer
    /// tries again.
    ///
    /// # Errors
    ///
    /// * [`ClientError::Invalid`]: there is no subscription or no handler, the name of the group or of a topic is
    ///   invalid, or [`Client::new`] rejects the name servers.
    /// * [`ClientError::LocalOffsets`]: the file of [`broadcast_with_file`](Self::broadcast_with_file) exists and
    ///   cannot be read.
    /// * [`ClientError::Call`]: a broker rejects an SQL92 filter.
    /// * An error that [`is_denied`](ClientError::is_denied): credentials, permissions or TLS keep the consumer from its
    ///   group or from a topic.
    pub fn start(self) -> BoxFuture<'static, Result<PushConsumer, ClientError>> {
        Box::pin(async move {
            // If the caller drops this future, the consumer is dropped, which stops what has begun.
            let consumer = self.register().await?;
            consumer.0.rebalance().await;
            consumer.0.start_tasks();
            Ok(consumer)
        })
    }

    /// Joins the group like [`start`](Self::start), but leaves the first rebalance to a background task.
    ///
    /// Use it in a `select!` with a shutdown signal. It is cancel safe, because no queue is locked or read until it
    /// completes. A cancelled `start` may leave queue locks that block the group until they expire.
    ///
    /// # Errors
    ///
    /// The same as those of [`start`](Self::start).
    pub async fn join(self) -> Result<PushConsumer, ClientError> {
        let consumer = self.register().await?;
        consumer.0.rebalance_requested.notify_one();
        consumer.0.start_tasks();
        Ok(consumer)
    }

    fn register(self) -> BoxFuture<'static, Result<PushConsumer, ClientError>> {
        Box::pin(async move {
            let invalid = |error: topic::TopicOrGroupNameError| ClientError::Invalid(error.to_string());
            topic::check_group(&self.group).map_err(invalid)?;
            for topic in self.subscriptions.keys() {
                topic::check_topic(topic).map_err(invalid)?;
            }
            if self.subscriptions.is_empty() {
                return Err(ClientError::Invalid(format!("group {} subscribes to nothing", self.group)));
            }
            if self.options.scheduled.is_some_and(|options| options.invisible_time < MIN_INVISIBLE_TIME) {
                return Err(ClientError::Invalid(format!(
                    "the invisible time must be at least {MIN_INVISIBLE_TIME:?}"
                )));
            }
            if let Some(traces) = &self.options.trace {
                topic::check_topic(traces).map_err(invalid)?;
            }
            let no_handler = || ClientError::Invalid(format!("group {} has no handler", self.group));
            let (mode, handler) = self.handler.clone().ok_or_else(no_handler)?;
            let broadcast = self.broadcast.clone().map(LocalOffsets::open).transpose()?;
            let client = self.client.clone().open()?;
            let producer = Producer::unregistered(client.clone(), topic::CLIENT_INNER_PRODUCER.into());
            let version = clock::now().0;
            let mut subscriptions: BTreeMap<_, _> = self
                .subscriptions
                .iter()
                .map(|(topic, filter)| (topic.clone(), filter.subscription(topic, version)))
                .collect();
            if broadcast.is_none() {
                let retry = PushConsumerInner::retry_topic(&self.group);
                subscriptions.insert(retry.to_string(), Filter::all().subscription(&retry, version));
            }
            client.0.check_filters(&self.group, subscriptions.values()).await?;
            let start = |topic: ByteString| Tracer::start(client.clone(), topic, &self.group);
            let tracer = self.options.trace.clone().map(start);
            let group = Arc::new(PushConsumerInner {
                tracer,
                stats: ConsumerStats::new(subscriptions.keys()),
                client,
                name: self.group,
                mode,
                subscriptions,
                handler,
                inbox: self.inbox,
                broadcast: broadcast.map(Arc::new),
                producer,
                assigned: Mutex::default(),
                sources: Sources::new(&self.options),
                leaving: Mutex::default(),
                locks: Mutex::default(),
                rebalance_requested: Notify::new(),
                queue_drained: Notify::new(),
                group_changed: AtomicBool::new(false),
                no_rebalance_before: Mutex::new(tokio::time::Instant::now()),
                permits: Arc::new(Semaphore::new(self.options.concurrency.max(1))),
                retry_permits: Semaphore::new(
                    self.options.retry_concurrency.unwrap_or(self.options.concurrency / 2).max(1),
                ),
                tasks: TaskTracker::new(),
                handling: TaskTracker::new(),
                stop: CancellationToken::new(),
                started: std::time::SystemTime::now(),
                options: self.options,
            });
            let consumer = PushConsumer(group);
            register_with_brokers(&consumer.0).await?;
            Ok(consumer)
        })
    }

    /// Consumes until `shutdown` completes, then finishes the messages that are being handled. If the start still waits
    /// for brokers, it ends at once.
    ///
    /// # Errors
    ///
    /// Fails if [`start`](Self::start) fails, or if a [background task panics](Client::supervisor). A running consumer retries
    /// after every other error.
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), ClientError> {
        let mut shutdown = pin!(shutdown);
        let consumer = tokio::select! {
            joined = self.join() => joined?,
            () = &mut shutdown => return Ok(()),
        };
        tokio::select! {
            biased;
            error = consumer.client().supervisor().failed() => return Err(error.into()),
            () = shutdown => {}
        }
        consumer.shut_down().await;
        Ok(())
    }
}

async fn register_with_brokers(group: &Arc<PushConsumerInner>) -> Result<(), ClientError> {
    let routes = &group.inner().routes;
    for topic in group.subscriptions.keys().map(|topic| ByteString::from(topic.as_str())) {
        match routes.get(&topic).await {
            Ok(_) => {}
            Err(error @ RouteError::Denied { .. }) => return Err(error.into()),
            Err(error) => tracing::debug!(group = %group.name, %error, "waiting for the topic"),
        }
        routes.want(topic);
    }
    let member: Arc<dyn RegisteredConsumer> = group.clone();
    let member: Weak<dyn RegisteredConsumer> = Arc::downgrade(&member);
    group.inner().register_consumer(group.name.clone(), member).await?;
    Ok(())
}

/// A running consumer. Dropping it stops it without waiting. [`PushConsumer::shut_down`] finishes the messages that are
/// being handled.
pub struct PushConsumer(Arc<PushConsumerInner>);

impl PushConsumer {
    /// Starts a consumer. `name_servers` has the form of `NAMESRV_ADDR`.
    #[must_use]
    pub fn builder(name_servers: impl Into<String>) -> PushConsumerBuilder {
        PushConsumerBuilder::new(name_servers.into())
    }

    /// Returns the client, which other producers and consumers can share.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the queues that this member reads now.
    #[must_use]
    pub fn queues(&self) -> Vec<MessageQueue> {
        if self.client().supervisor().check().is_err() {
            return Vec::new();
        }
        self.0.assigned.lock().keys().map(|queue| (**queue).clone()).collect()
    }

    /// Returns the keys whose next message has failed in this orderly consumer, the longest stuck first.
    #[must_use]
    pub fn stuck_keys(&self) -> Vec<StuckKey> {
        self.0.stuck_keys()
    }

    /// Counts [its stuck keys](Self::stuck_keys), and those of its whole group at brokers that schedule its deliveries.
    #[must_use]
    pub fn count_stuck_keys(&self) -> usize {
        self.0.stuck_keys().len() + self.0.sources.stuck_keys()
    }

    /// Returns true from a read that a broker has rejected, for example for a deleted group or a revoked secret, until it accepts
    /// one again. An unreachable or busy broker changes nothing.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        self.0.sources.is_any_rejected() || self.0.assigned.lock().values().any(|queue| queue.read_status.is_rejected())
    }

    /// Stops pulling, waits for handlers (up to `drain_timeout`), commits and leaves the group. It waits less than two
    /// seconds for brokers that do not respond.
    pub async fn shut_down(self) {
        self.0.shut_down().await;
    }
}

impl Drop for PushConsumer {
    fn drop(&mut self) {
        self.0.stop.cancel();
    }
}
