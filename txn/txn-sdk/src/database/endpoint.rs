//! What all producers and consumers of one pool share: the pool itself, and a second pool of reserved connections. Those respond
//! to checkbacks while the user's pool is exhausted.

use std::{
    any::Any,
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{AcquireError, OnceCell, OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::{
    DatabaseError, DriverPool, Engine, driver::DriverConnection, guard::RESPONSE_TIMEOUT,
    replication::ReplicationState, setup::ServerFeatures,
};

pub(super) const RESERVED_CONNECTIONS: usize = 4;
/// After this time in the queue for a database's own connections, a transaction opens a spare one.
const SPARE_DELAY: Duration = Duration::from_millis(100);
/// The least time that a transaction waits for its turn. Another database may hold a spare connection for its whole connect timeout.
const MIN_PERMIT_TIMEOUT: Duration = Duration::from_secs(20);

static ENDPOINTS: Mutex<Vec<Weak<DatabaseEndpoint>>> = Mutex::new(Vec::new());

/// Limits the reserved connections of several databases together.
#[derive(Clone)]
pub(crate) struct ConnectionLimit {
    /// Each database has this many of its own, so one that hangs cannot starve another. It may be zero.
    per_database: usize,
    /// All databases share the rest. Such a connection is closed after its transaction.
    spare_permits: Arc<Semaphore>,
}

impl ConnectionLimit {
    pub(crate) fn new(connections: usize, databases: usize) -> Self {
        let (connections, databases) = (connections.max(1), databases.max(1));
        let per_database = RESERVED_CONNECTIONS.min(connections / databases);
        let spare = if per_database == RESERVED_CONNECTIONS { 0 } else { connections % databases };
        Self { per_database, spare_permits: Arc::new(Semaphore::new(spare)) }
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS)))
}

/// Who may take the last reserved connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Checkbacks and clean-ups may not. Otherwise a slow batch of the relay would wait behind the checkbacks for its own rows.
    Normal,
    High,
}

struct ReservedPool {
    pool: DriverPool,
    /// The options that the user's pool had when this one was made.
    connect_options: Arc<dyn Any + Send + Sync>,
}

pub(super) struct DatabaseEndpoint {
    pub(super) pool: DriverPool,
    pub(super) features: OnceCell<ServerFeatures>,
    /// The quoted schema of the SDK's tables, once they are found. No later setting of a session changes it.
    pub(super) schema: OnceLock<Arc<str>>,
    pub(super) replication: ReplicationState,
    /// Handlers leave one connection of the pool free. Otherwise those that also use the pool would wait for each other.
    pub(super) handler_permits: Arc<Semaphore>,
    /// One permit for SQLite's one writer. Waiting here is a queue, and waiting for SQLite's lock would be polling.
    pub(super) writer_permit: Arc<Semaphore>,
    /// It is made at its first use, and again after its connections were discarded.
    reserved: Mutex<Option<ReservedPool>>,
    limit: ConnectionLimit,
    reserved_permits: Arc<Semaphore>,
    normal_priority_permits: Arc<Semaphore>,
    /// Connections that were in use at this time are not used again.
    pub(super) discarded_at: Mutex<Instant>,
}

pub(super) struct AcquiredConnection {
    pub(super) driver: DriverConnection,
    pub(super) may_be_stale: bool,
    pub(super) is_reserved: bool,
    pub(super) is_spare: bool,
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
        let endpoint = Arc::new(Self::new(pool, &ConnectionLimit::new(RESERVED_CONNECTIONS, 1)));
        endpoints.push(Arc::downgrade(&endpoint));
        endpoint
    }

    pub(super) fn new(pool: DriverPool, limit: &ConnectionLimit) -> Self {
        Self {
            features: OnceCell::new(),
            schema: if pool.engine() == Engine::Sqlite { Arc::<str>::from("main").into() } else { OnceLock::new() },
            replication: ReplicationState::default(),
            handler_permits: semaphore(pool.max_connections().saturating_sub(1)),
            writer_permit: semaphore(1),
            reserved: Mutex::new(None),
            limit: limit.clone(),
            reserved_permits: Arc::new(Semaphore::new(limit.per_database)),
            normal_priority_permits: semaphore(limit.per_database.saturating_sub(1)),
            discarded_at: Instant::now().into(),
            pool,
        }
    }

    /// Takes a connection of the user's pool. If an idle one is silent, it replaces all of them. Otherwise each would fail a
    /// transaction after the pool's whole timeout.
    pub(super) async fn acquire_for_user(&self) -> sqlx::Result<AcquiredConnection> {
        let may_be_stale = self.pool.has_idle();
        let driver = if !may_be_stale {
            self.pool.acquire().await?
        } else if let Ok(acquired) = timeout(RESPONSE_TIMEOUT, self.pool.acquire()).await {
            acquired.inspect_err(|_| self.pool.close_idle())?
        } else {
            self.pool.close_idle();
            let remaining = self.pool.acquire_timeout().saturating_sub(RESPONSE_TIMEOUT);
            timeout(remaining, self.pool.acquire()).await.unwrap_or(Err(sqlx::Error::PoolTimedOut))?
        };
        Ok(AcquiredConnection { driver, may_be_stale, is_reserved: false, is_spare: false, permits: Vec::new() })
    }

    pub(super) async fn acquire_reserved(&self, priority: Priority) -> sqlx::Result<AcquiredConnection> {
        let mut permits = Vec::new();
        if priority == Priority::Normal {
            permits.push(self.wait_for(self.normal_priority_permits.clone().acquire_owned()).await?);
        }
        let permit = self.reserved_permit().await?;
        let is_spare = Arc::ptr_eq(permit.semaphore(), &self.limit.spare_permits);
        permits.push(permit);
        let pool = if is_spare { self.pool.second_pool(1) } else { self.reserved_pool() };
        let may_be_stale = pool.has_idle();
        let acquired = pool.acquire().await;
        // The permit stands for a free place. So a connection hangs in the ping with which sqlx takes it back.
        if acquired.is_err() && pool.is_full() {
            self.discard_reserved();
        }
        Ok(AcquiredConnection { driver: acquired?, may_be_stale, is_reserved: true, is_spare, permits })
    }

    /// Waits until one more connection may be used beside the user's pool.
    pub(super) async fn reserved_permit(&self) -> sqlx::Result<OwnedSemaphorePermit> {
        self.wait_for(async {
            let spare = async {
                if self.limit.per_database > 0 {
                    sleep(SPARE_DELAY).await;
                }
                self.limit.spare_permits.clone().acquire_owned().await
            };
            tokio::select! {
                biased;
                permit = self.reserved_permits.clone().acquire_owned() => permit,
                permit = spare => permit,
            }
        })
        .await
    }

    async fn wait_for(
        &self,
        permit: impl Future<Output = Result<OwnedSemaphorePermit, AcquireError>>,
    ) -> sqlx::Result<OwnedSemaphorePermit> {
        let permit = timeout(self.pool.acquire_timeout().max(MIN_PERMIT_TIMEOUT), Box::pin(permit)).await;
        Ok(permit.or(Err(sqlx::Error::PoolTimedOut))?.expect("the semaphores are never closed"))
    }

    /// Follows `Pool::set_connect_options`, which may bring a new password or host.
    fn reserved_pool(&self) -> DriverPool {
        let connect_options = self.pool.connect_options();
        let mut reserved = self.reserved.lock();
        if let Some(old) = reserved.take_if(|reserved| !Arc::ptr_eq(&reserved.connect_options, &connect_options)) {
            old.pool.close_idle();
        }
        let new = || ReservedPool { pool: self.pool.second_pool(self.limit.per_database as u32), connect_options };
        reserved.get_or_insert_with(new).pool.clone()
    }

    pub(super) fn discard_reserved(&self) {
        if let Some(old) = self.reserved.lock().take() {
            old.pool.close_idle();
        }
    }

    /// Closes the idle connections, also those of the user's pool. The SDK's other ones finish their transactions first.
    pub(super) fn discard_connections(&self) {
        *self.discarded_at.lock() = Instant::now();
        self.discard_reserved();
        self.pool.close_idle();
    }
}

/// One use of a connection.
#[derive(Clone)]
pub struct Session {
    pub(super) endpoint: Arc<DatabaseEndpoint>,
    pub(super) acquired: Instant,
}

impl Session {
    pub(crate) fn engine(&self) -> Engine {
        self.endpoint.pool.engine()
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.acquired < *self.endpoint.discarded_at.lock()
    }

    /// Replaces all connections, unless that has happened since this one was acquired.
    pub(super) fn discard_connections(&self, cause: &DatabaseError) {
        if !self.is_discarded() {
            tracing::warn!(%cause, "the connections to the database are replaced");
            self.endpoint.discard_connections();
        }
    }

    /// Replaces all connections, because new ones may reach the primary. Returns the error for the caller.
    pub(super) fn discard_as_read_only(&self) -> DatabaseError {
        self.discard_connections(&DatabaseError::ReadOnly);
        DatabaseError::ReadOnly
    }
}
