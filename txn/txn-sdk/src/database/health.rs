//! Checks that a database server responds and takes writes. The check keeps its connection, so that it shares the fate of the
//! connections that handlers use.

use std::{io::ErrorKind, sync::Arc, time::Duration};

use super::{ConnectionLease, Database, DatabaseError, SdkPool, SdkPoolSize, connection_pool::ConnectionPool};

/// The second connection shows whether the server accepts new ones.
const POOL: SdkPoolSize = SdkPoolSize::Fixed { connections: 2, lock_timeout: Duration::ZERO };

pub(crate) struct HealthCheck {
    pool: Arc<ConnectionPool>,
    lease: Option<ConnectionLease>,
}

impl HealthCheck {
    /// Returns `None` for a database without a server.
    pub(crate) fn new<D: Database>(database: &SdkPool<D>) -> Option<Self> {
        database.dialect().session.as_ref()?;
        Some(Self { pool: database.sibling(POOL).connections, lease: None })
    }

    pub(crate) async fn run(&mut self, tests_new_connection: bool) -> Result<(), DatabaseError> {
        let mut lease = match self.lease.take() {
            Some(lease) => lease,
            None => self.pool.acquire().await?,
        };
        if let Err(error) = lease.require_writable().await {
            if may_affect_other_connections(&error) {
                lease.session().distrust_open_connections();
            }
            return Err(error);
        }
        self.lease = Some(lease);
        if tests_new_connection {
            Box::pin(self.pool.run_script("SELECT 1")).await?;
            self.pool.close_idle().await;
        }
        Ok(())
    }
}

/// A host that has taken over the address resets a connection when it gets a request, but sends nothing to one that waits. A
/// peer that closes a connection in order would also close the others, if they were affected.
fn may_affect_other_connections(error: &DatabaseError) -> bool {
    match error {
        DatabaseError::ConnectionLost => true,
        DatabaseError::Sqlx(sqlx::Error::Io(error)) => {
            !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe)
        }
        _ => false,
    }
}
