//! Half messages, OP records and checkback: a pure engine (`engine`) and the driver that runs it on mq-store.
//!
//! Half messages wait in `RMQ_SYS_TRANS_HALF_TOPIC`, and an OP record in `RMQ_SYS_TRANS_OP_HALF_TOPIC` ends them. A
//! verdict names its half message by offset, because clients reuse message ids. The first verdict wins, for as long as
//! the half message is on disk.

mod check_journal;
mod coordinator;
mod driver;
mod end;
pub mod engine;
mod follower;
mod half;
mod history;
mod loader;
mod moved_half;
mod op;
mod operator;
mod outcomes;
mod parked_actions;
mod parked_copy;
mod plan;
mod predecessors;
mod progress;
mod quarantine;
mod recovery;
mod renewal;
mod replay;
mod sender;
mod steady_time;
mod tick;
mod txn_properties;
mod types;
mod verdict_batch;
mod verdict_file;
mod verdicts;

pub use coordinator::{
    CheckpointError, Coordinator, CoordinatorOptions, CoordinatorStats, DelayedDeliveryPolicy, DueCheck,
    ImmediateDeliveryPolicy, OpenError, StoredHalf,
};
pub use end::{EndError, EndRequest, EndResponse, TopicCheck, VerdictEffect};
pub use engine::{CheckCount, CheckSettingsAndLimits, CheckTimingSettings, ParkedCopyState, TransactionCounters};
pub use half::{CheckRequest, HalfError, HalfTransactionFields, followers, make_half};
pub use moved_half::was_sent_before;
pub use operator::{HalfSummary, OperatorError, Page, ParkedHalf, PendingHalf, PendingQuery, TransactionDetails};
pub use outcomes::{COMMIT_SECONDS, TopicTransactionStats};
pub use parked_actions::{ParkedActionError, ResumeResult};
pub use parked_copy::ResumeError;
pub use progress::CheckConsumerOffsets;
pub use quarantine::QuarantinedHalf;
pub use sender::{ProducerIdentity, sender_name};
pub use types::{
    CheckSendResult, ClientId, HalfOffset, HalfOffsets, MessagePartNumber, NotLeader, OrderDigest, Outcome, ParkReason,
    RecordPosition, TransactionKey, TxnErrorKind, Verdict, VerdictRejection,
};
pub use verdicts::OutcomeTable;
