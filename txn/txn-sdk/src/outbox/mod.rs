//! The outbox holds messages in a table, in the transactions that they belong to. It is used while no broker takes half
//! messages, or always. This module decides when it is used, which way a message leaves it, and how many messages may wait.
//! Knows no database.

mod publisher;
mod relay;
mod row;

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use mq_client::{CallError, Message, SendFailure, property};
use mq_protocol::codes::response;
use tokio::{sync::Notify, time::Instant};

use crate::{
    clock,
    database::{Database, TransactionPool},
    decision::HalfSendFailureCause,
    producer::TxnError,
};
pub(crate) use publisher::CommittedMessage;
#[cfg(feature = "simulation")]
pub(crate) use publisher::OutboxPublisher;
pub(crate) use relay::Relay;
pub(crate) use row::{relayed, row};

/// How long a message belongs to the instance that committed it. Then a relay publishes it, because the instance may have
/// died.
const GRACE_PERIOD: Duration = Duration::from_secs(15);
/// Bodies that wait in memory for their request. Further messages are left to the relay.
const MAX_BUFFERED_BYTES: usize = 64 * 1024 * 1024;
/// Unordered messages that need a half message have one of these properties.
const HALF_MESSAGE_PROPERTIES: [&str; 2] = [property::DELAY_FROM_COMMIT_MS, property::MAX_CHECKS];

/// Says which transactions put their messages into the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutboxUsagePolicy {
    /// Those that find no broker for their half message.
    #[default]
    WithoutBroker,
    /// All. A message is published right after the commit, without a half message. This is faster at full load. After a
    /// crash a message may be published twice, and an [`Inbox`](crate::Inbox) skips the second copy.
    ///
    /// Messages that need a half message still have one: sets of several messages, and messages with a commit order, a
    /// delay from the commit, or a limit of checks.
    Always,
}

/// Settings of the outbox. Without an outbox, a producer rejects transactions while no broker takes half messages.
#[derive(Clone, Copy, Debug)]
pub struct OutboxOptions {
    /// Which transactions use the outbox.
    pub used: OutboxUsagePolicy,
    /// About how many messages may wait. Beyond it, transactions are rejected. The number is not exact, because an
    /// instance counts the messages of the others only every few seconds.
    pub limit: u64,
    /// How long no transaction tries the broker after one has failed there. Then one of them tries it again.
    pub retry_broker_after: Duration,
}

impl OutboxOptions {
    /// Returns the default settings for an outbox that all transactions use.
    #[must_use]
    pub fn always() -> Self {
        Self { used: OutboxUsagePolicy::Always, ..Self::default() }
    }
}

impl Default for OutboxOptions {
    fn default() -> Self {
        Self { used: OutboxUsagePolicy::default(), limit: 100_000, retry_broker_after: Duration::from_secs(1) }
    }
}

/// How a message leaves the outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutboxRoute {
    /// By the relay. A half message may have reached the broker, so the marker says that it must not be published.
    RelayAfterHalf,
    /// By the relay.
    Relay,
    /// By this instance, as soon as the transaction is committed.
    Direct,
}

/// State that the transactions of a producer share with its relay.
pub(crate) struct Outbox {
    options: OutboxOptions,
    /// Number of waiting rows: the relay's last count, and the rows written since.
    waiting: AtomicU64,
    began: Instant,
    /// When a transaction tries the broker again, in milliseconds after `began`. [`UP`]: all transactions use the broker.
    tries_at_ms: AtomicU64,
    /// Wakes the relay when it has something to do.
    pub(crate) stored: Notify,
    /// The tasks that publish at once. Empty unless all transactions use the outbox.
    senders: OnceLock<publisher::TopicSenders>,
    /// Bytes of the bodies that these tasks have.
    buffered_bytes: AtomicUsize,
}

const UP: u64 = 0;

impl Outbox {
    pub(crate) fn new(options: OutboxOptions) -> Self {
        Self {
            options,
            waiting: AtomicU64::new(0),
            began: clock::instant(),
            tries_at_ms: AtomicU64::new(UP),
            stored: Notify::new(),
            senders: OnceLock::new(),
            buffered_bytes: AtomicUsize::new(0),
        }
    }

    /// Starts to publish messages right after their commits, if all transactions use the outbox.
    pub(crate) fn start<D: Database>(
        &self,
        topics: impl Iterator<Item = String>,
        transaction_pool: TransactionPool<D>,
    ) {
        if self.options.used == OutboxUsagePolicy::Always {
            let _ = self.senders.set(publisher::start(topics, transaction_pool));
        }
    }

    /// Returns what publishes messages after their commits, to be run by hand.
    #[cfg(feature = "simulation")]
    pub(crate) fn publishers(&self, topics: impl Iterator<Item = String>) -> Vec<OutboxPublisher> {
        let (senders, publishers) = publisher::publishers(topics);
        let _ = self.senders.set(senders);
        publishers
    }

    /// Says whether a transaction puts this message into the outbox without a half message.
    pub(crate) fn is_first_choice(&self, message: &Message) -> bool {
        self.options.used == OutboxUsagePolicy::Always
            && HALF_MESSAGE_PROPERTIES.iter().all(|property| message.properties().get(property).is_none())
    }

    /// Decides how a message without a half message leaves the outbox.
    pub(crate) fn route(&self, send_timeout: Duration) -> OutboxRoute {
        let has_room = self.buffered_bytes.load(Ordering::Relaxed) < MAX_BUFFERED_BYTES;
        if has_room && self.tries_broker(send_timeout) { OutboxRoute::Direct } else { OutboxRoute::Relay }
    }

    /// Publishes a message whose transaction is committed.
    pub(crate) fn publish(&self, committed: CommittedMessage) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        if let Some(sender) = self.senders.get().and_then(|senders| senders.get(committed.message.topic())) {
            self.buffered_bytes.fetch_add(committed.message.body().len(), Ordering::Relaxed);
            // If its task has ended with the runtime, a relay publishes the message.
            let _ = sender.send(committed);
        }
    }

    fn release_buffer(&self, message: &Message) {
        self.buffered_bytes.fetch_sub(message.body().len(), Ordering::Relaxed);
    }

    /// Says whether this transaction tries the broker. While the broker is down this is true for one transaction at a time.
    /// The next one gets its turn when that one has not returned within `send_timeout`.
    pub(crate) fn tries_broker(&self, send_timeout: Duration) -> bool {
        match self.tries_at_ms.load(Ordering::Relaxed) {
            UP => true,
            at if at > self.in_ms(Duration::ZERO) => false,
            at => {
                let next = self.in_ms(send_timeout);
                self.tries_at_ms.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
            }
        }
    }

    pub(crate) fn is_broker_down(&self) -> bool {
        self.tries_at_ms.load(Ordering::Relaxed) != UP
    }

    pub(crate) fn broker_is_up(&self) {
        if self.is_broker_down() {
            self.tries_at_ms.store(UP, Ordering::Relaxed);
        }
    }

    pub(crate) fn broker_is_down(&self) {
        self.tries_at_ms.store(self.in_ms(self.options.retry_broker_after), Ordering::Relaxed);
    }

    /// Returns the time `after` from now, for `tries_at_ms`. Never returns [`UP`].
    fn in_ms(&self, after: Duration) -> u64 {
        u64::try_from((clock::instant() - self.began + after).as_millis()).unwrap_or(u64::MAX).max(1)
    }

    pub(crate) fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Rejects another message if the outbox is full.
    pub(crate) fn admit(&self) -> Result<(), TxnError> {
        let (waiting, limit) = (self.waiting(), self.options.limit);
        if waiting >= limit { Err(TxnError::OutboxFull { waiting, limit }) } else { Ok(()) }
    }

    pub(crate) fn on_row_stored(&self) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.stored.notify_one();
    }

    fn on_rows_deleted(&self, rows: u64) {
        let less = |waiting: u64| Some(waiting.saturating_sub(rows));
        let _ = self.waiting.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    fn set_waiting(&self, waiting: u64) {
        self.waiting.store(waiting, Ordering::Relaxed);
    }
}

/// Says whether the message or the broker is the reason why a half message was not acknowledged.
pub(crate) fn classify_fault(error: &TxnError) -> HalfSendFailureCause {
    match error {
        TxnError::HalfRejected(error) | TxnError::HalfUnknown(error) => match &*error.reason {
            SendFailure::Invalid(_) => HalfSendFailureCause::Message,
            SendFailure::Call(CallError::Rejected(error)) if error.code == response::MESSAGE_ILLEGAL => {
                HalfSendFailureCause::Message
            }
            _ => HalfSendFailureCause::Broker,
        },
        TxnError::UnknownTopic(_)
        | TxnError::Reserved { .. }
        | TxnError::Unsupported { .. }
        | TxnError::UnreadableRow => HalfSendFailureCause::Message,
        _ => HalfSendFailureCause::Broker,
    }
}
