//! The driver of the Rust SDK, which runs as a child process of the test. Like the other drivers, it publishes in transactions
//! that the caller owns. Its consumer never prints `duplicate`. It prints `handled` only with the option `report=true`, and
//! before the commit.

#![allow(clippy::print_stdout, reason = "a driver responds on stdout")]

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::env;
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use mq_test_support::{TIMEOUT, eventually};
use mq_testkit::any_pool::Engine;
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{RUST_OUTBOX, Variant};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{TraceContextExt, TracerProvider};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, TransactionTrait};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::watch;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio_util::sync::CancellationToken;
use tracing::level_filters::LevelFilter;
use tracing::{Instrument, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use txn_sdk::{
    ConsumeError, Consumer, ConsumerCounters, DeliveryMode, Inbox, Message, Msg, PermanentError, RawBody, RetryAfter,
    Subscription, Transaction, TxnProducer,
};

use super::deployment::{Deployment, GROUP, TOPIC};

const NAME_SERVER_VARIABLE: &str = "DRIVER_NAME_SERVER";
const DATABASE_VARIABLE: &str = "DRIVER_DATABASE";
const PROXY_VARIABLE: &str = "DRIVER_DATABASE_PROXY";
const VARIANT_VARIABLE: &str = "DRIVER_VARIANT";
/// Each stopped case holds a connection.
const MAX_CONNECTIONS: u32 = 32;

/// The keys that the test has resumed or allowed.
static RELEASED: LazyLock<watch::Sender<HashSet<String>>> = LazyLock::new(|| watch::Sender::new(HashSet::new()));

type CaseOptions<'a> = HashMap<&'a str, &'a str>;

pub(super) fn command(deployment: &Deployment, variant: Variant) -> Command {
    let database = &deployment.database;
    // The proxy has to read the statements.
    let query = if database.engine == Engine::Server(DatabaseKind::Postgres) { "" } else { "?ssl-mode=disabled" };
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "rust_driver::child", "--nocapture"]).envs(deployment.environment.clone());
    command.env(NAME_SERVER_VARIABLE, &deployment.name_server).env(DATABASE_VARIABLE, &database.url);
    command.env(PROXY_VARIABLE, format!("{}{query}", database.proxy().url)).env(VARIANT_VARIABLE, variant.name);
    command
}

/// Runs the driver until its input ends. Without its variables, as an ordinary test, it does nothing.
#[tokio::test]
async fn child() -> Result<()> {
    let Ok(name_server) = env::var(NAME_SERVER_VARIABLE) else { return Ok(()) };
    let provider = SdkTracerProvider::builder().build();
    tracing_subscriber::registry()
        .with(tracing_opentelemetry::layer().with_tracer(provider.tracer("driver")))
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
        .with(LevelFilter::INFO)
        .init();
    // The producer bypasses the proxy, which would otherwise cut the commit of a tombstone or of its relay instead of a case's.
    let mut builder = TxnProducer::builder(&name_server).group(GROUP).database(connect(DATABASE_VARIABLE).await?);
    if env::var(VARIANT_VARIABLE)? == RUST_OUTBOX.name {
        builder = builder.outbox();
    }
    let producer = Box::pin(builder.topics([TOPIC]).send_timeout(TIMEOUT).build()).await?;
    let driver =
        Driver { name_server, producer, database: connect(PROXY_VARIABLE).await?, consumers: RefCell::default() };
    // The test harness may have begun a line.
    println!("\nready");
    LocalSet::new().run_until(read_commands(Rc::new(driver))).await
}

async fn connect(url_variable: &str) -> Result<DatabaseConnection> {
    let mut options = ConnectOptions::new(env::var(url_variable)?);
    options.max_connections(MAX_CONNECTIONS).sqlx_logging(false);
    Ok(Box::pin(Database::connect(options)).await?)
}

async fn read_commands(driver: Rc<Driver>) -> Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let driver = driver.clone();
        spawn_local(async move { driver.respond(&line).await });
    }
    Ok(())
}

struct Driver {
    name_server: String,
    producer: TxnProducer<DatabaseConnection>,
    database: DatabaseConnection,
    /// In the order of their starts.
    consumers: RefCell<Vec<RunningConsumer>>,
}

struct RunningConsumer {
    counters: ConsumerCounters,
    shutdown: CancellationToken,
    task: JoinHandle<Result<(), ConsumeError>>,
}

impl Driver {
    async fn respond(&self, line: &str) {
        let mut words = line.split(' ');
        let command = words.next().unwrap();
        let key = words.next().unwrap();
        let options: CaseOptions<'_> = words.map(|word| word.split_once('=').unwrap()).collect();
        let result = match command {
            "resume" | "allow" => return RELEASED.send_modify(|keys| keys.extend([key.to_owned()])),
            "consume" => self.consume(key, &options).await,
            "is-ready" => {
                let is_ready = self.consumers.borrow().last().is_some_and(|consumer| consumer.counters.is_ready());
                println!("{key} {is_ready}");
                return;
            }
            "close-consumer" => self.close_consumer().await,
            _ => Box::pin(self.run_case(command, key, &options)).instrument(request_span(&options)).await,
        };
        match result {
            Ok(()) => println!("{key} done"),
            Err(error) => println!("{key} error {error:#}"),
        }
    }

    async fn run_case(&self, case: &str, key: &str, options: &CaseOptions<'_>) -> Result<()> {
        let tx = self.database.begin().await?;
        match case {
            "read-first" => {
                tx.execute_unprepared("SELECT count(*) FROM orders").await?;
                stop(key).await;
                self.order(&tx, key, options).await?;
            }
            "first-commit" | "first-exception" => {
                self.publish(&tx, TOPIC, key, options).await?;
                insert(&tx, "orders", key).await?;
            }
            "publish-fails" => {
                insert(&tx, "orders", key).await?;
                self.publish(&tx, "no such topic!", key, options).await?;
            }
            "twice" => {
                self.order(&tx, &format!("{key}-1"), options).await?;
                self.order(&tx, &format!("{key}-2"), options).await?;
            }
            "nested" => {
                self.order(&tx, &format!("{key}-1"), options).await?;
                self.nested_order(&tx, &format!("{key}-2")).await?.rollback().await?;
                self.nested_order(&tx, &format!("{key}-3")).await?.commit().await?;
            }
            "savepoint" => self.nested_order(&tx, key).await?.rollback().await?,
            "nested-rollback" => self.nested_order(&tx, key).await?.commit().await?,
            _ => self.order(&tx, key, options).await?,
        }
        match options.get("end").copied().unwrap_or(case) {
            "commit" | "publish" | "read-first" | "twice" | "nested" | "savepoint" | "stop-after-commit" => {}
            "first-commit" | "publish-fails" => {}
            "stop" | "stop-before-commit" => stop(key).await,
            "rollback" | "exception" | "first-exception" | "nested-rollback" => bail!("the business logic failed"),
            "stop-then-rollback" => {
                stop(key).await;
                return Ok(tx.rollback().await?);
            }
            "rollback-only" => return Ok(tx.rollback().await?),
            "flush-fails" => insert(&tx, "orders", key).await?,
            "swallowed-error" => assert!(insert(&tx, "orders", key).await.is_err()),
            unknown => panic!("unknown case {unknown}"),
        }
        tx.commit().await?;
        if case == "stop-after-commit" {
            stop(key).await;
        }
        Ok(())
    }

    async fn order(&self, tx: &DatabaseTransaction, key: &str, options: &CaseOptions<'_>) -> Result<()> {
        insert(tx, "orders", key).await?;
        self.publish(tx, TOPIC, key, options).await
    }

    async fn publish(
        &self,
        tx: &DatabaseTransaction,
        topic: &'static str,
        key: &str,
        options: &CaseOptions<'_>,
    ) -> Result<()> {
        let mut message = Message::new(topic, key.to_owned()).key(key);
        if let Some(delay_ms) = options.get("delay") {
            message = message.delay_from_commit(Duration::from_millis(delay_ms.parse()?));
        }
        if let Some(order_key) = options.get("order") {
            message = message.in_commit_order(*order_key);
        }
        Box::pin(self.producer.publish_in(tx, message)).await?;
        Ok(())
    }

    /// Returns the open savepoint.
    async fn nested_order(&self, tx: &DatabaseTransaction, key: &str) -> Result<DatabaseTransaction> {
        let savepoint = tx.begin().await?;
        self.order(&savepoint, key, &CaseOptions::new()).await?;
        Ok(savepoint)
    }

    async fn consume(&self, group: &str, options: &CaseOptions<'_>) -> Result<()> {
        let tag = options.get("tags").map(|tag| (*tag).to_owned());
        let subscription = tag.as_ref().map_or_else(|| TOPIC.into(), |tag| Subscription::tags(TOPIC, [tag]));
        let handlers = Arc::new(Handlers { tag, reports: options.get("report") == Some(&"true") });
        let builder = Consumer::builder(&self.name_server).group(group);
        if options.get("inbox") == Some(&"false") {
            let consumer = builder.at_least_once().with_state(handlers).on(subscription, Handlers::call_partner);
            return self.run(consumer, options).await;
        }
        let mut inbox = Inbox::new(self.database.clone());
        if let Some(seconds) = options.get("timeout") {
            inbox = inbox.handler_timeout(Duration::from_secs(seconds.parse()?));
        }
        let consumer = builder.inbox(inbox).with_state(handlers);
        let consumer = match options.get("batch") {
            Some(size) => consumer.max_batch(size.parse()?).on_batch(subscription, Handlers::add_effects),
            None => {
                consumer.on(subscription, async |handlers, tx, delivery| handlers.add_effects(tx, vec![delivery]).await)
            }
        };
        self.run(consumer, options).await
    }

    /// Returns when the consumer is ready, or with the error of its start.
    async fn run<M: DeliveryMode>(
        &self,
        mut consumer: Consumer<M, Arc<Handlers>>,
        options: &CaseOptions<'_>,
    ) -> Result<()> {
        if options.get("ordered") == Some(&"true") {
            consumer = consumer.in_order();
        }
        if let Some(handlers) = options.get("concurrency") {
            consumer = consumer.concurrency(handlers.parse()?);
        }
        if let Some(seconds) = options.get("invisible").filter(|seconds| **seconds != "default") {
            consumer = consumer.invisible_time(Duration::from_secs(seconds.parse()?));
        }
        let shutdown = CancellationToken::new();
        let counters = consumer.counters();
        let task = spawn_local(Box::pin(consumer.run_until(shutdown.clone().cancelled_owned())));
        eventually("the consumer starts or fails", async || counters.is_ready() || task.is_finished()).await;
        if task.is_finished() {
            return Ok(task.await??);
        }
        self.consumers.borrow_mut().push(RunningConsumer { counters, shutdown, task });
        Ok(())
    }

    async fn close_consumer(&self) -> Result<()> {
        let consumer = self.consumers.borrow_mut().pop().context("no consumer runs")?;
        consumer.shutdown.cancel();
        Ok(consumer.task.await??)
    }
}

struct Handlers {
    tag: Option<String>,
    reports: bool,
}

impl Handlers {
    /// The effect shows which handler ran.
    fn effect(&self, delivery: &Msg<RawBody>) -> String {
        let body = String::from_utf8_lossy(&delivery.body.0);
        self.tag.as_ref().map_or_else(|| body.to_string(), |tag| format!("{body}-by-{tag}"))
    }

    async fn add_effects(&self, tx: &mut Transaction<DatabaseConnection>, batch: Vec<Msg<RawBody>>) -> Result<()> {
        static CONFLICT_RUNS: AtomicU32 = AtomicU32::new(0);
        for delivery in &batch {
            let key = self.effect(delivery);
            match delivery.message.property("test") {
                Some("size") => println!("{key} size {}", batch.len()),
                Some("conflict") => {
                    if CONFLICT_RUNS.fetch_add(1, Ordering::Relaxed) == 2 {
                        stop(&key).await;
                    }
                    tx.execute_unprepared("UPDATE balance SET amount = amount + 1").await?;
                }
                _ => self.call_partner(delivery.clone()).await?,
            }
            insert(tx, "effects", &key).await?;
            if let Some(statement) = delivery.message.property("finally") {
                let _ = tx.execute_unprepared(statement).await;
            }
        }
        Ok(())
    }

    async fn call_partner(&self, delivery: Msg<RawBody>) -> Result<()> {
        let key = self.effect(&delivery);
        let is_allowed = RELEASED.borrow().contains(&key);
        match delivery.message.property("test") {
            Some("stop") => stop(&key).await,
            Some("count") => println!("{key} ran"),
            Some("idempotency-key") => println!("{key} key {}", delivery.idempotency_key()),
            Some("retry-after") => {
                println!("{key} attempt {}", delivery.message.reconsume_times + 1);
                ensure!(is_allowed, RetryAfter(Duration::from_secs(1)));
            }
            Some("permanent") if !is_allowed => {
                println!("{key} failed");
                return Err(anyhow!("the order is invalid").context(PermanentError));
            }
            Some("fail") if !is_allowed => {
                println!("{key} failed");
                bail!("the test has not allowed {key}");
            }
            Some("trace") => println!("{key} trace {}", Span::current().context().span().span_context().trace_id()),
            _ => {}
        }
        if self.reports {
            println!("{key} handled");
        }
        Ok(())
    }
}

fn request_span(options: &CaseOptions<'_>) -> Span {
    let Some(parent) = options.get("trace") else { return Span::none() };
    let headers = HashMap::from([("traceparent".to_owned(), (*parent).to_owned())]);
    let span = tracing::info_span!("request");
    span.set_parent(TraceContextPropagator::new().extract(&headers)).unwrap();
    span
}

async fn insert(tx: &impl ConnectionTrait, table: &str, key: &str) -> Result<()> {
    tx.execute_unprepared(&format!("INSERT INTO {table} (order_key) VALUES ('{key}')")).await?;
    Ok(())
}

async fn stop(key: &str) {
    println!("{key} stopped");
    RELEASED.subscribe().wait_for(|keys| keys.contains(key)).await.map(drop).unwrap();
}
