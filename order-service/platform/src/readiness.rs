//! The readiness checks that services share: the database takes the service's writes, and a broker knows the service, unless
//! the shop runs on the outbox. Each failed check is a problem that names the cause.

use std::time::Duration;

use axum::http::StatusCode;
use mq_admin::Admin;
use mq_client::{ClientError, ClientOptions};
use sea_orm::{ConnAcquireErr, ConnectionTrait, DatabaseConnection, DbBackend, DbErr};
use tokio::time::timeout;
use txn_sdk::{ConsumerCounters, PublishMode, TxnProducer};

use super::http::Problem;
use crate::database;
use crate::schema::Schema;
use crate::service::ServiceContext;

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

/// A server checks its mode and the user's rights also for statements that match no row.
async fn write_no_rows(db: &DatabaseConnection, schema: &Schema) -> Result<(), DbErr> {
    let backend = db.get_database_backend();
    let sql = schema.tables.iter().map(|table| empty_writes(backend, *table)).collect::<Vec<_>>().join("; ");
    let tx = database::begin(db).await?;
    tx.execute_unprepared(&sql).await?;
    tx.rollback().await
}

fn empty_writes(backend: DbBackend, (table, column): (&str, &str)) -> String {
    // The outbox has an identity column.
    let overriding = if backend == DbBackend::Postgres { "OVERRIDING SYSTEM VALUE" } else { "" };
    format!(
        "INSERT INTO {table} {overriding} SELECT * FROM {table} WHERE 1 = 0; \
         UPDATE {table} SET {column} = {column} WHERE 1 = 0; DELETE FROM {table} WHERE 1 = 0"
    )
}

pub(crate) struct ReadinessCheck {
    db: DatabaseConnection,
    admin: Admin,
    mode: PublishMode,
    pub(crate) schema: &'static Schema,
    /// Each consumer with its group.
    pub(crate) consumers: Vec<(&'static str, ConsumerCounters)>,
    pub(crate) custom: Vec<Box<dyn Fn() -> Option<Problem> + Send + Sync>>,
}

impl ReadinessCheck {
    pub(crate) fn new(context: &ServiceContext, schema: &'static Schema) -> Result<Self, ClientError> {
        let admin = Admin::new(ClientOptions::new(context.name_servers.as_str()))?;
        let mode = context.publishing.mode;
        Ok(Self { db: context.db.clone(), admin, mode, schema, consumers: Vec::new(), custom: Vec::new() })
    }

    /// Returns the response to `GET /readyz`.
    pub(crate) async fn run(&self, producer: Option<TxnProducer<DatabaseConnection>>) -> Result<&'static str, Problem> {
        let unavailable = |name, detail| Problem::new(StatusCode::SERVICE_UNAVAILABLE, name, detail);
        check_database(&self.db, self.schema).await?;
        if let Some(problem) = self.custom.iter().find_map(|check| check()) {
            return Err(problem);
        }
        // An inbox has its own database connections, which can fail while the service's pool works.
        if !self.consumers.iter().all(|(_, counters)| counters.is_database_available()) {
            return Err(DbErr::Custom("the consumer's connections have failed their health check".to_owned()).into());
        }
        if self.mode == PublishMode::Outbox {
            return Ok("ok: the outbox needs no broker\n");
        }
        if let Some(producer) = producer {
            if producer.is_registered() {
                return Ok("ok: registered for checkback\n");
            }
            return Err(unavailable("not_registered", "not registered for checkback at the broker"));
        }
        let not_consuming = || unavailable("not_consuming", "no broker knows this consumer yet");
        for (group, _) in &self.consumers {
            let brokers = self.admin.consumers(group).await.map_err(|error| not_consuming().because(error))?;
            if brokers.iter().all(|(_, known)| known.connection_set.is_empty()) {
                return Err(not_consuming());
            }
        }
        Ok("ok: consuming\n")
    }
}
