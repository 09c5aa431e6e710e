//! Moves the keys of a draining name at a moment at which all their messages are decided and consumed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mq_net::RpcError;
use mq_protocol::body::{self, KvTable};
use mq_protocol::cluster::{NameRecord, NameState, ORDER_NAMESPACE};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::drain::with_successor;
use mq_protocol::header::{KvNamespace, PutKvConfig};
use mq_protocol::ids::QueueId;
use mq_protocol::topic;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::{commit, rejection, report};
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::peers::rpc;

/// A fence is only tried while verdicts and consumers are less than this behind.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Consumers commit the offset of an idle queue every 5 s, so a shorter fence would stop sends in vain.
const FENCE_TIMEOUT: Duration = Duration::from_secs(8);
/// A transaction without a verdict after this time probably waits at the fence itself.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(2);
/// It may only be slow, so every fourth fence gives verdicts all of its time.
const SLOW_VERDICT_PERIOD: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns true if a fence is likely to succeed.
pub(super) async fn are_consumers_current(broker: &Arc<Broker>, own: &NameRecord) -> Result<bool, BrokerError> {
    timeout(MAX_DELAY, wait_consumed(broker, own, MAX_DELAY)).await.unwrap_or(Ok(false))
}

/// Stops sends, and moves the keys once all messages are consumed. After a timeout it lifts the fence and returns false,
/// because a transaction that waits at the fence may hold a half message, or a lock that a consumer needs.
pub(super) async fn move_behind_fence(
    broker: &Arc<Broker>,
    own: &NameRecord,
    attempt: u32,
) -> Result<bool, BrokerError> {
    let verdict_timeout = if attempt.is_multiple_of(SLOW_VERDICT_PERIOD) { FENCE_TIMEOUT } else { VERDICT_TIMEOUT };
    let fence = &broker.leader_state.drain.fence;
    fence.close();
    let waiting = async {
        while fence.has_permits() {
            sleep(POLL_INTERVAL).await;
        }
        wait_consumed(broker, own, verdict_timeout).await
    };
    let mut outcome = timeout(FENCE_TIMEOUT, waiting).await.unwrap_or(Ok(false));
    if outcome == Ok(true) {
        let own = own.clone();
        outcome = broker.run_blocking(move |broker| save_move(broker, own)).await;
    }
    // A master that stops does not get here. Its fence stays closed, because the move may still be saved.
    broker.apply_drain_state();
    outcome
}

/// Waits until all that is stored now is decided and consumed. Returns false if the drain is cancelled, or if a
/// verdict is late.
async fn wait_consumed(broker: &Arc<Broker>, own: &NameRecord, verdict_timeout: Duration) -> Result<bool, BrokerError> {
    let half_end = broker.log.store.queue_end(topic::HALF, QueueId(0));
    // The progress also covers half messages that their sessions have not passed to the coordinator yet.
    let is_decided = move |broker: &Broker| {
        Ok(broker.transactions.progress().half >= half_end && broker.transactions.first_waiting_copy().is_none())
    };
    if !timeout(verdict_timeout, wait_until(broker, own, is_decided)).await.unwrap_or(Ok(false))? {
        return Ok(false);
    }
    let end = broker.run_blocking(commit).await?;
    wait_until(broker, own, move |broker| report::is_consumed_below(broker, end)).await
}

async fn wait_until(
    broker: &Arc<Broker>,
    own: &NameRecord,
    condition: impl Fn(&Broker) -> Result<bool, BrokerError> + Copy + Send + 'static,
) -> Result<bool, BrokerError> {
    while broker.metadata.cluster.own() == *own {
        if broker.run_blocking(condition).await? {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

fn save_move(broker: &Broker, own: NameRecord) -> Result<bool, BrokerError> {
    // If a crash lost these offsets, consumers would get old messages again after the successor's new ones.
    broker.save_offsets()?;
    commit(broker)?;
    let _transition = broker.leader_state.drain.transition.lock();
    if broker.metadata.cluster.own() != own {
        return Ok(false);
    }
    broker.metadata.cluster.set_own(NameState::Moved, own.successor)?;
    info!("the keys of this broker name have moved to its successor");
    Ok(true)
}

/// Puts the successor into the static queue lists of every name server.
pub(super) async fn move_static_orders(broker: &Arc<Broker>, successor: &str) -> Result<(), BrokerError> {
    let are_moved = &broker.leader_state.drain.are_orders_moved;
    if are_moved.load(Relaxed) {
        return Ok(());
    }
    // No client may learn of a move that a failover could undo.
    broker.run_blocking(commit).await?;
    let mut outcome = Ok(());
    for address in &broker.settings.config.name_servers {
        if let Err(error) = Box::pin(update_name_server(broker, address, successor)).await {
            outcome = Err(rejection(format!("the ordered topics of name server {address} are not updated: {error}")));
        }
    }
    are_moved.store(outcome.is_ok(), Relaxed);
    outcome
}

async fn update_name_server(broker: &Broker, address: &str, successor: &str) -> std::io::Result<()> {
    let config = &broker.settings.config;
    let mut client = rpc::connect(&config.security.connector(), address).await?;
    let header = KvNamespace { namespace: ORDER_NAMESPACE.into() };
    let found = match client.call(Command::request_with(request::GET_KVLIST_BY_NAMESPACE, &header)).await {
        Err(RpcError::Rejected { code: response::QUERY_NOT_FOUND, .. }) => return Ok(()),
        found => found?,
    };
    let lists: KvTable = body::from_json("table", &found.body).map_err(std::io::Error::other)?;
    for (topic, list) in lists.table {
        if let Some(list) = with_successor(&list, &config.broker_name, successor) {
            let header = PutKvConfig { namespace: ORDER_NAMESPACE.into(), key: topic.into(), value: list.into() };
            client.call(Command::request_with(request::PUT_KV_CONFIG, &header)).await?;
        }
        // Clients follow a static list whatever the permissions are. The last master may have changed it just now.
        *broker.leader_state.drain.routes_changed_at.lock() = Some(Instant::now());
    }
    Ok(())
}
