//! Brings a service's tables to the version that the program needs. If they have it, it only reads, so a service can run as a
//! user without CREATE.

use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, Statement};

use crate::database::{self, DatabaseFault};

/// One row for each migration that has run.
const CREATE_MIGRATIONS_TABLE: &str = "CREATE TABLE IF NOT EXISTS shop_migrations (
    service VARCHAR(64) NOT NULL,
    version BIGINT      NOT NULL,
    PRIMARY KEY (service, version)
)";

/// By default MySQL takes `Ann` and `ann` for the same id, and this collation does not.
const MYSQL_TABLE_OPTIONS: &str = "CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";

/// Changes no table. On PostgreSQL, each migration ends by revoking the rights of Supabase's and Neon's API roles.
pub const REVOCATION: Migration = Migration::Sql("SELECT 1;");

/// The tables of one service.
#[derive(Debug)]
pub struct Schema {
    /// The argument of `order-service migrate`.
    pub service: &'static str,
    /// The first one is version 1. Never change a released migration. Append one that the previous release can work with.
    pub migrations: &'static [Migration],
    /// The tables that the service writes, each with one of its columns. The readiness check tests the rights on them.
    pub tables: &'static [(&'static str, &'static str)],
}

#[derive(Debug)]
pub enum Migration {
    /// Statements that all four databases understand. A semicolon ends each, and appears nowhere else.
    Sql(&'static str),
    /// A version of the SDK's tables.
    Sdk(txn_sdk::migrations::Migration),
}

impl Schema {
    /// Runs the migrations that the database lacks. Several instances may do so at once.
    pub async fn migrate(&self, db: &DatabaseConnection) -> anyhow::Result<()> {
        self.run_pending(db).await.map_err(|error| match DatabaseFault::of(&error) {
            Some(DatabaseFault::PermissionDenied) => anyhow::Error::new(error).context(format!(
                "the tables are missing, too old or unreadable, and this database user may not migrate them: run \
                 `order-service migrate {}` with the DATABASE_URL of their owner, and grant this user SELECT, INSERT, \
                 UPDATE and DELETE on them",
                self.service
            )),
            _ => error.into(),
        })
    }

    async fn run_pending(&self, db: &DatabaseConnection) -> Result<(), DbErr> {
        let current = match self.version(db).await {
            Ok(version) => version,
            // The table of migrations is probably missing. Any other cause makes the creation fail, too.
            Err(_) => self.create_migrations_table(db).await?,
        };
        for (index, migration) in self.migrations.iter().enumerate().skip(current) {
            self.apply(db, index + 1, migration).await?;
        }
        Ok(())
    }

    async fn version(&self, db: &DatabaseConnection) -> Result<usize, DbErr> {
        let sql = format!("SELECT COUNT(*) FROM shop_migrations WHERE service = '{}'", self.service);
        let row = db.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await?;
        let count = row.map_or(Ok(0), |row| row.try_get_by_index::<i64>(0))?;
        Ok(usize::try_from(count).unwrap_or_default())
    }

    /// Returns the version, which another instance may have raised already.
    async fn create_migrations_table(&self, db: &DatabaseConnection) -> Result<usize, DbErr> {
        let sql = match self.revocation(db) {
            // The statements of one request are one transaction.
            Some(revocation) => format!("{CREATE_MIGRATIONS_TABLE};\n{revocation}"),
            None => CREATE_MIGRATIONS_TABLE.to_owned(),
        };
        // On PostgreSQL this fails if another instance creates the table at the same moment.
        let failure = db.execute_unprepared(&sql).await.err();
        self.version(db).await.map_err(|unreadable| failure.unwrap_or(unreadable))
    }

    /// The uncommitted row in `shop_migrations` is the lock: another instance waits for it, and then finds its key taken.
    async fn apply(&self, db: &DatabaseConnection, version: usize, migration: &Migration) -> Result<(), DbErr> {
        let tx = database::begin(db).await?;
        let record = format!("INSERT INTO shop_migrations (service, version) VALUES ('{}', {version})", self.service);
        match tx.execute_unprepared(&record).await {
            Ok(_) => {}
            Err(error) if database::is_duplicate(&error) => return tx.rollback().await,
            Err(error) => return Err(error),
        }
        for statement in migration.statements(db.get_database_backend()).into_iter().chain(self.revocation(db)) {
            execute_ddl(db, &tx, &statement).await?;
        }
        tx.commit().await?;
        tracing::info!(service = self.service, version, "migrated the database");
        Ok(())
    }

    /// Returns PostgreSQL's statement that keeps a site's visitors out of the tables. It runs in each transaction that may
    /// create one, so that they never have access.
    fn revocation(&self, db: &DatabaseConnection) -> Option<String> {
        if db.get_database_backend() != DbBackend::Postgres {
            return None;
        }
        let tables = Vec::from_iter(self.tables.iter().map(|&(table, _)| table));
        Some(include_str!("revoke_api_roles.sql").replace("<tables>", &tables.join("', '")))
    }
}

impl Migration {
    fn statements(&self, backend: DbBackend) -> Vec<String> {
        match (self, backend) {
            (Migration::Sql(sql), DbBackend::MySql) => {
                sql.split(';').map(str::trim).filter(|statement| !statement.is_empty()).map(for_mysql).collect()
            }
            (Migration::Sql(sql), _) => vec![(*sql).to_owned()],
            (Migration::Sdk(sdk), DbBackend::MySql) => vec![sdk.mysql.to_owned()],
            (Migration::Sdk(sdk), DbBackend::Postgres) => vec![sdk.postgres.to_owned()],
            (Migration::Sdk(sdk), _) => vec![sdk.sqlite.to_owned()],
        }
    }
}

fn for_mysql(statement: &str) -> String {
    if statement.contains("CREATE TABLE") { format!("{statement} {MYSQL_TABLE_OPTIONS}") } else { statement.to_owned() }
}

/// On MySQL such a statement commits at once. So it runs outside of the transaction that holds the lock, and what an
/// interrupted migration has created already is skipped.
async fn execute_ddl(db: &DatabaseConnection, tx: &DatabaseTransaction, statement: &str) -> Result<(), DbErr> {
    if db.get_database_backend() != DbBackend::MySql {
        return tx.execute_unprepared(statement).await.map(drop);
    }
    match db.execute_unprepared(statement).await {
        #[cfg(feature = "mysql")]
        Err(error) if exists_already(&error) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Ok(()),
    }
}

/// Returns true if MySQL has the table, the column or the index that a statement would create.
#[cfg(feature = "mysql")]
fn exists_already(error: &DbErr) -> bool {
    let DbErr::Exec(sea_orm::RuntimeErr::SqlxError(error)) = error else { return false };
    let error = error.as_database_error().and_then(|error| error.try_downcast_ref::<sea_orm::SqlxMySqlError>());
    error.is_some_and(|error| matches!(error.number(), 1050 | 1060 | 1061))
}
