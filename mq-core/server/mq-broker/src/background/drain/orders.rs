//! Replaces drained brokers with their successors in the static orders. A static order is the list of queues that the
//! name servers keep for an ordered topic, such as `a:4;b:4`.
//!
//! Every broker does this before it registers. A name server that was down has no routes until then, so a drain need
//! not wait for it.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use mq_net::{RpcClient, RpcError};
use mq_protocol::body::{self, KvTable};
use mq_protocol::cluster::{BrokerState, ORDER_NAMESPACE};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::drain::with_successor;
use mq_protocol::header::{KvNamespace, PutKvConfig};
use tokio::time::{Instant, timeout};

use super::rejection;
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::peers::rpc;

/// A name server that takes this long counts as down.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if a name server rejects the update, or if none responds.
pub(super) async fn update_all(broker: &Broker) -> Result<(), BrokerError> {
    let addresses = &broker.settings.config.name_servers;
    let mut updates = Vec::new();
    for address in addresses {
        updates.push(timeout(UPDATE_TIMEOUT, update_at(broker, address)));
    }
    let outcomes = join_all(updates).await;
    let mut failures = 0;
    for (address, outcome) in addresses.iter().zip(outcomes) {
        if let Err(error) = outcome.unwrap_or(Err(RpcError::Timeout)) {
            failures += 1;
            if failures == addresses.len() || matches!(error, RpcError::Rejected { .. }) {
                return Err(not_updated(address, &error));
            }
        }
    }
    Ok(())
}

fn not_updated(address: &str, error: &RpcError) -> BrokerError {
    rejection(format!("the ordered topics of name server {address} are not updated: {error}"))
}

async fn update_at(broker: &Broker, address: &str) -> Result<(), RpcError> {
    let mut client = Box::pin(rpc::connect(&broker.settings.config.security.connector(), address)).await?;
    if update(broker, &mut client).await? {
        // Clients follow a static list whatever the permissions are. Another broker may have changed it just now.
        broker.leader_state.drain.status.lock().routes_changed_at = Some(Instant::now());
    }
    Ok(())
}

/// Updates one name server. Returns false if no broker has moved its keys, or if the name server has no static order.
pub(crate) async fn update(broker: &Broker, client: &mut RpcClient) -> Result<bool, RpcError> {
    let moves = committed_moves(broker);
    if moves.is_empty() {
        return Ok(false);
    }
    let header = KvNamespace { namespace: ORDER_NAMESPACE.into() };
    let found = match client.call(Command::request_with(request::GET_KVLIST_BY_NAMESPACE, &header)).await {
        Err(RpcError::Rejected { code: response::QUERY_NOT_FOUND, .. }) => return Ok(false),
        found => found?,
    };
    let lists: KvTable = body::from_json("table", &found.body).map_err(io::Error::other)?;
    let has_orders = !lists.table.is_empty();
    for (topic, former) in lists.table {
        let mut list = former.clone();
        for (name, owner) in &moves {
            list = with_successor(&list, name, owner).unwrap_or(list);
        }
        if list != former {
            let header = PutKvConfig { namespace: ORDER_NAMESPACE.into(), key: topic.into(), value: list.into() };
            client.call(Command::request_with(request::PUT_KV_CONFIG, &header)).await?;
        }
    }
    Ok(has_orders)
}

/// Returns each moved broker with the owner of its keys. No client may learn of a move that a failover could undo.
fn committed_moves(broker: &Broker) -> Vec<(String, String)> {
    let mut view = broker.metadata.cluster.view().as_ref().clone();
    // Other brokers publish only committed records, and a removal follows a committed move.
    if !broker.leader_state.drain.status.lock().phase.is_move_committed() {
        view.brokers
            .retain(|name, own| *name != broker.settings.config.broker_name || own.state == BrokerState::Removed);
    }
    let moved = view.brokers.values().filter(|record| record.state.has_moved());
    moved.map(|record| (record.name.clone(), view.resolve(&record.name).to_owned())).collect()
}
