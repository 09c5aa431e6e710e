//! `POST /orders/{id}/pay` writes a payment and publishes ORDER_PAID. A consumer issues one red packet for it.
#![allow(clippy::disallowed_types, reason = "a user's service opens its own sockets")]
use std::env::var;

use axum::{Router, extract::Path, extract::State, http::StatusCode, routing::post};
use sqlx::SqlitePool;
use tokio::{net::TcpListener, signal::ctrl_c, signal::unix::SignalKind, signal::unix::signal};
use txn_sdk::{CommitError, Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

const TABLES: &str = "CREATE TABLE IF NOT EXISTS payments (order_id INTEGER PRIMARY KEY);
                      CREATE TABLE IF NOT EXISTS packets (order_id INTEGER PRIMARY KEY)";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let namesrv = var("NAMESRV_ADDR").unwrap_or("127.0.0.1:9876".into());
    let db = SqlitePool::connect(&var("DATABASE_URL").unwrap_or("sqlite://shop.db?mode=rwc".into())).await?;
    sqlx::raw_sql(TABLES).execute(&db).await?;

    let txn = TxnProducer::connect(&namesrv, &db, "orders", ["ORDER_PAID"]).await?;
    let packets = Consumer::builder(&namesrv).group("red-packets").inbox(Inbox::new(db)).on("ORDER_PAID", issue_packet);
    let routes = Router::new().route("/orders/{id}/pay", post(post_payment));
    let listener = TcpListener::bind(var("LISTEN").unwrap_or("127.0.0.1:8080".into())).await?;
    let server = axum::serve(listener, routes.with_state(txn.clone())).with_graceful_shutdown(stop_signal());
    packets.run_until(async { drop(server.await) }).await?;
    txn.shutdown().await;
    Ok(())
}

async fn pay(txn: &TxnProducer<SqlitePool>, order: i64) -> anyhow::Result<()> {
    let mut tx = txn.begin().await?;
    sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut *tx).await?;
    tx.publish(Message::json("ORDER_PAID", &order).key(format!("order-{order}")))?;
    tx.commit().await?;
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> anyhow::Result<()> {
    Ok(sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await.map(drop)?)
}

async fn post_payment(State(txn): State<TxnProducer<SqlitePool>>, Path(order): Path<i64>) -> (StatusCode, String) {
    let Err(error) = pay(&txn, order).await else { return (StatusCode::OK, "paid\n".into()) };
    match error.downcast_ref::<CommitError>() {
        Some(CommitError::InDoubt(_)) => (StatusCode::ACCEPTED, "in doubt: the order may be paid\n".into()),
        _ if error.is::<sqlx::Error>() => (StatusCode::CONFLICT, format!("not paid: {error}\n")),
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("not paid: {error}\n")),
    }
}

async fn stop_signal() {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
}
