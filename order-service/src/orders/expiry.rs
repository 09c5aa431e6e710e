//! Deletes expired idempotency keys. The SDK cleans its own tables.

use sea_orm::{ColumnTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect};
use shop_platform::database;

use super::tables::idempotency_key::{Column, Entity};

/// How long a client may repeat a request with its Idempotency-Key.
const KEY_RETENTION_MS: i64 = 24 * 3_600_000;
/// Rows that one transaction deletes. It is small, because requests wait for it on SQLite.
const BATCH_ROWS: u64 = 200;

pub async fn delete_expired_rows(db: &DatabaseConnection, now_ms: i64) -> Result<(), DbErr> {
    let is_expired = || Column::CreatedMs.lt(now_ms - KEY_RETENTION_MS);
    loop {
        let expired =
            Entity::find().filter(is_expired()).order_by_asc(Column::CreatedMs).limit(BATCH_ROWS).all(db).await?;
        let Some(newest) = expired.last() else { return Ok(()) };
        if db.get_database_backend() != DbBackend::MySql {
            Entity::delete_many().filter(Column::CreatedMs.lte(newest.created_ms)).exec(db).await?;
            continue;
        }
        // Each statement names one key, because MySQL locks all rows that a DELETE scans.
        let tx = database::begin(db).await?;
        for row in expired {
            let of_user = Entity::delete_many().filter(Column::UserId.eq(row.user_id));
            of_user.filter(Column::IdempotencyKey.eq(row.idempotency_key)).filter(is_expired()).exec(&tx).await?;
        }
        tx.commit().await?;
    }
}
