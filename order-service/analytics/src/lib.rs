//! Change data capture. The feed reads the log of the orders' database, and publishes its changes to a topic that any team can
//! read. The store consumes that topic, and reports read the store. The crate knows the names of two tables and their columns,
//! and no rule of the order service.

#[cfg(any(feature = "mysql", feature = "postgres"))]
mod cells;
pub mod changes;
mod feed;
mod publisher;
pub mod report;
mod routes;
mod sources;
mod store;
pub mod tables;

use std::time::Duration;

use axum::http::StatusCode;
use shop_platform::events::{self, ORDER_CHANGES};
use shop_platform::http::{self, Problem};
use shop_platform::schema::{Migration, Schema};
use shop_platform::service::{Service, ServiceContext};
use tokio::sync::watch;

pub use routes::{ABOUT, AppState, ChangeFeedProgress, routes};

use self::feed::{ChangeFeed, FeedTimeWatermark};

/// The group of the feed's producer and of the store's consumer.
pub const GROUP: &str = "analytics";
/// Messages in one transaction of the store. Each has up to hundreds of rows.
const MAX_BATCH: usize = 8;

pub static SCHEMA: Schema = Schema {
    service: "analytics",
    migrations: &[
        Migration::Sql(include_str!("../migrations/0001_tables.sql")),
        Migration::Sdk(txn_sdk::migrations::V1),
        Migration::Sdk(txn_sdk::migrations::V2),
    ],
    tables: &[
        ("seen_orders", "id"),
        ("seen_items", "order_id"),
        ("feed_progress", "id"),
        ("store_progress", "id"),
        ("checkback_marker", "state"),
        ("checkback_order", "updated_hour"),
        ("checkback_direct_topic", "topic"),
        ("checkback_outbox", "topic"),
    ],
};

/// Why the feed does not follow the source, or `None` while it does. The text can name the database's user and host, so it
/// belongs in no response.
pub type FeedInterruption = watch::Receiver<Option<String>>;

/// `source_url` names the orders' database. The service fails if no retry can help, for example with a malformed URL.
pub async fn open(context: ServiceContext, source_url: String) -> anyhow::Result<(Service, FeedInterruption)> {
    let mut service = Service::open(&context, &SCHEMA).await?;
    let ServiceContext { db, clock, access, .. } = context;
    let feed_id = Box::pin(store::initialize(&db)).await?;
    let txn = service.producer(GROUP, &[ORDER_CHANGES]).await?;
    let watermark = FeedTimeWatermark::default();
    let app = AppState { db: db.clone(), clock: clock.clone(), access, watermark: watermark.clone() };

    let (sender, interruption) = watch::channel(Some("the feed has not caught up yet".to_owned()));
    let feed = ChangeFeed { url: source_url, db: db.clone(), txn, clock, watermark, interruption: sender };
    let shutdown = service.shutdown();
    service.add_task(async move {
        tokio::select! {
            failed = Box::pin(sources::run(&feed)) => failed.map(drop),
            () = shutdown => Ok(()),
        }
    });
    let cause = interruption.clone();
    service.add_readiness_check(move || {
        let detail = "the feed has not caught up with the orders' database; the log names any error";
        cause.borrow().is_some().then(|| Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not_following", detail))
    });

    let consumer = service
        .idempotent_consumer(GROUP, None)?
        .max_batch(MAX_BATCH)
        .linger(Duration::ZERO)
        .on_batch(ORDER_CHANGES, async move |batch| {
            Ok(Box::pin(store::apply(&db, &feed_id, events::bodies(batch))).await?)
        });
    service.add_task(consumer.run_until(service.shutdown()));

    Ok((service.with_router(http::api_router(ABOUT, routes(), app)), interruption))
}
