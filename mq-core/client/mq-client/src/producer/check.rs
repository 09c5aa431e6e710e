//! Handles checkbacks: a broker asks how a half message ends, and the group's checker responds on the same connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_protocol::body::MessageQueue;
use mq_protocol::command::Command;
use mq_protocol::header::{CheckTransactionState, EndTransaction};
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use tokio::sync::Semaphore;

use super::traces::trace_end;
use super::transaction::end_command;
use super::{HalfReceipt, Verdict};
use crate::client::ClientInner;
use crate::message::ReceivedMessage;
use crate::remoting::Connection;

/// Number of checks that one producer handles at the same time. Further ones are dropped, and the broker asks again.
/// During an outage they get [`CheckResponse::Unavailable`] instead, because the broker counts a dropped check.
const MAX_CHECKS: usize = 256;

/// A half message whose verdict the broker wants to know.
#[derive(Clone, Debug)]
pub struct TransactionCheck {
    /// The ids and the position of the half message.
    pub half: HalfReceipt,
    /// The half message as it was sent.
    pub message: ReceivedMessage,
    /// The number of earlier checks.
    pub checked_times: u32,
}

/// A checker's response to a checkback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckResponse {
    /// The verdict that the broker gets.
    Verdict(Verdict),
    /// The store that knows the verdict is unavailable. The broker gets [`Verdict::Unknown`]. A Checkback broker also
    /// restarts its count of checks, so that an outage does not park the half message.
    Unavailable,
    /// The transaction is still open. The broker treats this like [`CheckResponse::Unavailable`], so that a long transaction
    /// does not use up its checks.
    StillOpen,
}

impl CheckResponse {
    /// Returns the verdict that the broker gets.
    #[must_use]
    pub fn verdict(self) -> Verdict {
        match self {
            Self::Verdict(verdict) => verdict,
            Self::Unavailable | Self::StillOpen => Verdict::Unknown,
        }
    }
}

impl From<Verdict> for CheckResponse {
    fn from(verdict: Verdict) -> Self {
        Self::Verdict(verdict)
    }
}

/// Reports how the transactions of a producer group ended.
///
/// Any client of the group may be asked, also about half messages that another process sent.
pub trait TransactionChecker: Send + Sync + 'static {
    /// Finds out how the transaction of a half message ended. Up to 256 checks run at the same time.
    fn check(&self, half: TransactionCheck) -> impl Future<Output = CheckResponse> + Send;
}

impl<F, Fut> TransactionChecker for F
where
    F: Fn(TransactionCheck) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Into<CheckResponse>> + Send,
{
    fn check(&self, half: TransactionCheck) -> impl Future<Output = CheckResponse> + Send {
        let response = self(half);
        async move { response.await.into() }
    }
}

type CheckFuture = Pin<Box<dyn Future<Output = CheckResponse> + Send>>;

/// A [`TransactionChecker`] without its type.
pub(super) type CheckFn = Box<dyn Fn(TransactionCheck) -> CheckFuture + Send + Sync>;

pub(super) fn box_checker(checker: impl TransactionChecker) -> CheckFn {
    let checker = Arc::new(checker);
    Box::new(move |half: TransactionCheck| -> CheckFuture {
        let checker = checker.clone();
        Box::pin(async move { checker.check(half).await })
    })
}

/// A group's checker, and the permits for its checks.
pub(crate) struct CheckDispatcher {
    checker: CheckFn,
    permits: Arc<Semaphore>,
    /// The checker's last response was [`CheckResponse::Unavailable`].
    in_outage: AtomicBool,
}

impl CheckDispatcher {
    pub(super) fn new(checker: CheckFn) -> Self {
        Self { checker, permits: Arc::new(Semaphore::new(MAX_CHECKS)), in_outage: AtomicBool::new(false) }
    }
}

/// Called on the connection's reader: finds the checker and leaves the rest to a task.
pub(crate) fn on_check(client: &Arc<ClientInner>, connection: &Connection, command: &Command) {
    let half = match read(command) {
        Ok(half) => half,
        Err(reason) => {
            tracing::warn!(address = %connection.address(), reason, "a checkback cannot be read");
            return;
        }
    };
    let group = half.half.group.clone();
    let Some(checks) = client.checks(&group) else {
        tracing::warn!(%group, "a broker sent a checkback for a group that has no checker in this client");
        return;
    };
    let permit = checks.permits.clone().try_acquire_owned().ok();
    if permit.is_none() && !checks.in_outage.load(Ordering::Relaxed) {
        tracing::warn!(%group, "too many checkbacks came at once; the broker will check again");
        return;
    }
    let timeout = client.options.request_timeout;
    let client = client.clone();
    let connection = connection.clone();
    mq_process::spawn(async move {
        let receipt = half.half.clone();
        let properties = half.message.properties.clone();
        let response = match permit {
            Some(_permit) => {
                let response = (checks.checker)(half).await;
                checks.in_outage.store(response == CheckResponse::Unavailable, Ordering::Relaxed);
                response
            }
            None => CheckResponse::Unavailable,
        };
        let verdict = response.verdict();
        let mut command = end_command(&receipt, verdict, true);
        if matches!(response, CheckResponse::Unavailable | CheckResponse::StillOpen) {
            command.ext.push(EndTransaction::STORE_UNAVAILABLE, "true");
        }
        // The verdict "unknown" gets no response from Apache's brokers.
        let sent = match verdict {
            Verdict::Unknown => connection.oneway(command).await.map_err(Into::into),
            _ => connection.call(command, timeout).await.map(drop),
        };
        match sent {
            Ok(()) => {
                tracing::debug!(message_id = %receipt.message_id, %verdict, "checkback response sent");
                if let Some(tracer) = client.tracer(&receipt.group) {
                    trace_end(&tracer, &client, &receipt, Some(&properties), verdict);
                }
            }
            Err(error) => {
                tracing::warn!(message_id = %receipt.message_id, %verdict, %error, "the broker did not accept the response to a checkback");
            }
        }
    });
}

fn read(command: &Command) -> Result<TransactionCheck, String> {
    let header: CheckTransactionState = command.header().map_err(|error| error.to_string())?;
    let stored = StoredMessage::decode(&command.body).map_err(|error| error.to_string())?;
    let broker_name = header.bname.unwrap_or_default();
    let queue = MessageQueue {
        topic: stored.message.topic.to_string(),
        broker_name: broker_name.to_string(),
        queue_id: stored.message.queue_id.0,
    };
    let message = ReceivedMessage::new(stored, &Arc::new(queue));
    let group = message.properties.get(name::PRODUCER_GROUP).cloned().ok_or("no producer group")?;
    let message_id = header.msg_id.unwrap_or_else(|| message.message_id.clone());
    let checked_times = message.property(name::TRANSACTION_CHECK_TIMES).and_then(|times| times.parse().ok());
    let half = HalfReceipt {
        group,
        topic: message.topic.clone(),
        transaction_id: header.transaction_id.unwrap_or_else(|| message_id.clone()),
        message_id,
        broker_name,
        half_offset: header.tran_state_table_offset,
        log_offset: header.commit_log_offset,
    };
    Ok(TransactionCheck { half, message, checked_times: checked_times.unwrap_or(0) })
}
