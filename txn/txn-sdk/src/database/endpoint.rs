//! What all producers and consumers of one pool share: the pool itself, and the connections that are reserved beside it.
//!
//! The reserved connections respond to checkbacks while the pool is exhausted. They are not in a pool of sqlx, because that
//! pings after each use and waits for the response without a limit.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OnceCell, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    ConnectionLimit, DatabaseError, DriverPool, SqlTransactionPurpose,
    connection_limit::ConnectionQuota,
    driver::DriverConnection,
    priority::{Priority, PrioritySemaphore},
    query::StatementBatching,
    replication::ReplicationState,
    setup::ServerFeatures,
};

/// A fourth connection looks up sessions.
pub(super) const RESERVED_CONNECTIONS: usize = 3;
/// Under a [`ConnectionLimit`], a third connection looks up sessions.
const LIMITED_CONNECTIONS: usize = 2;
/// The reserved connections that may wait for locks.
const WRITING_CONNECTIONS: usize = 2;
/// How long the pool may test an idle connection before that counts as silent.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Under a [`ConnectionLimit`], all connections but one are closed when they have been idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a database waits for its turn under a [`ConnectionLimit`].
const LIMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a connection may take to close. Its socket is dropped then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

static ENDPOINTS: Mutex<Vec<Weak<DatabaseEndpoint>>> = Mutex::new(Vec::new());

pub(super) struct DatabaseEndpoint {
    pub(super) pool: DriverPool,
    pub(super) features: OnceCell<ServerFeatures>,
    pub(super) replication: ReplicationState,
    /// Handlers leave one connection of the pool free. Otherwise those that also use the pool would wait for each other.
    pub(super) handler_permits: Arc<Semaphore>,
    /// One permit for SQLite's one writer. Waiting here is a queue, and waiting for SQLite's lock would be polling.
    pub(super) writer_permit: Arc<Semaphore>,
    reserved_permits: PrioritySemaphore,
    reserved_write_permits: PrioritySemaphore,
    /// The idle reserved connections, and since when they are idle. The oldest is at the front.
    idle: Mutex<VecDeque<(AcquiredConnection, Instant)>>,
    became_idle: Notify,
    /// Its holder gets the next connection. A [`ConnectionLimit`] may allow fewer connections than there are permits.
    next_connection: tokio::sync::Mutex<()>,
    quota: Option<ConnectionQuota>,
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
    /// The permits of the connection's present use.
    pub(super) permits: Vec<OwnedSemaphorePermit>,
    /// The permit of a [`ConnectionLimit`], which an idle connection keeps.
    limit_permit: Option<OwnedSemaphorePermit>,
}

impl AcquiredConnection {
    /// Closes the connection in the background.
    pub(super) fn close(self) {
        let Some(permit) = self.limit_permit else { return self.driver.close() };
        tokio::spawn(async move {
            let _ = timeout(CLOSE_TIMEOUT, self.driver.close_and_wait()).await;
            drop(permit);
        });
    }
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
        let endpoint = Arc::new(Self::new(pool, RESERVED_CONNECTIONS, None));
        endpoints.push(Arc::downgrade(&endpoint));
        endpoint
    }

    /// Returns an endpoint that shares no connection with other users of the pool.
    pub(super) fn under_limit(pool: DriverPool, limit: &Arc<ConnectionLimit>) -> Arc<Self> {
        Arc::new_cyclic(|endpoint| Self::new(pool, LIMITED_CONNECTIONS, Some(limit.add(endpoint.clone()))))
    }

    fn new(pool: DriverPool, reserved_connections: usize, quota: Option<ConnectionQuota>) -> Self {
        let permits = |count: usize| Arc::new(Semaphore::new(count.clamp(1, Semaphore::MAX_PERMITS)));
        Self {
            features: OnceCell::new(),
            replication: ReplicationState::default(),
            handler_permits: permits(pool.limits().connections.saturating_sub(1)),
            writer_permit: permits(1),
            reserved_permits: PrioritySemaphore::new(reserved_connections),
            reserved_write_permits: PrioritySemaphore::new(WRITING_CONNECTIONS),
            idle: Mutex::default(),
            became_idle: Notify::new(),
            next_connection: ().into(),
            quota,
            discarded_at: Instant::now().into(),
            distrusted_at: Instant::now().into(),
            last_failed_lookup: None.into(),
            pool,
        }
    }

    /// Waits until the limit allows one more connection, if there is a limit.
    pub(super) async fn limit_permit(&self) -> sqlx::Result<Option<OwnedSemaphorePermit>> {
        let Some(quota) = &self.quota else { return Ok(None) };
        let permit = timeout(LIMIT_TIMEOUT, quota.acquire()).await;
        permit.map(Some).map_err(|_| sqlx::Error::PoolTimedOut)
    }

    pub(super) async fn acquire(
        &self,
        purpose: SqlTransactionPurpose,
        mut priority: Priority,
    ) -> sqlx::Result<AcquiredConnection> {
        if purpose == SqlTransactionPurpose::User {
            let may_be_stale = self.pool.has_idle();
            let driver = if may_be_stale { self.acquire_idle().await? } else { self.pool.acquire().await? };
            let permits = Vec::new();
            return Ok(AcquiredConnection { driver, may_be_stale, reserved_since: None, permits, limit_permit: None });
        }
        let mut permits = Vec::new();
        if matches!(purpose, SqlTransactionPurpose::Write | SqlTransactionPurpose::Cleanup) {
            permits.push(self.permit(&self.reserved_write_permits, priority).await?);
            // The relay may wait for that permit.
            priority = Priority::High;
        }
        permits.push(self.permit(&self.reserved_permits, priority).await?);
        let turn = self.next_connection.lock().await;
        let mut limit_permit = pin!(self.limit_permit());
        let limit_permit = loop {
            let became_idle = self.became_idle.notified();
            if let Some(idle) = self.take_idle() {
                return Ok(AcquiredConnection { may_be_stale: true, permits, ..idle });
            }
            tokio::select! {
                biased;
                permit = &mut limit_permit => break permit?,
                () = became_idle => {}
            }
        };
        drop(turn);
        let driver = self.pool.connect().await?;
        Ok(AcquiredConnection {
            driver,
            may_be_stale: false,
            reserved_since: Some(Instant::now()),
            permits,
            limit_permit,
        })
    }

    pub(super) fn batching(&self) -> StatementBatching {
        self.features.get().map_or(StatementBatching::OneScript, |features| features.batching)
    }

    /// Connections take turns, so that health checks reach them all. Under a limit, the spare ones must stay idle instead.
    fn take_idle(&self) -> Option<AcquiredConnection> {
        let mut idle = self.idle.lock();
        let (connection, _) = if self.quota.is_some() { idle.pop_back() } else { idle.pop_front() }?;
        Some(connection)
    }

    async fn permit(&self, permits: &PrioritySemaphore, priority: Priority) -> sqlx::Result<OwnedSemaphorePermit> {
        timeout(self.pool.limits().acquire_timeout, permits.acquire(priority)).await.or(Err(sqlx::Error::PoolTimedOut))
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
    pub(super) fn release(&self, mut connection: AcquiredConnection) {
        let Some(opened) = connection.reserved_since else { return };
        if opened.elapsed() >= self.pool.limits().max_lifetime {
            return connection.close();
        }
        // The next user must find the connection, so the permits are released after it.
        let _permits = std::mem::take(&mut connection.permits);
        self.idle.lock().push_back((connection, Instant::now()));
        self.became_idle.notify_waiters();
        if let Some(quota) = &self.quota {
            self.close_one_idle(|_, since| since.elapsed() >= IDLE_TIMEOUT);
            quota.close_idle_if_contended();
        }
    }

    /// Returns false if there is no such connection.
    pub(super) fn close_idle_with_shared_permit(&self) -> bool {
        let Some(quota) = &self.quota else { return false };
        self.close_one_idle(|idle, _| idle.limit_permit.as_ref().is_some_and(|permit| quota.is_shared(permit)))
    }

    fn close_one_idle(&self, is_wanted: impl Fn(&AcquiredConnection, Instant) -> bool) -> bool {
        let mut idle = self.idle.lock();
        let index = idle.iter().position(|(connection, since)| is_wanted(connection, *since));
        index.and_then(|index| idle.remove(index)).map(|(connection, _)| connection.close()).is_some()
    }

    /// Closes the idle connections, also those of the user's pool. The SDK's other ones finish their transactions first.
    pub(super) fn discard_connections(&self, cause: &DatabaseError) {
        tracing::warn!(%cause, "the connections to the database are replaced");
        *self.discarded_at.lock() = Instant::now();
        self.close_idle_reserved();
        self.pool.close_idle();
    }

    pub(super) fn close_idle_reserved(&self) {
        self.idle.lock().drain(..).for_each(|(connection, _)| connection.close());
    }
}

impl Drop for DatabaseEndpoint {
    fn drop(&mut self) {
        self.idle.get_mut().drain(..).for_each(|(connection, _)| connection.driver.abort());
    }
}
