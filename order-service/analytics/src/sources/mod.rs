//! The databases that orders can be in, each with its own way to report changes. `rows` reads the tables on all of them.

#[cfg(feature = "mysql")]
mod binlog;
#[cfg(feature = "mysql")]
mod gtids;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "mysql")]
mod mysql_settings;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod postgres_settings;
#[cfg(feature = "postgres")]
mod postgres_tunnel;
mod rows;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod server;
mod sqlite;

use std::convert::Infallible;

use super::feed::{ChangeFeed, FeedError};

/// Feeds the store from the database that the feed's URL names.
pub(super) async fn run(feed: &ChangeFeed) -> Result<Infallible, FeedError> {
    let scheme = feed.url.split(':').next().unwrap_or_default();
    match scheme {
        "sqlite" => feed.run::<sqlite::SqliteSource>().await,
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => feed.run::<mysql::MySqlSource>().await,
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => feed.run::<postgres::PostgresSource>().await,
        _ => Err(FeedError::Fatal(format!(
            "this program reads no orders from {scheme}: build order-service with the feature `mysql` or `postgres`"
        ))),
    }
}
