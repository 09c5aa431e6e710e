//! The inputs and actions of the engine, and its view of an open transaction.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};

use crate::types::{
    CheckSendResult, ClientId, HalfOffset, HalfOffsets, MessagePartNumber, OrderDigest, Outcome, ParkReason,
    ParkedCopyOutcome, TransactionKey, Verdict, VerdictRejection,
};

/// A half message that is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HalfMetadata {
    pub offset: HalfOffset,
    pub log_offset: LogOffset,
    pub transaction: TransactionKey,
    pub part: MessagePartNumber,
    /// When it was stored, by the engine's time. The client's clock decides nothing.
    pub stored_at: UnixMillis,
    /// `CHECK_IMMUNITY_TIME_IN_SECONDS`. Zero: the client requested none.
    pub immunity: Duration,
    /// `CHECKBACK_MAX_CHECKS`, instead of the rules' limit.
    pub check_max: Option<u16>,
    /// Checks that an Apache broker counted in the record.
    pub checks: u32,
    pub client: Option<ClientId>,
    /// `None`: it has no order key.
    pub order_digest: Option<OrderDigest>,
}

impl HalfMetadata {
    /// Returns true if an Apache broker wrote this record in place of an earlier one. It does so for every check.
    pub(super) fn is_renewal(&self) -> bool {
        self.checks > 0
    }
}

/// How often the broker checked a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckCount {
    /// Checks that count toward the limit of checks.
    pub checks: u16,
    /// Regular attempts in a row that did not count as a check when they were made. Each stands for one interval of the
    /// retention time.
    pub attempts: u32,
}

/// END_TRANSACTION, with the result of comparing it with the half message on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndInput {
    pub half: HalfOffset,
    pub verdict: Verdict,
    /// Says whether the request matches the half message on disk.
    pub on_disk: Result<(), VerdictRejection>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateMachineInput {
    /// The half message is durable.
    Stored(HalfMetadata),
    End(EndInput),
    /// It is time to look for due transactions.
    Due,
    CheckSent(HalfOffset, CheckSendResult),
    /// An operator wants a check about this half message now.
    CheckNow(HalfOffset),
    /// A producer of this group has become reachable.
    ProducerReachable(String),
    /// A producer could not respond to a check, because its store is unavailable. `age` is the age of the half message.
    StoreUnavailable {
        half: HalfOffset,
        age: Duration,
    },
    /// The count from before the restart. Recovery only.
    Counted(HalfOffset, CheckCount),
    /// A real message or a parked copy of this half message is in the log at this offset. Its OP record may be missing.
    /// Recovery only.
    Decided(HalfOffset, Outcome, LogOffset),
    /// An OP record that ends these half messages is in the log at this offset. Recovery passes no outcome. Then the
    /// outcome is the one that was decided for the transaction, or rolled back.
    Written(HalfOffsets, Option<Outcome>, LogOffset),
    /// An OP record gives these half messages the outcome of a message that is earlier in the log. It decides nothing
    /// about other half messages. Recovery only.
    Closed(HalfOffsets, Outcome),
    /// The half message is no longer on disk, or cannot be read.
    Gone(HalfOffset),
    /// The log shows what an operator did with the copy at this place of the topic of parked half messages.
    CopyEnded(QueueOffset, ParkedCopyOutcome),
}

/// An action for the driver. `ends` are the half messages for the OP record, in order. `copies` are the half messages
/// to publish or park, one for each part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateMachineAction {
    /// Append the real messages and the OP record as one group.
    Commit {
        copies: HalfOffsets,
        ends: HalfOffsets,
    },
    /// Append the OP record.
    Rollback {
        ends: HalfOffsets,
    },
    /// Append the missing records of an outcome that is in the log: the OP record, and the messages of some parts if
    /// another broker has ended only the other parts.
    Close {
        copies: HalfOffsets,
        ends: HalfOffsets,
        outcome: Outcome,
    },
    /// Append the copies for the operator and the OP record as one group.
    Park {
        copies: HalfOffsets,
        ends: HalfOffsets,
        reason: ParkReason,
        checks: u32,
    },
    /// Send a check to the client, or another client of its group.
    Check {
        half: HalfOffset,
        client: Option<ClientId>,
        attempt: u32,
    },
    /// Acknowledge the verdict, because an earlier one said the same.
    Acknowledge(Outcome),
    Reject(VerdictRejection),
}

/// The state of a parked half message's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParkedCopyState {
    /// It waits for an operator.
    Parked,
    /// It was resumed, and its transaction is open. This is the oldest half message.
    Reopened(HalfOffset),
    /// It was resumed, and its transaction has ended. The outcome is not remembered.
    Resumed,
    Ended(Outcome),
}

/// An open transaction as an operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingTransaction {
    pub client: Option<ClientId>,
    pub checks: u32,
    pub check_max: u32,
    /// See [`CheckCount::attempts`].
    pub attempts: u32,
    /// When it is looked at next, by the engine's time.
    pub due: UnixMillis,
    pub half_messages: HalfOffsets,
    pub decided: Option<Outcome>,
}
