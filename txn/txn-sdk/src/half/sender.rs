//! Sends half messages and their verdicts, for a producer's transactions and for a relay's batches.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join, try_join_all};
use mq_client::{
    ClientError, HalfReceipt, Message, MessageQueue, RouteError, SendError, SendFailure, Verdict, property,
};
use mq_protocol::{ByteString, codes::response};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};
use tracing::Instrument;

use super::{silence::BrokerSilence, transport::Producer};
use crate::clock::timeout;
use crate::error::TxnError;
use crate::failpoints::{during, reach};
use crate::id::{DATABASE_PROPERTY, DatabaseId, TRANSACTION_ID_PROPERTY, TransactionId};
use crate::metrics::TxnCounters;
use crate::tables::writes::SdkWrites;
use crate::trace;

/// The default of RocketMQ's clients. It outlasts the failover of a replica group.
pub(crate) const DEFAULT_SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Properties that callers may not set, because a broker knows a transaction by them. Its name is the unique key and the
/// group, and a shared id or a predecessor ends other messages with it. With the last one, a broker would take a delayed
/// message for a recall, and never deliver it.
const RESERVED: [&str; 8] = [
    property::UNIQ_KEY,
    property::PRODUCER_GROUP,
    property::TRANSACTION_PREPARED,
    property::SHARED_ID,
    property::PART,
    property::ORDER_AFTER,
    property::ORDER_HOME,
    property::TIMER_DELETE_KEY,
];

/// How long a stopping producer waits for a broker. Its client may take as long again to unregister.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(900);

/// Transactions whose verdicts are sent in the background at most. Further commits wait for their verdicts.
const MAX_PENDING_VERDICTS: usize = 1024;

/// What a [`HalfSender`] needs beside its client.
#[derive(Default)]
pub(crate) struct SenderParts {
    pub(crate) counters: Arc<TxnCounters>,
    pub(crate) database_id: Option<DatabaseId>,
    pub(crate) running: TaskTracker,
    pub(crate) send_timeout: Duration,
    pub(crate) stopped: CancellationToken,
}

/// Sends the half messages of one producer group and one database.
pub(crate) struct HalfSender {
    pub(crate) client: Producer,
    pub(crate) counters: Arc<TxnCounters>,
    /// The database with the markers. `None`: the service itself responds to checkbacks.
    pub(crate) database_id: Option<DatabaseId>,
    pub(crate) send_timeout: Duration,
    silence: Arc<BrokerSilence>,
    /// How long each broker that gets ordered messages has not responded. Brokers are tracked separately, so that a
    /// dead broker does not fail the order keys on the others.
    home_silences: Mutex<HashMap<String, Arc<BrokerSilence>>>,
    pub(crate) pending_verdicts: Arc<Semaphore>,
    /// Open transactions, and ends that run in the background. A shutdown waits for them.
    pub(crate) running: TaskTracker,
    pub(crate) stopped: CancellationToken,
    /// Cancelled when a broker has not responded in time during a shutdown. From then on nobody waits for responses.
    abandoned: CancellationToken,
}

impl HalfSender {
    pub(crate) fn new(client: Producer, parts: SenderParts) -> Self {
        let SenderParts { counters, database_id, running, send_timeout, stopped } = parts;
        Self {
            client,
            counters,
            database_id,
            send_timeout,
            silence: Arc::default(),
            home_silences: Mutex::default(),
            pending_verdicts: Arc::new(Semaphore::new(MAX_PENDING_VERDICTS)),
            running,
            stopped,
            abandoned: CancellationToken::new(),
        }
    }

    /// Returns another sender with this one's client and [`SenderParts`]. Dropping either of them stops both.
    pub(crate) fn sibling(&self) -> Self {
        let parts = SenderParts {
            counters: self.counters.clone(),
            database_id: self.database_id,
            running: self.running.clone(),
            send_timeout: self.send_timeout,
            stopped: self.stopped.clone(),
        };
        Self::new(self.client.clone(), parts)
    }

    /// Returns no rows yet, for this sender's group and database.
    pub(crate) fn writes(&self) -> SdkWrites<'_> {
        SdkWrites { group: self.client.group(), database: self.database_id, ..SdkWrites::default() }
    }

    /// Returns the silence for half messages that must go to `broker`, or for those that any broker may take.
    pub(crate) fn silence(&self, broker: Option<&str>) -> Arc<BrokerSilence> {
        match broker {
            Some(broker) => self.home_silences.lock().entry(broker.to_owned()).or_default().clone(),
            None => self.silence.clone(),
        }
    }

    /// Returns the queues of the messages' topics that new order keys may get. `broker` has the other keys of the set.
    /// Fails if a topic has none.
    pub(crate) async fn home_queues(
        &self,
        messages: &[Message],
        broker: Option<&str>,
    ) -> Result<Vec<MessageQueue>, TxnError> {
        let topics: BTreeSet<_> = messages.iter().map(Message::topic).collect();
        let mut all = Vec::new();
        for topic in topics {
            let found = timeout(self.send_timeout, Box::pin(self.client.home_queues(topic, broker))).await;
            let rejected =
                |error: RouteError| to_txn_error(SendError::new(topic.into(), ByteString::new(), 0, error.into()));
            let queues = found.map_err(|_| TxnError::HalfTimeout(self.send_timeout))?.map_err(rejected)?;
            if queues.is_empty() {
                return Err(rejected(RouteError::NoQueue { topic: topic.into() }));
            }
            all.extend(queues);
        }
        Ok(all)
    }

    /// Asks for the present route of a topic, and for the successors of drained brokers. It keeps those it knows if that fails.
    pub(crate) async fn refresh_route(&self, topic: &str) {
        let _ = timeout(self.send_timeout, Box::pin(self.client.refresh_successors(topic))).await;
    }

    /// Adds the transaction's id and the database's name, by which an instance finds the marker when it is asked.
    fn with_ids(&self, message: Message, id: TransactionId) -> Message {
        let database = self.database_id.map(|id| id.to_string()).unwrap_or_default();
        // An empty value removes a property that a forwarded message may have.
        message.property(TRANSACTION_ID_PROPERTY, id.to_string()).property(DATABASE_PROPERTY, database)
    }

    /// Rejects a message that no producer can send.
    pub(crate) fn validate_content(&self, message: &Message) -> Result<(), TxnError> {
        match RESERVED.into_iter().find(|name| message.properties().get(name).is_some()) {
            Some(property) => Err(TxnError::Reserved { property }),
            None => self.client.check_half(message).map_err(to_txn_error),
        }
    }

    /// Sends the half message of each message. Several share one verdict: each has the shared id and its number, and all go
    /// to `broker`, or else to the one that took the first. The end of any of them ends them all.
    pub(crate) async fn send_halves(
        self: Arc<Self>,
        id: TransactionId,
        messages: Vec<Message>,
        broker: Option<String>,
        running: TaskTrackerToken,
    ) -> Result<UncommittedMessageGuard, TxnError> {
        let count = messages.len();
        let mut parts = (1..).zip(messages).map(|(number, message)| match count {
            1 => message,
            _ => message
                .property(property::SHARED_ID, id.to_string())
                .property(property::PART, format!("{number}/{count}")),
        });
        let first = parts.next().ok_or(TxnError::MessageCount { messages: 0 })?;
        let others: Vec<_> = parts.collect();
        let silence = self.silence(broker.as_deref());
        let unacknowledged = silence.on_send(self.send_timeout);
        let first = Box::pin(self.send_half_to(broker.as_deref(), id, first, HalfDropAction::Cancel, running));
        // If another part fails, `half` is dropped. Its rollback ends the others, and checkbacks those that arrive later.
        let half = if let Some(broker) = &broker {
            let (half, others) = join(first, self.send_other_parts(broker, id, others)).await;
            others?;
            half?
        } else {
            let half = first.await?;
            self.send_other_parts(&half.half.broker_name, id, others).await?;
            half
        };
        unacknowledged.on_acknowledged();
        Ok(half)
    }

    async fn send_other_parts(
        self: &Arc<Self>,
        broker: &str,
        id: TransactionId,
        parts: Vec<Message>,
    ) -> Result<(), TxnError> {
        let send =
            |part| self.send_half_to(Some(broker), id, part, HalfDropAction::LeaveToCheckback, self.running.token());
        try_join_all(parts.into_iter().map(send)).await.map(drop)
    }

    /// Sends a half message to `broker`, or to any one. An ordered message goes to its home.
    pub(crate) async fn send_half_to(
        self: &Arc<Self>,
        broker: Option<&str>,
        id: TransactionId,
        message: Message,
        on_drop: HalfDropAction,
        running: TaskTrackerToken,
    ) -> Result<UncommittedMessageGuard, TxnError> {
        reach("txn-before-half");
        let span = trace::half_span(id, &message);
        let message = self.with_ids(message, id);
        let sending = async {
            match broker {
                None => self.client.send_half(message).await,
                Some(broker) => self.client.send_half_at(message, broker).await,
            }
        };
        let sent = self.await_response(during("txn-half-sent", sending.instrument(span.clone()))).await;
        // If the half message was stored nevertheless, its checkback finds no marker and rolls it back.
        let sent = sent.ok_or(TxnError::ShuttingDown)?.inspect_err(|error| trace::record_failure(&span, error));
        let receipt = sent.map_err(to_txn_error)?;
        reach("txn-after-half");
        Ok(UncommittedMessageGuard { sender: self.clone(), half: receipt, id, on_drop, _running: running })
    }

    /// Counts how a transaction ended.
    pub(crate) fn count_verdict(&self, id: TransactionId, verdict: Verdict) {
        match verdict {
            Verdict::Commit => self.counters.committed.add_one(),
            Verdict::Rollback => self.counters.rolled_back.add_one(),
            Verdict::Unknown => self.counters.count_in_doubt(id),
        }
    }

    /// Waits for a broker's response. `None`: the producer is stopping, and the broker did not respond in time.
    async fn await_response<T>(&self, response: impl Future<Output = T>) -> Option<T> {
        let late = async {
            self.stopped.cancelled().await;
            tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
            self.abandoned.cancel();
        };
        tokio::select! {
            biased;
            response = response => Some(response),
            () = self.abandoned.cancelled() => None,
            () = late => None,
        }
    }

    /// Tells the broker how a transaction ended. If that fails, a checkback asks for it.
    async fn end(&self, receipt: &HalfReceipt, id: TransactionId, verdict: Verdict) {
        let span = tracing::info_span!("txn.end", %id, %verdict);
        let Some(result) = self.await_response(self.client.end(receipt, verdict).instrument(span)).await else {
            self.counters.end_lost.add_one();
            tracing::warn!(
                %id, %verdict,
                "the service stopped before the broker confirmed the verdict; a checkback will resolve the transaction"
            );
            return;
        };
        match result {
            Ok(()) => {}
            Err(error) if verdict == Verdict::Commit && is_too_late(&error) => {
                self.counters.end_rejected.add_one();
                tracing::error!(
                    %id, message_id = %receipt.message_id, topic = %receipt.topic, %error,
                    "the transaction is committed, but its message is NOT published: the broker had parked the half message, or \
                     an operator had rolled it back. No checkback will come. mq explain shows which: resume a parked one with \
                     mq admin txn resume, and publish the message again after a rollback"
                );
            }
            Err(error) if is_too_late(&error) => {
                self.counters.end_rejected.add_one();
                tracing::error!(
                    %id, message_id = %receipt.message_id, topic = %receipt.topic, %error,
                    "the transaction was rolled back too late. If an operator had committed the half message, the message is \
                     published without rows. If the broker had parked it, run mq admin txn resume to have it rolled back"
                );
            }
            Err(error) => {
                self.counters.end_lost.add_one();
                tracing::warn!(%id, %verdict, %error, "the broker did not confirm the verdict; a checkback will resolve the transaction");
            }
        }
    }
}

/// Says whether the half message already had another outcome, which it keeps.
fn is_too_late(error: &ClientError) -> bool {
    matches!(error, ClientError::Call(error) if error.code() == Some(response::ILLEGAL_OPERATION))
}

fn to_txn_error(error: SendError) -> TxnError {
    if let SendFailure::Unsupported { property, capability, address } = &*error.reason {
        return TxnError::Unsupported { property, capability, broker: address.to_string() };
    }
    match error.may_be_stored() {
        true => TxnError::HalfUnknown(Box::new(error)),
        false => TxnError::HalfRejected(Box::new(error)),
    }
}

/// What happens to a half message that is dropped without an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HalfDropAction {
    /// Its transaction cannot commit any more. Roll it back.
    Cancel,
    /// Do nothing, because the transaction may have committed. A checkback asks.
    LeaveToCheckback,
}

/// A stored half message, which no consumer sees yet.
pub(crate) struct UncommittedMessageGuard {
    sender: Arc<HalfSender>,
    half: HalfReceipt,
    id: TransactionId,
    on_drop: HalfDropAction,
    _running: TaskTrackerToken,
}

impl UncommittedMessageGuard {
    pub(crate) fn id(&self) -> TransactionId {
        self.id
    }

    pub(crate) fn topic(&self) -> &str {
        &self.half.topic
    }

    pub(crate) fn sender(&self) -> &Arc<HalfSender> {
        &self.sender
    }

    /// Leaves the outcome to the checkback.
    pub(crate) fn leave_to_checkback(&mut self) {
        self.on_drop = HalfDropAction::LeaveToCheckback;
    }

    pub(crate) async fn end(&mut self, verdict: Verdict) {
        self.sender.end(&self.half, self.id, verdict).await;
        self.leave_to_checkback();
    }

    /// Rolls the half message back in the background. Without a runtime nothing is sent. Then its checkback finds no marker
    /// and rolls it back.
    fn cancel_detached(&mut self) {
        self.leave_to_checkback();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let (sender, receipt, id) = (self.sender.clone(), self.half.clone(), self.id);
            let rollback = async move { sender.end(&receipt, id, Verdict::Rollback).await };
            self.sender.running.spawn_on(rollback.in_current_span(), &runtime);
        }
    }

    pub(crate) fn message_id(&self) -> String {
        self.half.message_id.to_string()
    }

    pub(crate) fn count_verdict(&self, verdict: Verdict) {
        self.sender.count_verdict(self.id, verdict);
    }
}

impl Drop for UncommittedMessageGuard {
    fn drop(&mut self) {
        if self.on_drop == HalfDropAction::Cancel {
            self.cancel_detached();
        }
    }
}

/// Stops the background tasks when the last handle of the producer, and its last half message, are gone.
impl Drop for HalfSender {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}
