//! Routes ReceiveMessage. A push consumer has a receive open for each broker of its assignment. A simple consumer has
//! only one, which therefore waits at all brokers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use mq_broker::ReceiveRequest;
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::{self, Code, FilterType};
use mq_protocol::body::Subscription;
use tokio::time::{Instant, sleep};
use tonic::{Request, Status};

use super::{Client, ClusterCall, MAX_CALL_TIME, NOTIFY_KEY, RoutingError, set_flag};
use crate::calls::receive::{self, no_message};
use crate::delivery::ReceivedMessages;
use crate::rejection::Rejection;

/// Delays the empty response for an unreachable broker, because a push consumer repeats an empty receive at once.
const ABSENT_BROKER_DELAY: Duration = Duration::from_secs(1);
/// The pause after a broker has announced a message but the pop found none, for example because another consumer was
/// faster.
const EMPTY_POP_DELAY: Duration = Duration::from_millis(50);
/// How long a simple consumer's call to one broker may take beyond its long-polling time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// `assigned` is the broker name of the request's queue.
pub(crate) fn receive_message(
    cluster: ClusterCall,
    request: ReceiveRequest,
    assigned: &str,
) -> impl Future<Output = Result<ReceivedMessages, Rejection>> + Send + use<> {
    // A waiting receive keeps only a known name, because the client's text may be of any length.
    let name = if cluster.view.brokers.contains_key(assigned) { assigned } else { cluster.own_name() }.to_owned();
    async move {
        let receiving = async {
            if request.invisible_time.is_none() {
                Box::pin(receive_assigned(&cluster, &name, request)).await
            } else {
                Box::pin(receive_from_any(&cluster, request)).await
            }
        };
        // A master that steps down waits for its open calls.
        cluster.local.broker.revoked.run_until_cancelled(receiving).await.unwrap_or_else(|| Err(no_message()))
    }
}

async fn receive_assigned(
    cluster: &ClusterCall,
    name: &str,
    request: ReceiveRequest,
) -> Result<ReceivedMessages, Rejection> {
    // The client has to time out first, because only then it repeats the attempt id of a lost response.
    let deadline = Instant::now() + MAX_CALL_TIME;
    match pop(cluster, name, request, deadline).await {
        Err(RoutingError::Unreachable(_)) => {}
        outcome => return Ok(outcome?),
    }
    sleep(ABSENT_BROKER_DELAY).await;
    Err(no_message())
}

/// Waits at all reachable brokers, but pops at one at a time. The client gets the result of only one pop, so the
/// messages of a concurrent one would become invisible without being delivered.
async fn receive_from_any(cluster: &ClusterCall, request: ReceiveRequest) -> Result<ReceivedMessages, Rejection> {
    let until = Instant::now() + request.wait;
    let brokers = cluster.reachable_brokers();
    // Try a random broker first. The local one always responds fastest, so its backlog would starve the others.
    if let Ok(messages) = pop_now(cluster, brokers[fastrand::usize(..brokers.len())], &request).await {
        return Ok(messages);
    }
    let mut waiting = FuturesUnordered::new();
    for name in brokers {
        waiting.push(await_message(cluster, name, &request, Duration::ZERO, until));
    }
    let mut rejections = Vec::new();
    while let Some(notified) = waiting.next().await {
        let name = match notified {
            Ok(name) => name,
            Err(error) => {
                rejections.push(Rejection::from(error));
                continue;
            }
        };
        match pop_now(cluster, name, &request).await {
            Ok(messages) => return Ok(messages),
            Err(rejection) if rejection.code == Code::MessageNotFound && Instant::now() + EMPTY_POP_DELAY < until => {
                waiting.push(await_message(cluster, name, &request, EMPTY_POP_DELAY, until));
            }
            Err(rejection) => rejections.push(rejection),
        }
    }
    // If any broker simply had no message, the client gets an empty response and not another broker's error.
    let decisive = rejections.into_iter().min_by_key(|rejection| match rejection.code {
        Code::MessageNotFound => 0,
        Code::TopicNotFound => 2,
        _ => 1,
    });
    Err(decisive.expect("this broker has an outcome"))
}

async fn pop_now(cluster: &ClusterCall, name: &str, request: &ReceiveRequest) -> Result<ReceivedMessages, Rejection> {
    let request = ReceiveRequest { wait: Duration::ZERO, ..request.clone() };
    Ok(Box::pin(pop(cluster, name, request, cluster.deadline.min(Instant::now() + RESPONSE_TIMEOUT))).await?)
}

async fn pop(
    cluster: &ClusterCall,
    name: &str,
    request: ReceiveRequest,
    deadline: Instant,
) -> Result<ReceivedMessages, RoutingError> {
    if name == cluster.own_name() {
        let peer = Arc::downgrade(&cluster.peer);
        return receive::receive_message(&cluster.local, request, &peer).await.map_err(RoutingError::Rejected);
    }
    receive_at(cluster, name, cluster.request(to_proto(request)), deadline).await
}

/// Returns `name` once a pop there may find a message.
async fn await_message<'c>(
    cluster: &ClusterCall,
    name: &'c str,
    request: &ReceiveRequest,
    delay: Duration,
    until: Instant,
) -> Result<&'c str, RoutingError> {
    if !delay.is_zero() {
        sleep(delay).await;
    }
    let request = ReceiveRequest { wait: until.saturating_duration_since(Instant::now()), ..request.clone() };
    if name == cluster.own_name() {
        receive::await_message(&cluster.local, request).await.map_err(RoutingError::Rejected)?;
    } else {
        let deadline = cluster.deadline.min(Instant::now() + request.wait + RESPONSE_TIMEOUT);
        let mut request = cluster.request(to_proto(request));
        set_flag(request.metadata_mut().as_mut(), NOTIFY_KEY);
        receive_at(cluster, name, request, deadline).await?;
    }
    Ok(name)
}

async fn receive_at(
    cluster: &ClusterCall,
    name: &str,
    request: Request<v2::ReceiveMessageRequest>,
    deadline: Instant,
) -> Result<ReceivedMessages, RoutingError> {
    let client = cluster.connect(name, deadline).await?;
    let (status, messages) = cluster.await_response(name, deadline, Box::pin(read_stream(client, request))).await?;
    Rejection::check(status.as_ref()).map_err(RoutingError::Rejected)?;
    Ok(ReceivedMessages::Routed(messages.into_iter()))
}

async fn read_stream(
    mut client: Client,
    request: Request<v2::ReceiveMessageRequest>,
) -> Result<(Option<v2::Status>, Vec<v2::Message>), Status> {
    let mut stream = client.receive_message(request).await?.into_inner();
    let mut status = None;
    let mut messages = Vec::new();
    while let Some(response) = stream.message().await? {
        match response.content {
            Some(Content::Status(found)) => status = Some(found),
            Some(Content::Message(message)) => messages.push(message),
            Some(Content::DeliveryTimestamp(_)) | None => {}
        }
    }
    Ok((status, messages))
}

/// Rebuilds the gRPC request for another broker. The client's original is not kept, because it may be large.
fn to_proto(request: ReceiveRequest) -> v2::ReceiveMessageRequest {
    let resource = |name: &str| Some(v2::Resource { name: name.to_owned(), ..v2::Resource::default() });
    let filter_type = if request.filter_type == Subscription::SQL92 { FilterType::Sql } else { FilterType::Tag };
    v2::ReceiveMessageRequest {
        group: resource(&request.group),
        message_queue: Some(v2::MessageQueue { topic: resource(&request.topic), ..v2::MessageQueue::default() }),
        filter_expression: Some(v2::FilterExpression { r#type: filter_type.into(), expression: request.filter }),
        batch_size: i32::try_from(request.max_messages).unwrap_or(i32::MAX),
        invisible_duration: request.invisible_time.map(to_proto_duration),
        auto_renew: request.invisible_time.is_none(),
        long_polling_timeout: Some(to_proto_duration(request.wait)),
        attempt_id: request.attempt_id.as_deref().map(str::to_owned),
    }
}
