//! Deletes technical rows that are no longer needed. The SDK cleans its own tables.

use sea_orm::{
    ColumnTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, Iterable, ModelTrait, PrimaryKeyToColumn,
    QueryFilter, QueryOrder, QuerySelect,
};
use shop_platform::database;
use shop_platform::signature::MAX_AGE_SECONDS;

use super::tables::{callback_nonce, idempotency_key};

/// A nonce is kept until a replay of its callback would be rejected as stale. A timestamp from the future is accepted
/// for up to twice `MAX_AGE_SECONDS`. One second is added, because only whole seconds are compared.
const NONCE_RETENTION_MS: i64 = (2 * MAX_AGE_SECONDS + 1) * 1000;
/// How long a client may repeat a request with its Idempotency-Key.
const KEY_RETENTION_MS: i64 = 24 * 3_600_000;
/// Rows that one transaction deletes. It is small, because requests wait for it on SQLite.
const BATCH_ROWS: u64 = 200;

pub async fn delete_expired_rows(db: &DatabaseConnection, now_ms: i64) -> Result<(), DbErr> {
    delete_before::<callback_nonce::Entity>(db, callback_nonce::Column::SeenMs, now_ms - NONCE_RETENTION_MS).await?;
    delete_before::<idempotency_key::Entity>(db, idempotency_key::Column::CreatedMs, now_ms - KEY_RETENTION_MS).await
}

async fn delete_before<E: EntityTrait>(db: &DatabaseConnection, time: E::Column, before_ms: i64) -> Result<(), DbErr> {
    loop {
        let expired = E::find().filter(time.lt(before_ms)).order_by_asc(time).limit(BATCH_ROWS).all(db).await?;
        let Some(newest) = expired.last().map(|row| row.get(time)) else { return Ok(()) };
        if db.get_database_backend() != DbBackend::MySql {
            E::delete_many().filter(time.lte(newest)).exec(db).await?;
            continue;
        }
        // Each statement names one key, because MySQL locks all rows that a DELETE scans.
        let tx = database::begin(db).await?;
        for row in expired {
            let mut delete = E::delete_many();
            for key in E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column) {
                delete = delete.filter(key.eq(row.get(key)));
            }
            delete.filter(time.lt(before_ms)).exec(&tx).await?;
        }
        tx.commit().await?;
    }
}
