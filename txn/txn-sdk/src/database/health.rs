//! Checks that a database server responds and accepts writes. The check keeps one connection open, so that a failover
//! which breaks the handlers' connections breaks this one too.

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

/// Says whether other connections may be dead without having noticed. After a failover, the new host resets a
/// connection that sends a request, but one that waits for a response hangs. A clean close is harmless, because the
/// server would also close any other affected connection.
fn may_affect_other_connections(error: &DatabaseError) -> bool {
    match error {
        DatabaseError::ConnectionLost => true,
        DatabaseError::Sqlx(sqlx::Error::Io(error)) => {
            !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe)
        }
        _ => false,
    }
}
