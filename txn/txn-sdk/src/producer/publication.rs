//! One message, or one set of messages, on its way into a transaction: as a half message, or as a row of the outbox.
//! Knows which rows the transaction has to write for it, and runs no statement.

use std::{sync::Arc, time::Duration};

use mq_client::{MAX_PARTS, Message, property};
use mq_protocol::ByteString;
use tokio::task::JoinHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Instrument;

use super::{
    error::{TxnError, classify_fault},
    half::{ProducerState, UncommittedMessageGuard},
    order::{self, LinkedSet},
};
use crate::clock::timeout;
use crate::decision::{self, MarkerRow};
use crate::id::TransactionId;
use crate::outbox;
use crate::tables::{
    marker::MarkerGroupAndTopic,
    writes::{MarkerInsert, OrderLink, SdkWrite},
};
use crate::trace;

/// What one call publishes: a [`Message`], or up to 32 in an array or a `Vec`.
///
/// The messages of a set become visible at the same moment, also on different topics. That needs a broker of Checkback
/// ([`TxnError::Unsupported`]), and never uses the outbox.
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
    /// The key of its marker row.
    pub transaction_id: TransactionId,
    /// The id that consumers see. For a set it is that of the first message. `None`: the message is in the outbox, and gets
    /// its id when it is published from there.
    pub message_id: Option<String>,
}

/// Messages that belong to an open transaction. If this is dropped, they are cancelled.
pub(super) struct Publication {
    shared: Arc<ProducerState>,
    id: TransactionId,
    topic: String,
    /// The KEYS of the first message.
    keys: Option<ByteString>,
    /// The predecessor and the home queue of each order key. Empty until the keys are locked.
    links: Vec<OrderLink>,
    /// The broker that has the home queues of the ordered messages.
    broker: Option<String>,
    /// The transaction has written the rows already.
    is_written: bool,
    stage: PublicationStage,
}

#[expect(clippy::large_enum_variant, reason = "every publication that commits reaches the largest variant")]
enum PublicationStage {
    /// A message is ordered, so the half messages wait for [`order::lock_and_send`]. They never go to the outbox, because a
    /// successor must find them at the broker.
    Unlinked { messages: Vec<Message>, _running: TaskTrackerToken },
    /// The half messages are on their way. If no broker stores them, `fallback` goes to the outbox.
    Sending { half: JoinHandle<Result<UncommittedMessageGuard, TxnError>>, fallback: Option<Message> },
    /// A broker has stored the half messages, or the message goes to the outbox.
    Prepared { guard: UncommittedMessageGuard, outboxed: Option<OutboxedMessage> },
    /// The outcome is counted, or is somebody else's to count.
    Finished,
}

struct OutboxedMessage {
    message: Message,
    /// A half message may have reached the broker, so a marker has to say that it must not be published.
    has_sent_half: bool,
}

impl Publication {
    /// Validates the messages and starts to send their half messages, without waiting for a broker. Ordered messages
    /// are sent later.
    pub(super) fn start(shared: &Arc<ProducerState>, messages: MessageSet) -> Result<Self, TxnError> {
        Self::try_start(shared, messages).inspect_err(|_| shared.counters.rejected.add_one())
    }

    fn try_start(shared: &Arc<ProducerState>, messages: MessageSet) -> Result<Self, TxnError> {
        let MessageSet(messages) = messages;
        if !(1..=MAX_PARTS).contains(&messages.len()) {
            return Err(TxnError::MessageCount { messages: messages.len() });
        }
        messages.iter().try_for_each(|message| shared.validate(message))?;
        let (id, topic) = (TransactionId::generate(), messages[0].topic().to_owned());
        let keys = messages[0].properties().get(property::KEYS).cloned();
        let messages = messages.into_iter().map(trace::with_context).collect();
        let stage = first_stage(shared, id, messages)?;
        Ok(Self { shared: shared.clone(), id, topic, keys, links: Vec::new(), broker: None, is_written: false, stage })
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
            self.shared.clone().send_halves(self.id, messages, self.broker.clone(), self.shared.running.token());
        self.stage = PublicationStage::Sending { half: tokio::spawn(sending.in_current_span()), fallback: None };
    }

    /// Returns how long a transaction that holds locks may still wait for the half messages.
    pub(super) fn wait_limit(&self) -> Duration {
        self.shared.send_timeout.saturating_sub(self.shared.silence(self.broker.as_deref()).duration())
    }

    /// Says whether [`Publication::writes`] is final. It is not while the message has no place in its order, or may still
    /// fall back to the outbox.
    pub(super) fn knows_writes(&self) -> bool {
        !matches!(self.stage, PublicationStage::Unlinked { .. } | PublicationStage::Sending { fallback: Some(_), .. })
    }

    pub(super) fn set_written(&mut self) {
        self.is_written = true;
    }

    /// Returns the rows that the transaction still has to write. Without a half message no broker will ask how the
    /// transaction ended, so an outbox row then needs a marker only in a caller's transaction, for the watcher.
    pub(super) fn writes(&self, in_caller_transaction: bool) -> Vec<SdkWrite<'_>> {
        let group = self.shared.producer.group();
        let owner = MarkerGroupAndTopic { group, topic: &self.topic };
        let keys = self.keys.as_deref().unwrap_or_default();
        let database = self.shared.database_id;
        let marker = |row| MarkerInsert { id: self.id, owner, row, keys, database };
        match &self.stage {
            _ if self.is_written => Vec::new(),
            PublicationStage::Prepared { outboxed: Some(OutboxedMessage { message, has_sent_half }), .. } => {
                let needs_marker = in_caller_transaction || *has_sent_half;
                let row = SdkWrite::Message(outbox::row(self.id, group, message));
                needs_marker.then(|| SdkWrite::Marker(marker(MarkerRow::OUTBOXED))).into_iter().chain([row]).collect()
            }
            _ if self.links.is_empty() => vec![SdkWrite::Marker(marker(MarkerRow::COMMITTED))],
            _ => {
                let marker = marker(MarkerRow::COMMITTED);
                vec![SdkWrite::OrderedMarker { marker, links: &self.links, in_caller_transaction }]
            }
        }
    }

    /// Waits up to `limit` until a broker has stored the half messages. Otherwise the message goes to the outbox under the
    /// same id, if it may. A half message that reaches the broker nevertheless is rolled back.
    pub(super) async fn prepare(&mut self, limit: Duration) -> Result<(), TxnError> {
        let PublicationStage::Sending { half, fallback } = &mut self.stage else { return Ok(()) };
        let mut joined = timeout(limit, &mut *half).await;
        // A drain must fail no transaction. The client limits this wait.
        if joined.is_err() && self.shared.producer.is_waiting_for_move() {
            joined = Ok(half.await);
        }
        let sent = match joined {
            Ok(Ok(sent)) => sent,
            // The runtime has cancelled the task.
            Ok(Err(_)) => Err(TxnError::ShuttingDown),
            Err(_) => Err(TxnError::HalfTimeout(self.shared.send_timeout)),
        };
        match stage_after_send(&self.shared, self.id, sent, fallback.take()) {
            Ok(stage) => self.stage = stage,
            Err(error) => {
                self.reject();
                return Err(error);
            }
        }
        Ok(())
    }

    /// Cancels the messages because the SDK or the database has failed, and counts that.
    pub(super) fn reject(&mut self) {
        self.shared.counters.rejected.add_one();
        self.stage = PublicationStage::Finished;
    }

    /// Takes the prepared messages, before the first statement that may make them committed. From now on only a verdict
    /// or a checkback ends them. `None`: [`Publication::prepare`] has not succeeded.
    pub(super) fn take_guard(&mut self) -> Option<UncommittedMessageGuard> {
        match std::mem::replace(&mut self.stage, PublicationStage::Finished) {
            PublicationStage::Prepared { mut guard, .. } => {
                guard.leave_to_checkback();
                Some(guard)
            }
            PublicationStage::Unlinked { .. } | PublicationStage::Sending { .. } | PublicationStage::Finished => None,
        }
    }
}

/// The guard cancels its half message when it is dropped. That also holds for a guard that a detached task returns.
impl Drop for Publication {
    fn drop(&mut self) {
        if !matches!(self.stage, PublicationStage::Finished) {
            self.shared.counters.rolled_back.add_one();
        }
    }
}

fn first_stage(
    shared: &Arc<ProducerState>,
    id: TransactionId,
    messages: Vec<Message>,
) -> Result<PublicationStage, TxnError> {
    if messages.iter().any(order::is_ordered) {
        return Ok(PublicationStage::Unlinked { messages, _running: shared.running.token() });
    }
    let mut fallback = None;
    if let (Some(outbox), [message]) = (&shared.outbox, messages.as_slice()) {
        if !outbox.tries_broker(shared.send_timeout) {
            return outbox_stage(shared, id, OutboxedMessage { message: message.clone(), has_sent_half: false });
        }
        fallback = Some(message.clone());
    }
    // A shutdown waits for this transaction from now on, not only from the start of the task.
    let sending = shared.clone().send_halves(id, messages, None, shared.running.token());
    Ok(PublicationStage::Sending { half: tokio::spawn(sending.in_current_span()), fallback })
}

fn stage_after_send(
    shared: &Arc<ProducerState>,
    id: TransactionId,
    sent: Result<UncommittedMessageGuard, TxnError>,
    fallback: Option<Message>,
) -> Result<PublicationStage, TxnError> {
    match (sent, shared.outbox.as_ref().zip(fallback)) {
        (Ok(guard), fallback) => {
            fallback.inspect(|(outbox, _)| outbox.broker_is_up());
            Ok(PublicationStage::Prepared { guard, outboxed: None })
        }
        (Err(TxnError::ShuttingDown), _) => Err(TxnError::ShuttingDown),
        (Err(error), Some((outbox, message))) if decision::goes_to_outbox(true, classify_fault(&error)) => {
            if !outbox.is_broker_down() {
                tracing::warn!(%id, %error, "no broker takes half messages: messages wait in the outbox");
            }
            outbox.broker_is_down();
            outbox_stage(shared, id, OutboxedMessage { message, has_sent_half: true })
        }
        (Err(error), _) => Err(error),
    }
}

fn outbox_stage(
    shared: &Arc<ProducerState>,
    id: TransactionId,
    outboxed: OutboxedMessage,
) -> Result<PublicationStage, TxnError> {
    let guard = shared.enter_outbox(id, &outboxed.message)?;
    Ok(PublicationStage::Prepared { guard, outboxed: Some(outboxed) })
}
