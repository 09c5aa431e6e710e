//! The relay's probes and metrics. Strangers may read them, so only the log has the database's errors.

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
use txn_sdk::{OutboxBacklog, TxnRelay};

/// A quarter of them may come from one address.
const MAX_CONNECTIONS: usize = 32;

/// Returns a future that serves `/livez`, `/readyz` and `/metrics` until `shutdown`.
///
/// # Errors
///
/// Fails if the relay's counters cannot be registered.
pub fn serve_http(
    listener: Listener,
    relay: Arc<TxnRelay>,
    shutdown: CancellationToken,
) -> anyhow::Result<impl Future<Output = ()>> {
    let registry = Registry::new();
    relay.register_metrics(&registry)?;
    let router: Router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready).with_state(relay.clone()))
        .route("/metrics", get(metrics).with_state((relay, registry)));
    Ok(HttpServer::single_request("relay", MAX_CONNECTIONS).serve(listener, move || router.clone(), shutdown))
}

async fn live() -> &'static str {
    "the relay is alive\n"
}

async fn ready(State(relay): State<Arc<TxnRelay>>) -> (StatusCode, String) {
    match readiness(&relay) {
        Ok(()) => (StatusCode::OK, "the relay is ready\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

fn readiness(relay: &TxnRelay) -> Readiness {
    if relay.database_error().is_some() {
        return Err("a database is not usable, or lacks its tables; the relay's log has the error");
    }
    if relay.is_registered() { Ok(()) } else { Err("no broker is connected, or the brokers deny the relay") }
}

async fn metrics(State((relay, registry)): State<(Arc<TxnRelay>, Registry)>) -> Result<String, StatusCode> {
    encode_metrics(&relay, &registry).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

fn encode_metrics(relay: &TxnRelay, registry: &Registry) -> prometheus::Result<String> {
    let up = IntGaugeVec::new(Opts::new("txn_relay_database_up", "1 if the database is usable."), &["database"])?;
    let help = "For how long the oldest expired row has been due for deletion.";
    let due = IntGaugeVec::new(Opts::new("inbox_oldest_due_row_seconds", help), &["database"])?;
    let help = "Outboxes in other schemas that have waiting rows and no relay.";
    let unserved = IntGaugeVec::new(Opts::new("txn_relay_unserved_outboxes", help), &["database"])?;
    let mut backlog_gauges = Vec::new();
    for sample in OutboxBacklog::default().samples() {
        backlog_gauges.push(IntGaugeVec::new(Opts::new(sample.name, sample.help), &["database", "group"])?);
    }
    for database in relay.databases() {
        for (group, backlog) in &database.backlogs {
            for (gauge, sample) in backlog_gauges.iter().zip(backlog.samples()) {
                gauge.with_label_values(&[&database.name, group]).set(sample.value.cast_signed());
            }
        }
        due.with_label_values(&[database.name.as_str()]).set(database.oldest_due_row_seconds.cast_signed());
        unserved.with_label_values(&[database.name.as_str()]).set(database.unserved_schemas.len() as i64);
        up.with_label_values(&[database.name.as_str()]).set(i64::from(database.error.is_none()));
    }
    let mut families = registry.gather();
    families.extend([up, due, unserved].iter().chain(&backlog_gauges).flat_map(Collector::collect));
    TextEncoder::new().encode_to_string(&families)
}
