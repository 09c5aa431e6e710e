//! The checker's probes and metrics. Strangers may read them, so only the log has the database's errors.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use mq_http::HttpServer;
use mq_net::{Listener, Readiness};
use prometheus::core::Collector;
use prometheus::{IntGaugeVec, Opts, Registry, TextEncoder};
use tokio_util::sync::CancellationToken;
use txn_sdk::TxnChecker;

/// A quarter of them may come from one address.
const MAX_CONNECTIONS: usize = 32;

pub(crate) async fn serve(
    listener: Listener,
    checker: Arc<TxnChecker>,
    registry: Registry,
    shutdown: CancellationToken,
) {
    let router: Router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready).with_state(checker.clone()))
        .route("/metrics", get(metrics).with_state((checker, registry)));
    HttpServer::single_request("checker", MAX_CONNECTIONS).serve(listener, move || router.clone(), shutdown).await;
}

async fn live() -> &'static str {
    "the checker is alive\n"
}

async fn ready(State(checker): State<Arc<TxnChecker>>) -> (StatusCode, String) {
    match readiness(&checker) {
        Ok(()) => (StatusCode::OK, "the checker is ready\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

fn readiness(checker: &TxnChecker) -> Readiness {
    if checker.database_error().is_some() {
        return Err("a database is not usable, or lacks its tables; the checker's log has the error");
    }
    if checker.is_registered() {
        Ok(())
    } else {
        Err("a broker is not connected or denies the checker, or a topic does not exist")
    }
}

async fn metrics(State((checker, registry)): State<(Arc<TxnChecker>, Registry)>) -> Result<String, StatusCode> {
    encode_metrics(&checker, &registry).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

fn encode_metrics(checker: &TxnChecker, registry: &Registry) -> prometheus::Result<String> {
    let up = IntGaugeVec::new(Opts::new("txn_checker_database_up", "1 if the database is usable."), &["database"])?;
    let help = "For how long the oldest expired row has been due for deletion.";
    let due = IntGaugeVec::new(Opts::new("inbox_oldest_due_row_seconds", help), &["database"])?;
    for database in checker.databases() {
        due.with_label_values(&[database.name.as_str()]).set(database.oldest_due_row_seconds.cast_signed());
        up.with_label_values(&[database.name.as_str()]).set(i64::from(database.error.is_none()));
    }
    let mut families = registry.gather();
    families.extend(up.collect());
    families.extend(due.collect());
    TextEncoder::new().encode_to_string(&families)
}
