//! Decides who serves an HTTP request: the health service, reflection, the local broker, or the group's master.
//! Every call but those of the health service is authenticated before its body is read.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::Full;
use mq_broker::RequestTarget;
use mq_grpc_api::metadata;
use mq_grpc_api::v2::messaging_service_server;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthService;
use tower_service::Service;

use crate::authentication::authenticate_call;
use crate::forwarding::{self, AUTHENTICATE_METHOD, ORIGIN_PATH, REPLICA_SERVICE};
use crate::local_broker::LocalBroker;
use crate::messaging::{self, MessagingHandler};
use crate::routing::ROUTED_KEY;
use crate::server::ServerState;
use crate::transport::{Peer, Responder, discard_request, read_single_message};

/// How long a request waits for the server's task to notice that the node has begun to serve.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn responder(server: Arc<ServerState>) -> Responder {
    let health = responder_of(HealthServer::new(HealthService::from_health_reporter(server.health.clone())));
    // Tools try one version of reflection or the other.
    let reflection = responder_of(descriptors().build_v1().expect("the descriptors are valid"));
    let alpha_reflection = responder_of(descriptors().build_v1alpha().expect("the descriptors are valid"));
    let confirmation: Responder = Box::new(|_, _| Box::pin(std::future::ready(Status::ok("").into_http())));
    let [reflection, alpha_reflection, confirmation] =
        [reflection, alpha_reflection, confirmation].map(|responder| authenticated(server.clone(), responder));
    Box::new(move |request, peer| match request.uri().path().split('/').nth(1) {
        Some(messaging_service_server::SERVICE_NAME) => {
            Box::pin(route_messaging(server.clone(), request, peer).map(with_broker_header))
        }
        Some(REPLICA_SERVICE) if messaging::method(request.uri()) == AUTHENTICATE_METHOD => confirmation(request, peer),
        Some(REPLICA_SERVICE) if request.uri().path() == ORIGIN_PATH => {
            Box::pin(forwarding::accept_origin(server.clone(), request, peer))
        }
        Some("grpc.health.v1.Health") => health(request, peer),
        Some("grpc.reflection.v1.ServerReflection") => reflection(request, peer),
        Some("grpc.reflection.v1alpha.ServerReflection") => alpha_reflection(request, peer),
        _ => {
            let served = messaging_service_server::SERVICE_NAME;
            let status = Status::unimplemented(format!("this port serves RocketMQ's {served}, health and reflection"));
            Box::pin(std::future::ready(status.into_http()))
        }
    })
}

/// The one place that decides whether a client's call is served here.
async fn route_messaging(server: Arc<ServerState>, mut request: Request<Body>, peer: Arc<Peer>) -> Response<Body> {
    let broker = local_broker(&server).await;
    // A replica that stops may end before the master responds, which would leave a routed call in doubt.
    let is_routed_at_stop = |headers: &HeaderMap| server.closing.is_cancelled() && headers.contains_key(ROUTED_KEY);
    if broker.is_none() && (!server.node.config().replication.in_group || is_routed_at_stop(request.headers())) {
        return Status::unavailable("this broker does not serve clients now: it starts or stops").into_http();
    }
    let is_telemetry = messaging::method(request.uri()) == "Telemetry";
    let principal = match authenticate_call(&server, broker.as_deref(), &peer, request.headers()).await {
        Ok(principal) => principal,
        Err(rejection) if is_telemetry => return rejection.into_grpc_status().into_http(),
        Err(rejection) => {
            Box::pin(discard_request(request.body_mut())).await;
            return rejection.into_response();
        }
    };
    // A telemetry stream stays on the replica that the client has dialled. Every other call has one request message.
    if is_telemetry {
        return MessagingHandler { server, broker, peer, principal }.serve(request).await;
    }
    if broker.is_none() {
        return Box::pin(forwarding::forward(server, request, peer)).await;
    }
    // tonic would decode a message, which may multiply its size, and keep it until the client ends the request.
    let _body = match read_single_message(request.body_mut()).await {
        Ok(message) => std::mem::replace(request.body_mut(), Body::new(Full::new(message))),
        Err(status) => return status.into_http(),
    };
    MessagingHandler { server, broker, peer, principal }.serve(request).await
}

fn with_broker_header(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(metadata::CHECKBACK_BROKER, HeaderValue::from_static("1"));
    response
}

/// Serves any user with `responder`.
fn authenticated(server: Arc<ServerState>, responder: Responder) -> Responder {
    let responder = Arc::new(responder);
    Box::new(move |request, peer| {
        let server = server.clone();
        let responder = responder.clone();
        Box::pin(async move {
            let broker = local_broker(&server).await;
            if let Err(rejection) = authenticate_call(&server, broker.as_deref(), &peer, request.headers()).await {
                return rejection.into_grpc_status().into_http();
            }
            responder(request, peer).await
        })
    })
}

async fn local_broker(server: &ServerState) -> Option<Arc<LocalBroker>> {
    let current = server.broker.borrow().clone();
    if current.is_some() || server.node.target() != RequestTarget::Local {
        return current;
    }
    timeout(PUBLICATION_TIMEOUT, server.next_broker()).await.ok().flatten()
}

fn descriptors() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(mq_grpc_api::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Generated services are always ready, so they are called without `poll_ready`.
fn responder_of<S>(service: S) -> Responder
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    Box::new(move |request, _| Box::pin(service.clone().call(request).map(|Ok(response)| response)))
}
