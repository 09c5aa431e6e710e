//! Forwards a call that has one request, which is every call but Telemetry. The request is kept for the next master,
//! and the client gets a response only when it is complete.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use mq_broker::{BrokerError, Operation};
use mq_grpc_api::{Channel, ChannelError, metadata};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower_service::Service;

use super::{Destination, MAX_ATTEMPTS, MasterConnection, RETRY_INTERVAL, next_destination, until_replaced};
use crate::authentication::{Signature, authenticate};
use crate::call;
use crate::local_broker::LocalBroker;
use crate::messaging::{self, MessagingHandler};
use crate::rejection::{Rejection, grpc_response};
use crate::server::ServerState;
use crate::transport::{Peer, read_single_message};

/// `grpc-timeout` has eight digits at most.
const MAX_TIMEOUT_MILLIS: u128 = 99_999_999;

/// Returns the master's response, or the local broker's if this replica takes over meanwhile.
pub(crate) async fn forward(server: Arc<ServerState>, request: Request<Body>, peer: Arc<Peer>) -> Response<Body> {
    let (head, mut body) = request.into_parts();
    let deadline = call::deadline(&MetadataMap::from_headers(head.headers.clone()));
    let operation = operation(messaging::method(&head.uri));
    let message = match read_single_message(&mut body).await {
        Ok(message) => message,
        Err(status) => return status.into_http(),
    };
    let is_retryable = operation.is_some_and(Operation::is_retryable);
    let call = ForwardedCall { server, peer, head, message, deadline, is_retryable };
    let response = Box::pin(async move {
        // The message counts toward the transport's limit for as long as its body lives.
        let _body = body;
        call.run().await
    });
    // The transport limits what a client leaves unread by not polling bodies, which must also hold receives back.
    if operation == Some(Operation::Pop) { deferred(response) } else { response.await }
}

/// Returns the row of the broker's table that says whether the call may be repeated.
fn operation(method: &str) -> Option<Operation> {
    Some(match method {
        "QueryRoute" => Operation::QueryRoute,
        "QueryAssignment" => Operation::QueryAssignment,
        "Heartbeat" => Operation::Heartbeat,
        "NotifyClientTermination" => Operation::Unregister,
        "SendMessage" => Operation::Send,
        "RecallMessage" => Operation::Recall,
        "EndTransaction" => Operation::EndTransaction,
        "ReceiveMessage" => Operation::Pop,
        "AckMessage" => Operation::Ack,
        "ChangeInvisibleDuration" => Operation::ChangeInvisibleTime,
        "ForwardMessageToDeadLetterQueue" => Operation::SendBack,
        "SyncLiteSubscription" => Operation::SubscribeLite,
        _ => return None,
    })
}

struct ForwardedCall {
    server: Arc<ServerState>,
    peer: Arc<Peer>,
    head: Parts,
    /// The encoded request with its prefix.
    message: Bytes,
    deadline: Option<Instant>,
    is_retryable: bool,
}

/// Why an attempt has no response.
enum Failure {
    /// The connection had closed before the request.
    Unsent,
    /// The request may have taken effect.
    InDoubt,
}

impl ForwardedCall {
    async fn run(self) -> Response<Body> {
        for _ in 0..MAX_ATTEMPTS {
            let destination = timeout(self.master_timeout(), next_destination(&self.server, &self.peer)).await;
            let master = match destination {
                Ok(Destination::Master(master)) => master,
                Ok(Destination::Local(broker)) => return self.serve_locally(broker).await,
                Err(_) => break,
            };
            match self.attempt(master).await {
                Ok(response) => return response,
                Err(Failure::InDoubt) if !self.is_retryable => {
                    return Rejection::from(BrokerError::master_changed()).into_response();
                }
                Err(Failure::InDoubt | Failure::Unsent) => sleep(RETRY_INTERVAL).await,
            }
        }
        Rejection::from(BrokerError::no_master(self.master_timeout())).into_response()
    }

    async fn serve_locally(self, broker: Arc<LocalBroker>) -> Response<Body> {
        let principal = match authenticate(&broker.service, &self.peer, &Signature::from_headers(&self.head.headers)) {
            Ok(principal) => principal,
            Err(rejection) => return rejection.into_response(),
        };
        let request = self.request();
        MessagingHandler { server: self.server, broker: Some(broker), peer: self.peer, principal }.serve(request).await
    }

    /// A master that has been replaced may be frozen. It gets time to respond only if the call cannot be repeated.
    async fn attempt(&self, master: MasterConnection) -> Result<Response<Body>, Failure> {
        let MasterConnection { target, channel } = master;
        let grace_ends = Instant::now() + self.master_timeout();
        let abandoned = async {
            until_replaced(&self.server, &self.peer, &target).await;
            if !self.is_retryable {
                sleep_until(grace_ends).await;
            }
        };
        tokio::select! {
            biased;
            outcome = exchange(channel, self.request()) => outcome,
            () = abandoned => Err(Failure::InDoubt),
        }
    }

    /// Returns the client's request with the time that is left, from which a receive takes the length of its poll.
    fn request(&self) -> Request<Body> {
        let mut request = Request::from_parts(self.head.clone(), Body::new(Full::new(self.message.clone())));
        if let Some(deadline) = self.deadline {
            let left = deadline.saturating_duration_since(Instant::now()).as_millis().min(MAX_TIMEOUT_MILLIS);
            let value = HeaderValue::try_from(format!("{left}m")).expect("digits and a letter make a header");
            request.headers_mut().insert(metadata::TIMEOUT, value);
        }
        request
    }

    fn master_timeout(&self) -> Duration {
        self.server.node.config().replication.slave_timeout
    }
}

/// Makes the call, and reads its whole response.
async fn exchange(mut channel: Channel, request: Request<Body>) -> Result<Response<Body>, Failure> {
    let classify = |error: ChannelError| if error.is_unprocessed() { Failure::Unsent } else { Failure::InDoubt };
    let (head, body) = channel.call(request).await.map_err(classify)?.into_parts();
    // A call that fails at once has its status in the headers.
    if head.headers.contains_key(Status::GRPC_STATUS) {
        return Ok(Response::from_parts(head, Body::empty()));
    }
    let body = body.collect().await.ok().filter(|body| body.trailers().is_some()).ok_or(Failure::InDoubt)?;
    Ok(Response::from_parts(head, Body::new(body)))
}

/// Returns a response that begins at once, and whose body waits for `response`.
fn deferred(response: impl Future<Output = Response<Body>> + Send + 'static) -> Response<Body> {
    let frames = stream::once(response).flat_map(|response| {
        let (head, body) = response.into_parts();
        let early_status = head.headers.contains_key(Status::GRPC_STATUS).then(|| Ok(Frame::trailers(head.headers)));
        BodyStream::new(body).chain(stream::iter(early_status))
    });
    grpc_response(Body::new(StreamBody::new(frames)))
}
