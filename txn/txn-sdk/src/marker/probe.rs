//! The readiness probe of a checker: runs the statements of a check, and rolls them back. Knows no broker.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{MarkerStore, read_marker};
use crate::database::{self, DatabaseError, Engine, SdkPool, SqlTransaction, SqlTransactionPurpose};
use crate::id::TransactionId;
use crate::tables::marker::{self, MarkerGroupAndTopic};

/// The pause between two probes while checks wait for the database, or after a failure.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
/// A probe has about 15 statements, so an idle checker sends about one a second.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);

/// Waits until the next probe is due. `is_urgent` says whether the last one has failed, or checks wait for the database.
pub(crate) async fn wait_until_due(is_urgent: impl Fn() -> bool) {
    let started = Instant::now();
    loop {
        sleep(URGENT_INTERVAL).await;
        if is_urgent() || started.elapsed() >= IDLE_INTERVAL {
            return;
        }
    }
}

/// Fails if a check would fail. A checker for consumers has no `markers`.
pub(crate) async fn run(pool: &SdkPool, markers: Option<&MarkerStore>) -> Result<(), DatabaseError> {
    // A probe must not take SQLite's only write lock from the service.
    let purpose =
        if pool.engine() == Engine::Sqlite { SqlTransactionPurpose::Read } else { SqlTransactionPurpose::UrgentWrite };
    let mut tx = pool.begin(purpose).await?;
    database::require_primary(&mut tx).await?;
    database::require_durable(&mut tx).await?;
    let Some(markers) = markers else {
        marker::select_newest(&mut tx).await?;
        return tx.rollback().await;
    };
    let id = TransactionId::generate();
    read_marker(&mut tx, id, markers.group()).await?;
    markers.require_same_database(&mut tx).await?;
    // A lock timeout or a conflict does not fail the probe, because any other checker would meet the same lock.
    if purpose == SqlTransactionPurpose::UrgentWrite
        && let Err(error) = try_writes(&mut tx, id, markers.group()).await
        && !error.is_lock_timeout()
        && !error.is_conflict()
    {
        return Err(error);
    }
    tx.rollback().await
}

async fn try_writes(tx: &mut SqlTransaction, id: TransactionId, group: &str) -> Result<(), DatabaseError> {
    marker::insert_tombstone(tx, id, MarkerGroupAndTopic { group, topic: "" }).await?;
    database::write_barrier(tx).await
}
