//! Follows the orders' database into a store of its own and reports from there. It reads the database's log, so that the order
//! service does not know it. It knows the names of two tables and their columns, and no rule of the order service.

#[cfg(any(feature = "mysql", feature = "postgres"))]
mod cells;
mod changes;
mod feed;
pub mod report;
mod routes;
mod sources;
mod store;
pub mod tables;

use std::sync::Arc;

use mq_net::Listener;
use mq_process::BoxFuture;
use sea_orm::DatabaseConnection;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use routes::{ABOUT, AppState, ChangeFeedProgress, routes};

use self::feed::{ChangeFeed, FeedTimeWatermark};
use self::store::AnalyticsStore;
use crate::schemas;

#[derive(Clone, Debug)]
pub struct AnalyticsOptions {
    /// The URL of the orders' database.
    pub source_url: String,
    /// The analytics store.
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub access: Arc<AccessControl>,
}

#[derive(Debug)]
pub struct AnalyticsService {
    feed: ChangeFeed,
    app: AppState,
}

impl AnalyticsService {
    pub async fn open(options: AnalyticsOptions) -> anyhow::Result<AnalyticsService> {
        let AnalyticsOptions { source_url, db, clock, access } = options;
        schemas::ANALYTICS.migrate(&db).await?;
        let store = AnalyticsStore::open(db.clone()).await?;
        let watermark = FeedTimeWatermark::default();
        let (sender, interruption) = watch::channel(Some("the feed has not caught up yet".to_owned()));
        let feed = ChangeFeed {
            url: source_url,
            store: store.clone(),
            clock: clock.clone(),
            watermark: watermark.clone(),
            interruption: sender,
        };
        Ok(AnalyticsService { feed, app: AppState { db, clock, access, store, watermark, interruption } })
    }

    /// Reports why the store does not follow the source, or `None` while it does. The text can name the database's user
    /// and host, so it belongs in no response.
    #[must_use]
    pub fn interruption(&self) -> watch::Receiver<Option<String>> {
        self.app.interruption.clone()
    }

    /// Serves and feeds until shutdown. Fails if no retry can help, for example with a malformed URL.
    pub fn run(self, listener: Listener, shutdown: CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let AnalyticsService { feed, app } = self;
            let feeding = async {
                match shutdown.run_until_cancelled(Box::pin(sources::run(&feed))).await {
                    Some(Err(error)) => Err(anyhow::Error::from(error)),
                    None => Ok(()),
                }
            };
            let serving = async {
                http::serve_api(listener, (ABOUT, routes()), app, shutdown.clone()).await;
                Ok(())
            };
            tokio::try_join!(serving, feeding)?;
            Ok(())
        })
    }
}
