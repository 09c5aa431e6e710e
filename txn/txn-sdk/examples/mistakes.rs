//! Do not copy this. It is the first Rust program with one of three mistakes, which only a crash reveals.
//! The variable `MISTAKE` chooses one, and `mq crash-test` finds each.
#![allow(clippy::disallowed_types, reason = "a user's service opens its own sockets")]
use std::{env::var, fs::File, io::Write};

use axum::{Router, extract::Path, extract::State, http::StatusCode, routing::post};
use sqlx::SqlitePool;
use tokio::net::TcpListener;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

const TABLES: &str = "CREATE TABLE IF NOT EXISTS payments (order_id INTEGER PRIMARY KEY);
                      CREATE TABLE IF NOT EXISTS packets (order_id INTEGER PRIMARY KEY)";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let namesrv = var("NAMESRV_ADDR")?;
    let db = SqlitePool::connect("sqlite://shop.db?mode=rwc").await?;
    sqlx::raw_sql(TABLES).execute(&db).await?;

    let txn = TxnProducer::connect(&namesrv, &db, "orders", ["ORDER_PAID"]).await?;
    let routes = Router::new().route("/orders/{id}/pay", post(post_payment)).with_state((db.clone(), txn));
    let packets = Consumer::builder(&namesrv).group("red-packets").inbox(Inbox::new(db)).on("ORDER_PAID", issue_packet);
    let listener = TcpListener::bind(var("LISTEN").unwrap_or("127.0.0.1:8080".into())).await?;
    packets.run_until(async { drop(axum::serve(listener, routes).await) }).await?;
    Ok(())
}

async fn pay(db: &SqlitePool, txn: &TxnProducer<SqlitePool>, order: i64) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO payments VALUES (?)").bind(order);
    let message = Message::json("ORDER_PAID", &order).key(format!("order-{order}"));
    match var("MISTAKE").as_deref() {
        // The payment commits on a connection of its own. A crash before the message's commit loses the red packet.
        Ok("second-connection") => {
            insert.execute(db).await?;
            let mut tx = txn.begin().await?;
            tx.publish(message)?;
            tx.commit().await?;
        }
        // A crash between the commit and the send loses the red packet.
        Ok("publish-after-commit") => {
            let mut tx = txn.begin().await?;
            insert.execute(&mut *tx).await?;
            tx.commit().await?;
            txn.producer().send(message).await?;
        }
        _ => {
            let mut tx = txn.begin().await?;
            insert.execute(&mut *tx).await?;
            tx.publish(message)?;
            tx.commit().await?;
        }
    }
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> anyhow::Result<()> {
    // The file stands for a provider of text messages. A crash before the commit sends the text twice, because the provider does
    // not get `paid.idempotency_key()`.
    if var("MISTAKE").as_deref() == Ok("call-without-key") {
        writeln!(File::options().create(true).append(true).open("texts.log")?, "order {} is paid", paid.body)?;
    }
    Ok(sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await.map(drop)?)
}

async fn post_payment(
    State((db, txn)): State<(SqlitePool, TxnProducer<SqlitePool>)>,
    Path(order): Path<i64>,
) -> Result<(), (StatusCode, String)> {
    pay(&db, &txn, order).await.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, format!("not paid: {error}\n")))
}
