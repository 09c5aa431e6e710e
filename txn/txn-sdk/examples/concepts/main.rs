//! Each file in this folder shows one concept, and begins with its output. The broker runs in this process, so nothing has to
//! be started first:
//!
//! ```text
//! cargo run -p txn-sdk --example concepts publish
//! ```

#![allow(clippy::print_stdout, reason = "the output is the result")]
#![allow(clippy::large_futures, reason = "one example runs at a time, and boxes would distract")]

mod batch;
mod delay;
mod embedded_test;
mod order;
mod own_transaction;
mod partner_call;
mod publish;
mod publishing_handler;
mod sea_orm_builder;

use std::time::Duration;

use anyhow::{Result, bail};
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use txn_sdk::ConsumerCounters;

#[tokio::main]
async fn main() -> Result<()> {
    let broker = TestBroker::start().await?;
    let directory = tempfile::tempdir()?;
    let db = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
    sqlx::raw_sql("CREATE TABLE payments (order_id INTEGER); CREATE TABLE packets (order_id INTEGER)")
        .execute(&db)
        .await?;
    match std::env::args().nth(1).unwrap_or_default().as_str() {
        "publish" => publish::run(&broker, db).await,
        "own_transaction" => own_transaction::run(&broker, db).await,
        "delay" => delay::run(&broker, db).await,
        "order" => order::run(&broker, db).await,
        "batch" => batch::run(&broker, db).await,
        "publishing_handler" => publishing_handler::run(&broker, db).await,
        "partner_call" => partner_call::run(&broker, db).await,
        "embedded_test" => embedded_test::run(&broker, db).await,
        "sea_orm_builder" => sea_orm_builder::run(&broker, db).await,
        _ => bail!("name a file of examples/concepts without its extension, such as `publish`"),
    }
}

/// Completes once a consumer has handled this many messages. A service would wait for SIGTERM instead.
async fn until_handled(counters: ConsumerCounters, messages: u64) {
    while !counters.samples().iter().any(|sample| sample.name == "consumer_handled_total" && sample.value >= messages) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
