//! What all producers and consumers of one pool share: the pool itself, and the connections that are reserved beside it.
//!
//! The reserved connections respond to checkbacks while the pool is exhausted. They are not in a pool of sqlx, because that
//! pings after each use and waits for the response without a limit.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    DatabaseError, DriverPool, SqlTransactionPurpose, driver::DriverConnection, replication::ReplicationState,
    setup::ServerFeatures,
};

/// A fourth connection looks up sessions.
pub(super) const RESERVED_CONNECTIONS: usize = 3;
/// How long the pool may test an idle connection before that counts as silent.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

static ENDPOINTS: Mutex<Vec<Weak<DatabaseEndpoint>>> = Mutex::new(Vec::new());

pub(super) struct DatabaseEndpoint {
    pub(super) pool: DriverPool,
    pub(super) features: OnceCell<ServerFeatures>,
    pub(super) replication: ReplicationState,
    /// Handlers leave one connection of the pool free. Otherwise those that also use the pool would wait for each other.
    pub(super) handler_permits: Arc<Semaphore>,
    /// One permit for SQLite's one writer. Waiting here is a queue, and waiting for SQLite's lock would be polling.
    pub(super) writer_permit: Arc<Semaphore>,
    reserved_permits: Arc<Semaphore>,
    reserved_write_permits: Arc<Semaphore>,
    /// The idle reserved connections, and when they were opened. They take turns, so that health checks reach them all.
    idle: Mutex<VecDeque<(DriverConnection, Instant)>>,
    /// Connections that were in use at this time are not used again.
    pub(super) discarded_at: Mutex<Instant>,
    /// Connections that were in use at this time may be dead, because another one was.
    pub(super) distrusted_at: Mutex<Instant>,
    /// When a lookup last got no response. Whoever holds the lock may open the fourth connection.
    pub(super) last_failed_lookup: tokio::sync::Mutex<Option<Instant>>,
}

pub(super) struct AcquiredConnection {
    pub(super) driver: DriverConnection,
    pub(super) may_be_stale: bool,
    /// When a reserved connection was opened. `None`: the connection belongs to the user's pool.
    pub(super) reserved_since: Option<Instant>,
    pub(super) permits: Vec<OwnedSemaphorePermit>,
}

impl DatabaseEndpoint {
    /// Returns the same endpoint for all clones of a pool.
    pub(super) fn of(pool: DriverPool) -> Arc<Self> {
        let mut endpoints = ENDPOINTS.lock();
        endpoints.retain(|endpoint| endpoint.strong_count() > 0);
        if let Some(known) =
            endpoints.iter().filter_map(Weak::upgrade).find(|known| known.pool.identity() == pool.identity())
        {
            return known;
        }
        let permits = |count: usize| Arc::new(Semaphore::new(count.clamp(1, Semaphore::MAX_PERMITS)));
        let endpoint = Arc::new(Self {
            features: OnceCell::new(),
            replication: ReplicationState::default(),
            handler_permits: permits(pool.limits().connections.saturating_sub(1)),
            writer_permit: permits(1),
            reserved_permits: permits(RESERVED_CONNECTIONS),
            reserved_write_permits: permits(RESERVED_CONNECTIONS - 1),
            idle: Mutex::default(),
            discarded_at: Instant::now().into(),
            distrusted_at: Instant::now().into(),
            last_failed_lookup: None.into(),
            pool,
        });
        endpoints.push(Arc::downgrade(&endpoint));
        endpoint
    }

    pub(super) async fn acquire(&self, purpose: SqlTransactionPurpose) -> sqlx::Result<AcquiredConnection> {
        if purpose == SqlTransactionPurpose::User {
            let may_be_stale = self.pool.has_idle();
            let driver = if may_be_stale { self.acquire_idle().await? } else { self.pool.acquire().await? };
            return Ok(AcquiredConnection { driver, may_be_stale, reserved_since: None, permits: Vec::new() });
        }
        let mut permits = Vec::new();
        if matches!(purpose, SqlTransactionPurpose::Write | SqlTransactionPurpose::Cleanup) {
            permits.push(self.permit(&self.reserved_write_permits).await?);
        }
        permits.push(self.permit(&self.reserved_permits).await?);
        let idle = self.idle.lock().pop_front();
        let may_be_stale = idle.is_some();
        let (driver, opened) = match idle {
            Some(idle) => idle,
            None => (self.pool.connect().await?, Instant::now()),
        };
        Ok(AcquiredConnection { driver, may_be_stale, reserved_since: Some(opened), permits })
    }

    async fn permit(&self, permits: &Arc<Semaphore>) -> sqlx::Result<OwnedSemaphorePermit> {
        let permit = timeout(self.pool.limits().acquire_timeout, permits.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(sqlx::Error::PoolTimedOut)
    }

    /// Replaces the pool's idle connections if one is silent. Otherwise each would fail a transaction after the pool's whole timeout.
    async fn acquire_idle(&self) -> sqlx::Result<DriverConnection> {
        match timeout(PING_TIMEOUT, self.pool.acquire()).await {
            Err(_) | Ok(Err(sqlx::Error::PoolTimedOut)) => self.pool.close_idle(),
            Ok(result) => return result,
        }
        let remaining =
            self.pool.limits().acquire_timeout.checked_sub(PING_TIMEOUT).ok_or(sqlx::Error::PoolTimedOut)?;
        timeout(remaining, self.pool.acquire()).await.unwrap_or(Err(sqlx::Error::PoolTimedOut))
    }

    /// Takes back a working connection without a transaction.
    pub(super) fn release(&self, connection: AcquiredConnection) {
        match connection.reserved_since {
            None => drop(connection),
            Some(opened) if opened.elapsed() >= self.pool.limits().max_lifetime => connection.driver.close(),
            Some(opened) => self.idle.lock().push_back((connection.driver, opened)),
        }
    }

    /// Closes the idle connections, also those of the user's pool. The SDK's other ones finish their transactions first.
    pub(super) fn discard_connections(&self, cause: &DatabaseError) {
        tracing::warn!(%cause, "the connections to the database are replaced");
        *self.discarded_at.lock() = Instant::now();
        self.close_idle_reserved();
        self.pool.close_idle();
    }

    pub(super) fn close_idle_reserved(&self) {
        self.idle.lock().drain(..).for_each(|(driver, _)| driver.close());
    }
}

impl Drop for DatabaseEndpoint {
    fn drop(&mut self) {
        self.idle.get_mut().drain(..).for_each(|(driver, _)| driver.abort());
    }
}
