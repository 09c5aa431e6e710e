//! The measured consumer, as a process of its own. It has the SDK's default settings, and its handler runs one INSERT.
//! It prints its metric as one number. Later builds call it as their reference, so they depend on its options.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::statistics::median;
use mq_testkit::cluster::create_topics;
use sqlx::{MySqlPool, PgPool, SqlitePool};
use tokio::task::JoinSet;
use tokio::time::Instant;
use txn_sdk::{Consumer, ConsumerCounters, Handlers, Inbox, Message, Msg, Transaction, TxnProducer};

use crate::bench::txn::backlog::{QUEUES, handled, measure_rate, wait_until_handled};
use crate::bench::txn::database::OrderDatabase;
use crate::bench::txn::pacer::OrderPacer;

pub(super) const BACKLOG_TOPIC: &str = "BACKLOG";
pub(super) const ORDERS_PER_SECOND: u64 = 200;
/// The pool has a connection for each handler of the SDK's default concurrency.
const CONNECTIONS: u32 = 20;
/// With several writers, a slow commit does not delay the next order.
const WRITERS: usize = 8;
/// The pools open their connections in this time.
const WARMUP_SECONDS: f64 = 0.5;
/// A handler returns before its commit, so only the database knows when an effect was committed.
const SELECT_LATENCIES_MS: &str = "
    SELECT 1000 * date_part('epoch', pg_xact_commit_timestamp(effects.xmin) - pg_xact_commit_timestamp(orders.xmin))
    FROM orders, effects WHERE effects.id = orders.id AND orders.id > $1";

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum InboxMetric {
    /// Messages a second under a backlog.
    DrainRate,
    /// The median of the milliseconds from an order's commit to the commit of its effect. It needs PostgreSQL.
    Latency,
}

#[derive(Args)]
pub(crate) struct InboxServiceBenchOptions {
    #[arg(long)]
    metric: InboxMetric,
    #[arg(long)]
    database: String,
    #[arg(long)]
    name_servers: String,
    /// A new consumer group. A run that measures latency also uses this name for its topic.
    #[arg(long)]
    group: String,
    #[arg(long)]
    seconds: f64,
    #[arg(long)]
    backlog: u64,
    /// Uses a batch handler.
    #[arg(long)]
    batch: bool,
}

#[tokio::main]
pub(crate) async fn run(options: &InboxServiceBenchOptions) -> Result<()> {
    let value = match options.database.split(':').next() {
        Some("postgres") => Box::pin(run_on::<PgPool>(options)).await?,
        Some("mysql") => Box::pin(run_on::<MySqlPool>(options)).await?,
        _ => Box::pin(run_on::<SqlitePool>(options)).await?,
    };
    Ok(writeln!(std::io::stdout(), "{value}")?)
}

async fn run_on<D: OrderDatabase>(options: &InboxServiceBenchOptions) -> Result<f64> {
    let topic = match options.metric {
        InboxMetric::DrainRate => BACKLOG_TOPIC,
        InboxMetric::Latency => options.group.as_str(),
    };
    Box::pin(create_topics(&options.name_servers, &[topic], QUEUES as u32)).await?;
    let inbox = Inbox::new(D::open(&options.database, CONNECTIONS).await?);
    let consumer = Consumer::builder(&options.name_servers).group(&options.group).inbox(inbox);
    if options.batch {
        measure(consumer.on_batch(topic, handle_batch::<D>), options).await
    } else {
        measure(consumer.on(topic, handle_message::<D>), options).await
    }
}

async fn handle_message<D: OrderDatabase>(tx: &mut Transaction<D>, order: Msg<i64>) -> sqlx::Result<()> {
    D::insert_effects(tx, vec![order.body]).await
}

async fn handle_batch<D: OrderDatabase>(tx: &mut Transaction<D>, orders: Vec<Msg<i64>>) -> sqlx::Result<()> {
    D::insert_effects(tx, orders.iter().map(|order| order.body).collect()).await
}

async fn measure<D: OrderDatabase, H: Handlers<Inbox<D>>>(
    consumer: Consumer<Inbox<D>, H>,
    options: &InboxServiceBenchOptions,
) -> Result<f64> {
    let counters = consumer.counters();
    let mut value = None;
    let measurement = async {
        value = Some(match options.metric {
            InboxMetric::DrainRate => drain_rate(&counters, options).await,
            InboxMetric::Latency => Box::pin(latency_ms(&counters, options)).await,
        });
    };
    Box::pin(consumer.run_until(measurement)).await?;
    value.context("the consumer ended before it was measured")?
}

async fn drain_rate(counters: &ConsumerCounters, options: &InboxServiceBenchOptions) -> Result<f64> {
    let rate = measure_rate(counters, WARMUP_SECONDS, options.seconds).await?;
    ensure!(handled(counters) < options.backlog, "the backlog ended before the run did; raise --backlog");
    Ok(rate)
}

async fn latency_ms(counters: &ConsumerCounters, options: &InboxServiceBenchOptions) -> Result<f64> {
    let topic = options.group.as_str();
    let database = PgPool::connect(&options.database).await?;
    let builder = TxnProducer::builder(&options.name_servers).group(format!("{topic}_writers")).topics([topic]);
    let txn = Box::pin(builder.database(database.clone()).build()).await?;
    // The effect of a first order shows that the consumer has started.
    Box::pin(place_order(&txn, topic, 0)).await?;
    wait_until_handled(counters, 1).await?;

    let began = Instant::now();
    let end = began + Duration::from_secs_f64(WARMUP_SECONDS + options.seconds);
    let pacer = Arc::new(OrderPacer::new(1, ORDERS_PER_SECOND, began, end));
    let writers: JoinSet<_> = (0..WRITERS).map(|_| run_writer(txn.clone(), topic.to_owned(), pacer.clone())).collect();
    let orders = writers.join_all().await.into_iter().sum::<Result<u64>>()?;
    wait_until_handled(counters, 1 + orders).await?;
    txn.shutdown().await;

    let warmup_orders = (WARMUP_SECONDS * ORDERS_PER_SECOND as f64) as i64;
    let latencies: Vec<f64> = sqlx::query_scalar(SELECT_LATENCIES_MS).bind(warmup_orders).fetch_all(&database).await?;
    Ok(median(latencies))
}

/// Returns the number of orders that it has committed.
async fn run_writer<D: OrderDatabase>(txn: TxnProducer<D>, topic: String, pacer: Arc<OrderPacer>) -> Result<u64> {
    let mut orders = 0;
    while let Some(order) = pacer.next_order().await {
        Box::pin(place_order(&txn, &topic, order)).await?;
        orders += 1;
    }
    Ok(orders)
}

async fn place_order<D: OrderDatabase>(txn: &TxnProducer<D>, topic: &str, order: u64) -> Result<()> {
    let mut tx = txn.begin_with(Message::json(topic, &order)).await?;
    D::insert_order(&mut tx, order).await?;
    tx.commit().await?;
    Ok(())
}
