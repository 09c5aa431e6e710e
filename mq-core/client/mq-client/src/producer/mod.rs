//! Producers: what each can send, and with which options.

mod attempts;
mod batch;
mod builder;
mod capabilities;
mod check;
mod fault;
mod homes;
mod outgoing_message;
mod queue_selector;
mod recall;
mod receipt;
mod relay;
mod traces;
mod transaction;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::MessageQueue;
use tokio::time::Instant;

use crate::client::{Client, ClientInner, SHUTDOWN_TIMEOUT};
use crate::error::{RouteError, SendError};
use crate::message::Message;
use crate::trace::Tracer;
use attempts::SendTarget;
use fault::BrokerAvoidanceTable;

pub use builder::ProducerBuilder;
pub use capabilities::MAX_PARTS;
pub(crate) use check::{CheckDispatcher, on_check};
pub use check::{CheckResponse, TransactionCheck, TransactionChecker};
pub use receipt::{HalfReceipt, SendReceipt, SendStatus, Verdict};
pub(crate) use relay::RelayResponder;

/// Sends messages for a group. A cheap handle: clone it into tasks.
#[derive(Clone)]
pub struct Producer(Arc<ProducerInner>);

struct ProducerInner {
    client: Client,
    group: ByteString,
    options: ProducerOptions,
    faults: BrokerAvoidanceTable,
    tracer: Option<Tracer>,
}

/// The timeouts, retries and limits of a [`Producer`].
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// The timeout of one send with all of its retries. A send that is bound to a key or a broker waits up to 15 s
    /// while a drain moves its queue.
    pub send_timeout: Duration,
    /// How often a failed send is retried. While a replica group changes its master, only attempts that may have been
    /// stored count, and the others go on until the timeout. So do attempts that exceed a quota of the user.
    pub retries: u32,
    /// The largest body, and the largest batch, that the producer sends. The default is 4 MiB.
    pub max_message_bytes: usize,
    /// Bodies of this size or more are compressed with zlib. `None`: never.
    pub compress_from_bytes: Option<usize>,
    /// Avoid brokers for a while that failed or were slow. One that does not respond right now is always avoided.
    pub avoid_slow_brokers: bool,
    /// The topic for traces of sends and transactions, usually [`TRACE_TOPIC`](crate::TRACE_TOPIC). `None`: no traces.
    pub trace: Option<ByteString>,
    /// Counts the open transactions of this process. If there are many, half messages and ends wait up to a millisecond
    /// for each other, which saves packets, wake-ups and disk syncs. `None`: each is sent at once.
    pub open_transactions: Option<OpenTransactionCountFn>,
}

/// A function that returns how many transactions are open.
#[derive(Clone)]
pub struct OpenTransactionCountFn(Arc<dyn Fn() -> usize + Send + Sync>);

impl OpenTransactionCountFn {
    /// `count` is called for each half message and each end, so it has to be quick.
    pub fn new(count: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        Self(Arc::new(count))
    }

    fn count(&self) -> usize {
        (self.0)()
    }
}

impl fmt::Debug for OpenTransactionCountFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} open", self.count())
    }
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            send_timeout: Duration::from_secs(3),
            retries: 2,
            max_message_bytes: 4 * 1024 * 1024,
            compress_from_bytes: None,
            avoid_slow_brokers: true,
            trace: None,
            open_transactions: None,
        }
    }
}

impl Producer {
    /// Starts a producer. `name_servers` has the form of `NAMESRV_ADDR`.
    #[must_use]
    pub fn builder(name_servers: impl Into<String>) -> ProducerBuilder {
        ProducerBuilder::new(name_servers.into())
    }

    /// Makes a producer for the client's own messages. Its group is not registered at the brokers.
    pub(crate) fn unregistered(client: Client, group: ByteString) -> Self {
        let options = ProducerOptions::default();
        Self(Arc::new(ProducerInner { client, group, options, faults: BrokerAvoidanceTable::default(), tracer: None }))
    }

    /// Returns the client, which other producers and consumers can share.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the producer group.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.0.group
    }

    /// Sends a message and waits for the acknowledgement. It retries on another queue or broker, so the message may be
    /// stored twice.
    ///
    /// # Errors
    ///
    /// [`SendError::may_be_stored`] says whether a broker may have the message. [`SendError::reason`] is one of:
    /// * [`SendFailure::Invalid`](crate::SendFailure::Invalid): the topic's name is invalid or belongs to the system,
    ///   the body is empty or too large, the properties are too large or contain a separator, or the value of
    ///   [`Message::json`] could not be serialized.
    /// * [`SendFailure::Route`](crate::SendFailure::Route): the topic has no route, or no writable queue.
    /// * [`SendFailure::Call`](crate::SendFailure::Call): the broker rejected the message, or the retries or the send
    ///   timeout are used up.
    ///
    /// [`SendError::is_denied`] says whether credentials, permissions or TLS are the cause.
    pub async fn send(&self, message: Message) -> Result<SendReceipt, SendError> {
        let outgoing = self.prepare(message)?;
        self.send_to(&outgoing, SendTarget::Any).await
    }

    /// Sends all messages of a key to one queue, in the order of the sends. Java's hash selector chooses the same
    /// queue.
    ///
    /// # Errors
    ///
    /// Fails as [`Producer::send`] does. Retries keep to the key's queue, so other brokers do not help if its broker is
    /// down.
    pub async fn send_by_hash(&self, message: Message, key: &str) -> Result<SendReceipt, SendError> {
        let outgoing = self.prepare(message)?;
        self.send_to(&outgoing, SendTarget::Key(key)).await
    }

    /// Sends a message to one of [`Producer::queues`], and waits for the acknowledgement. Retries keep to that queue.
    ///
    /// # Errors
    ///
    /// Fails as [`Producer::send`] does, or with [`RouteError::NoBroker`] if the route has no master for the queue.
    pub async fn send_to_queue(&self, message: Message, queue: &MessageQueue) -> Result<SendReceipt, SendError> {
        let outgoing = self.prepare(message)?;
        self.send_to(&outgoing, SendTarget::Queue(queue)).await
    }

    /// Sends a message without waiting for an acknowledgement. It may be lost.
    ///
    /// # Errors
    ///
    /// Fails if the message is invalid as for [`Producer::send`], if the topic has no writable queue, or if the request
    /// cannot be handed to a connection. There is no retry, and a broker's rejection is not reported.
    pub async fn send_oneway(&self, message: Message) -> Result<(), SendError> {
        let outgoing = self.prepare(message)?;
        self.write_oneway(&outgoing).await
    }

    /// Returns the queues of a topic that take messages.
    ///
    /// # Errors
    ///
    /// [`RouteError::NoTopic`] if the topic does not exist and no broker creates topics. [`RouteError::NoNameServer`]
    /// if no route is cached and no name server responds.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>, RouteError> {
        let route = self.inner().routes.for_sending(&topic.into()).await?;
        Ok(route.writable.iter().map(|queue| (**queue).clone()).collect())
    }

    /// Says whether all brokers of the builder's topics can ask this client about half messages now. With
    /// [`ProducerBuilder::all_brokers`], any one broker is enough.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.inner().is_registered(&self.0.group)
    }

    /// Tells the brokers that this producer can decide the half messages with this value of `CHECKBACK_DATABASE`. If the sender of
    /// such a message is gone, Checkback's broker prefers this producer to the rest of its group. Only the first 1,024 values count.
    pub async fn declare_database(&self, database: String) {
        self.inner().declare_database(&self.0.group, database).await;
    }

    /// Unregisters the group at the brokers, so that they ask other clients from now on. It waits a second for brokers
    /// that do not respond. Connections close with the last handle.
    pub async fn close(&self) {
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        if let Some(tracer) = &self.0.tracer {
            tracer.flush(deadline).await;
        }
        self.inner().unregister(Some(self.0.group.clone()), None, deadline).await;
    }

    fn inner(&self) -> &Arc<ClientInner> {
        &self.0.client.0
    }
}
