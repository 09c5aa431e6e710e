//! `POST /orders/{id}/pay` succeeds also while no broker runs. Each message becomes a row of the outbox, and a relay in this
//! process publishes it.
//!
//! ```text
//! cargo run -p txn-sdk --example outbox
//! curl -X POST localhost:8080/orders/7/pay
//! curl localhost:8080/metrics
//! ```

#![allow(clippy::disallowed_types, reason = "a user's service opens its own sockets")]

use std::env;

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use prometheus::{Registry, TextEncoder};
use serde::Serialize;
use sqlx::SqlitePool;
use tokio::signal::{ctrl_c, unix::SignalKind, unix::signal};
use txn_sdk::{CommitError, Message, TxnProducer};

#[derive(Serialize)]
struct OrderPaid {
    order: i64,
}

type SqliteTxnProducer = TxnProducer<SqlitePool>;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let name_servers = env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".into());
    let url = env::var("DATABASE_URL").unwrap_or_else(|_| "sqlite://shop.db?mode=rwc".into());
    let database = SqlitePool::connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE IF NOT EXISTS payments (order_id INTEGER PRIMARY KEY)").execute(&database).await?;

    let txn = TxnProducer::builder(&name_servers).group("orders").database(database).topics(["ORDER_PAID"]);
    let txn = txn.outbox().build().await?;
    let registry = Registry::new();
    txn.register_metrics(&registry)?;
    let routes = Router::new()
        .route("/orders/{id}/pay", post(post_payment))
        .route("/metrics", get(metrics).with_state(registry))
        // The outbox needs no broker, so readiness does not depend on one.
        .route("/readyz", get(|| async { StatusCode::OK }))
        .with_state(txn.clone());
    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(&address).await?;
    axum::serve(listener, routes).with_graceful_shutdown(stop_signal()).await?;
    txn.shutdown().await;
    Ok(())
}

/// Returns the id of the message.
async fn pay(txn: &SqliteTxnProducer, order: i64) -> anyhow::Result<String> {
    let paid = Message::json("ORDER_PAID", &OrderPaid { order }).key(format!("order-{order}"));
    let mut tx = txn.begin_with(paid).await?;
    sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut *tx).await?;
    Ok(tx.commit().await?.remove(0).message_id)
}

async fn post_payment(State(txn): State<SqliteTxnProducer>, Path(order): Path<i64>) -> (StatusCode, String) {
    let error = match pay(&txn, order).await {
        Ok(id) => return (StatusCode::OK, format!("paid, message {id}\n")),
        Err(error) => error,
    };
    match error.downcast_ref::<CommitError>() {
        Some(CommitError::InDoubt(_)) => (StatusCode::ACCEPTED, "in doubt: the order may be paid\n".into()),
        _ if error.is::<sqlx::Error>() => (StatusCode::CONFLICT, format!("not paid: {error}\n")),
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("not paid: {error}\n")),
    }
}

async fn metrics(State(registry): State<Registry>) -> Result<String, StatusCode> {
    TextEncoder::new().encode_to_string(&registry.gather()).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

async fn stop_signal() {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
}
