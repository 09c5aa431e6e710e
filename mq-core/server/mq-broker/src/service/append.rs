//! Appends the sends and acknowledgements of one read together, with one lock. Each gets its own result.

use std::net::SocketAddr;

use mq_protocol::ByteString;
use mq_protocol::header::SendMessageResponse;
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::message_id::offset_id;
use mq_protocol::record::Message;
use mq_store::{AppendPriority, AppendedRecordOffsets};
use txn_coordinator::{ClientId, Coordinator, HalfTransactionFields, StoredHalf};

use super::Service;
use crate::broker::{Broker, Log, REGION, TRACE_ON};
use crate::error::BrokerError;
use crate::limits::MAX_REUSED_CAPACITY;
use crate::peers::clients::Clients;
use crate::peers::connection::RequestSender;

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
    messages: AtomicMessageBatch,
    kind: SendWaitKind,
    /// False for the broker's own records, which may use the reserve of a full disk.
    is_send: bool,
    /// The queue that the client chose or that was picked. A half or delayed message is stored elsewhere.
    queue_id: QueueId,
    unique_key: Option<ByteString>,
    /// Identifies the message for a recall before it is due.
    pub(crate) recall_handle: Option<ByteString>,
    /// True if the send created its topic. Then its receipt waits for the route to the topic.
    pub(crate) to_new_topic: bool,
    /// The client that waits for a reply to the message.
    pub(crate) requester: Option<ByteString>,
}

impl PreparedAppend {
    pub(crate) fn new(
        messages: AtomicMessageBatch,
        kind: SendWaitKind,
        queue_id: QueueId,
        unique_key: Option<ByteString>,
    ) -> Self {
        Self {
            messages,
            kind,
            is_send: true,
            queue_id,
            unique_key,
            recall_handle: None,
            to_new_topic: false,
            requester: None,
        }
    }

    /// Prepares the broker's own records of a client's request.
    pub(crate) fn records(records: AtomicMessageBatch) -> Self {
        Self { is_send: false, ..Self::new(records, SendWaitKind::Plain { wait: true }, QueueId(0), None) }
    }

    pub(crate) fn message_count(&self) -> usize {
        self.messages.as_ref().len()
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
    pub(crate) outcome: Result<AppendReceipt<'a>, &'a BrokerError>,
    /// The response may be sent once the log is committed up to here.
    pub(crate) waits_until: Option<LogOffset>,
    /// The half message for the coordinator, once the log is committed up to `waits_until`.
    pub(crate) half: Option<StoredHalf>,
    pub(crate) to_new_topic: bool,
}

/// The receipt of stored messages. Its fields are only made when they are read.
pub(crate) struct AppendReceipt<'a> {
    queue_id: QueueId,
    unique_key: Option<ByteString>,
    recall_handle: Option<ByteString>,
    store_host: SocketAddr,
    appended: &'a AppendedRecordOffsets,
}

/// The [`AppendResult`] of a request that was appended alone.
pub(super) struct SingleAppendResult<T> {
    pub(super) value: T,
    pub(super) waits_until: Option<LogOffset>,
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

/// Appends one request that is no half message. `read` takes from its receipt what the caller needs.
pub(super) fn append_one<T>(
    broker: &Broker,
    from: RequestSender,
    prepared: PreparedAppend,
    read: impl Fn(AppendReceipt<'_>) -> T,
) -> Result<SingleAppendResult<T>, BrokerError> {
    let mut batch = AppendBatch::default();
    batch.push((), prepared);
    let mut stored = None;
    batch.append(broker, from, |(), result| {
        let AppendResult { outcome, waits_until, .. } = result;
        let value = outcome.map(&read).map_err(BrokerError::clone);
        stored = Some(value.map(|value| SingleAppendResult { value, waits_until }));
    });
    stored.expect("every request of a batch gets its result")
}

impl<R> Default for AppendBatch<R> {
    fn default() -> Self {
        Self { entries: Vec::new() }
    }
}

impl<R> AppendBatch<R> {
    pub(super) fn push(&mut self, request: R, prepared: PreparedAppend) {
        self.entries.push(AppendBatchEntry { request, prepared });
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
                    for (AppendBatchEntry { request, prepared }, appended) in self.entries.drain(..).zip(&appended) {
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
        if self.entries.capacity() > MAX_REUSED_CAPACITY {
            *self = Self::default();
        }
    }

    /// Rejects the sends if they would use the reserve of a full disk.
    fn admit_sends(&mut self, log: &Log, mut each: impl FnMut(R, AppendResult<'_>)) {
        let sends = self.entries.iter().filter(|entry| entry.prepared.is_send);
        let bytes: usize = sends.flat_map(|entry| entry.prepared.messages.as_ref()).map(Message::record_bytes).sum();
        if bytes > 0
            && let Err(error) = log.store.check_reserve(AppendPriority::Send, bytes)
        {
            let rejection = log.send_rejection(error);
            for entry in self.entries.extract_if(.., |entry| entry.prepared.is_send) {
                each(entry.request, AppendResult::rejected(&rejection));
            }
        }
    }

    /// Rejects half messages beyond the limit of pending ones. Takes one lock for all of them.
    fn admit_half_messages(&mut self, coordinator: &Coordinator, mut each: impl FnMut(R, AppendResult<'_>)) {
        let entries = self.entries.iter().enumerate();
        let half_messages = entries.filter_map(|(index, entry)| Some((index, entry.prepared.half()?)));
        let (indexes, half_messages): (Vec<_>, Vec<_>) = half_messages.unzip();
        if half_messages.is_empty() {
            return;
        }
        let admitted = coordinator.admit(half_messages);
        for (index, admitted) in indexes.into_iter().zip(admitted).rev() {
            if let Err(error) = admitted {
                each(self.entries.remove(index).request, AppendResult::rejected(&error.into()));
            }
        }
    }
}

impl PreparedAppend {
    fn into_result<'a>(
        self,
        log: &Log,
        clients: &Clients,
        from: RequestSender,
        appended: &'a AppendedRecordOffsets,
        end: LogOffset,
    ) -> AppendResult<'a> {
        let (waits, half) = match self.kind {
            SendWaitKind::Plain { wait } => (wait && log.durability.responses_wait, None),
            SendWaitKind::Half { group, half } => {
                let client = clients.producer_id(&group, from.connection).map(ClientId::from);
                (true, Some(StoredHalf::new(half, appended, client)))
            }
        };
        let receipt = AppendReceipt {
            queue_id: self.queue_id,
            unique_key: self.unique_key,
            recall_handle: self.recall_handle,
            store_host: log.store_host,
            appended,
        };
        AppendResult { outcome: Ok(receipt), waits_until: waits.then_some(end), half, to_new_topic: self.to_new_topic }
    }
}

impl<'a> AppendResult<'a> {
    fn rejected(rejection: &'a BrokerError) -> Self {
        Self { outcome: Err(rejection), waits_until: None, half: None, to_new_topic: false }
    }
}

impl AppendReceipt<'_> {
    pub(crate) fn fields(self) -> SendMessageResponse {
        let mut ids = self.appended.records.iter().map(|(at, _)| offset_id(self.store_host, *at));
        let mut msg_id = ids.next().unwrap_or_default();
        msg_id.reserve_exact(ids.len() * (msg_id.len() + 1));
        for id in ids {
            msg_id.push(',');
            msg_id.push_str(&id);
        }
        let (_, queue_offset) = self.appended.records[0];
        SendMessageResponse {
            msg_id: msg_id.into(),
            queue_id: self.queue_id,
            queue_offset,
            transaction_id: self.unique_key,
            batch_uniq_id: None,
            recall_handle: self.recall_handle,
            region: Some(ByteString::from_static(REGION)),
            trace_on: Some(TRACE_ON),
        }
    }
}
