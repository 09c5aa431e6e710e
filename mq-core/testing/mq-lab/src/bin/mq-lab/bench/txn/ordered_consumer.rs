//! Measures how fast the SDK's ordered consumer works off a backlog, with its inbox on PostgreSQL. The reference is the same
//! consumer on messages without a key, which it handles one at a time in each queue.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use mq_admin::{Admin, TopicSettings};
use mq_bench::goals::{Goal, Measurement};
use mq_bench::statistics::alternating_order;
use mq_client::{ClientOptions, Producer, property};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::time::{Instant, sleep};
use txn_sdk::{Consumer, ConsumerCounters, Inbox, Message, Msg, Transaction};

use super::TxnBenchOptions;
use super::case::DatabaseEngine;
use super::deployment::{DeployedBroker, DeployedDatabase, POLL_INTERVAL, TIMEOUT};
use crate::bench::servers::directory;

const KEYED_TOPIC: &str = "WITH_KEYS";
const TOPICS: [&str; 2] = [KEYED_TOPIC, "WITHOUT_KEYS"];
const QUEUES: usize = 4;
const KEYS: usize = 1_000;
const HANDLER_TIME: Duration = Duration::from_millis(10);
/// The handlers and database connections of both consumers. The goal needs ten for each queue, and more while commits queue up.
const CONCURRENCY: usize = 128;
/// Concurrent sends share a sync, so the backlog is written quickly.
const CONCURRENT_SENDS: usize = 256;

pub(super) async fn measure(options: &TxnBenchOptions) -> Result<Measurement> {
    let directory = directory(&options.dir)?;
    let database = DeployedDatabase::start(DatabaseEngine::Postgres, directory.path()).await?;
    let broker = DeployedBroker::checkback(directory.path()).await?;
    // Even if all handlers are always busy, the backlog outlasts a run by a second.
    let max_rate = CONCURRENCY as f64 / HANDLER_TIME.as_secs_f64();
    let backlog = (max_rate * (options.full_load_warmup() + options.seconds + 1.0)) as usize;
    for topic in TOPICS {
        Box::pin(fill_topic(&broker.name_servers, topic, backlog)).await?;
    }

    let inbox = Inbox::new(PgPoolOptions::new().max_connections(CONCURRENCY as u32).connect(&database.url).await?);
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
        Box::pin(consumer.run_until(async { rate = Some(measure_rate(&counters, options).await) })).await?;
        let rate = rate.context("the consumer ended before it was measured")??;
        eprintln!("Postgres, ordered consumer, {}: {rate:.0}/s", TOPICS[turn]);
        rates[turn].push(rate);
    }
    let load = format!("handler of {} ms, {QUEUES} queues, {KEYS} keys", HANDLER_TIME.as_millis());
    let name = format!("PostgreSQL, {load}: messages/s; in order by key beside by queue");
    Ok(Measurement::paired(name, &rates[0], &rates[1]).with_goal(Goal::RatioAtLeast(10.0)))
}

/// Plain sends are faster than transactions. They have the key where the broker puts it when it publishes in commit order.
async fn fill_topic(name_servers: &str, topic: &'static str, count: usize) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_servers))?;
    admin.create_topic(topic, TopicSettings::with_queues(QUEUES as u32)).await?;
    let producer = Producer::builder(name_servers).group("bench-backlog").build().await?;
    let queues = producer.queues(topic).await?;
    ensure!(queues.len() == QUEUES, "{topic} has {} queues instead of {QUEUES}", queues.len());
    let sends = (0..count).map(|number| {
        let key = number % KEYS;
        let mut message = Message::json(topic, &number);
        if topic == KEYED_TOPIC {
            message = message.property(property::SHARDING_KEY, key.to_string());
        }
        producer.send_to_queue(message, &queues[key % QUEUES])
    });
    let mut receipts = stream::iter(sends).buffer_unordered(CONCURRENT_SENDS);
    while receipts.try_next().await?.is_some() {}
    Ok(())
}

async fn handle(_: &mut Transaction<PgPool>, _: Msg<usize>) -> Result<()> {
    sleep(HANDLER_TIME).await;
    Ok(())
}

/// Returns the committed deliveries a second. The warm-up begins with the first one.
async fn measure_rate(counters: &ConsumerCounters, options: &TxnBenchOptions) -> Result<f64> {
    let handled = || {
        let sample = counters.samples().into_iter().find(|sample| sample.name == "inbox_handled_total");
        sample.expect("every consumer has this counter").value
    };
    let deadline = Instant::now() + TIMEOUT;
    while handled() == 0 {
        ensure!(Instant::now() < deadline, "the consumer handled no message within {TIMEOUT:?}");
        sleep(POLL_INTERVAL).await;
    }
    sleep(Duration::from_secs_f64(options.full_load_warmup())).await;
    let began = Instant::now();
    let before = handled();
    sleep(Duration::from_secs_f64(options.seconds)).await;
    let count = handled() - before;
    ensure!(count > 0, "the consumer handled no message in the measured time");
    Ok(count as f64 / began.elapsed().as_secs_f64())
}
