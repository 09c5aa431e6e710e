//! Asks producers for the outcome of their half messages.
//!
//! The coordinator decides when to ask. This module chooses the client, and reports whether a live connection accepted
//! the check.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::Action;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use txn_coordinator::{CheckSendResult, ClientId, DueCheck};

use crate::broker::{Broker, Requirement, Target};
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::clients::{CheckCandidate, CheckRecipients, CheckbackSender, CheckbackSenderPriority};
use crate::peers::connection::Connection;

/// How often the clock is read while a half message waits. It bounds the delay of a check after a jump of the clock.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a round that could do none of the due checks, for example because the disk cannot be read.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Pause between two rounds if more checks are due than fit into one. A million half messages are checked within half a
/// minute, and producers' sends are handled in between. A producer that becomes reachable ends any pause.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// The longer pause while clients have too many outstanding checks, because the waiting half messages are read again
/// each time.
const BUSY_CLIENTS_PAUSE: Duration = Duration::from_millis(30);

/// Number of first checks that only the sender gets, if it is connected. Then every other check goes to another member
/// of its group.
const SENDER_ONLY_CHECKS: u32 = 3;

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let producer_reachable = broker.peers.clients.reachable_notifier();
    while !stop.is_cancelled() {
        // The clock is read first, so that a client which has joined before a check was due does not get it twice.
        let is_due = time_until_due(&broker) == Some(Duration::ZERO);
        for group in broker.peers.clients.take_reachable_groups() {
            broker.transactions.producer_reachable(group);
        }
        let pause = if is_due { round(&broker).await } else { Duration::ZERO };
        let wait = time_until_due(&broker).map(|wait| if wait.is_zero() { pause } else { wait });
        tokio::select! {
            () = producer_reachable.notified() => {}
            () = broker.leader_state.half_message_added.notified(), if wait.is_none() => {}
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Returns when to look for due checks again. `None`: no half message is open.
fn time_until_due(broker: &Broker) -> Option<Duration> {
    broker.transactions.next_due().map(|due| due.since(broker.clock.now()).min(CLOCK_POLL_INTERVAL))
}

/// Runs one round and returns the pause after it. Half messages may have to be read from disk, so it runs on a blocking
/// thread.
async fn round(broker: &Arc<Broker>) -> Duration {
    mq_store::failpoint("check-due");
    let shared = broker.clone();
    let checks = mq_process::spawn_blocking(move || shared.transactions.tick(shared.clock.now())).await;
    match checks {
        Ok(checks) => {
            mq_store::failpoint("check-scanned");
            let results = checks.iter().map(|check| {
                let (result, by) = send_check(broker, check);
                (check.half, result, by)
            });
            let results: Vec<_> = results.collect();
            mq_store::failpoint("check-sent");
            let throttled = results.iter().any(|(_, result, _)| *result == CheckSendResult::Throttled);
            let delay = if throttled { BUSY_CLIENTS_PAUSE } else { ROUND_PAUSE };
            let delay = if results.is_empty() { RETRY_INTERVAL } else { delay };
            broker.replication.record_checks(&broker.transactions.check_results(results));
            delay
        }
        Err(error) => {
            warn!(%error, "a round of checkbacks failed");
            RETRY_INTERVAL
        }
    }
}

/// Sends a check to the half message's sender, or else to a client of its group, preferably one that declared the
/// topic or the database. Returns the asked client. If the sender did not know several times, others are asked too: it
/// may have lost its database. If no client of a gRPC sender's service is known, all producers get a copy.
fn send_check(broker: &Broker, check: &DueCheck) -> (CheckSendResult, Option<ClientId>) {
    let others_first = check.attempt > SENDER_ONLY_CHECKS && !check.attempt.is_multiple_of(2);
    let priority = if others_first { CheckbackSenderPriority::Last } else { CheckbackSenderPriority::First };
    let sender =
        CheckbackSender { name: check.prefer_client.as_deref(), identity: check.named_sender.as_ref(), priority };
    let is_permitted =
        |client: &Connection| broker.allows(client, Requirement::Topic(&[Action::Pub]), Target::Topic(&check.topic));
    let DueCheck { producer_group, topic, database, .. } = check;
    let CheckRecipients { candidates, copies } =
        broker.peers.clients.check_recipients(producer_group, topic, database, sender, is_permitted);
    let send = |to: &Connection| to.check(BrokerToClientRequest::CheckTransaction(check.request.clone()));
    let mut throttled = false;
    for CheckCandidate { client_id, connection, has_checker, .. } in candidates {
        match send(&connection) {
            Ok(true) => {
                for other in copies.iter().filter(|other| other.id() != connection.id()) {
                    // A client that is busy or gone misses only this copy.
                    let _ = send(other);
                }
                let result = if has_checker { CheckSendResult::Delivered } else { CheckSendResult::Unconfirmed };
                return (result, Some(format!("{client_id} ({})", connection.peer()).into()));
            }
            Ok(false) => throttled = true,
            Err(_) => {}
        }
    }
    if throttled {
        return (CheckSendResult::Throttled, None);
    }
    debug!(group = %check.producer_group, half = %check.half, "no connected client of the producer group may publish to the topic");
    (CheckSendResult::NoProducer, None)
}
