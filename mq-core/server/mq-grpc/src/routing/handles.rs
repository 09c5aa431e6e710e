//! The calls whose owner is named in a receipt handle, a recall handle or a transaction id.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use mq_broker::limits::MAX_RECEIPTS;
use mq_grpc_api::v2::{self, Code};
use mq_protocol::cluster::{BrokerRecord, BrokerState, ClusterView};
use mq_protocol::pop::ReceiptHandle;
use mq_protocol::recall::RecallHandle;

use super::{ClusterCall, RoutingError};
use crate::calls::settle::common_status;
use crate::message::transaction_id::TransactionId;
use crate::messaging::StatusResponse;
use crate::rejection::Rejection;

pub(crate) async fn ack_message(
    cluster: ClusterCall,
    request: v2::AckMessageRequest,
) -> Result<v2::AckMessageResponse, Rejection> {
    if !(1..=MAX_RECEIPTS).contains(&request.entries.len()) {
        return Ok(cluster.call(cluster.own_name(), request).await?);
    }
    let mut parts: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, entry) in request.entries.iter().enumerate() {
        parts.entry(receipt_owner(&cluster, &entry.receipt_handle)).or_default().push(index);
    }
    let mut calls = Vec::new();
    for (name, indexes) in &parts {
        let entries = indexes.iter().map(|index| request.entries[*index].clone()).collect();
        let part = v2::AckMessageRequest { group: request.group.clone(), topic: request.topic.clone(), entries };
        let cluster = &cluster;
        calls.push(async move { cluster.exchange_with_owner(name, &part).await });
    }
    let outcomes = join_all(calls).await;
    let mut entries = Vec::new();
    for v2::AckMessageEntry { message_id, receipt_handle, .. } in request.entries {
        entries.push(v2::AckMessageResultEntry { message_id, receipt_handle, status: None });
    }
    for (indexes, outcome) in parts.values().zip(outcomes) {
        let response = outcome.unwrap_or_else(|error| v2::AckMessageResponse::rejected(error.into()));
        for (nth, index) in indexes.iter().enumerate() {
            // A part that is rejected as a whole has no entries.
            let status = response.entries.get(nth).map_or(&response.status, |entry| &entry.status);
            entries[*index].status.clone_from(status);
        }
    }
    Ok(v2::AckMessageResponse { status: Some(common_status(&entries)), entries })
}

pub(crate) async fn change_invisible_duration(
    cluster: ClusterCall,
    request: v2::ChangeInvisibleDurationRequest,
) -> Result<v2::ChangeInvisibleDurationResponse, Rejection> {
    Ok(cluster.call_owner(receipt_owner(&cluster, &request.receipt_handle), &request).await?)
}

pub(crate) async fn forward_message_to_dead_letter_queue(
    cluster: ClusterCall,
    request: v2::ForwardMessageToDeadLetterQueueRequest,
) -> Result<v2::ForwardMessageToDeadLetterQueueResponse, Rejection> {
    Ok(cluster.call_owner(receipt_owner(&cluster, &request.receipt_handle), &request).await?)
}

pub(crate) async fn recall_message(
    cluster: ClusterCall,
    request: v2::RecallMessageRequest,
) -> Result<v2::RecallMessageResponse, Rejection> {
    let owner = match RecallHandle::decode(&request.recall_handle) {
        Ok(handle) => cluster.member_or_own(timer_owner(&cluster.view, &handle.broker_name)),
        Err(_) => cluster.own_name(),
    };
    Ok(cluster.call_owner(owner, &request).await?)
}

/// Routes a verdict to the broker in its transaction id. If the client sends a plain message id instead, the brokers
/// are tried in turn, and the id is invalid only if none of them knows it.
pub(crate) async fn end_transaction(
    cluster: ClusterCall,
    request: v2::EndTransactionRequest,
) -> Result<v2::EndTransactionResponse, Rejection> {
    let brokers = match TransactionId::parse(&request.transaction_id, &request.message_id) {
        Some(TransactionId { location: Some(half), .. }) => {
            return Ok(cluster.call_owner(cluster.member_or_own(half.broker_name), &request).await?);
        }
        Some(_) => cluster.brokers(),
        None => vec![cluster.own_name()],
    };
    let mut failure = None;
    for name in brokers {
        match cluster.call(name, request.clone()).await {
            Ok(response) => return Ok(response),
            Err(RoutingError::Rejected(rejection)) if rejection.code != Code::InvalidTransactionId => {
                return Err(rejection);
            }
            Err(RoutingError::Rejected(unknown)) => failure = failure.or(Some(unknown)),
            Err(error) => failure = Some(Rejection::from(error)),
        }
    }
    Err(failure.expect("at least one broker was asked"))
}

fn receipt_owner<'c>(cluster: &'c ClusterCall, handle: &str) -> &'c str {
    match handle.parse::<ReceiptHandle>() {
        Ok(handle) => cluster.member_or_own(&handle.broker_name),
        Err(_) => cluster.own_name(),
    }
}

/// Returns the broker that serves the recall of a delayed message that was sent to `name`. The successor takes over
/// only once `name` is removed: during a drain, only `name` knows which of its timers have moved.
fn timer_owner<'v>(view: &'v ClusterView, name: &'v str) -> &'v str {
    let mut owner = name;
    // The bound ends a cycle, which only wrong records can form.
    for _ in 0..view.brokers.len() {
        match view.brokers.get(owner) {
            Some(BrokerRecord { state: BrokerState::Removed, successor: Some(successor), .. }) => owner = successor,
            _ => break,
        }
    }
    owner
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recall_follows_only_the_successors_of_removed_brokers() {
        let mut view = ClusterView::default();
        for (name, state, successor) in
            [("a", BrokerState::Removed, "b"), ("b", BrokerState::Removed, "c"), ("c", BrokerState::Moved, "d")]
        {
            view.merge([BrokerRecord { state, successor: Some(successor.into()), ..BrokerRecord::active(name) }]);
        }
        assert_eq!(["a", "b", "c", "d"].map(|name| timer_owner(&view, name)), ["c", "c", "c", "d"]);
    }
}
