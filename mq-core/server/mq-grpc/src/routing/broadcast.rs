//! The calls that concern a client's session, which it has at every name. Clients repeat them at intervals, so a name
//! that misses one catches up.

use std::time::Duration;

use futures_util::future::join_all;
use mq_grpc_api::v2::{self, Code};
use tokio::time::Instant;

use super::{ClusterCall, RoutingError, UnaryRequest};
use crate::rejection::Rejection;

/// How long a call waits for names whose response the client does not need. Clients wait for 3 s.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the call at all names, and returns this broker's response.
pub(crate) async fn announce<Q: UnaryRequest>(mut cluster: ClusterCall, request: Q) -> Result<Q::Response, Rejection> {
    cluster.deadline = cluster.deadline.min(Instant::now() + ANNOUNCEMENT_TIMEOUT);
    Ok(call_all(&cluster, request).await.swap_remove(0)?)
}

/// Fails if a name that has the topic rejects the change, or if no name has accepted it.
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

/// Returns the outcome at each reachable name, beginning with this broker.
async fn call_all<Q: UnaryRequest>(cluster: &ClusterCall, request: Q) -> Vec<Result<Q::Response, RoutingError>> {
    let mut calls = Vec::new();
    for name in cluster.reachable_names() {
        calls.push(cluster.call(name, request.clone()));
    }
    join_all(calls).await
}
