//! Each consumer group's retention in the database, and the checker's clean-up of all groups that obeys it.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{
    horizon::InboxCleaner,
    inbox::{DEFAULT_DELETE_DELAY, DEFAULT_RETENTION, LOCK_TIMEOUT},
};
use crate::cleanup;
use crate::clock;
use crate::database::{Database, DatabaseError, MaintenancePool, RowColumns, SdkPool, SqlValue};

async fn read<D: Database>(pool: &MaintenancePool<D>, group: &str) -> Result<Duration, DatabaseError> {
    let rows = pool.rows::<0, 1>(pool.dialect().select_inbox_retention, &[SqlValue::Bytes(group.as_bytes())]).await?;
    let millis = rows.first().and_then(|row| u64::try_from(row.numbers[0]).ok());
    Ok(millis.map_or(DEFAULT_RETENTION, Duration::from_millis))
}

/// Writes only a changed retention, so that a usual start waits for no lock and no standby.
pub(super) async fn store<D: Database>(
    pool: &MaintenancePool<D>,
    group: &str,
    retention: Duration,
) -> Result<(), DatabaseError> {
    if read(pool, group).await? != retention {
        let millis = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
        let values = [SqlValue::Bytes(group.as_bytes()), SqlValue::Number(millis)];
        pool.execute(pool.dialect().set_inbox_retention, &values).await?;
    }
    Ok(())
}

/// Deletes the old inbox rows of the groups that it finds in the inbox, one group after the other.
pub(crate) struct AllGroupsCleaner<D> {
    pool: MaintenancePool<D>,
    /// Limits the clean-up to these groups, unless it is empty.
    only_groups: Vec<String>,
}

impl<D: Database> AllGroupsCleaner<D> {
    pub(crate) fn new(database: &SdkPool<D>, only_groups: Vec<String>) -> Self {
        Self { pool: MaintenancePool::new(database, 1, LOCK_TIMEOUT), only_groups }
    }

    pub(crate) async fn run_until(self, shutdown: CancellationToken) {
        while !shutdown.is_cancelled() {
            if let Err(error) = Box::pin(self.round(&shutdown)).await {
                cleanup::log_round(Err(error));
            }
            shutdown.run_until_cancelled(cleanup::wait_for_next_round()).await;
        }
    }

    async fn round(&self, shutdown: &CancellationToken) -> Result<(), DatabaseError> {
        let pool = &self.pool;
        let mut last: Vec<u8> = Vec::new();
        while !shutdown.is_cancelled() {
            let mut next = pool.rows::<1, 0>(pool.dialect().next_inbox_group, &[SqlValue::Bytes(&last)]).await?;
            let Some(RowColumns { bytes: [group], .. }) = next.pop() else { break };
            last = group;
            let group = String::from_utf8_lossy(&last).into_owned();
            if self.only_groups.is_empty() || self.only_groups.contains(&group) {
                let retention = read(pool, &group).await?;
                let cleaner = InboxCleaner::new(pool.clone(), &group, retention, DEFAULT_DELETE_DELAY);
                cleanup::log_round(cleaner.clean(clock::now(), shutdown).await);
            }
        }
        Ok(())
    }
}
