//! The readiness checks that services share: the database takes the service's writes, and a broker knows its consumer.
//! Each failed check is a problem that names the cause.

use std::time::Duration;

use axum::http::StatusCode;
use mq_admin::Admin;
use mq_client::{ClientError, ClientOptions};
use sea_orm::{ConnAcquireErr, ConnectionTrait, DatabaseConnection, DbBackend, DbErr};
use tokio::time::timeout;
use txn_sdk::ConsumerCounters;

use super::http::Problem;
use crate::database;
use crate::schema::Schema;

/// Shorter than the timeout of a health check, so that its client learns the cause.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the database is unreachable or read-only, rejects the login, or denies a right on one of the tables.
pub async fn check_database(db: &DatabaseConnection, schema: &Schema) -> Result<(), Problem> {
    // SQLite has no users and no failover, and the check would wait for its one write lock.
    if db.get_database_backend() == DbBackend::Sqlite {
        return Ok(());
    }
    let written = timeout(DATABASE_TIMEOUT, write_no_rows(db, schema)).await;
    written.unwrap_or(Err(DbErr::ConnectionAcquire(ConnAcquireErr::Timeout))).map_err(Problem::from)
}

/// Fails while a consumer cannot use its own connections, which [`check_database`] does not test.
pub fn check_inbox(consumer: &ConsumerCounters) -> Result<(), Problem> {
    if consumer.is_database_available() {
        return Ok(());
    }
    Err(DbErr::Custom("the consumer's connections have failed their health check".to_owned()).into())
}

/// A server checks its mode and the user's rights also for statements that match no row.
async fn write_no_rows(db: &DatabaseConnection, schema: &Schema) -> Result<(), DbErr> {
    let sql = schema.tables.iter().copied().map(empty_writes).collect::<Vec<_>>().join("; ");
    let tx = database::begin(db).await?;
    tx.execute_unprepared(&sql).await?;
    tx.rollback().await
}

fn empty_writes((table, column): (&str, &str)) -> String {
    format!(
        "INSERT INTO {table} SELECT * FROM {table} WHERE 1 = 0; UPDATE {table} SET {column} = {column} WHERE 1 = 0; \
         DELETE FROM {table} WHERE 1 = 0"
    )
}

#[derive(Clone, Debug)]
pub struct ConsumerReadiness {
    admin: Admin,
    group: &'static str,
}

impl ConsumerReadiness {
    pub fn new(name_servers: &str, group: &'static str) -> Result<ConsumerReadiness, ClientError> {
        Ok(ConsumerReadiness { admin: Admin::new(ClientOptions::new(name_servers))?, group })
    }

    /// The response to `GET /readyz`.
    pub async fn ready(&self) -> Result<&'static str, Problem> {
        let not_yet =
            || Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not_consuming", "no broker knows this consumer yet");
        match self.admin.consumers(self.group).await {
            Ok(brokers) if brokers.iter().any(|(_, known)| !known.connection_set.is_empty()) => Ok("ok: consuming\n"),
            Ok(_) => Err(not_yet()),
            Err(error) => Err(not_yet().because(error)),
        }
    }
}
