//! Places and pays orders, books both in a ledger, and closes an unpaid order after 14 days. The service is right unless the
//! variable `MISTAKE` chooses a mistake. `mq crash-test` finds each of them without a crash point.
#![allow(clippy::disallowed_types, reason = "a user's service opens its own sockets")]
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env::var, fs::File, future::pending, io::Write, time::Duration};

use anyhow::Result;
use axum::{Router, extract::Path, extract::State, http::StatusCode, routing::post};
use sqlx::SqlitePool;
use tokio::net::TcpListener;
use txn_sdk::{Consumer, Inbox, Message, Msg, Subscription, Transaction, TxnProducer};

const TABLES: &str = "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, state TEXT);
                      CREATE TABLE IF NOT EXISTS payments (id INTEGER PRIMARY KEY);
                      CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, state TEXT)";
const PAYMENT_PERIOD: Duration = Duration::from_secs(14 * 24 * 3600);

/// Only the mistake `memory` reads this.
static HAS_TAKEN_PAYMENT: AtomicBool = AtomicBool::new(false);
/// Only the mistake `cache` reads this.
static HAS_SEEN_ORDER: AtomicBool = AtomicBool::new(false);

fn makes(mistake: &str) -> bool {
    var("MISTAKE").as_deref() == Ok(mistake)
}

#[tokio::main]
async fn main() -> Result<()> {
    let namesrv = var("NAMESRV_ADDR")?;
    let db = SqlitePool::connect("sqlite://shop.db?mode=rwc").await?;
    sqlx::raw_sql(TABLES).execute(&db).await?;
    let txn = Box::pin(TxnProducer::connect(&namesrv, &db, "orders", ["ORDERS", "PAYMENT_DUE"])).await?;

    let ledger = Consumer::builder(&namesrv)
        .group("ledger")
        .inbox(Inbox::new(db.clone()))
        .on(Subscription::tags("ORDERS", ["PLACED"]), open_entry)
        .on(Subscription::tags("ORDERS", ["PAID", "PAID_BY_VOUCHER"]), settle_entry);
    let closer = Consumer::builder(&namesrv).group("closer").inbox(Inbox::new(db)).on("PAYMENT_DUE", close_order);
    let texts = Consumer::builder(&namesrv).group("texts").at_least_once().on("ORDERS", send_text);

    let routes = Router::new().route("/orders/{id}/{action}", post(post_action)).with_state(txn);
    let listener = TcpListener::bind(var("LISTEN").unwrap_or("127.0.0.1:8080".into())).await?;
    tokio::try_join!(
        Box::pin(ledger.run_until(async { drop(axum::serve(listener, routes).await) })),
        Box::pin(closer.run_until(pending::<()>())),
        Box::pin(texts.run_until(pending::<()>())),
    )?;
    Ok(())
}

fn event(tag: &'static str, order: i64) -> Message {
    let key = format!("order-{order}");
    let message = Message::json("ORDERS", &order).tags(tag).key(key.clone());
    // Without the order key, PAID may overtake PLACED, and then updates no entry.
    if makes("no-order-key") { message } else { message.in_commit_order(key) }
}

async fn place(txn: &TxnProducer<SqlitePool>, order: i64) -> Result<()> {
    let mut tx = txn.begin().await?;
    sqlx::query("INSERT INTO orders VALUES (?, 'placed')").bind(order).execute(&mut *tx).await?;
    tx.publish(event("PLACED", order))?;
    let due = Message::json("PAYMENT_DUE", &order).key(format!("order-{order}"));
    tx.publish(if makes("delay-level-without-check") {
        due.delay_level(18)
    } else {
        due.delay_from_commit(PAYMENT_PERIOD)
    })?;
    tx.commit().await?;
    Ok(())
}

async fn pay(txn: &TxnProducer<SqlitePool>, order: i64) -> Result<()> {
    HAS_TAKEN_PAYMENT.store(true, Ordering::Relaxed);
    let mut tx = txn.begin().await?;
    sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut *tx).await?;
    sqlx::query("UPDATE orders SET state = 'paid' WHERE id = ?").bind(order).execute(&mut *tx).await?;
    tx.publish(event("PAID", order))?;
    tx.commit().await?;
    Ok(())
}

async fn open_entry(tx: &mut Transaction<SqlitePool>, placed: Msg<i64>) -> Result<()> {
    sqlx::query("INSERT INTO entries VALUES (?, 'placed')").bind(placed.body).execute(&mut **tx).await?;
    Ok(())
}

async fn settle_entry(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> Result<()> {
    // After a restart, another process gets the message.
    if makes("memory") && !HAS_TAKEN_PAYMENT.load(Ordering::Relaxed) {
        return Ok(());
    }
    sqlx::query("UPDATE entries SET state = 'paid' WHERE id = ?").bind(paid.body).execute(&mut **tx).await?;
    Ok(())
}

async fn close_order(tx: &mut Transaction<SqlitePool>, due: Msg<i64>) -> Result<()> {
    // The timer also arrives for an order that is paid.
    let close = if makes("timer-without-check") || makes("delay-level-without-check") {
        "UPDATE orders SET state = 'closed' WHERE id = ?"
    } else {
        "UPDATE orders SET state = 'closed' WHERE id = ? AND state = 'placed'"
    };
    sqlx::query(close).bind(due.body).execute(&mut **tx).await?;
    Ok(())
}

async fn send_text(event: Msg<i64>) -> Result<()> {
    let mut texts = File::options().create(true).append(true).open("texts.log")?;
    // This consumer has no inbox, so a duplicate sends a second text.
    if makes("no-inbox") {
        writeln!(texts, "news of order {}", event.body)?;
    }
    // A restart between the two events empties the cache.
    if event.message.tags() == Some("PLACED") {
        HAS_SEEN_ORDER.store(true, Ordering::Relaxed);
    } else if makes("cache") && !HAS_SEEN_ORDER.load(Ordering::Relaxed) {
        writeln!(texts, "news of an unknown order")?;
    }
    Ok(())
}

async fn post_action(
    State(txn): State<TxnProducer<SqlitePool>>,
    Path((order, action)): Path<(i64, String)>,
) -> Result<(), (StatusCode, String)> {
    let result = if action == "pay" { Box::pin(pay(&txn, order)).await } else { Box::pin(place(&txn, order)).await };
    result.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")))
}
