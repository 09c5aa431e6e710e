//! Routes SendMessage. An ordered message goes only to the broker that owns its key. Any other message goes to the
//! first broker that accepts it. The next broker is tried only after a failure that has certainly stored nothing.

use std::collections::BTreeMap;

use md5::{Digest as _, Md5};
use mq_broker::ErrorKind;
use mq_grpc_api::v2::{self, Code, MessageType};
use mq_protocol::cluster::{BrokerState, KeyPlacement, MOVING};
use tokio::time::sleep;

use super::{ClusterCall, RETRY_INTERVAL, RoutingError};
use crate::calls::send::{common_topic, find_or_pin_placement};
use crate::message::queue_choice::{has_placement_key, placement_key};
use crate::rejection::{Rejection, ok_status};

/// The messages of a call that have the same owner.
#[derive(Default)]
struct BatchPart {
    /// The position of each message in the call.
    indexes: Vec<usize>,
    request: v2::SendMessageRequest,
}

/// Splits a batch by broker and sends the parts in turn. If one fails, the call fails, but earlier parts stay stored.
pub(crate) async fn send_message(
    mut cluster: ClusterCall,
    request: v2::SendMessageRequest,
) -> Result<v2::SendMessageResponse, Rejection> {
    let call = &cluster.local;
    let topic = common_topic(&request.messages)?;
    // Authorize here, so that a forbidden send is not tried at every broker.
    if let Err(error) = call.service().topic_for_producer(call.connection(), topic)
        && error.kind() != ErrorKind::TopicNotFound
    {
        return Err(error.into());
    }
    let mut placement = None;
    if has_placement_key(&request.messages) {
        match find_or_pin_placement(call, topic).await {
            // A draining broker creates no topic, so the send goes on without a placement. The broker that creates the
            // topic assigns the placement, and checks who owns each key.
            Err(rejection) if rejection.code == Code::TopicNotFound => {}
            found => placement = Some(found?),
        }
    }
    let mut entries = vec![v2::SendResultEntry::default(); request.messages.len()];
    let mut parts: BTreeMap<Option<String>, BatchPart> = BTreeMap::new();
    for (index, message) in request.messages.into_iter().enumerate() {
        let owner = pinned_broker(&message, placement.as_deref()).map(|name| cluster.view.resolve(name).to_owned());
        let part = parts.entry(owner).or_default();
        part.indexes.push(index);
        part.request.messages.push(message);
    }
    for (owner, part) in parts {
        let response = match owner {
            Some(owner) => send_ordered(&mut cluster, &owner, &part.request).await?,
            None => send_unordered(&cluster, &part.request).await?,
        };
        for (index, entry) in part.indexes.into_iter().zip(response.entries) {
            entries[index] = entry;
        }
    }
    Ok(v2::SendMessageResponse { status: Some(ok_status()), entries })
}

/// Returns the broker to which a message's group or lite topic is pinned.
fn pinned_broker<'m>(message: &'m v2::Message, placement: Option<&'m KeyPlacement>) -> Option<&'m str> {
    Some(placement?.queue_of(placement_key(message.system_properties.as_ref()?)?).0)
}

async fn send_ordered(
    cluster: &mut ClusterCall,
    name: &str,
    request: &v2::SendMessageRequest,
) -> Result<v2::SendMessageResponse, Rejection> {
    loop {
        let outcome = cluster.call_owner(cluster.member_or_own(cluster.view.resolve(name)), request).await;
        match outcome {
            Err(RoutingError::Rejected(rejection)) if is_moving(&rejection) && cluster.may_retry() => {}
            outcome => return Ok(outcome?),
        }
        sleep(RETRY_INTERVAL).await;
        cluster.view = cluster.local.broker.view();
    }
}

async fn send_unordered(
    cluster: &ClusterCall,
    request: &v2::SendMessageRequest,
) -> Result<v2::SendMessageResponse, Rejection> {
    let mut failure: Option<Rejection> = None;
    for name in candidates(cluster, request) {
        let rejection = match cluster.call(name, request.clone()).await {
            Err(error @ RoutingError::Unreachable(_)) => Rejection::from(error),
            Err(RoutingError::Rejected(rejection))
                if is_moving(&rejection) || matches!(rejection.code, Code::TopicNotFound | Code::Forbidden) =>
            {
                rejection
            }
            outcome => return Ok(outcome?),
        };
        // The topic is missing only if all brokers say so.
        if failure.as_ref().is_none_or(|first| first.code == Code::TopicNotFound) {
            failure = Some(rejection);
        }
    }
    Err(failure.expect("this broker is a candidate"))
}

/// Returns all brokers in the order in which to try them. A half message ranks them by a rendezvous hash of its id, so
/// that a retry reaches the broker that can deduplicate it, whichever address the client calls. Other messages prefer
/// the local broker.
fn candidates<'c>(cluster: &'c ClusterCall, request: &v2::SendMessageRequest) -> Vec<&'c str> {
    let mut properties = request.messages.iter().filter_map(|message| message.system_properties.as_ref());
    let half = properties.find(|system| system.message_type() == MessageType::Transaction);
    let mut brokers = cluster.brokers();
    brokers.sort_by_cached_key(|&name| {
        let state = cluster.view.brokers.get(name).map_or(BrokerState::Active, |record| record.state);
        let rank = match half {
            Some(half) => {
                u128::from_be_bytes(Md5::new().chain_update(name).chain_update(&half.message_id).finalize().into())
            }
            None if name == cluster.own_name() => 0,
            None => fastrand::u128(1..),
        };
        (!cluster.is_reachable(name), state, rank)
    });
    brokers
}

fn is_moving(rejection: &Rejection) -> bool {
    rejection.message.starts_with(MOVING)
}
