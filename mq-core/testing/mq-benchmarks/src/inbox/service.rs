//! The measured consumer, as a process of its own. It has the SDK's default settings, and its handler runs one INSERT.
//! It prints its metric as one number.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::statistics::median;
use mq_protocol::ids::UnixMillis;
use mq_testkit::cluster::create_topics;
use sea_orm::DatabaseConnection;
use sqlx::{MySqlPool, PgPool, SqlitePool};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use txn_sdk::{Consumer, ConsumerCounters, Database, HandlerResult, Inbox, Message, Msg, Transaction, TxnProducer};

use crate::txn::backlog::{QUEUES, handled, measure_rate, wait_until_handled};
use crate::txn::database::{OrderDatabase, execute_with_sea_orm};
use crate::txn::pacer::OrderPacer;

pub(crate) const BACKLOG_TOPIC: &str = "BACKLOG";
/// Nobody consumes what the handlers publish.
const EFFECTS_TOPIC: &str = "EFFECTS";
/// The pool has a connection for each handler of the SDK's default concurrency, and one that they leave free.
const CONNECTIONS: u32 = 21;
/// The load while the latency is measured.
const ORDERS_PER_SECOND: u64 = 200;
/// With several writers, a slow commit does not delay the next order.
const WRITERS: usize = 8;
/// The pools open their connections in this time.
const WARMUP_SECONDS: f64 = 0.5;
/// A run has many clean-ups, and each one has some thousand rows to delete.
const CLEANUP_INTERVAL: Duration = Duration::from_millis(250);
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

impl InboxMetric {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::DrainRate => "backlog: messages/s",
            Self::Latency => "200/s: commit to effect, p50 ms",
        }
    }
}

#[derive(Args)]
pub(crate) struct InboxServiceBenchOptions {
    #[arg(long)]
    metric: InboxMetric,
    #[arg(long)]
    database: String,
    #[arg(long)]
    name_servers: String,
    /// A new consumer group. A run without a backlog also uses this name for its topic.
    #[arg(long)]
    group: String,
    #[arg(long)]
    seconds: f64,
    #[arg(long)]
    backlog: u64,
    /// Uses a batch handler.
    #[arg(long)]
    batch: bool,
    /// The handler publishes a message for each one.
    #[arg(long)]
    publish: bool,
    /// Uses sea-orm. It needs PostgreSQL.
    #[arg(long, conflicts_with_all = ["batch", "publish"])]
    sea_orm: bool,
    /// Cleans the inbox under the backlog, by a clock that starts at this Unix time.
    #[arg(long, conflicts_with = "sea_orm")]
    expiry_start_ms: Option<i64>,
    /// How far each handled message advances the clock of the clean-up.
    #[arg(long, default_value_t = 0)]
    expiry_step_ms: i64,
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
    Box::pin(create_topics(&options.name_servers, &[topic, EFFECTS_TOPIC], QUEUES as u32)).await?;
    if options.sea_orm {
        let database = DatabaseConnection::from(PgPool::open(&options.database, CONNECTIONS).await?);
        let builder = Consumer::builder(&options.name_servers).group(&options.group);
        let consumer = builder.inbox(Inbox::new(database)).on(topic, async |tx, order: Msg<i64>| {
            execute_with_sea_orm(&**tx, "INSERT INTO effects (id) VALUES ($1)", &[order.body]).await?;
            Ok(())
        });
        return Box::pin(measure(consumer, None, options)).await;
    }
    let database = D::open(&options.database, CONNECTIONS).await?;
    let txn = Box::pin(TxnProducer::connect(&options.name_servers, &database, &options.group, [EFFECTS_TOPIC])).await?;
    let inbox = Inbox::for_producer(&txn);
    let expiry = options.expiry_start_ms.map(|start_ms| SimulatedExpiry {
        // It asks no broker, because the backlog would look old by the simulated clock.
        cleaner: Consumer::builder("no broker").group(&options.group).inbox(inbox.clone().delete_delay(Duration::ZERO)),
        start_ms,
        step_ms: options.expiry_step_ms,
    });
    let value = Box::pin(measure(build_consumer(inbox, topic, options), expiry, options)).await;
    txn.shutdown().await;
    value
}

fn build_consumer<D: OrderDatabase>(
    inbox: Inbox<D>,
    topic: &str,
    options: &InboxServiceBenchOptions,
) -> Consumer<Inbox<D>> {
    let consumer = Consumer::builder(&options.name_servers).group(&options.group).inbox(inbox);
    let publishes = options.publish;
    if options.batch {
        consumer.on_batch(topic, async move |tx, orders: Vec<Msg<i64>>| handle(tx, orders, publishes).await)
    } else {
        consumer.on(topic, async move |tx, order: Msg<i64>| handle(tx, vec![order], publishes).await)
    }
}

async fn handle<D: OrderDatabase>(tx: &mut Transaction<D>, orders: Vec<Msg<i64>>, publishes: bool) -> HandlerResult {
    if publishes {
        orders.iter().try_for_each(|order| tx.publish(Message::json(EFFECTS_TOPIC, &order.body)))?;
    }
    let ids = orders.iter().map(|order| order.body).collect();
    Ok(D::insert_effects(tx, ids).await?)
}

/// Runs the SDK's clean-up by a clock that advances with each handled message.
struct SimulatedExpiry<D: Database> {
    cleaner: Consumer<Inbox<D>>,
    start_ms: i64,
    step_ms: i64,
}

impl<D: Database> SimulatedExpiry<D> {
    /// Returns only if it fails.
    async fn run(&self, counters: &ConsumerCounters) -> Result<()> {
        // The cleaner must not catch up before the load begins.
        wait_until_handled(counters, 1).await?;
        loop {
            let now = UnixMillis(self.start_ms + handled(counters) as i64 * self.step_ms);
            let next_round = Instant::now() + CLEANUP_INTERVAL;
            Box::pin(self.cleaner.clean(now)).await?;
            sleep_until(next_round).await;
        }
    }
}

async fn measure<D: Database>(
    consumer: Consumer<Inbox<D>>,
    expiry: Option<SimulatedExpiry<D>>,
    options: &InboxServiceBenchOptions,
) -> Result<f64> {
    let counters = consumer.counters();
    let mut value = None;
    let measurement = async {
        value = Some(match options.metric {
            InboxMetric::DrainRate => match &expiry {
                Some(expiry) => tokio::select! {
                    rate = drain_rate(&counters, options) => rate,
                    Err(error) = expiry.run(&counters) => Err(error),
                },
                None => drain_rate(&counters, options).await,
            },
            InboxMetric::Latency => Box::pin(median_latency_ms(&counters, options)).await,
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

/// Places orders at a fixed rate, and returns the median latency of those after the warm-up.
async fn median_latency_ms(counters: &ConsumerCounters, options: &InboxServiceBenchOptions) -> Result<f64> {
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
    let values: Vec<f64> = sqlx::query_scalar(SELECT_LATENCIES_MS).bind(warmup_orders).fetch_all(&database).await?;
    Ok(median(values))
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
