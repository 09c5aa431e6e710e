//! Measures how fast the SDK's ordered consumer works off a backlog, with its inbox on PostgreSQL. The reference is the same
//! consumer on messages without a key, which it handles one at a time in each queue.

use std::time::Duration;

use anyhow::{Context, Result};
use mq_bench::measurement::Measurement;
use mq_bench::statistics::alternating_order;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::time::sleep;
use txn_sdk::{Consumer, Inbox, Msg, Transaction};

use super::TxnBenchOptions;
use super::backlog::{QUEUES, fill_topic, measure_rate};
use super::case::DatabaseEngine;
use super::deployment::{DeployedBroker, DeployedDatabase};
use crate::servers::directory;

const KEYED_TOPIC: &str = "WITH_KEYS";
const TOPICS: [&str; 2] = [KEYED_TOPIC, "WITHOUT_KEYS"];
const KEYS: usize = 1_000;
const HANDLER_TIME: Duration = Duration::from_millis(10);
/// The handlers and database connections of both consumers. A handler keeps its connection while its commit waits.
const CONCURRENCY: usize = 128;

pub(super) async fn measure(options: &TxnBenchOptions) -> Result<Measurement> {
    let directory = directory(&options.dir)?;
    let database = DeployedDatabase::start(DatabaseEngine::Postgres, directory.path()).await?;
    let broker = DeployedBroker::checkback(directory.path()).await?;
    // Even if all handlers are always busy, the backlog outlasts a run by a second.
    let max_rate = CONCURRENCY as f64 / HANDLER_TIME.as_secs_f64();
    let backlog = (max_rate * (options.warmup + options.seconds + 1.0)) as usize;
    for topic in TOPICS {
        Box::pin(fill_topic(&broker.name_servers, topic, backlog, (topic == KEYED_TOPIC).then_some(KEYS))).await?;
    }

    let inbox = Inbox::new(PgPoolOptions::new().max_connections(CONCURRENCY as u32 + 1).connect(&database.url).await?);
    let mut rates = [Vec::new(), Vec::new()];
    for (run, turn) in alternating_order(options.runs, TOPICS.len()).enumerate() {
        // A new group reads the backlog from its start.
        let consumer = Consumer::builder(&broker.name_servers)
            .group(format!("bench-ledger-{run}"))
            .inbox(inbox.clone())
            .on(TOPICS[turn], handle)
            .concurrency(CONCURRENCY)
            .in_order();
        let counters = consumer.counters();
        let mut rate = None;
        let measurement = measure_rate(&counters, options.warmup, options.seconds);
        Box::pin(consumer.run_until(async { rate = Some(measurement.await) })).await?;
        let rate = rate.context("the consumer ended before it was measured")??;
        eprintln!("Postgres, ordered consumer, {}: {rate:.0}/s", TOPICS[turn]);
        rates[turn].push(rate);
    }
    let load = format!("handler of {} ms, {QUEUES} queues, {KEYS} keys", HANDLER_TIME.as_millis());
    let name = format!("PostgreSQL, {load}: messages/s; in order by key beside by queue");
    Ok(Measurement::paired(name, &rates[0], &rates[1]))
}

async fn handle(_: &mut Transaction<PgPool>, _: Msg<usize>) -> Result<()> {
    sleep(HANDLER_TIME).await;
    Ok(())
}
