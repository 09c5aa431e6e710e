//! Responds to a broker's checkback, for a producer and for a relay.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use mq_client::{CheckResponse, ReceivedMessage, TransactionCheck, Verdict, property};
use tracing::Instrument;

use crate::failpoints::{reach, reach_soon};
use crate::id::{DATABASE_PROPERTY, TRANSACTION_ID_PROPERTY, TransactionId};
use crate::marker::MarkerStore;
use crate::metrics::TxnCounters;
use crate::tables::marker::MarkerGroupAndTopic;
use crate::trace;

/// The age from which a checkback rolls back a relay's half message without a marker. A batch that is fenced off is only
/// repeated, so a broker's first check may settle what a crashed relay has left.
const RELAY_DEADLINE: Duration = Duration::from_secs(5);

/// A checkback: how did this transaction end?
#[derive(Clone, Debug)]
pub struct CheckRequest {
    /// The id that [`PendingTransaction::receipt`](crate::PendingTransaction::receipt) returned when the transaction began.
    pub transaction_id: TransactionId,
    /// The half message as it was sent.
    pub message: ReceivedMessage,
    /// The number of earlier checks. After fifteen the broker stops asking and parks the message.
    pub checked_times: u32,
}

/// Responds to checkbacks.
pub trait Checker: Clone + Send + Sync + 'static {
    fn check(&self, group: &str, request: CheckRequest) -> impl Future<Output = CheckResponse> + Send;
}

impl Checker for MarkerStore {
    async fn check(&self, group: &str, request: CheckRequest) -> CheckResponse {
        let (id, ours) = (request.transaction_id, self.database_name());
        let theirs = request.message.property(DATABASE_PROPERTY).filter(|theirs| *theirs != ours);
        let owner = MarkerGroupAndTopic { group, topic: &request.message.topic };
        let is_from_relay = request.message.property(property::SDK_OUTBOX_TRANSACTION).is_some();
        let markers = self.with_deadline_at_most(if is_from_relay { RELAY_DEADLINE } else { Duration::MAX });
        let response = markers.shared_check(id, owner, theirs.is_none()).await;
        if response.verdict() == Verdict::Unknown
            && let Some(theirs) = theirs
        {
            tracing::error!(
                %id, group, theirs, ours,
                "checkback verdict is unknown: the transaction belongs to another database, or this database got a new name. \
                 Give all instances of a producer group the same databases, and another service a group of its own"
            );
            // "Unknown" would use up the checks. This way the message waits for an instance that has its database.
            return CheckResponse::Unavailable;
        }
        response
    }
}

/// Asks `checker` how the half message's transaction ended, and counts the response.
pub(crate) async fn respond<V: Checker>(
    checker: V,
    counters: Arc<TxnCounters>,
    half: TransactionCheck,
) -> CheckResponse {
    reach("check-received");
    let id = half.message.property(TRANSACTION_ID_PROPERTY).unwrap_or_default();
    let Ok(transaction_id) = id.parse() else {
        tracing::warn!(id, message_id = %half.half.message_id, "received a checkback for a message that this SDK did not send");
        counters.count_check(Verdict::Unknown);
        return Verdict::Unknown.into();
    };
    let span = trace::check_span(transaction_id, half.checked_times, &half.message);
    let group = half.half.group.clone();
    let request = CheckRequest { transaction_id, message: half.message, checked_times: half.checked_times };
    let response = checker.check(&group, request).instrument(span).await;
    let verdict = response.verdict();
    counters.count_check(verdict);
    if verdict != Verdict::Unknown {
        counters.clear_in_doubt(transaction_id);
    }
    reach("check-decided");
    reach_soon("check-responded");
    response
}

/// Runs the marker checks in the copies of a database, and returns a rollback only if all of them do. A copy keeps the
/// original's id until `mq outbox new-identity` runs, so a transaction with that id may have committed in the copy.
pub(crate) async fn confirm_rollback_in_copies(checks: Vec<BoxFuture<'_, CheckResponse>>) -> CheckResponse {
    for check in checks {
        let response = check.await;
        if response.verdict() != Verdict::Rollback {
            return response;
        }
    }
    Verdict::Rollback.into()
}
