//! The broker's HTTP port. It serves metrics for Prometheus (`GET /metrics`). `GET /master` succeeds on a master only, for
//! load balancers and floating addresses, and needs no credentials.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mq_auth::AuthenticationMode;
use mq_broker::{Broker, ErrorKind, NodeHandle};
use mq_http::{HttpServer, names_this_machine};
use mq_net::Listener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Concurrent scrapes. The limit is low because a scrape may read the log.
const MAX_SCRAPES: usize = 2;
/// Concurrent connections, each for one request. Further connections are closed.
pub(crate) const MAX_CONNECTIONS: usize = 16;

#[derive(Clone)]
struct MetricsEndpointState {
    broker: Arc<Broker>,
    scrapes: Arc<Semaphore>,
    /// True if peers other than loopback have to authenticate.
    is_protected: bool,
}

/// Serves until `shutdown`, which also cuts off requests in progress.
pub(crate) async fn serve(node: NodeHandle, listener: Listener, shutdown: CancellationToken) {
    let scrapes = Arc::new(Semaphore::new(MAX_SCRAPES));
    let security = &node.config().security;
    let is_protected = security.authentication == AuthenticationMode::Enforcing;
    let server = HttpServer::single_request("metrics", MAX_CONNECTIONS).tls(security.tls.clone());
    server.serve(listener, move || routes(node.broker(), scrapes.clone(), is_protected), shutdown).await;
}

/// `broker` is `None` while a replica has closed its store for a moment.
fn routes(broker: Option<Arc<Broker>>, scrapes: Arc<Semaphore>, is_protected: bool) -> Router {
    let Some(broker) = broker else {
        return Router::new().fallback(async || (StatusCode::SERVICE_UNAVAILABLE, "the store is not open; try again"));
    };
    let routes = Router::new().route("/metrics", get(scrape)).route("/master", get(master));
    routes.with_state(MetricsEndpointState { broker, scrapes, is_protected })
}

async fn master(State(state): State<MetricsEndpointState>) -> (StatusCode, &'static str) {
    if state.broker.confirm_leadership().await {
        (StatusCode::OK, "master")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not the master")
    }
}

/// Returns the name and the password of HTTP Basic.
fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, encoded) = value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Basic"))?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

/// Returns the response to a request that is not from a user with Get on the cluster.
fn rejection(broker: &Broker, headers: &HeaderMap, peer: SocketAddr) -> Option<Response> {
    let challenge = |text: String| {
        (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Basic realm=\"metrics\"")], text).into_response()
    };
    let Some((name, password)) = basic_credentials(headers) else {
        return Some(challenge("send the name and the secret key of a user with HTTP Basic".into()));
    };
    let error = broker.authenticate_basic(&name, &password, peer).err()?;
    Some(match error.kind() {
        ErrorKind::Unauthenticated => challenge(error.to_string()),
        ErrorKind::QuotaExceeded => (StatusCode::TOO_MANY_REQUESTS, error.to_string()).into_response(),
        _ => (StatusCode::FORBIDDEN, error.to_string()).into_response(),
    })
}

async fn scrape(
    State(state): State<MetricsEndpointState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    let MetricsEndpointState { broker, scrapes, is_protected } = state;
    let is_local = peer.ip().to_canonical().is_loopback() && names_this_machine(&headers);
    if is_protected
        && !is_local
        && let Some(response) = rejection(&broker, &headers, peer)
    {
        return response;
    }
    let Ok(permit) = scrapes.try_acquire_owned() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "too many concurrent scrapes; try again").into_response();
    };
    let text = mq_process::spawn_blocking(move || {
        let text = broker.metrics();
        drop(permit);
        text
    });
    match text.await {
        Ok(text) => ([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], text).into_response(),
        Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "the metrics could not be gathered; see the broker's log")
            .into_response(),
    }
}
