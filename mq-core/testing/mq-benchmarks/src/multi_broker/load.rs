//! Runs transactions of the SDK in the background, while the benchmark's thread changes the cluster.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use mq_testkit::multi_broker::MultiBrokerCluster;
use parking_lot::Mutex;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer, Verdict};

use super::TOPIC;
use crate::scenarios::LOAD;
use crate::txn::pacer::OrderPacer;

const PRODUCER_GROUP: &str = "bench-producers";
const WORKERS: u32 = 64;
const ORDER_KEYS: u64 = 100;
const MAX_DURATION: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Default)]
pub(super) struct TransactionTotals {
    pub(super) committed: u64,
    pub(super) failed: u64,
    pub(super) longest: Duration,
}

impl TransactionTotals {
    fn record(&mut self, result: Result<()>, duration: Duration) {
        self.longest = self.longest.max(duration);
        let Err(error) = result else {
            self.committed += 1;
            return;
        };
        if self.failed == 0 {
            eprintln!("the first transaction has failed: {error}");
        }
        self.failed += 1;
    }
}

pub(super) struct TransactionLoad {
    totals: Arc<Mutex<TransactionTotals>>,
    stop: CancellationToken,
    workers: Vec<JoinHandle<()>>,
    runtime: Runtime,
}

impl TransactionLoad {
    /// Starts `rate` transactions a second. They use no database, so that the brokers limit them.
    pub(super) fn unordered(cluster: &MultiBrokerCluster, rate: u64) -> Result<Self> {
        let runtime = Runtime::new()?;
        let builder = TxnProducer::builder(cluster.name_servers()).group(PRODUCER_GROUP).topics([TOPIC]);
        let producer = runtime.block_on(builder.checker(|_| ready(Verdict::Commit)).build())?;
        Ok(Self::start(runtime, rate, move |_| {
            let producer = producer.clone();
            async move {
                let half = Box::pin(producer.begin_with(Message::new(TOPIC, vec![b'x'; LOAD.size]))).await?;
                Box::pin(half.commit()).await;
                Ok(())
            }
        }))
    }

    /// Starts `rate` transactions a second on PostgreSQL, and an ordered consumer. Every second one is in commit order.
    pub(super) fn half_ordered(cluster: &MultiBrokerCluster, database_url: &str, rate: u64) -> Result<Self> {
        let runtime = Runtime::new()?;
        let pool = runtime.block_on(PgPoolOptions::new().max_connections(WORKERS).connect(database_url))?;
        let builder = TxnProducer::builder(cluster.name_servers()).group(PRODUCER_GROUP).topics([TOPIC]);
        let producer = runtime.block_on(builder.database(pool.clone()).build())?;
        let consumer = Consumer::builder(cluster.name_servers()).group("bench-consumers");
        let context = runtime.enter();
        tokio::spawn(consumer.inbox(Inbox::new(pool)).on_batch(TOPIC, discard).in_order().run_until(pending()));
        drop(context);
        Ok(Self::start(runtime, rate, move |number| publish(producer.clone(), number)))
    }

    fn start<T, F>(runtime: Runtime, rate: u64, transaction: T) -> Self
    where
        T: Fn(u64) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let now = Instant::now();
        let pacer = Arc::new(OrderPacer::new(0, rate, now, now + MAX_DURATION));
        let mut load = Self { totals: Arc::default(), stop: CancellationToken::new(), workers: Vec::new(), runtime };
        for _ in 0..WORKERS {
            let pacer = pacer.clone();
            let transaction = transaction.clone();
            let totals = load.totals.clone();
            let stop = load.stop.clone();
            load.workers.push(load.runtime.spawn(async move {
                while !stop.is_cancelled()
                    && let Some(number) = pacer.next_order().await
                {
                    let began = Instant::now();
                    let result = transaction(number).await;
                    totals.lock().record(result, began.elapsed());
                }
            }));
        }
        load
    }

    /// Blocks for this time, and returns its commits a second.
    pub(super) fn measure_rate(&self, seconds: f64) -> f64 {
        let before = self.totals.lock().committed;
        std::thread::sleep(Duration::from_secs_f64(seconds));
        (self.totals.lock().committed - before) as f64 / seconds
    }

    /// Waits for the running transactions, so that the totals include their failures.
    pub(super) fn finish(self) -> Result<TransactionTotals> {
        self.stop.cancel();
        for worker in self.workers {
            self.runtime.block_on(worker)?;
        }
        Ok(*self.totals.lock())
    }
}

async fn publish(producer: TxnProducer<PgPool>, number: u64) -> Result<()> {
    let mut message = Message::json(TOPIC, &number);
    if number.is_multiple_of(2) {
        message = message.in_commit_order(format!("key-{}", number / 2 % ORDER_KEYS));
    }
    let tx = Box::pin(producer.begin_with(message)).await?;
    Box::pin(tx.commit()).await?;
    Ok(())
}

async fn discard(_: &mut Transaction<PgPool>, _: Vec<Msg<u64>>) -> Result<()> {
    Ok(())
}
