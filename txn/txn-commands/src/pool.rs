//! A pool of any engine that connects to one of a URL's hosts at a time, and can look for the primary among them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use database_url::{DatabaseUrl, Engine, UrlError};
use sqlx::pool::PoolOptions;
use sqlx::{ConnectOptions, Connection, Executor, Pool, SqlitePool};

/// sqlx tries a refused connection again for this long, and reports nothing meanwhile.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection stays with its server when a failover moves the address, so connections are replaced after this time.
const MAX_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) enum AnyPool {
    #[cfg(feature = "postgres")]
    Postgres(sqlx::PgPool),
    #[cfg(feature = "mysql")]
    MySql(sqlx::MySqlPool),
    Sqlite(SqlitePool),
}

/// Evaluates `$body` with the pool of any engine.
macro_rules! with_pool {
    ($any:expr, $pool:ident => $body:expr) => {
        match $any {
            #[cfg(feature = "postgres")]
            $crate::pool::AnyPool::Postgres($pool) => $body,
            #[cfg(feature = "mysql")]
            $crate::pool::AnyPool::MySql($pool) => $body,
            $crate::pool::AnyPool::Sqlite($pool) => $body,
        }
    };
}
pub(crate) use with_pool;

/// A pool that connects to one of a URL's hosts at a time. It has not connected yet.
#[derive(Clone)]
pub(crate) struct HostPool {
    pub(crate) pool: AnyPool,
    pub(crate) host_count: usize,
    /// Points the pool's new connections at the next host.
    pub(crate) switch_host: Arc<dyn Fn() + Send + Sync>,
}

impl HostPool {
    pub(crate) fn new(url: &str, schema: Option<&str>) -> Result<Self> {
        let DatabaseUrl { engine, hosts: urls } = DatabaseUrl::parse(url, schema)?;
        match engine {
            #[cfg(feature = "postgres")]
            Engine::Postgres => host_pool(&urls, AnyPool::Postgres),
            #[cfg(feature = "mysql")]
            Engine::MySql => host_pool(&urls, AnyPool::MySql),
            Engine::Sqlite => host_pool(&urls, AnyPool::Sqlite),
            #[cfg(not(all(feature = "postgres", feature = "mysql")))]
            _ => bail!(
                "this `mq` was built for the demo, and relays only SQLite: `make mq` builds target/release/mq with the drivers of \
                 PostgreSQL and MySQL"
            ),
        }
    }

    /// Moves to the first host that accepts a write. With one host it does nothing, so that the caller gets that host's error.
    pub(crate) async fn find_primary(&self) -> Result<()> {
        if self.host_count == 1 {
            return Ok(());
        }
        let mut errors = Vec::new();
        for number in 1..=self.host_count {
            match Box::pin(self.is_writable()).await {
                Ok(true) => return Ok(()),
                Ok(false) => errors.push(format!("host {number} is read-only")),
                Err(error) => errors.push(format!("host {number}: {error}")),
            }
            (self.switch_host)();
        }
        bail!("no host of the database URL is a primary: {}", errors.join("; "))
    }

    async fn is_writable(&self) -> sqlx::Result<bool> {
        let sql = match self.pool {
            #[cfg(feature = "postgres")]
            AnyPool::Postgres(_) => "SELECT 1 WHERE NOT pg_is_in_recovery()",
            #[cfg(feature = "mysql")]
            AnyPool::MySql(_) => {
                "SELECT 1 FROM DUAL WHERE CONCAT(@@read_only) IN ('0', 'OFF') AND @@innodb_read_only = 0"
            }
            AnyPool::Sqlite(_) => "SELECT 1",
        };
        with_pool!(&self.pool, pool => {
            let mut connection = Box::pin(pool.acquire()).await?.detach();
            let is_writable = connection.fetch_optional(sql).await?.is_some();
            connection.close().await.map(|()| is_writable)
        })
    }
}

/// The SDK's own connections copy the options of this pool.
fn host_pool<DB: sqlx::Database>(urls: &[String], wrap: fn(Pool<DB>) -> AnyPool) -> Result<HostPool> {
    let mut hosts = Vec::new();
    for url in urls {
        // The parser's error is left out, because it may quote a part of the password.
        let host = url.parse::<<DB::Connection as Connection>::Options>().map_err(|_| UrlError::Malformed)?;
        // sqlx would log each statement that waits for a lock as slow.
        hosts.push(host.disable_statement_logging());
    }
    // A ping before each query would add a round trip to every message. A query on a broken connection is repeated.
    let options = PoolOptions::<DB>::new().test_before_acquire(false);
    let options = options.acquire_timeout(ACQUIRE_TIMEOUT).max_lifetime(MAX_CONNECTION_LIFETIME);
    let pool = options.connect_lazy_with(hosts[0].clone());
    let switched = pool.clone();
    let switches = AtomicUsize::new(0);
    let switch_host = move || {
        let next = switches.fetch_add(1, Ordering::Relaxed) + 1;
        switched.set_connect_options(hosts[next % hosts.len()].clone());
    };
    Ok(HostPool { pool: wrap(pool), host_count: urls.len(), switch_host: Arc::new(switch_host) })
}
