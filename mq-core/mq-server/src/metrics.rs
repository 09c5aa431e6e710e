//! The broker's HTTP port. It serves metrics for Prometheus (`GET /metrics`) and the API of `operators`. `GET /master`
//! succeeds on a master only, for load balancers and addresses that move.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mq_broker::Broker;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Concurrent scrapes. The limit is low because a scrape may read the log.
const MAX_SCRAPES: usize = 2;
/// Concurrent connections, each for one request. Further connections are closed.
const MAX_CONNECTIONS: usize = 16;
/// Limit of a request's head.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// How long a request's head may take to arrive.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request may take until its answer is written.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Back-off after an error of the listener, such as a full descriptor table.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Returns the broker of this process. `None`: a replica has closed its store for a moment.
pub(crate) type OpenBroker = Arc<dyn Fn() -> Option<Arc<Broker>> + Send + Sync>;

#[derive(Clone)]
struct ScrapeState {
    broker: Arc<Broker>,
    scrapes: Arc<Semaphore>,
}

/// Serves until `shutdown`, which also cuts off requests in progress.
pub(crate) async fn serve(broker: OpenBroker, listener: TcpListener, shutdown: CancellationToken) {
    let scrapes = Arc::new(Semaphore::new(MAX_SCRAPES));
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => return,
        };
        let (socket, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "a connection to the metrics port failed");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(place) = places.clone().try_acquire_owned() else {
            debug!(%peer, limit = MAX_CONNECTIONS, "too many connections to the metrics port; this one is closed");
            continue;
        };
        let router = routes(broker(), scrapes.clone()).layer(Extension(peer));
        let stop = shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = answer(socket, router) => {}
                () = stop.cancelled() => {}
            }
            drop(place);
        });
    }
}

fn routes(broker: Option<Arc<Broker>>, scrapes: Arc<Semaphore>) -> Router {
    let Some(broker) = broker else {
        return Router::new().fallback(async || (StatusCode::SERVICE_UNAVAILABLE, "the store is not open; try again"));
    };
    let role =
        if broker.leads() { (StatusCode::OK, "master") } else { (StatusCode::SERVICE_UNAVAILABLE, "not the master") };
    let operators = crate::operators::routes(Arc::clone(&broker));
    let own = Router::new().route("/metrics", get(scrape)).route("/master", get(async move || role));
    own.with_state(ScrapeState { broker, scrapes }).merge(operators)
}

async fn answer(socket: TcpStream, router: Router) {
    let connection = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(socket), TowerToHyperService::new(router));
    match timeout(REQUEST_TIMEOUT, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "a request to the metrics port failed"),
        Err(_) => debug!("a request to the metrics port took longer than {REQUEST_TIMEOUT:?}"),
    }
}

async fn scrape(State(ScrapeState { broker, scrapes }): State<ScrapeState>) -> Response {
    let Ok(permit) = scrapes.try_acquire_owned() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "too many concurrent scrapes; try again").into_response();
    };
    let text = tokio::task::spawn_blocking(move || {
        let text = broker.metrics();
        drop(permit);
        text
    });
    match text.await {
        Ok(text) => ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "the metrics could not be gathered; see the broker's log")
            .into_response(),
    }
}
