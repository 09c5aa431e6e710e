//! Transactions without the SDK's tables, for example a reservation in Redis. The service responds to the checkbacks
//! itself.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use mq_client::{CheckResponse, Message, Verdict};

use super::{TxnProducer, publication::PublishReceipt};
use crate::error::TxnError;
use crate::half::checkback::{CheckRequest, Checker};
use crate::half::{HalfDropAction, UncommittedMessageGuard, order};
use crate::id::TransactionId;
use crate::marker::CHECK_TIMEOUT;
use crate::trace;

/// The service's own function that responds to checkbacks.
///
/// Your function must keep these rules:
///
/// * Return `Commit` only for what has happened for good.
/// * Return `Rollback` only after making sure that it cannot happen any more. Mark the id as cancelled in the same
///   atomic step.
/// * Return `Unknown` while neither is sure. After fifteen such responses, the broker parks the message.
/// * Return [`CheckResponse::Unavailable`] when your store does not respond. The broker then keeps asking until the outage ends.
///
/// The function returns a [`Verdict`] or a [`CheckResponse`]. A call that takes longer than 30 seconds counts as `Unavailable`.
#[derive(Clone)]
pub struct CustomChecker {
    check: Arc<dyn Fn(CheckRequest) -> ResponseFuture + Send + Sync>,
    check_timeout: Duration,
}

type ResponseFuture = Pin<Box<dyn Future<Output = CheckResponse> + Send>>;

impl CustomChecker {
    pub(crate) fn new<C, A>(check: C) -> Self
    where
        C: Fn(CheckRequest) -> A + Send + Sync + 'static,
        A: Future<Output: Into<CheckResponse>> + Send + 'static,
    {
        let check = move |request| -> ResponseFuture {
            let response = check(request);
            Box::pin(async { response.await.into() })
        };
        Self { check: Arc::new(check), check_timeout: CHECK_TIMEOUT }
    }

    pub(crate) async fn call(&self, request: CheckRequest) -> CheckResponse {
        let id = request.transaction_id;
        tokio::time::timeout(self.check_timeout, (self.check)(request)).await.unwrap_or_else(|_| {
            tracing::warn!(%id, "the service's own check took longer than {} ms, so the broker will ask again", self.check_timeout.as_millis());
            CheckResponse::Unavailable
        })
    }
}

impl Checker for CustomChecker {
    async fn check(&self, _group: &str, request: CheckRequest) -> CheckResponse {
        self.call(request).await
    }
}

/// A half message that waits for its verdict. If it is dropped, a checkback asks for the verdict.
#[must_use = "dropped, it waits for a checkback"]
pub struct PendingTransaction {
    half: UncommittedMessageGuard,
}

impl TxnProducer<CustomChecker> {
    /// Stores the half message. Record what you do next under the id of [`PendingTransaction::receipt`], where your check
    /// will look for it.
    ///
    /// # Errors
    ///
    /// After an error, do not do the work.
    /// * [`TxnError::ShuttingDown`], [`TxnError::UnknownTopic`], [`TxnError::Reserved`], [`TxnError::Unsupported`]: the
    ///   producer does not take the message.
    /// * [`TxnError::OrderNeedsDatabase`]: the message is in commit order.
    /// * [`TxnError::HalfRejected`]: the message is invalid, or no broker stored it.
    /// * [`TxnError::HalfUnknown`]: a broker may have stored it. Then your check is asked about an id that you never
    ///   saw.
    pub async fn begin_with(&self, message: Message) -> Result<PendingTransaction, TxnError> {
        let sender = self.sender();
        let sent = async {
            self.shared().validate(&message)?;
            if order::is_ordered(&message) {
                return Err(TxnError::OrderNeedsDatabase);
            }
            let message = trace::with_context(message);
            let id = TransactionId::generate();
            Box::pin(sender.send_half_to(None, id, message, HalfDropAction::LeaveToCheckback, sender.running.token()))
                .await
        };
        Ok(PendingTransaction { half: sent.await.inspect_err(|_| sender.counters.rejected.add_one())? })
    }
}

impl PendingTransaction {
    /// Returns the id of the message, and the transaction id that a checkback will ask about.
    pub fn receipt(&self) -> PublishReceipt {
        PublishReceipt::of(&self.half)
    }

    /// Publishes the message, because its work has happened. Dropping this future does not stop it.
    pub async fn commit(self) {
        self.end(Verdict::Commit).await;
    }

    /// Cancels the message, because its work has not happened and cannot happen any more.
    pub async fn rollback(self) {
        self.end(Verdict::Rollback).await;
    }

    /// Leaves the verdict to the next checkback, because nobody knows yet whether the work happened.
    pub fn leave_to_checkback(self) {
        self.half.count_verdict(Verdict::Unknown);
    }

    async fn end(self, verdict: Verdict) {
        let Self { mut half } = self;
        half.count_verdict(verdict);
        let running = half.sender().running.clone();
        let ended = running.spawn(async move {
            crate::failpoints::reach("txn-between-commit-and-end");
            half.end(verdict).await;
            crate::failpoints::reach("txn-after-end");
        });
        // If the runtime cancels the task, a checkback asks for the verdict.
        let _ = ended.await;
    }
}

#[cfg(test)]
mod tests {
    use mq_client::ReceivedMessage;

    use super::*;

    fn request() -> CheckRequest {
        let message = ReceivedMessage::undelivered(Message::new("T", "x"));
        CheckRequest { transaction_id: TransactionId::generate(), message, checked_times: 0 }
    }

    #[tokio::test]
    async fn a_check_that_hangs_counts_as_an_outage() {
        let hanging = CustomChecker::new(|_| std::future::pending::<Verdict>());
        let hanging = CustomChecker { check_timeout: Duration::from_millis(5), ..hanging };
        assert_eq!(hanging.call(request()).await, CheckResponse::Unavailable);
        let committing = CustomChecker::new(|_| std::future::ready(Verdict::Commit));
        assert_eq!(committing.call(request()).await, Verdict::Commit.into());
    }
}
