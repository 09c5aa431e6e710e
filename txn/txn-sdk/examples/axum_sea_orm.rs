//! A shop in one file: `POST /orders/{id}/pay` writes a payment and publishes ORDER_PAID and RECEIPT_DUE, all or nothing; a
//! consumer issues one red packet per paid order. Start a broker with `mq up`, then:
//!
//! ```text
//! cargo run -p txn-sdk --example axum_sea_orm
//! curl -X POST localhost:8080/orders/7/pay
//! ```

#![allow(clippy::disallowed_types, reason = "a user's service opens its own sockets")]

use std::{env, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DbErr, Statement};
use tokio::signal::{ctrl_c, unix::SignalKind, unix::signal};
use txn_sdk::{CommitError, Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

type ShopProducer = TxnProducer<DatabaseConnection>;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let name_servers = env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".into());
    let url = env::var("DATABASE_URL").unwrap_or_else(|_| "sqlite://shop.db?mode=rwc".into());
    let database = Database::connect(url).await?;
    for table in ["payments", "packets"] {
        let create = format!("CREATE TABLE IF NOT EXISTS {table} (order_id INTEGER PRIMARY KEY)");
        database.execute_unprepared(&create).await?;
    }

    let txn = TxnProducer::builder(&name_servers)
        .group("order-service")
        .database(database.clone())
        .topics(["ORDER_PAID", "RECEIPT_DUE"])
        .deadline(Duration::from_secs(30))
        .build()
        .await?;
    let consumer =
        Consumer::builder(&name_servers).group("red-packet").inbox(Inbox::new(database)).on("ORDER_PAID", issue_packet);

    let routes = Router::new().route("/orders/{id}/pay", post(post_payment)).route("/readyz", get(ready));
    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(&address).await?;
    tracing::info!("curl -X POST {address}/orders/7/pay");
    let server = axum::serve(listener, routes.with_state(txn.clone())).with_graceful_shutdown(stop_signal());
    Box::pin(consumer.run_until(async { drop(server.await) })).await?;
    txn.shutdown().await;
    Ok(())
}

async fn pay(txn: &ShopProducer, order: i64) -> anyhow::Result<()> {
    let mut tx = txn.begin().await?;
    insert(&tx, "INSERT INTO payments VALUES (?)", order).await?;
    let paid = Message::json("ORDER_PAID", &order).key(format!("order-{order}"));
    let receipt = Message::json("RECEIPT_DUE", &order).key(format!("order-{order}"));
    tx.publish([paid, receipt])?;
    tx.commit().await?;
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<DatabaseConnection>, paid: Msg<i64>) -> anyhow::Result<()> {
    Ok(insert(tx, "INSERT INTO packets VALUES (?)", paid.body).await?)
}

async fn insert(tx: &impl ConnectionTrait, sql: &'static str, order: i64) -> Result<(), DbErr> {
    let statement = Statement::from_sql_and_values(tx.get_database_backend(), sql, [order.into()]);
    tx.execute_raw(statement).await.map(drop)
}

async fn post_payment(State(txn): State<ShopProducer>, Path(order): Path<i64>) -> (StatusCode, String) {
    let Err(error) = pay(&txn, order).await else { return (StatusCode::OK, "paid\n".into()) };
    match error.downcast_ref::<CommitError>() {
        Some(CommitError::InDoubt(_)) => (StatusCode::ACCEPTED, "in doubt: the order may be paid\n".into()),
        _ if error.is::<DbErr>() => (StatusCode::CONFLICT, format!("not paid: {error}\n")),
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("not paid: {error}\n")),
    }
}

/// Ready once the broker can ask this instance how its transactions ended.
async fn ready(State(txn): State<ShopProducer>) -> StatusCode {
    if txn.is_registered() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

async fn stop_signal() {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
}
