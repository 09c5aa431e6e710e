//! What all transactions of a producer on one shard share: whether they send half messages or write rows, which messages they
//! may publish, and how their outcomes are counted.

use std::{collections::HashSet, fmt, sync::Arc};

use mq_client::{Message, Supervisor, Verdict};

use super::watcher::WatchList;
use crate::decision::CommitOutcome;
use crate::error::TxnError;
use crate::half::{HalfSender, SenderParts, transport::Producer};
use crate::id::TransactionId;
use crate::outbox::PublishMode;
use crate::relay::RelayHandle;

/// How the messages of a transaction reach a broker.
pub(crate) enum Mode {
    /// The transaction sends half messages, and writes their markers.
    HalfMessages,
    /// The transaction writes rows, and this relay publishes them.
    Outbox(Arc<RelayHandle>),
}

impl Mode {
    pub(crate) fn new(mode: PublishMode) -> Self {
        match mode {
            PublishMode::HalfMessages => Self::HalfMessages,
            PublishMode::Outbox => Self::Outbox(Arc::default()),
        }
    }
}

/// What a builder knows of a shard before it has a client.
pub(crate) struct ProducerParts {
    pub(crate) sender: SenderParts,
    pub(crate) mode: Mode,
    pub(crate) topics: HashSet<String>,
    pub(crate) watched: Arc<WatchList>,
    pub(crate) supervisor: Supervisor,
}

pub(crate) struct ProducerState {
    /// With the outbox it sends nothing, but it still validates messages and tracks the open transactions.
    pub(crate) sender: Arc<HalfSender>,
    pub(super) mode: Mode,
    topics: HashSet<String>,
    /// The messages in transactions that the service began itself.
    pub(crate) watched: Arc<WatchList>,
    pub(crate) supervisor: Supervisor,
}

impl ProducerState {
    pub(crate) fn new(client: Producer, parts: ProducerParts) -> Self {
        let ProducerParts { sender, mode, topics, watched, supervisor } = parts;
        Self { sender: Arc::new(HalfSender::new(client, sender)), mode, topics, watched, supervisor }
    }

    /// Rejects a message of the service that this producer cannot send. The client checks the final message again, but only
    /// in the background, when `publish` has returned.
    pub(super) fn validate(&self, message: &Message) -> Result<(), TxnError> {
        self.ensure_running()?;
        if !self.topics.contains(message.topic()) {
            return Err(TxnError::UnknownTopic(message.topic().to_owned()));
        }
        self.sender.validate_content(message)
    }

    pub(super) fn ensure_running(&self) -> Result<(), TxnError> {
        self.supervisor.check()?;
        if self.sender.stopped.is_cancelled() { Err(TxnError::ShuttingDown) } else { Ok(()) }
    }

    /// Counts how a transaction ended.
    pub(super) fn count_verdict(&self, id: TransactionId, verdict: Verdict) {
        match (&self.mode, verdict) {
            // No checkback will settle this one. The relay publishes the message if its row was committed.
            (Mode::Outbox(_), Verdict::Unknown) => self.sender.counters.in_doubt.add_one(),
            _ => self.sender.count_verdict(id, verdict),
        }
    }

    /// Counts a commit that the SDK ran. A commit that failed counts as rejected, not as rolled back.
    pub(super) fn count_commit<E>(&self, id: TransactionId, outcome: &CommitOutcome<E>) {
        match outcome {
            CommitOutcome::Committed => self.count_verdict(id, Verdict::Commit),
            CommitOutcome::Rejected(_) | CommitOutcome::Fenced => self.sender.counters.rejected.add_one(),
            CommitOutcome::Unknown(_) | CommitOutcome::Ended => self.count_verdict(id, Verdict::Unknown),
        }
    }
}

impl fmt::Debug for ProducerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProducerState")
            .field("group", &self.sender.client.group())
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}
