//! One message, or one set of messages, on its way into a transaction: as half messages, or as a row of the outbox.
//! It lists the rows that the transaction must write for it, but runs no statement.

use std::{sync::Arc, time::Duration};

use mq_client::{MAX_PARTS, Message, property};
use mq_protocol::ByteString;
use tokio::task::JoinHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Instrument;

use super::state::{Mode, ProducerState};
use crate::clock::timeout;
use crate::error::TxnError;
use crate::half::order::{self, LinkedSet};
use crate::half::{HalfSender, UncommittedMessageGuard};
use crate::id::TransactionId;
use crate::outbox;
use crate::tables::{
    outbox::OutboxRow,
    writes::{MarkerInsert, OrderLink, SdkWrites},
};
use crate::trace;

/// What one call publishes: a [`Message`], or up to 32 in an array or a `Vec`.
///
/// The messages of a set become visible at the same moment, also on different topics. That needs a broker of Checkback
/// ([`TxnError::Unsupported`]), and a producer without the outbox ([`TxnError::NotInOutbox`]).
#[derive(Clone, Debug)]
pub struct MessageSet(Vec<Message>);

impl From<Message> for MessageSet {
    fn from(message: Message) -> Self {
        Self(vec![message])
    }
}

impl From<Vec<Message>> for MessageSet {
    fn from(messages: Vec<Message>) -> Self {
        Self(messages)
    }
}

impl<const N: usize> From<[Message; N]> for MessageSet {
    fn from(messages: [Message; N]) -> Self {
        Self(messages.into())
    }
}

/// The ids of a published message, or of a set, in tables and tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishReceipt {
    /// The key of its marker row, or the `id` of its row in the outbox.
    pub transaction_id: TransactionId,
    /// The id that consumers see. For a set it is that of the first message.
    pub message_id: String,
}

impl PublishReceipt {
    pub(super) fn of(half: &UncommittedMessageGuard) -> Self {
        Self { transaction_id: half.id(), message_id: half.message_id() }
    }
}

/// Messages that belong to an open transaction. If this is dropped, they are cancelled.
pub(super) struct Publication {
    sender: Arc<HalfSender>,
    id: TransactionId,
    topic: String,
    /// The KEYS of the first message.
    keys: Option<ByteString>,
    /// The predecessor and the home queue of each order key. Empty until the keys are locked.
    links: Vec<OrderLink>,
    /// The broker that has the home queues of the ordered messages.
    broker: Option<String>,
    stage: PublicationStage,
}

enum PublicationStage {
    /// The message goes to the outbox.
    Row { row: OutboxRow, _running: TaskTrackerToken },
    /// A message is ordered, so the half messages wait for [the locks of its keys](super::order_locks).
    Unlinked { messages: Vec<Message>, _running: TaskTrackerToken },
    /// The half messages are on their way.
    Sending(JoinHandle<Result<UncommittedMessageGuard, TxnError>>),
    /// A broker has stored the half messages.
    Stored(UncommittedMessageGuard),
    /// The outcome is counted, or is somebody else's to count.
    Finished,
}

impl Publication {
    /// Validates the messages and starts to send their half messages, without waiting for a broker. Ordered messages
    /// are sent later.
    pub(super) fn start(shared: &ProducerState, messages: MessageSet) -> Result<Self, TxnError> {
        Self::try_start(shared, messages).inspect_err(|_| shared.sender.counters.rejected.add_one())
    }

    fn try_start(shared: &ProducerState, messages: MessageSet) -> Result<Self, TxnError> {
        let MessageSet(messages) = messages;
        if !(1..=MAX_PARTS).contains(&messages.len()) {
            return Err(TxnError::MessageCount { messages: messages.len() });
        }
        messages.iter().try_for_each(|message| shared.validate(message))?;
        let (id, topic) = (TransactionId::generate(), messages[0].topic().to_owned());
        let keys = messages[0].properties().get(property::KEYS).cloned();
        // A forwarded message may name the outbox row that it came from. An empty value removes that.
        let messages = messages.into_iter().map(|message| message.property(property::SDK_OUTBOX_TRANSACTION, ""));
        let messages = messages.map(trace::with_context).collect();
        let stage = first_stage(shared, id, messages)?;
        Ok(Self { sender: shared.sender.clone(), id, topic, keys, links: Vec::new(), broker: None, stage })
    }

    pub(super) fn id(&self) -> TransactionId {
        self.id
    }

    /// Returns the messages that wait for the locks of their order keys.
    pub(super) fn unlinked_messages(&self) -> &[Message] {
        match &self.stage {
            PublicationStage::Unlinked { messages, .. } => messages,
            _ => &[],
        }
    }

    /// Starts to send the half messages of an ordered publication.
    pub(super) fn send_linked(&mut self, LinkedSet { messages, links, broker }: LinkedSet) {
        self.links = links;
        self.broker = Some(broker);
        let sending =
            self.sender.clone().send_halves(self.id, messages, self.broker.clone(), self.sender.running.token());
        self.stage = PublicationStage::Sending(tokio::spawn(sending.in_current_span()));
    }

    /// Returns how long a transaction that holds locks may still wait for the half messages.
    pub(super) fn wait_limit(&self) -> Duration {
        self.sender.send_timeout.saturating_sub(self.sender.silence(self.broker.as_deref()).duration())
    }

    /// Adds the row that the transaction has to write.
    pub(super) fn add_to(&self, writes: &mut SdkWrites<'_>) {
        if let PublicationStage::Row { row, .. } = &self.stage {
            return writes.outbox_rows.push(row.clone());
        }
        let keys = Vec::from_iter(self.keys.as_deref().map(str::to_owned));
        writes.markers.push(MarkerInsert { id: self.id, topic: self.topic.clone(), keys, links: self.links.clone() });
    }

    /// Waits up to `limit` until a broker has stored the half messages. One that reaches the broker later is rolled back.
    pub(super) async fn prepare(&mut self, limit: Duration) -> Result<(), TxnError> {
        let PublicationStage::Sending(half) = &mut self.stage else { return Ok(()) };
        let mut joined = timeout(limit, &mut *half).await;
        // A drain must fail no transaction. The client limits this wait.
        if joined.is_err() && self.sender.client.is_waiting_for_move() {
            joined = Ok(half.await);
        }
        let sent = match joined {
            Ok(Ok(sent)) => sent,
            // The runtime has cancelled the task.
            Ok(Err(_)) => Err(TxnError::ShuttingDown),
            Err(_) => Err(TxnError::HalfTimeout(self.sender.send_timeout)),
        };
        self.stage = PublicationStage::Stored(sent.inspect_err(|_| self.reject())?);
        Ok(())
    }

    /// Cancels the messages because the SDK or the database has failed, and counts that.
    pub(super) fn reject(&mut self) {
        self.sender.counters.rejected.add_one();
        self.stage = PublicationStage::Finished;
    }

    /// Takes the prepared messages, before the first statement that may make them committed. From now on only a verdict
    /// or a checkback ends the half messages. A row of the outbox has no guard.
    pub(super) fn finish(mut self) -> (PublishReceipt, Option<UncommittedMessageGuard>) {
        match std::mem::replace(&mut self.stage, PublicationStage::Finished) {
            PublicationStage::Row { row, .. } => {
                (PublishReceipt { transaction_id: self.id, message_id: outbox::message_id(&row) }, None)
            }
            PublicationStage::Stored(mut guard) => {
                guard.leave_to_checkback();
                (PublishReceipt::of(&guard), Some(guard))
            }
            _ => unreachable!("the publication is prepared"),
        }
    }
}

/// The guard cancels its half message when it is dropped. That also holds for a guard that a detached task returns.
impl Drop for Publication {
    fn drop(&mut self) {
        if !matches!(self.stage, PublicationStage::Finished) {
            self.sender.counters.rolled_back.add_one();
        }
    }
}

fn first_stage(
    shared: &ProducerState,
    id: TransactionId,
    messages: Vec<Message>,
) -> Result<PublicationStage, TxnError> {
    let sender = &shared.sender;
    // A shutdown waits for this transaction from now on.
    let running = sender.running.token();
    match shared.mode {
        Mode::Outbox(_) => {
            let [message] = messages.as_slice() else {
                return Err(TxnError::NotInOutbox { feature: "a set of messages" });
            };
            let row = outbox::to_row(id, sender.client.group(), message);
            let row = row.map_err(|feature| TxnError::NotInOutbox { feature })?;
            Ok(PublicationStage::Row { row, _running: running })
        }
        Mode::HalfMessages if messages.iter().any(order::is_ordered) => {
            Ok(PublicationStage::Unlinked { messages, _running: running })
        }
        Mode::HalfMessages => {
            let sending = sender.clone().send_halves(id, messages, None, running);
            Ok(PublicationStage::Sending(tokio::spawn(sending.in_current_span())))
        }
    }
}
