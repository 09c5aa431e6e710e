//! Consumers whose handlers may safely run twice, because they use a conditional update or a script. A message whose
//! handler fails is delivered again. Effects that need an inbox use txn-sdk's `Consumer` instead.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use mq_client::{ConsumeAction, ConsumeFrom, Filter, PushConsumer, ReceivedMessage};
use sea_orm::DatabaseConnection;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use crate::readiness::check_database;
use crate::schema::Schema;

/// How long a stop waits for handlers: longer than a call to a third party takes. A handler may wait much longer until the third
/// party works again, and its message is redelivered after the stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);
/// How often a group commits its offsets. A lost gate is rebuilt only after the committed offsets cover all purchases.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

type HandlerFuture = std::pin::Pin<Box<dyn Future<Output = ConsumeAction> + Send>>;
type Handler = Arc<dyn Fn(ReceivedMessage) -> HandlerFuture + Send + Sync>;
type OutageProbe = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// A consumer group with its handlers by topic.
pub struct EventConsumer {
    name_servers: String,
    group: &'static str,
    handlers: Vec<(&'static str, Handler)>,
    is_outage: OutageProbe,
}

impl EventConsumer {
    pub fn new(name_servers: &str, group: &'static str) -> EventConsumer {
        let is_outage: OutageProbe = Arc::new(|| async { false }.boxed());
        EventConsumer { name_servers: name_servers.to_owned(), group, handlers: Vec::new(), is_outage }
    }

    /// Calls `is_outage` after each failure of a handler. If it returns true, the message waits and uses no retry.
    #[must_use]
    pub fn postpone_if<F, Fut>(mut self, is_outage: F) -> EventConsumer
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = bool> + Send + 'static,
    {
        self.is_outage = Arc::new(move || is_outage().boxed());
        self
    }

    /// Postpones failed messages while the database fails its [readiness check](check_database).
    #[must_use]
    pub fn wait_for_database(self, db: DatabaseConnection, schema: &'static Schema) -> EventConsumer {
        self.postpone_if(move || {
            let db = db.clone();
            async move { check_database(&db, schema).await.is_err() }
        })
    }

    /// Handles the messages of a topic, whose bodies are JSON. If the handler fails or the body cannot be read, the
    /// message is delivered again, and finally becomes a dead letter.
    #[must_use]
    pub fn on<T, F, Fut, E>(mut self, topic: &'static str, handler: F) -> EventConsumer
    where
        T: DeserializeOwned,
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: std::fmt::Display,
    {
        let handle = move |message: ReceivedMessage| -> HandlerFuture {
            let handling = message.json().map(&handler);
            Box::pin(async move {
                let outcome = match handling {
                    Ok(handling) => handling.await.map_err(|error| error.to_string()),
                    Err(unreadable) => Err(unreadable.to_string()),
                };
                let Err(error) = outcome else { return ConsumeAction::Ack };
                tracing::warn!(topic, message_id = %message.message_id, error, "a handler failed; the message is postponed, is retried or becomes a dead letter");
                ConsumeAction::Failed(error)
            })
        };
        self.handlers.push((topic, Arc::new(handle)));
        self
    }

    pub async fn run_until(self, shutdown: CancellationToken) -> anyhow::Result<()> {
        let topics: Vec<&str> = self.handlers.iter().map(|(topic, _)| *topic).collect();
        let mut consumer = PushConsumer::builder(self.name_servers).group(self.group).consume_from(ConsumeFrom::First);
        consumer = consumer.options(|options| {
            options.drain_timeout = DRAIN_TIMEOUT;
            options.commit_interval = COMMIT_INTERVAL;
        });
        for topic in topics {
            consumer = consumer.subscribe(topic, Filter::all());
        }
        let handlers: Arc<[(&str, Handler)]> = self.handlers.into();
        let is_outage = self.is_outage;
        let consumer = consumer.concurrent(move |batch: Vec<ReceivedMessage>| {
            let handlers = handlers.clone();
            let is_outage = is_outage.clone();
            async move {
                for message in batch {
                    let handler = handlers.iter().find(|(topic, _)| *topic == &*message.topic);
                    let (_, handler) = handler.expect("only subscribed topics are delivered");
                    match handler(message).await {
                        ConsumeAction::Ack => {}
                        ConsumeAction::Failed(error) if is_outage().await => return ConsumeAction::Postpone(error),
                        later => return later,
                    }
                }
                ConsumeAction::Ack
            }
        });
        Ok(consumer.run_until(shutdown.cancelled_owned()).await?)
    }
}
