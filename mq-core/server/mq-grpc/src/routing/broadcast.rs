//! Broadcasts the calls that maintain a client's session, such as heartbeats, because each broker keeps a session of
//! its own. Clients repeat these calls at intervals, so a broker that misses one catches up.

use std::time::Duration;

use futures_util::future::join_all;
use mq_grpc_api::v2::{self, Code};
use tokio::time::Instant;

use super::{ClusterCall, RoutingError, UnaryRequest};
use crate::rejection::Rejection;

/// How long a call waits for brokers whose response the client does not need. Clients wait for 3 s.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the request to all reachable brokers, and returns the local broker's response.
pub(crate) async fn announce<Q: UnaryRequest>(mut cluster: ClusterCall, request: Q) -> Result<Q::Response, Rejection> {
    cluster.deadline = cluster.deadline.min(Instant::now() + ANNOUNCEMENT_TIMEOUT);
    Ok(call_all(&cluster, request).await.swap_remove(0)?)
}

/// Fails if a broker that has the topic rejects the change, or if no broker has accepted it.
pub(crate) async fn sync_lite_subscription(
    cluster: ClusterCall,
    request: v2::SyncLiteSubscriptionRequest,
) -> Result<v2::SyncLiteSubscriptionResponse, Rejection> {
    let outcomes = call_all(&cluster, request).await;
    let decisive = outcomes.into_iter().min_by_key(|outcome| match outcome {
        Err(RoutingError::Rejected(rejection)) if rejection.code != Code::TopicNotFound => 0,
        Ok(_) => 1,
        Err(_) => 2,
    });
    Ok(decisive.expect("this broker has an outcome")?)
}

/// Returns the outcome at each reachable broker, beginning with the local one.
async fn call_all<Q: UnaryRequest>(cluster: &ClusterCall, request: Q) -> Vec<Result<Q::Response, RoutingError>> {
    let mut calls = Vec::new();
    for name in cluster.reachable_brokers() {
        calls.push(cluster.call(name, request.clone()));
    }
    join_all(calls).await
}
