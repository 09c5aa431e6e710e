//! The measured service, as a process of its own. Each transaction writes a row and publishes an order. The service prints
//! when its measured time begins and ends, and then a line for each [`CommittedOrder`].

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use futures_util::future::try_join_all;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use sqlx::{MySqlPool, PgPool, SqlitePool};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, sleep, sleep_until};
use txn_sdk::{Database, Message, Transaction, TxnProducer};

use super::TOPIC;
use super::case::{ACCOUNTS, LARGE_BODY_BYTES, PublishMode, Workload};
use super::database::{OrderDatabase, RELAY_ROWS};
use super::deployment::TIMEOUT;
use super::pacer::{CommittedOrder, OrderPacer, unix_micros};

/// How often the hand-written relay polls.
const RELAY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub(crate) struct TxnServiceBenchOptions {
    #[arg(long)]
    mode: PublishMode,
    #[arg(long)]
    workload: Workload,
    #[arg(long)]
    database: String,
    #[arg(long)]
    name_servers: String,
    /// The id of the first order. No other run on the database may use it.
    #[arg(long)]
    first_id: u64,
    #[arg(long)]
    workers: u32,
    /// Transactions a second; 0: as many as the workers can do.
    #[arg(long)]
    rate: u64,
    #[arg(long)]
    warmup: f64,
    #[arg(long)]
    seconds: f64,
}

#[tokio::main]
pub(crate) async fn run(options: &TxnServiceBenchOptions) -> Result<()> {
    let orders = match options.database.split(':').next() {
        Some("postgres") => Box::pin(run_on::<PgPool>(options)).await?,
        Some("mysql") => Box::pin(run_on::<MySqlPool>(options)).await?,
        _ => Box::pin(run_on::<SqlitePool>(options)).await?,
    };
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for CommittedOrder { id, commit_unix_micros, transaction_micros, .. } in orders {
        writeln!(out, "{id} {commit_unix_micros} {}", transaction_micros.unwrap_or_default())?;
    }
    out.flush().context("nobody listens")
}

/// Runs the workload, and returns all its orders, including those of the warm-up.
async fn run_on<D: OrderDatabase>(options: &TxnServiceBenchOptions) -> Result<Vec<CommittedOrder>> {
    let service = OrderService::<D>::start(options).await?;
    let began = Instant::now();
    let warm = began + Duration::from_secs_f64(options.warmup);
    let end = warm + Duration::from_secs_f64(options.seconds);
    let workers = service.spawn_workers(OrderPacer::new(options.first_id, options.rate, began, end));
    for (word, at) in [("begin", warm), ("end", end)] {
        sleep_until(at).await;
        writeln!(std::io::stdout(), "{word} {}", unix_micros())?;
    }
    let orders = join_workers(workers).await?;
    service.shutdown().await?;
    Ok(orders)
}

type WorkerSet = JoinSet<Result<Vec<CommittedOrder>>>;

async fn join_workers(workers: WorkerSet) -> Result<Vec<CommittedOrder>> {
    let mut orders = Vec::new();
    for worker in workers.join_all().await {
        orders.extend(worker?);
    }
    Ok(orders)
}

struct OrderService<D: OrderDatabase> {
    database: D,
    publisher: Publisher<D>,
    workload: Workload,
    workers: u32,
    /// Follows the order's id in each body. It is random, so that the database cannot compress it.
    padding: String,
}

/// A [`PublishMode`] with what it needs.
enum Publisher<D: OrderDatabase> {
    NoMessage,
    BeginWith(TxnProducer<D>),
    BeginThenPublish(TxnProducer<D>),
    InCommitOrder(TxnProducer<D>),
    CallerTransaction(TxnProducer<D>),
    SdkOutbox(TxnProducer<D>),
    RelayProgram,
    Outbox { relay: JoinHandle<()>, wakeup: Option<Arc<Notify>> },
}

impl<D: OrderDatabase> OrderService<D> {
    async fn start(options: &TxnServiceBenchOptions) -> Result<Arc<Self>> {
        let TxnServiceBenchOptions { mode, workload, workers, .. } = *options;
        let database = D::open(&options.database, workers).await?;
        let sdk = TxnProducer::builder(&options.name_servers).group("bench-shop").topics([TOPIC]);
        let sdk = sdk.database(database.clone());
        let publisher = match mode {
            PublishMode::NoMessage => Publisher::NoMessage,
            PublishMode::BeginWith => Publisher::BeginWith(sdk.build().await?),
            PublishMode::BeginThenPublish => Publisher::BeginThenPublish(sdk.build().await?),
            PublishMode::InCommitOrder => Publisher::InCommitOrder(sdk.build().await?),
            PublishMode::CallerTransaction => Publisher::CallerTransaction(sdk.build().await?),
            PublishMode::SdkOutbox => Publisher::SdkOutbox(sdk.outbox().build().await?),
            PublishMode::RelayProgram => Publisher::RelayProgram,
            PublishMode::PolledOutbox | PublishMode::WokenOutbox => {
                let producer = mq_client::Producer::builder(&options.name_servers).group("bench-relay").build().await?;
                let wakeup = Arc::new(Notify::new());
                let relay = tokio::spawn(run_relay(database.clone(), producer, wakeup.clone()));
                Publisher::Outbox { relay, wakeup: (mode == PublishMode::WokenOutbox).then_some(wakeup) }
            }
            PublishMode::Java => bail!("the Java service is a program of its own"),
        };
        let padding_bytes = if workload == Workload::LargeBodies { LARGE_BODY_BYTES } else { 0 };
        let padding = Alphanumeric.sample_string(&mut rand::rng(), padding_bytes);
        Ok(Arc::new(Self { database, publisher, workload, workers, padding }))
    }

    /// Each worker is a task, as the requests of a web service are.
    fn spawn_workers(self: &Arc<Self>, pacer: OrderPacer) -> WorkerSet {
        let pacer = Arc::new(pacer);
        (0..self.workers).map(|_| self.clone().run_worker(pacer.clone())).collect()
    }

    async fn run_worker(self: Arc<Self>, pacer: Arc<OrderPacer>) -> Result<Vec<CommittedOrder>> {
        let mut orders = Vec::new();
        while let Some(id) = pacer.next_order().await {
            let began = Instant::now();
            let commit_unix_micros = Box::pin(self.place(id)).await.with_context(|| format!("order {id} failed"))?;
            let transaction_micros = Some(began.elapsed().as_micros() as u64);
            orders.push(CommittedOrder { id, commit_unix_micros, transaction_micros, commit_micros: None });
        }
        Ok(orders)
    }

    /// Runs the transaction of an order, and returns when its commit was called.
    async fn place(&self, order: u64) -> Result<u64> {
        let body = format!("{order} {}", self.padding);
        match &self.publisher {
            Publisher::NoMessage => commit_own::<D>(self.begin_own_order(order).await?).await,
            Publisher::BeginWith(txn) | Publisher::SdkOutbox(txn) => {
                let mut tx = txn.begin_with(Message::new(TOPIC, body)).await?;
                self.run_statements(&mut tx, order).await?;
                commit(tx).await
            }
            Publisher::BeginThenPublish(txn) => {
                let mut tx = txn.begin().await?;
                self.run_statements(&mut tx, order).await?;
                tx.publish(Message::new(TOPIC, body))?;
                commit(tx).await
            }
            Publisher::InCommitOrder(txn) => {
                let mut tx = txn.begin().await?;
                self.run_statements(&mut tx, order).await?;
                tx.publish(Message::new(TOPIC, body).in_commit_order(format!("account-{}", self.account(order))))?;
                commit(tx).await
            }
            Publisher::CallerTransaction(txn) => {
                let mut tx = self.begin_own_order(order).await?;
                D::publish_in(txn, &mut tx, Message::new(TOPIC, body)).await?;
                commit_own::<D>(tx).await
            }
            Publisher::RelayProgram => {
                let mut tx = self.begin_own_order(order).await?;
                D::insert_checkback_outbox_row(&mut tx, body).await?;
                commit_own::<D>(tx).await
            }
            Publisher::Outbox { wakeup, .. } => {
                let mut tx = self.begin_own_order(order).await?;
                D::insert_outbox_row(&mut tx, order, body).await?;
                let called_at = commit_own::<D>(tx).await?;
                if let Some(wakeup) = wakeup {
                    wakeup.notify_one();
                }
                Ok(called_at)
            }
        }
    }

    /// Begins a transaction of sqlx, and runs the order's statements in it.
    async fn begin_own_order(&self, order: u64) -> sqlx::Result<D::OwnTransaction> {
        let mut tx = self.database.begin_own().await?;
        self.run_statements(&mut tx, order).await?;
        Ok(tx)
    }

    async fn run_statements(&self, tx: &mut D::Connection, order: u64) -> sqlx::Result<()> {
        match self.workload {
            Workload::FixedRate | Workload::FullLoad | Workload::LargeBodies => D::insert_order(tx, order).await,
            Workload::SlowStatements => {
                D::insert_order(tx, order).await?;
                D::run_statement(tx, "SELECT pg_sleep(0.005)").await
            }
            Workload::ManyAccounts | Workload::HotAccount => D::raise_version(tx, self.account(order)).await,
        }
    }

    /// Returns the account of an order. With consecutive accounts, concurrent transactions would never share one.
    fn account(&self, order: u64) -> u64 {
        if self.workload == Workload::HotAccount { 0 } else { SmallRng::seed_from_u64(order).random_range(0..ACCOUNTS) }
    }

    /// Returns when the broker has everything that was committed.
    async fn shutdown(&self) -> Result<()> {
        match &self.publisher {
            Publisher::NoMessage => {}
            Publisher::BeginWith(txn)
            | Publisher::BeginThenPublish(txn)
            | Publisher::InCommitOrder(txn)
            | Publisher::CallerTransaction(txn) => {
                txn.shutdown().await;
            }
            Publisher::SdkOutbox(txn) => {
                self.wait_until_empty("checkback_outbox").await?;
                txn.shutdown().await;
            }
            Publisher::RelayProgram => self.wait_until_empty("checkback_outbox").await?,
            Publisher::Outbox { relay, .. } => {
                self.wait_until_empty("outbox").await?;
                relay.abort();
            }
        }
        Ok(())
    }

    async fn wait_until_empty(&self, table: &'static str) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.database.is_table_empty(table).await? {
            ensure!(Instant::now() < deadline, "the relay has not emptied the table {table} within {TIMEOUT:?}");
            sleep(RELAY_INTERVAL).await;
        }
        Ok(())
    }
}

/// Commits, and returns when it was called.
async fn commit<D: Database>(tx: Transaction<D>) -> Result<u64> {
    let called_at = unix_micros();
    tx.commit().await?;
    Ok(called_at)
}

/// Commits a transaction of sqlx, and returns when it was called.
async fn commit_own<D: OrderDatabase>(tx: D::OwnTransaction) -> Result<u64> {
    let called_at = unix_micros();
    D::commit_own(tx).await?;
    Ok(called_at)
}

/// Publishes full batches without a pause. Otherwise it waits for the next poll, or until it is woken.
async fn run_relay<D: OrderDatabase>(database: D, producer: mq_client::Producer, wakeup: Arc<Notify>) {
    let mut polls = tokio::time::interval(RELAY_INTERVAL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        match relay_batch(&database, &producer).await {
            Ok(RELAY_ROWS) => {}
            Ok(_) => tokio::select! {
                _ = polls.tick() => {}
                () = wakeup.notified() => {}
            },
            Err(error) => {
                eprintln!("the relay failed: {error:#}");
                return;
            }
        }
    }
}

/// Publishes and deletes the oldest rows of the outbox, and returns their number.
async fn relay_batch<D: OrderDatabase>(database: &D, producer: &mq_client::Producer) -> Result<usize> {
    let (ids, bodies): (Vec<i64>, Vec<String>) = database.outbox_rows().await?.into_iter().unzip();
    let count = ids.len();
    try_join_all(bodies.into_iter().map(|body| producer.send(Message::new(TOPIC, body)))).await?;
    if count > 0 {
        database.delete_outbox_rows(ids).await?;
    }
    Ok(count)
}
