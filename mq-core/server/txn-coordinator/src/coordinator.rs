//! The interface of transactions for the broker. `driver` runs them on the store, and the engine decides about them.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::{ByteString, topic};
use mq_store::{AppendedRecordOffsets, Backend, Clock, ReadError, Store};
use parking_lot::Mutex;

use crate::check_journal::{CheckJournal, LogAnchor};
use crate::driver::{CoordinatorInner, CoordinatorState};
use crate::end::{EndError, EndRequest, EndResponse, TopicCheck};
use crate::engine::{
    CheckCount, CheckSettingsAndLimits, CheckTimingSettings, HalfMetadata, StateMachineInput, TransactionCounters,
};
use crate::half::{CheckRequest, HalfError, HalfTransactionFields, QUEUE};
use crate::history::HistoryEventActor;
use crate::outcomes::TopicTransactionStats;
use crate::progress::CheckConsumerOffsets;
use crate::sender::ProducerIdentity;
use crate::steady_time::MonotonicClock;
use crate::types::{CheckSendResult, ClientId, HalfOffset, Outcome};
use crate::verdict_file::VerdictFile;
use crate::{recovery, verdict_file};

#[derive(Clone, Debug)]
pub struct CoordinatorOptions {
    pub rules: CheckSettingsAndLimits,
    /// The broker's name in checks. Clients use it to address their responses.
    pub broker_name: ByteString,
    /// The address that OP records have as their origin.
    pub store_host: SocketAddr,
    /// Limit of half messages without a verdict. More are rejected. Each takes about 160 bytes of memory.
    pub max_pending: usize,
    /// Limit of half messages of one transaction. A client sends its half message again only a few times. This also
    /// limits the size of an OP record.
    pub max_siblings: usize,
    /// Limit of the bytes of all messages of one transaction. They are appended at once, and all other verdicts wait
    /// meanwhile.
    pub max_set_bytes: usize,
    /// How long a checkpoint waits for the log below it to be durable.
    pub checkpoint_timeout: Duration,
    pub placement: Arc<dyn DelayedDeliveryPolicy>,
}

/// Makes the record of a committed message, which is delivered now or later. It must not fail: a delay that is not
/// possible is rejected when the half message is sent.
pub trait DelayedDeliveryPolicy: fmt::Debug + Send + Sync {
    /// Returns the record that turns into `message` when it is due. It keeps the transaction's bits and the half
    /// message's offset.
    fn delayed(&self, message: Message, due: UnixMillis) -> Message;

    /// Returns `message` as it is appended to its topic now. It gets another queue if its own was removed meanwhile.
    fn immediate(&self, message: Message) -> Message {
        message
    }

    /// Returns true if a waiting message is not delivered, because its topic was deleted after it was sent.
    fn is_deleted(&self, _waiting: &StoredMessage) -> bool {
        false
    }

    /// Returns true if the topic of `message` exists, and consumers no longer read its queue.
    fn is_queue_removed(&self, _message: &Message) -> bool {
        false
    }
}

/// For brokers without timers: every message goes to its topic at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImmediateDeliveryPolicy;

impl DelayedDeliveryPolicy for ImmediateDeliveryPolicy {
    fn delayed(&self, message: Message, _: UnixMillis) -> Message {
        message
    }
}

impl CoordinatorOptions {
    #[must_use]
    pub fn new(broker_name: impl Into<ByteString>, store_host: SocketAddr) -> Self {
        Self {
            rules: CheckSettingsAndLimits::default(),
            broker_name: broker_name.into(),
            store_host,
            max_pending: 1_000_000,
            max_siblings: 64,
            max_set_bytes: 32 << 20,
            checkpoint_timeout: Duration::from_secs(10),
            placement: Arc::new(ImmediateDeliveryPolicy),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the log cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("{path}: {error}", path = crate::verdict_file::PATH)]
    VerdictFile { error: std::io::Error },
    #[error("{path}: {error}", path = crate::check_journal::PATH)]
    CheckJournal { error: std::io::Error },
}

#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error(transparent)]
    Wait(#[from] mq_store::FlushWaitError),
    #[error("{path}: {0}", path = crate::verdict_file::PATH)]
    Write(#[from] std::io::Error),
    #[error("{path}: {0}", path = crate::check_journal::PATH)]
    Journal(std::io::Error),
}

/// A half message that the broker has appended. Pass it to [`Coordinator::stored`] once it is durable.
#[derive(Clone, Debug)]
pub struct StoredHalf(HalfMetadata);

impl StoredHalf {
    /// `new` comes from [`make_half`](crate::make_half), and the half message is the first record of `appended`. The
    /// broker asks `client` first.
    #[must_use]
    pub fn new(new: HalfTransactionFields, appended: &AppendedRecordOffsets, client: Option<ClientId>) -> Self {
        let HalfTransactionFields { transaction, part, immunity, check_max, order_digest } = new;
        let (log_offset, offset) = appended.records[0];
        let stored_at = appended.store_timestamp;
        let offset = offset.into();
        Self(HalfMetadata {
            offset,
            log_offset,
            transaction,
            part,
            stored_at,
            immunity,
            check_max,
            checks: 0,
            client,
            order_digest,
        })
    }

    #[must_use]
    pub fn offset(&self) -> HalfOffset {
        self.0.offset
    }
}

/// A check that is ready to be sent to a producer. Pass the result to [`Coordinator::check_result`].
#[derive(Clone, Debug)]
pub struct DueCheck {
    pub half: HalfOffset,
    pub producer_group: ByteString,
    /// The topic that the message would be published in.
    pub topic: ByteString,
    /// The database that has the transaction's marker. It is empty unless the SDK or a relay sent the message.
    pub database: ByteString,
    /// The client that sent the half message. Any other client of the group may respond as well.
    pub prefer_client: Option<ClientId>,
    /// The sender that the half message itself names. Only a gRPC client's does.
    pub named_sender: Option<ProducerIdentity>,
    pub attempt: u32,
    pub request: CheckRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoordinatorStats {
    pub pending_half_messages: usize,
    /// Pending half messages that the start has not read yet.
    pub unread: usize,
    /// Copies of parked half messages that wait for an operator.
    pub waiting_copies: usize,
    /// Records of the half topic that can never be ended.
    pub quarantined: u64,
    pub counters: TransactionCounters,
}

/// Decides about the transactions of a broker. A clone is a cheap handle on the same coordinator.
#[derive(Clone)]
pub struct Coordinator(pub(crate) Arc<CoordinatorInner>);

impl Coordinator {
    /// Rebuilds what is pending from the log. The first [`Coordinator::tick`] appends OP records that a crash tore off.
    /// `backend` is the store's: the verdict file and the journal of checks lie beside the log.
    pub fn open(
        store: Store,
        backend: Arc<dyn Backend>,
        options: CoordinatorOptions,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, OpenError> {
        let coordinator = Self::open_lazily(store, backend, options, clock)?;
        while coordinator.load_batch()? {}
        Ok(coordinator)
    }

    /// Opens the coordinator without reading the half messages that an earlier run left pending.
    /// [`Coordinator::load_batch`] reads them, and until then they are not checked. The commit of an ordered message
    /// reads the rest first. Everything else works at once.
    pub fn open_lazily(
        store: Store,
        backend: Arc<dyn Backend>,
        options: CoordinatorOptions,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, OpenError> {
        let on_file = |error| OpenError::VerdictFile { error };
        let mut half_messages = VerdictFile::open(&*backend, verdict_file::PATH).map_err(on_file)?;
        let mut copies = VerdictFile::open(&*backend, verdict_file::COPIES_PATH).map_err(on_file)?;
        let saved = recovery::load(&store, &mut half_messages, &mut copies).map_err(on_file)?;
        let first = HalfOffset::from(store.queue_bounds(topic::HALF, QUEUE).min);
        let is_in_this_log = |anchor: LogAnchor| {
            anchor.half < first || recovery::log_offset_of(&store, anchor.half).is_ok_and(|at| at == Some(anchor.at))
        };
        let (journal, counts) =
            CheckJournal::open(backend, is_in_this_log).map_err(|error| OpenError::CheckJournal { error })?;
        let time = MonotonicClock::new(clock.clone());
        let recovered = recovery::rebuild(&store, saved, counts, options.rules.clone(), clock.now())?;
        let state = Mutex::new(CoordinatorState::new(recovered, &store, time, clock.now()));
        let (verdict_files, journal) = (Mutex::new([half_messages, copies]), Mutex::new(journal));
        Ok(Self(Arc::new(CoordinatorInner { store, clock, options, verdict_files, journal, state })))
    }

    /// Reads some of the half messages and parked copies that an earlier run has left pending. False: all are read.
    pub fn load_batch(&self) -> Result<bool, ReadError> {
        self.0.load_batch()
    }

    /// Rejects a half message that is too large to be published. The messages of one transaction share the limit.
    pub fn check_size(&self, half: &HalfTransactionFields, bytes: usize) -> Result<(), HalfError> {
        let total = half.part.total;
        let limit = self.0.options.max_set_bytes / usize::from(total);
        if total > 1 && bytes > limit { Err(HalfError::TooLargeInSet { bytes, total, limit }) } else { Ok(()) }
    }

    /// Says for each half message whether the limits allow it. Call it before the half messages are appended, and for
    /// many at a time, because it takes the lock once.
    pub fn admit<'h>(
        &self,
        half_messages: impl IntoIterator<Item = &'h HalfTransactionFields>,
    ) -> Vec<Result<(), HalfError>> {
        let (mut state, options) = (self.0.state.lock(), &self.0.options);
        let mut pending = state.pending();
        let admit = |half: &HalfTransactionFields| {
            if pending >= options.max_pending {
                return Err(HalfError::TooManyPending(options.max_pending));
            }
            if state.engine.count_of(&half.transaction) >= options.max_siblings {
                return Err(HalfError::TooManySiblings(options.max_siblings));
            }
            if half.part.total > 1 {
                self.0.begin_log(&mut state).map_err(|error| HalfError::FirstRecordNotWritten(error.to_string()))?;
            }
            pending += 1;
            Ok(())
        };
        half_messages.into_iter().map(admit).collect()
    }

    /// Adds half messages that are durable. From now on they are checked and can be ended. Call it before their senders
    /// are acknowledged.
    pub fn stored(&self, half_messages: impl IntoIterator<Item = StoredHalf>) {
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        for StoredHalf(half) in half_messages {
            state.apply(now, StateMachineInput::Stored(half));
        }
    }

    /// Decides verdicts in their order, writes the results with one append, and returns one response for each. One OP
    /// record ends the half messages of many transactions. A commit first commits the undecided predecessors of its
    /// messages, and fails if one of them cannot be published.
    pub fn end(&self, requests: &[EndRequest]) -> Vec<Result<EndResponse, EndError>> {
        self.0.end(requests, &HistoryEventActor::Broker, None, None)
    }

    /// Decides verdicts that came from `peer`. The history of the transactions names `producer`, or else `peer`. A
    /// verdict only counts if the topics of all its messages pass `check`. A rollback from `producer` counts as unknown,
    /// unless the half message has its client id or its user.
    pub fn end_by(
        &self,
        peer: SocketAddr,
        producer: Option<&ProducerIdentity>,
        requests: &[EndRequest],
        check: Option<TopicCheck<'_>>,
    ) -> Vec<Result<EndResponse, EndError>> {
        let by = match producer {
            Some(producer) => HistoryEventActor::Client(producer.client_id.clone()),
            None => HistoryEventActor::Peer(peer),
        };
        self.0.end(requests, &by, producer, check)
    }

    /// Does what is due at `now`: appends what is to be parked or closed, and returns the checks to send. A
    /// coordinator that follows does nothing.
    #[must_use]
    pub fn tick(&self, now: UnixMillis) -> Vec<DueCheck> {
        self.0.tick(now)
    }

    /// Takes the result of a check that [`Coordinator::tick`] returned.
    pub fn check_result(&self, half: HalfOffset, result: CheckSendResult) {
        self.0.checked([(half, result, HistoryEventActor::Broker)]);
    }

    /// Restarts the count of checks of the half message that `request` names, because its producer's store is
    /// unavailable. Does nothing if the request matches no open half message, or if the half message is older than
    /// `fileReservedTime`.
    pub fn restart_checks(&self, request: &EndRequest, check: Option<TopicCheck<'_>>) {
        self.0.restart_checks(request, check);
    }

    /// Takes the results of many checks, with the clients that got them. Returns the counts that are worth keeping.
    pub fn check_results(
        &self,
        results: impl IntoIterator<Item = (HalfOffset, CheckSendResult, Option<ClientId>)>,
    ) -> Vec<(HalfOffset, CheckCount)> {
        let participant =
            |client: Option<ClientId>| client.map_or(HistoryEventActor::Broker, HistoryEventActor::Client);
        self.0.checked(results.into_iter().map(|(half, result, client)| (half, result, participant(client))))
    }

    /// Repeats the checks of `group` that have found no producer. Call it when one of its producers becomes reachable.
    pub fn producer_reachable(&self, group: String) {
        self.0.state.lock().apply(self.0.clock.now(), StateMachineInput::ProducerReachable(group));
    }

    /// Changes the schedule. A check that is planned already keeps its time, and the one after it follows the new schedule.
    pub fn set_schedule(&self, schedule: CheckTimingSettings) {
        self.0.state.lock().engine.set_schedule(schedule);
    }

    /// Returns when the next [`Coordinator::tick`] has something to do. Call it again every few seconds, because half
    /// messages arrive and clocks are set.
    #[must_use]
    pub fn next_due(&self) -> Option<UnixMillis> {
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        state.time.at(now);
        state.engine.next_due().map(|due| state.time.wall(due))
    }

    /// Returns true if each half message from `first` to before `end` has an outcome, or needs only its verdict.
    #[must_use]
    pub fn are_complete(&self, first: QueueOffset, end: QueueOffset) -> bool {
        (first.0..end.0).map(QueueOffset).map(HalfOffset::from).all(|half| {
            let state = self.0.state.lock();
            state.engine.outcome(half).is_some() || state.engine.commit_action(half).is_ok()
        })
    }

    /// Returns the oldest half message without an outcome, which the log has to keep.
    #[must_use]
    pub fn first_pending(&self) -> Option<QueueOffset> {
        self.0.state.lock().first_pending().map(QueueOffset::from)
    }

    #[must_use]
    pub fn stats(&self) -> CoordinatorStats {
        let copies = self.0.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        let state = self.0.state.lock();
        CoordinatorStats {
            pending_half_messages: state.pending(),
            unread: state.unread(),
            quarantined: state.quarantine.count(),
            waiting_copies: state.engine.copies().count_without(copies.min, copies.max),
            counters: state.engine.counters(),
        }
    }

    /// Returns how the transactions of each topic have ended since the start.
    #[must_use]
    pub fn outcomes_by_topic(&self) -> Vec<(ByteString, TopicTransactionStats)> {
        // The pages are small, so that verdicts are decided in between.
        const PAGE: usize = 256;
        let mut all = Vec::new();
        loop {
            let before = all.len();
            all.extend_from_slice(self.0.state.lock().outcomes.page(before, PAGE));
            if all.len() < before + PAGE {
                return all;
            }
        }
    }

    /// Keeps the [`Self::outcomes_by_topic`] of the topics for which `is_kept` returns true.
    pub fn retain_outcomes(&self, is_kept: impl Fn(&str) -> bool) {
        for (topic, _) in self.outcomes_by_topic() {
            if !is_kept(&topic) {
                self.0.state.lock().outcomes.remove(&topic);
            }
        }
    }

    #[must_use]
    pub fn outcome(&self, half: HalfOffset) -> Option<Outcome> {
        self.0.state.lock().engine.outcome(half)
    }

    /// Returns the consumer offsets of `CID_RMQ_SYS_TRANS` to save, for an Apache broker that opens this store next.
    #[must_use]
    pub fn progress(&self) -> CheckConsumerOffsets {
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        let current = state.progress(&self.0.store, now);
        state.published.next(current, self.0.store.end(), self.0.store.high_watermark())
    }

    /// Saves the verdicts, so that the next start reads only the log after this point. It waits for the disk: call it every
    /// few seconds in the background, and before closing the store.
    pub fn checkpoint(&self) -> Result<(), CheckpointError> {
        self.0.checkpoint()
    }
}
