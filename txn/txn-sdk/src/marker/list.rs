//! Lists the committed markers of a time span, so that a tool can compare them with the brokers after a restore. Writes
//! nothing, and creates no table.

use std::ops::Range;

use mq_protocol::ids::UnixMillis;

use crate::database::{Database, DatabaseError, Engine, SdkPool, SqlTransactionPurpose, require_durable};
use crate::tables::{
    identity,
    marker::{self, CommittedMarker},
};

/// The committed markers of a producer group in a time span. `mq outbox compare` uses it.
#[derive(Clone, Debug)]
pub struct MarkerList {
    /// The markers, sorted by their ids and so by time.
    pub markers: Vec<CommittedMarker>,
    /// Markers from before this time may have been deleted. `None`: the database does not know the group.
    pub horizon: Option<UnixMillis>,
    /// The id that the half messages of this database carry as `CHECKBACK_DATABASE`.
    pub database: Option<String>,
}

impl MarkerList {
    /// Reads the markers of the transactions that began within `born`. It stops after finding more than `limit` of them.
    ///
    /// # Errors
    ///
    /// Returns the driver's error if the database cannot be reached, or lacks the SDK's tables. Returns
    /// [`DatabaseError::ReadOnly`] or [`DatabaseError::StandbyUnavailable`] if a failover could still remove its markers.
    pub async fn read<D: Database>(
        database: &D,
        group: &str,
        born: Range<UnixMillis>,
        limit: usize,
    ) -> Result<Self, DatabaseError> {
        let pool = SdkPool::new(database)?;
        // On SQLite, the set-up would change the journal mode.
        if pool.engine() != Engine::Sqlite {
            pool.set_up().await?;
        }
        let mut tx = pool.begin(SqlTransactionPurpose::Read).await?;
        let barrier = pool.fresh_barrier(&mut tx).await;
        if matches!(barrier, Err(DatabaseError::StandbyUnavailable)) {
            // This names the missing right, if the role only cannot see the standby.
            require_durable(&mut tx).await?;
        }
        let barrier = barrier?;
        let markers = marker::list_committed(&mut tx, group, born, limit).await?;
        // A clean-up raises the horizon before it deletes. So a horizon that is read last covers every missing row.
        let horizon = marker::select_horizon(&mut tx, group).await?;
        let database = identity::select(&mut tx).await?.map(|id| id.to_string());
        tx.commit().await?;
        barrier.confirm().await?;
        Ok(Self { markers, horizon, database })
    }
}
