//! The write path of clients' requests. It applies the write permission, the user's quota and the disk reserve.
//!
//! The sends and acknowledgements of one read are appended together, with one lock. Each gets its own result.

use std::net::SocketAddr;
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::body::{TopicConfig, perm};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::Message;
use mq_store::AppendedRecordOffsets;
use smallvec::SmallVec;
use txn_coordinator::{ClientId, Coordinator, HalfTransactionFields, StoredHalf};

use super::Service;
use super::access::charge_send;
use crate::broker::drain_state::SendPermit;
use crate::broker::{Broker, Log};
use crate::error::BrokerError;
use crate::limits::MAX_REUSED_CAPACITY;
use crate::peers::clients::Clients;
use crate::peers::connection::{Connection, RequestSender};

/// The kind of a send, which decides how long its response waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SendWaitKind {
    Plain {
        wait: bool,
    },
    /// Always waits for the disk, because a half message may be checked or ended only once it is durable.
    Half {
        group: ByteString,
        half: HalfTransactionFields,
    },
}

/// The messages of one request, which are stored together or not at all.
pub(crate) enum AtomicMessageBatch {
    One(Message),
    Many(Vec<Message>),
}

impl AsRef<[Message]> for AtomicMessageBatch {
    fn as_ref(&self) -> &[Message] {
        match self {
            Self::One(message) => std::slice::from_ref(message),
            Self::Many(messages) => messages,
        }
    }
}

/// A request that passed every rule, ready to be appended.
pub(crate) struct PreparedAppend {
    pub(super) messages: AtomicMessageBatch,
    pub(super) kind: SendWaitKind,
    /// The size of a send's body. `None`: these are the broker's own records, which count against no quota and may use
    /// the reserve of a full disk.
    pub(super) sent_bytes: Option<usize>,
    pub(super) queue_id: QueueId,
    pub(super) unique_key: Option<ByteString>,
    pub(super) recall_handle: Option<ByteString>,
    /// True if the send created its topic. Then its receipt waits for the route to the topic.
    pub(super) to_new_topic: bool,
}

impl PreparedAppend {
    /// Prepares the broker's own records of a client's request.
    pub(crate) fn records(records: AtomicMessageBatch) -> Self {
        Self {
            messages: records,
            kind: SendWaitKind::Plain { wait: true },
            sent_bytes: None,
            queue_id: QueueId(0),
            unique_key: None,
            recall_handle: None,
            to_new_topic: false,
        }
    }

    fn is_send(&self) -> bool {
        self.sent_bytes.is_some()
    }

    pub(crate) fn is_half(&self) -> bool {
        self.half().is_some()
    }

    fn half(&self) -> Option<&HalfTransactionFields> {
        match &self.kind {
            SendWaitKind::Half { half, .. } => Some(half),
            SendWaitKind::Plain { .. } => None,
        }
    }
}

/// Requests that are appended together. `R` is what the caller needs to respond to one of them.
pub(crate) struct AppendBatch<R> {
    entries: Vec<AppendBatchEntry<R>>,
    /// Held while the batch contains sends, so that a drain waits until they have been appended or dropped.
    pub(super) permit: Option<SendPermit>,
}

struct AppendBatchEntry<R> {
    request: R,
    prepared: PreparedAppend,
}

impl<R> AsRef<[Message]> for AppendBatchEntry<R> {
    fn as_ref(&self) -> &[Message] {
        self.prepared.messages.as_ref()
    }
}

pub(crate) struct AppendResult<'a> {
    pub(crate) outcome: Result<SendReceipt, &'a BrokerError>,
    /// The response may be sent once the log is committed up to here.
    pub(crate) waits_until: Option<LogOffset>,
    /// The half message for the coordinator, once the log is committed up to `waits_until`.
    pub(crate) half: Option<StoredHalf>,
    pub(crate) to_new_topic: bool,
}

/// Where a message or a batch is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendReceipt {
    /// The queue in which consumers find it. A half or delayed message waits in another one.
    pub queue_id: QueueId,
    /// The client's `UNIQ_KEY`, or the one that the broker has made. Only a batch may have none.
    pub unique_key: Option<ByteString>,
    /// Identifies a message with a delivery time for [`Service::recall`].
    pub recall_handle: Option<ByteString>,
    pub(crate) store_host: SocketAddr,
    /// The position of each message. There is at least one.
    pub(crate) records: SmallVec<[(LogOffset, QueueOffset); 2]>,
}

impl SendReceipt {
    /// Returns the offsets of the first message, in the queue that stores it and in the log.
    #[must_use]
    pub fn position(&self) -> (QueueOffset, LogOffset) {
        let (log_offset, queue_offset) = self.records[0];
        (queue_offset, log_offset)
    }
}

impl Service {
    /// Appends the admitted requests of a batch with one lock and one write, and empties it.
    pub(crate) fn append<R>(
        &self,
        from: RequestSender,
        batch: &mut AppendBatch<R>,
        each: impl FnMut(R, AppendResult<'_>),
    ) {
        batch.append(&self.broker, from, each);
    }
}

/// Returns the topic for a client's write. It fails if the broker or the topic is read-only, and a read-only broker
/// creates no topic.
pub(super) fn writable_topic(
    broker: &Broker,
    find_or_create: impl FnOnce() -> Result<Arc<TopicConfig>, BrokerError>,
) -> Result<Arc<TopicConfig>, BrokerError> {
    if !perm::writable(broker.settings.live().permission) {
        return Err(BrokerError::broker_not_writable());
    }
    let topic = find_or_create()?;
    if !perm::writable(topic.perm) {
        return Err(BrokerError::not_writable(&topic.topic_name));
    }
    Ok(topic)
}

/// Appends the records that retry, move or recall an accepted message, and returns the log offset after them. They
/// count as one message of `bytes` against the quota of `payer`.
///
/// On a nearly full disk, they may use more of the disk reserve than a send. `releases` is the position of a record
/// that they make obsolete. If that record blocks an overdue deletion, they may use still more.
pub(super) fn append_delivery(
    broker: &Broker,
    payer: Option<&Connection>,
    bytes: usize,
    records: &[Message],
    releases: Option<LogOffset>,
) -> Result<LogOffset, BrokerError> {
    if let Some(payer) = payer {
        charge_send(broker, payer, 1, bytes)?;
    }
    Ok(broker.log.store.append_deliveries(&[records], || releases)?[0].end)
}

impl<R> Default for AppendBatch<R> {
    fn default() -> Self {
        Self { entries: Vec::new(), permit: None }
    }
}

impl<R> AppendBatch<R> {
    pub(super) fn with_capacity(requests: usize) -> Self {
        Self { entries: Vec::with_capacity(requests), permit: None }
    }

    /// Adds the broker's own records.
    pub(super) fn push(&mut self, request: R, prepared: PreparedAppend) {
        debug_assert!(!prepared.is_send(), "a send counts against a quota");
        self.entries.push(AppendBatchEntry { request, prepared });
    }

    /// Adds sends and counts them against the quota of `from`. After an error, none of them is added or counted.
    pub(super) fn push_sends(
        &mut self,
        broker: &Broker,
        from: &Connection,
        request: R,
        sends: impl IntoIterator<Item = Result<PreparedAppend, BrokerError>>,
    ) -> Result<(), BrokerError>
    where
        R: Copy,
    {
        let before = self.entries.len();
        let mut messages = 0;
        let mut bytes = 0;
        for prepared in sends {
            let prepared = prepared.inspect_err(|_| self.entries.truncate(before))?;
            messages += prepared.messages.as_ref().len();
            bytes += prepared.sent_bytes.unwrap_or(0);
            self.entries.push(AppendBatchEntry { request, prepared });
        }
        charge_send(broker, from, messages, bytes).inspect_err(|_| self.entries.truncate(before))
    }

    /// Appends a batch of one request, which must not be a half message. Returns its receipt, and the log offset that
    /// must be committed before the client gets the response.
    pub(super) fn append_one(
        mut self,
        broker: &Broker,
        from: RequestSender,
    ) -> Result<(SendReceipt, Option<LogOffset>), BrokerError> {
        let mut stored = None;
        self.append(broker, from, |_, AppendResult { outcome, waits_until, .. }| {
            stored = Some(outcome.map(|receipt| (receipt, waits_until)).map_err(BrokerError::clone));
        });
        stored.expect("every request of a batch gets its result")
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends all requests and empties this. A request that the store rejects does not affect the others.
    fn append(&mut self, broker: &Broker, from: RequestSender, mut each: impl FnMut(R, AppendResult<'_>)) {
        let log = &broker.log;
        self.admit_sends(log, &mut each);
        self.admit_half_messages(&broker.transactions, &mut each);
        while !self.entries.is_empty() {
            match log.store.append(&self.entries) {
                Ok(appended) => {
                    // A sync covers whole appends, so waiting for the last group takes no longer, and the responses go
                    // out together.
                    let end = appended.last().expect("a group each").end;
                    for (AppendBatchEntry { request, prepared }, appended) in self.entries.drain(..).zip(appended) {
                        each(request, prepared.into_result(log, &broker.peers.clients, from, appended, end));
                    }
                }
                Err(error) => match error.invalid_group() {
                    Some(group) => each(self.entries.remove(group).request, AppendResult::rejected(&error.into())),
                    None => {
                        let rejection = BrokerError::from(error);
                        self.entries
                            .drain(..)
                            .for_each(|entry| each(entry.request, AppendResult::rejected(&rejection)));
                    }
                },
            }
        }
        self.permit = None;
        if self.entries.capacity() > MAX_REUSED_CAPACITY {
            *self = Self::default();
        }
    }

    /// Rejects the sends if they would use the reserve of a full disk.
    fn admit_sends(&mut self, log: &Log, mut each: impl FnMut(R, AppendResult<'_>)) {
        let sends = self.entries.iter().filter(|entry| entry.prepared.is_send());
        let bytes: usize = sends.flat_map(|entry| entry.prepared.messages.as_ref()).map(Message::record_bytes).sum();
        if bytes > 0
            && let Err(rejection) = log.check_room(bytes)
        {
            for entry in self.entries.extract_if(.., |entry| entry.prepared.is_send()) {
                each(entry.request, AppendResult::rejected(&rejection));
            }
        }
    }

    /// Rejects half messages beyond the limit of pending ones. Takes one lock for all of them.
    fn admit_half_messages(&mut self, coordinator: &Coordinator, mut each: impl FnMut(R, AppendResult<'_>)) {
        if !self.entries.iter().any(|entry| entry.prepared.is_half()) {
            return;
        }
        let mut admitted = coordinator.admit(self.entries.iter().filter_map(|entry| entry.prepared.half()));
        for index in (0..self.entries.len()).rev() {
            if self.entries[index].prepared.is_half()
                && let Some(Err(error)) = admitted.pop()
            {
                each(self.entries.remove(index).request, AppendResult::rejected(&error.into()));
            }
        }
    }
}

impl PreparedAppend {
    fn into_result(
        self,
        log: &Log,
        clients: &Clients,
        from: RequestSender,
        appended: AppendedRecordOffsets,
        end: LogOffset,
    ) -> AppendResult<'static> {
        let (waits, half) = match self.kind {
            SendWaitKind::Plain { wait } => (wait && log.durability.responses_wait, None),
            SendWaitKind::Half { group, half } => {
                let client = clients.producer_id(&group, from.connection).map(ClientId::from);
                (true, Some(StoredHalf::new(half, &appended, client)))
            }
        };
        let receipt = SendReceipt {
            queue_id: self.queue_id,
            unique_key: self.unique_key,
            recall_handle: self.recall_handle,
            store_host: log.store_host,
            records: appended.records,
        };
        AppendResult { outcome: Ok(receipt), waits_until: waits.then_some(end), half, to_new_topic: self.to_new_topic }
    }
}

impl<'a> AppendResult<'a> {
    fn rejected(rejection: &'a BrokerError) -> Self {
        Self { outcome: Err(rejection), waits_until: None, half: None, to_new_topic: false }
    }
}
