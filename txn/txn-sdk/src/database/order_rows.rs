//! Locks the rows of order keys in `checkback_order`. Knows no message.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::BoxFuture;

use super::{
    Database, DatabaseError, MaintenancePool, OrderKey, RowColumns, SdkPool, SqlTransactionPurpose, SqlValue, unix_hour,
};
use crate::clock;

/// A statement locks 1, 2, 4 … 32 keys. With only six sizes, each connection can keep all these statements prepared.
const MAX_KEYS_PER_STATEMENT: usize = 32;
/// The connections that create rows. Their commits share a sync.
const CREATE_CONNECTIONS: u32 = 8;
/// A creation waits only if another transaction has inserted the same key meanwhile.
const CREATE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// A transaction that the SDK or its caller began.
pub(crate) enum AnyTransaction<'t, 'h, D: Database> {
    Sdk(&'t mut D::Tx),
    Caller(&'t mut D::Handle<'h>),
}

impl<D: Database> AnyTransaction<'_, '_, D> {
    fn rows<'r>(
        &'r mut self,
        sql: &'r str,
        values: &'r [SqlValue<'r>],
    ) -> BoxFuture<'r, Result<Vec<RowColumns<4, 0>>, DatabaseError>> {
        match self {
            Self::Sdk(tx) => Box::pin(D::rows(tx, sql, values)),
            Self::Caller(tx) => D::rows_in(tx, sql, values),
        }
    }
}

pub(crate) struct OrderRows<D>(MaintenancePool<D>);

impl<D: Database> OrderRows<D> {
    pub(super) fn new(database: &SdkPool<D>) -> Self {
        Self(MaintenancePool::new(database, CREATE_CONNECTIONS, CREATE_LOCK_TIMEOUT))
    }

    /// Locks the rows of distinct `keys` in their order, until `tx` ends. Returns the `last_tx_id` and `home` of each.
    pub(crate) async fn lock(
        &self,
        tx: &mut AnyTransaction<'_, '_, D>,
        group: &str,
        mut keys: &[OrderKey],
    ) -> Result<BTreeMap<OrderKey, [Vec<u8>; 2]>, DatabaseError> {
        let dialect = self.0.dialect();
        let hour = unix_hour(clock::now());
        let mut locked = BTreeMap::new();
        while !keys.is_empty() {
            let (batch, rest) = keys.split_at(MAX_KEYS_PER_STATEMENT.min(1 << keys.len().ilog2()));
            keys = rest;
            if dialect.select_order.is_some()
                && let Err(error) = Box::pin(self.create_missing(group, batch, hour)).await
            {
                tracing::debug!(%error, "the transaction creates the rows of its order keys itself");
            }
            let mut rows = tx.rows(&(dialect.lock_order)(batch.len()), &values(group, batch, Some(hour))).await?;
            if let Some(select) = dialect.select_order {
                rows = tx.rows(&select(batch.len(), "FOR UPDATE"), &values(group, batch, None)).await?;
            }
            for key in batch {
                let [_, _, id, home] = find(&rows, key).ok_or(sqlx::Error::RowNotFound)?.bytes.clone();
                locked.insert(key.clone(), [id, home]);
            }
        }
        Ok(locked)
    }

    /// Commits empty rows for new keys. When InnoDB rolls an insert back, each transaction that waits for the row gets a lock on
    /// its gap, and their own inserts then deadlock. The read takes no lock, because the caller may hold some of the rows.
    async fn create_missing(&self, group: &str, keys: &[OrderKey], hour: i64) -> Result<(), DatabaseError> {
        let dialect = self.0.dialect();
        let Some(select) = dialect.select_order else { return Ok(()) };
        let mut tx = self.0.begin(SqlTransactionPurpose::Write).await?;
        let rows = D::rows(&mut tx, &select(keys.len(), ""), &values(group, keys, None)).await?;
        let missing: Vec<_> = keys.iter().filter(|key| find(&rows, key).is_none()).cloned().collect();
        if !missing.is_empty() {
            D::execute(&mut tx, &(dialect.lock_order)(missing.len()), &values(group, &missing, Some(hour))).await?;
        }
        super::commit::<D>(tx).await
    }
}

fn values<'v>(group: &'v str, keys: &'v [OrderKey], hour: Option<i64>) -> Vec<SqlValue<'v>> {
    let mut values = Vec::new();
    for OrderKey { topic, key } in keys {
        values.extend([group, topic, key].map(|text| SqlValue::Bytes(text.as_bytes())));
        values.extend(hour.map(SqlValue::Number));
    }
    values
}

fn find<'r>(rows: &'r [RowColumns<4, 0>], key: &OrderKey) -> Option<&'r RowColumns<4, 0>> {
    rows.iter().find(|row| row.bytes[0] == key.topic.as_bytes() && row.bytes[1] == key.key.as_bytes())
}
