//! The checker's probes and metrics. Strangers may read them, so only the log has the database's errors.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use mq_http::HttpServer;
use mq_net::{Listener, Readiness};
use prometheus::{Registry, TextEncoder};
use tokio_util::sync::CancellationToken;
use txn_sdk::{Database, TxnChecker};

/// A quarter of them may come from one address.
const MAX_CONNECTIONS: usize = 32;

/// Empty until the checker has started.
type CheckerSlot<D> = Arc<OnceLock<TxnChecker<D>>>;

pub(crate) async fn serve<D: Database>(
    listener: Listener,
    checker: CheckerSlot<D>,
    registry: Registry,
    shutdown: CancellationToken,
) {
    let router: Router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready::<D>).with_state(checker))
        .route("/metrics", get(metrics).with_state(registry));
    HttpServer::single_request("checker", MAX_CONNECTIONS).serve(listener, move || router.clone(), shutdown).await;
}

async fn live() -> &'static str {
    "the checker is alive\n"
}

async fn ready<D: Database>(State(checker): State<CheckerSlot<D>>) -> (StatusCode, String) {
    match readiness(checker.get()) {
        Ok(()) => (StatusCode::OK, "the checker is ready\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

fn readiness<D: Database>(checker: Option<&TxnChecker<D>>) -> Readiness {
    let checker = checker.ok_or("the checker is starting, or waits for its database, its tables or its permissions")?;
    if checker.database_error().is_some() {
        return Err("the database is not usable; the checker's log has the error");
    }
    if checker.is_registered() { Ok(()) } else { Err("a broker is not connected, or a topic does not exist") }
}

async fn metrics(State(registry): State<Registry>) -> Result<String, StatusCode> {
    TextEncoder::new().encode_to_string(&registry.gather()).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}
