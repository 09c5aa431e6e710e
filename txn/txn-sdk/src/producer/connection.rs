//! Connects a producer's shards to the brokers through one client, and routes the brokers' requests to the right shard.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::join_all};
use mq_client::{OpenTransactionCountFn, Producer, SecurityOptions, Supervisor, TransactionCheck};
use mq_protocol::body::{RelayQuery, RelayReport};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    shards::Shard,
    state::{Mode, ProducerParts, ProducerState},
    watcher::WatchedChecker,
};
use crate::database::SdkPool;
use crate::error::BuildError;
use crate::half::checkback::{Checker, respond};
use crate::half::{SenderParts, transport::wrap_client};
use crate::id::{DATABASE_PROPERTY, DatabaseId};
use crate::metrics::TxnCounters;
use crate::outbox::PublishMode;
use crate::relay::DatabaseReporter;

/// The options of a builder that concern the brokers.
pub(super) struct ConnectionOptions {
    pub(super) name_servers: String,
    pub(super) security: Option<SecurityOptions>,
    pub(super) group: String,
    pub(super) topics: Vec<String>,
    pub(super) send_timeout: Duration,
    pub(super) mode: PublishMode,
}

/// A shard before it is connected.
pub(super) struct ShardSource<V, R> {
    pub(super) checker: V,
    /// Responds to the shard's checkbacks. Unlike `checker`, it may consult the other shards.
    pub(super) responder: R,
    pub(super) database_id: Option<DatabaseId>,
    /// `None`: the producer has no database.
    pub(super) pool: Option<SdkPool>,
}

impl ConnectionOptions {
    /// Connects one client for all shards. There must be at least one.
    pub(super) async fn connect<V: Checker, R: Checker>(
        self,
        sources: Vec<ShardSource<V, R>>,
    ) -> Result<Vec<Shard<V>>, BuildError> {
        let counters = Arc::<TxnCounters>::default();
        let running = TaskTracker::new();
        let supervisor = Supervisor::default();
        let mut routes = Vec::new();
        let mut shards = Vec::new();
        let mut reporters = Vec::new();
        for (index, ShardSource { checker, responder, database_id, pool }) in sources.into_iter().enumerate() {
            let parts = ProducerParts {
                sender: SenderParts {
                    counters: counters.clone(),
                    database_id,
                    running: running.clone(),
                    send_timeout: self.send_timeout,
                    stopped: CancellationToken::new(),
                },
                mode: Mode::new(self.mode),
                topics: self.topics.iter().cloned().collect(),
                watched: Arc::default(),
                supervisor: supervisor.clone(),
            };
            if let (Some(id), Some(pool), Mode::Outbox(relay)) = (database_id, pool, &parts.mode) {
                let name = format!("{}-{index}", self.group);
                reporters.push(DatabaseReporter { name, id, pool, relay: relay.clone() });
            }
            routes.push((database_id, WatchedChecker::new(responder, parts.watched.clone())));
            shards.push((checker, parts));
        }
        let route = move |half: TransactionCheck| {
            let named = half.message.property(DATABASE_PROPERTY).and_then(DatabaseId::parse);
            // A checkback for an unknown database goes to the first shard, which logs the mismatch.
            let (_, responder) = routes.iter().find(|(id, _)| *id == named).unwrap_or(&routes[0]);
            respond(responder.clone(), counters.clone(), half)
        };
        let reporters: Arc<[DatabaseReporter]> = reporters.into();
        let report = {
            let reporters = reporters.clone();
            let group = self.group.clone();
            move |query| report(reporters.clone(), group.clone(), query)
        };
        let change = {
            let reporters = reporters.clone();
            move |change| DatabaseReporter::change_row(reporters.clone(), change)
        };
        let builder = Producer::builder(self.name_servers)
            .client_options(|options| options.security = self.security)
            .client_options(|options| options.supervisor = Some(supervisor))
            .group(self.group)
            .topics(self.topics)
            .send_timeout(self.send_timeout)
            .options(|options| options.open_transactions = Some(OpenTransactionCountFn::new(move || running.len())))
            .checker(route);
        let builder = match self.mode {
            PublishMode::HalfMessages => builder,
            // The relay also publishes the rows that other services of the group have written, to any topic.
            PublishMode::Outbox => builder.all_brokers().relay(report, change),
        };
        let producer = builder.build().await.map_err(Box::new)?;
        let ids = reporters.iter().map(|reporter| reporter.id.to_string());
        join_all(Vec::from_iter(ids.map(|id| producer.declare_database(id).boxed()))).await;
        let state = |parts| Arc::new(ProducerState::new(wrap_client(producer.clone()), parts));
        Ok(shards.into_iter().map(|(checker, parts)| Shard { shared: state(parts), checker }).collect())
    }
}

/// Reports no inbox, because a Rust consumer reports its own.
async fn report(shards: Arc<[DatabaseReporter]>, group: String, query: RelayQuery) -> RelayReport {
    let reports = Vec::from_iter(shards.iter().map(|shard| shard.report(&group, &query).boxed()));
    RelayReport { databases: join_all(reports).await }
}
