//! Handles checkbacks: a broker asks how a half message ends, and the group's checker responds on the same connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_protocol::body::{CheckerRole, MessageQueue};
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
/// The limit for a dedicated checker, which gets a check for every message. It is twice what one broker sends at once.
/// Further checks get [`CheckResponse::StillOpen`].
const MAX_CHECKS_OF_DEDICATED_CHECKER: usize = 4096;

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

/// Knows how the transactions of a producer group ended.
///
/// Any client of the group may be asked, also about half messages that another process sent.
pub trait TransactionChecker: Send + Sync + 'static {
    /// Finds out how the transaction of a half message ended. Up to 256 checks run at the same time, and 4,096 in a
    /// dedicated checker.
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

/// A group's checker, its role, and the permits for its checks.
pub(crate) struct CheckDispatcher {
    checker: CheckFn,
    pub(crate) role: CheckerRole,
    permits: Arc<Semaphore>,
    /// The checker's last response was [`CheckResponse::Unavailable`].
    in_outage: AtomicBool,
}

impl CheckDispatcher {
    pub(super) fn new(checker: CheckFn, role: CheckerRole) -> Self {
        let limit = if role == CheckerRole::Dedicated { MAX_CHECKS_OF_DEDICATED_CHECKER } else { MAX_CHECKS };
        Self { checker, role, permits: Arc::new(Semaphore::new(limit)), in_outage: AtomicBool::new(false) }
    }

    /// Returns the response to a check beyond the limit. `None`: the check is dropped.
    fn response_without_permit(&self) -> Option<CheckResponse> {
        if self.in_outage.load(Ordering::Relaxed) {
            return Some(CheckResponse::Unavailable);
        }
        // A dropped check would stay among the broker's unanswered ones, and delay the checks of later messages.
        (self.role == CheckerRole::Dedicated).then_some(CheckResponse::StillOpen)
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
    let without_permit = checks.response_without_permit();
    if permit.is_none() && without_permit.is_none() {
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
            None => without_permit.unwrap_or(CheckResponse::Unavailable),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dedicated_checker_responds_to_checks_beyond_its_limit() {
        let response = |role| {
            let checker = box_checker(|_: TransactionCheck| std::future::ready(Verdict::Commit));
            CheckDispatcher::new(checker, role).response_without_permit()
        };
        assert_eq!(response(CheckerRole::ReadsMarkers), None);
        assert_eq!(response(CheckerRole::Dedicated), Some(CheckResponse::StillOpen));
    }
}
