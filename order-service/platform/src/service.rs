//! Sets up the SDK for a service, and runs its consumers beside its HTTP interface, with `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::FromRef;
use axum::routing::get;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use mq_net::Listener;
use sea_orm::DatabaseConnection;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use txn_sdk::{AtLeastOnce, Consumer, DedupeKey, DeliveryMode, Inbox, PublishMode, ReceivedMessage, TxnProducer};

use crate::access::AccessControl;
use crate::breaker::CircuitBreaker;
use crate::clock::Clock;
use crate::http;
use crate::metrics::{self, Registry};
use crate::publisher::{self, PublisherOptions};
use crate::readiness::{ReadinessCheck, check_database};
use crate::schema::Schema;

/// How long an inbox remembers an event, and therefore skips its duplicates.
pub const INBOX_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long a message waits for others of its batch. A consumer that buyers wait for sets a shorter time.
const LINGER: Duration = Duration::from_millis(400);
const MAX_BATCH: usize = 64;
/// How many batches of one consumer group run at once. It is low, to leave database connections for HTTP requests.
const CONCURRENCY: usize = 3;
/// How long the events of a killed service wait. It is short, because buyers wait for them.
const INVISIBLE_TIME: Duration = Duration::from_secs(3);

/// The transaction of a handler or of a producer.
pub type Transaction = txn_sdk::Transaction<DatabaseConnection>;

/// What every service is given. It can be the state of a service's routes.
#[derive(Clone, Debug)]
pub struct ServiceContext {
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub name_servers: String,
    /// Identifies this process in operators' tools.
    pub instance: String,
    pub access: Arc<AccessControl>,
    pub publishing: PublisherOptions,
}

impl FromRef<ServiceContext> for Arc<AccessControl> {
    fn from_ref(context: &ServiceContext) -> Arc<AccessControl> {
        context.access.clone()
    }
}

#[must_use = "nothing happens until it runs"]
pub struct Service {
    context: ServiceContext,
    producer: Option<TxnProducer<DatabaseConnection>>,
    readiness: ReadinessCheck,
    registry: Registry,
    router: Router,
    tasks: Vec<BoxFuture<'static, anyhow::Result<()>>>,
    stopping: CancellationToken,
}

impl Service {
    /// Creates a service, after running the pending migrations of its database.
    pub async fn open(context: &ServiceContext, schema: &'static Schema) -> anyhow::Result<Service> {
        Box::pin(schema.migrate(&context.db)).await?;
        Ok(Service {
            context: context.clone(),
            producer: None,
            readiness: ReadinessCheck::new(context, schema)?,
            registry: Registry::new(),
            router: Router::new().route("/livez", get(http::alive)),
            tasks: Vec::new(),
            stopping: CancellationToken::new(),
        })
    }

    /// Connects the service's one producer. The handlers of an [`Self::event_consumer`] that is made later may publish.
    pub async fn producer(
        &mut self,
        group: &str,
        topics: &[&'static str],
    ) -> anyhow::Result<TxnProducer<DatabaseConnection>> {
        let ServiceContext { db, name_servers, publishing, .. } = &self.context;
        let txn = publisher::connect(name_servers, db, *publishing, group, topics).await?;
        txn.register_metrics(&self.registry)?;
        // With the outbox, a producer is registered before it knows each broker of its topics, so the check could fail wrongly.
        if publishing.mode == PublishMode::HalfMessages {
            let checking =
                self.stopping.clone().run_until_cancelled_owned(publisher::require_checkback(txn.clone(), topics[0]));
            self.add_task(async { checking.await.unwrap_or(Ok(())) });
        }
        self.producer = Some(txn.clone());
        Ok(txn)
    }

    /// Returns a consumer whose handlers change the database once for each order and tag, in commit order. `describe` tells
    /// `mq explain` what a message has changed.
    pub fn event_consumer<F: Future<Output = Option<String>> + Send + 'static>(
        &mut self,
        group: &'static str,
        describe: fn(DatabaseConnection, ReceivedMessage) -> F,
    ) -> anyhow::Result<Consumer<Inbox<DatabaseConnection>>> {
        let db = self.context.db.clone();
        let inbox = self.producer.as_ref().map_or_else(|| Inbox::new(db.clone()), Inbox::for_producer);
        // A republished event has a new message id, so the inbox compares the order's id.
        let inbox = inbox.dedupe_by(DedupeKey::Business).retention(INBOX_RETENTION);
        let inbox = inbox.described_by(move |message| describe(db.clone(), message));
        let consumer = Consumer::builder(&self.context.name_servers).group(group).inbox(inbox);
        self.register(group, consumer)
    }

    /// Returns a consumer for handlers that may safely run twice. Its messages use no retries while the database is
    /// unavailable, or while the breaker of a `partner` is open.
    pub fn idempotent_consumer(
        &mut self,
        group: &'static str,
        partner: Option<Arc<CircuitBreaker>>,
    ) -> anyhow::Result<Consumer<AtLeastOnce>> {
        let db = self.context.db.clone();
        let schema = self.readiness.schema;
        let consumer =
            Consumer::builder(&self.context.name_servers).group(group).at_least_once().postpone_if(move || {
                let is_partner_down = partner.as_ref().is_some_and(|breaker| breaker.report().is_open);
                let db = db.clone();
                async move { is_partner_down || check_database(&db, schema).await.is_err() }
            });
        self.register(group, consumer)
    }

    /// Gives a consumer the shop's batch settings, and adds it to the metrics and to the readiness check.
    fn register<M: DeliveryMode>(&mut self, group: &'static str, consumer: Consumer<M>) -> anyhow::Result<Consumer<M>> {
        consumer.register_metrics(&self.registry)?;
        self.readiness.consumers.push((group, consumer.counters()));
        let consumer = consumer.linger(LINGER).max_batch(MAX_BATCH).concurrency(CONCURRENCY);
        let consumer = consumer.instance(format!("{group}-{}", self.context.instance));
        Ok(consumer.invisible_time(INVISIBLE_TIME))
    }

    /// Makes `/readyz` fail while `check` returns a problem.
    pub fn add_readiness_check(&mut self, check: impl Fn() -> Option<http::Problem> + Send + Sync + 'static) {
        self.readiness.custom.push(Box::new(check));
    }

    /// Completes when the service stops.
    pub fn shutdown(&self) -> WaitForCancellationFutureOwned {
        self.stopping.clone().cancelled_owned()
    }

    /// Adds a task that ends after [`Self::shutdown`]. Its failure stops the service.
    pub fn add_task<E: Into<anyhow::Error> + 'static>(
        &mut self,
        task: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        self.tasks.push(Box::pin(task.err_into()));
    }

    /// Adds a job that runs after each `interval`. Its errors are logged, and a shutdown cancels it.
    pub fn add_job<S, F>(&mut self, name: &'static str, interval: Duration, state: S, job: fn(S) -> F)
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let repeating = self.stopping.clone().run_until_cancelled_owned(async move {
            loop {
                tokio::time::sleep(interval).await;
                if let Err(error) = Box::pin(job(state.clone())).await {
                    tracing::warn!(%error, "{name} failed; retrying");
                }
            }
        });
        self.add_task(async {
            repeating.await;
            anyhow::Ok(())
        });
    }

    /// Sets the HTTP interface, which [`http::api_router`] makes.
    pub fn with_router(self, router: Router) -> Service {
        Service { router, ..self }
    }

    /// Serves until shutdown. Then finishes running work, and sends the pending verdicts.
    pub fn run(self, listener: Listener, shutdown: CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let Service { producer, readiness, registry, router, mut tasks, stopping, .. } = self;
            let checked_producer = producer.clone();
            let readiness = Arc::new(readiness);
            let router = metrics::instrument(router, registry)?
                .route("/readyz", get(move || async move { readiness.run(checked_producer).await }));
            tasks.push(Box::pin(async move {
                http::serve(listener, router, shutdown).await;
                stopping.cancel();
                Ok(())
            }));
            let mut running = JoinSet::from_iter(tasks);
            let mut result = Ok(());
            while result.is_ok()
                && let Some(ended) = running.join_next().await
            {
                result = ended?;
            }
            running.shutdown().await;
            if let Some(producer) = producer {
                producer.shutdown().await;
            }
            result
        })
    }
}
