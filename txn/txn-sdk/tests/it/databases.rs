//! A database of its own for each test, on each engine and through each library, and what the suites need to say to it.
//! The servers are real ones, started once for all tests of a run.

use std::{future::Future, time::Duration};

use mq_testkit::database::{DatabaseKind, SharedDatabaseServer};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, QueryResult, SqlxSqliteConnector, Statement,
    TransactionTrait,
};
use sqlx::{Connection, Executor, Pool, SqlitePool, pool::PoolOptions, sqlite::SqliteConnectOptions};
use tempfile::TempDir;
use txn_sdk::Database;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseEngine {
    Sqlite,
    MariaDb,
    MySql,
    Postgres,
}

/// Makes one test of each generic `async fn` for each engine with sqlx, and for two of them with sea-orm: the SDK sends
/// the same statements through both libraries.
///
/// Each pool type compiles a test again. So without the feature `slow-tests`, a test exists only for sqlx on SQLite, unless it
/// is listed as `name(smoke = true)`.
macro_rules! on_all_databases {
    ($($tests:tt)+) => {
        mod on_sqlx {
            crate::databases::column!(sqlite, sqlx::SqlitePool, Sqlite, $($tests)+);
            crate::databases::column!(mariadb, sqlx::MySqlPool, MariaDb, $($tests)+);
            crate::databases::column!(mysql, sqlx::MySqlPool, MySql, $($tests)+);
            crate::databases::column!(postgres, sqlx::PgPool, Postgres, $($tests)+);
        }
        mod on_sea_orm {
            crate::databases::column!(@if feature = "slow-tests", sqlite, sea_orm::DatabaseConnection, Sqlite, $($tests)+);
            crate::databases::column!(postgres, sea_orm::DatabaseConnection, Postgres, $($tests)+);
        }
    };
}
/// Like `on_all_databases`, for tests with two transactions that write at the same time. SQLite has only one.
macro_rules! on_database_servers {
    ($($name:ident),+ $(,)?) => {
        mod on_servers {
            crate::databases::column!(mariadb, sqlx::MySqlPool, MariaDb, $($name),+);
            crate::databases::column!(mysql, sqlx::MySqlPool, MySql, $($name),+);
            crate::databases::column!(postgres, sqlx::PgPool, Postgres, $($name),+);
        }
    };
}
/// Makes the tests of one engine and one pool type. The gate runs those in `smoke`, and it has no MySQL.
macro_rules! column {
    ($module:ident, $database:ty, Sqlite, $($tests:tt)+) => {
        crate::databases::column!(@if all(), $module, $database, Sqlite, $($tests)+);
    };
    ($module:ident, $database:ty, MariaDb, $($tests:tt)+) => {
        crate::databases::column!(@server "needs MariaDB", $module, $database, MariaDb, $($tests)+);
    };
    ($module:ident, $database:ty, Postgres, $($tests:tt)+) => {
        crate::databases::column!(@server "needs PostgreSQL", $module, $database, Postgres, $($tests)+);
    };
    ($module:ident, $database:ty, MySql, $($name:ident $((smoke = $smoke:tt))?),+ $(,)?) => {
        crate::databases::column!(@server "needs MySQL", $module, $database, MySql, $($name),+);
    };
    (@if $has_all:meta, $module:ident, $database:ty, Sqlite, $($name:ident $((smoke = $smoke:tt))?),+ $(,)?) => {
        mod $module {
            $(#[cfg(any($has_all, $($smoke)?))]
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                super::super::$name::<$database>(crate::databases::DatabaseEngine::Sqlite).await;
            })+
        }
    };
    (@server $need:literal, $module:ident, $database:ty, $engine:ident, $($name:ident $((smoke = $smoke:tt))?),+ $(,)?) => {
        #[cfg(feature = "server-tests")]
        mod $module {
            $(#[cfg(all(feature = "slow-tests", not(any($($smoke)?))))]
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = $need]
            async fn $name() {
                super::super::$name::<$database>(crate::databases::DatabaseEngine::$engine).await;
            })+

            mod smoke {
                $(#[cfg(any($($smoke)?))]
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                #[ignore = $need]
                async fn $name() {
                    super::super::super::$name::<$database>(crate::databases::DatabaseEngine::$engine).await;
                })+
            }
        }
    };
}
/// Makes a module with tests on SQLite, MariaDB and PostgreSQL, for a function `$claim` that chooses its pool type itself.
macro_rules! on_each_engine {
    (#[$test:meta] $claim:ident) => {
        mod $claim {
            #[$test]
            async fn sqlite() {
                super::$claim(crate::databases::DatabaseEngine::Sqlite).await;
            }

            #[cfg(feature = "server-tests")]
            mod smoke {
                #[$test]
                #[ignore = "needs MariaDB"]
                async fn mariadb() {
                    super::super::$claim(crate::databases::DatabaseEngine::MariaDb).await;
                }

                #[$test]
                #[ignore = "needs PostgreSQL"]
                async fn postgres() {
                    super::super::$claim(crate::databases::DatabaseEngine::Postgres).await;
                }
            }
        }
    };
}
pub(crate) use {column, on_all_databases, on_database_servers, on_each_engine};

/// Stands for the tests that this build lacks, so that the output of `cargo test` names them.
#[cfg(not(feature = "slow-tests"))]
#[test]
#[ignore = "needs database servers and `--features txn-sdk/slow-tests`, which compiles each suite for each database"]
fn suites_on_the_other_databases() {
    panic!("these tests are not compiled: add `--features txn-sdk/slow-tests`");
}

/// A service's pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TestPoolOptions {
    pub(crate) connections: u32,
    /// Runs on each new connection.
    pub(crate) on_connect: Option<&'static str>,
}

pub(crate) trait TestDatabase: Database {
    fn open(url: &str, shape: TestPoolOptions) -> impl Future<Output = Self> + Send;
    /// Runs a statement inside a transaction, as the user's code would. A `&mut Transaction` coerces to `tx`.
    fn run(tx: &mut Self::Connection, sql: &'static str) -> impl Future<Output = anyhow::Result<()>> + Send;
}

async fn pool<DB: sqlx::Database>(options: <DB::Connection as Connection>::Options, shape: TestPoolOptions) -> Pool<DB>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    let pool = PoolOptions::<DB>::new().max_connections(shape.connections).after_connect(move |connection, _| {
        Box::pin(async move {
            match shape.on_connect {
                Some(statement) => connection.execute(statement).await.map(drop),
                None => Ok(()),
            }
        })
    });
    pool.connect_with(options).await.unwrap()
}

macro_rules! sqlx_database {
    ($pool:ty, $options:ty, $more:expr) => {
        impl TestDatabase for $pool {
            async fn open(url: &str, shape: TestPoolOptions) -> Self {
                let options: $options = url.parse().unwrap();
                pool($more(options), shape).await
            }

            async fn run(tx: &mut Self::Connection, sql: &'static str) -> anyhow::Result<()> {
                Ok(sqlx::raw_sql(sql).execute(tx).await.map(drop)?)
            }
        }
    };
}
sqlx_database!(SqlitePool, SqliteConnectOptions, |options: SqliteConnectOptions| options
    .busy_timeout(Duration::from_secs(20)));
#[cfg(feature = "server-tests")]
sqlx_database!(sqlx::MySqlPool, sqlx::mysql::MySqlConnectOptions, |options| options);
#[cfg(feature = "server-tests")]
sqlx_database!(sqlx::PgPool, sqlx::postgres::PgConnectOptions, |options| options);

impl TestDatabase for DatabaseConnection {
    async fn open(url: &str, shape: TestPoolOptions) -> Self {
        match url.split_once(':').unwrap().0 {
            "sqlite" => SqlxSqliteConnector::from_sqlx_sqlite_pool(SqlitePool::open(url, shape).await),
            #[cfg(feature = "server-tests")]
            "mysql" => sea_orm::SqlxMySqlConnector::from_sqlx_mysql_pool(sqlx::MySqlPool::open(url, shape).await),
            #[cfg(feature = "server-tests")]
            "postgres" => sea_orm::SqlxPostgresConnector::from_sqlx_postgres_pool(sqlx::PgPool::open(url, shape).await),
            scheme => panic!("a test on {scheme} needs the feature `server-tests`"),
        }
    }

    async fn run(tx: &mut Self::Connection, sql: &'static str) -> anyhow::Result<()> {
        Ok(tx.execute_unprepared(sql).await.map(drop)?)
    }
}

fn server(kind: DatabaseKind) -> SharedDatabaseServer {
    SharedDatabaseServer::get(kind, &[]).unwrap()
}

/// Servers whose commits a power cut may take back.
fn weak_server(kind: DatabaseKind) -> SharedDatabaseServer {
    let settings: &[_] = match kind {
        DatabaseKind::Postgres => &[("fsync", "off")],
        DatabaseKind::MySql => &[("innodb-flush-log-at-trx-commit", "2")],
        // Flushed at each commit, but recovery asks the binary log, and that is not.
        DatabaseKind::MariaDb => &[("log-bin", "binlog"), ("sync-binlog", "0")],
    };
    SharedDatabaseServer::get(kind, settings).unwrap()
}

/// A database, with a table of the user's in it.
pub(crate) struct ScratchDatabase {
    pub(crate) engine: DatabaseEngine,
    url: String,
    ours: DatabaseConnection,
    /// Gone when it is dropped.
    _directory: Option<TempDir>,
}

const SMALL_POOL: TestPoolOptions = TestPoolOptions { connections: 8, on_connect: None };

impl ScratchDatabase {
    pub(crate) async fn with_orders(engine: DatabaseEngine) -> Self {
        let scratch = match engine {
            DatabaseEngine::Sqlite => {
                let directory = tempfile::tempdir().unwrap();
                let url = format!("sqlite://{}?mode=rwc", directory.path().join("shop.db").display());
                Self { _directory: Some(directory), ..Self::at(engine, url).await }
            }
            DatabaseEngine::MariaDb => Self::created(engine, server(DatabaseKind::MariaDb)).await,
            DatabaseEngine::MySql => Self::created(engine, server(DatabaseKind::MySql)).await,
            DatabaseEngine::Postgres => Self::created(engine, server(DatabaseKind::Postgres)).await,
        };
        scratch
            .run(match engine {
                DatabaseEngine::Sqlite => "CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, note TEXT)",
                DatabaseEngine::MariaDb | DatabaseEngine::MySql => {
                    "CREATE TABLE orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, note TEXT)"
                }
                DatabaseEngine::Postgres => "CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, note TEXT)",
            })
            .await;
        scratch
    }

    /// Where a power cut may take back what was committed, and a shape of pool that makes it so.
    pub(crate) async fn weak(engine: DatabaseEngine) -> (Self, TestPoolOptions) {
        match engine {
            DatabaseEngine::Sqlite => {
                let on_connect = Some("PRAGMA synchronous = NORMAL");
                (Self::with_orders(engine).await, TestPoolOptions { on_connect, ..SMALL_POOL })
            }
            DatabaseEngine::MariaDb => (Self::created(engine, weak_server(DatabaseKind::MariaDb)).await, SMALL_POOL),
            DatabaseEngine::MySql => (Self::created(engine, weak_server(DatabaseKind::MySql)).await, SMALL_POOL),
            DatabaseEngine::Postgres => (Self::created(engine, weak_server(DatabaseKind::Postgres)).await, SMALL_POOL),
        }
    }

    /// Where a write to what has changed since a transaction's snapshot is rejected (error 1020), as MariaDB does by
    /// default since 11.6.
    pub(crate) async fn strict() -> Self {
        let server = SharedDatabaseServer::get(DatabaseKind::MariaDb, &[("innodb-snapshot-isolation", "ON")]).unwrap();
        Self::created(DatabaseEngine::MariaDb, server).await
    }

    async fn created(engine: DatabaseEngine, server: SharedDatabaseServer) -> Self {
        let name = format!("shop_{:016x}", rand::random::<u64>());
        let first = sea_orm::Database::connect(server.url(None)).await.unwrap();
        // On PostgreSQL a schema does, and is not three hundred files.
        let (create, url) = match engine {
            DatabaseEngine::Postgres => {
                (format!("CREATE SCHEMA {name}"), format!("{}&options=-c%20search_path%3D{name}", server.url(None)))
            }
            _ => (format!("CREATE DATABASE {name}"), server.url(Some(&name))),
        };
        first.execute_unprepared(&create).await.unwrap();
        first.close().await.unwrap();
        Self::at(engine, url).await
    }

    /// Somebody else's.
    pub(crate) async fn at(engine: DatabaseEngine, url: String) -> Self {
        let ours = DatabaseConnection::open(&url, TestPoolOptions { connections: 2, on_connect: None }).await;
        Self { engine, url, ours, _directory: None }
    }

    /// Creates a user with only the rights that docs/develop/migrations.md lists, and connects to this database as that user.
    pub(crate) async fn as_user_without_create(&self) -> Self {
        const RIGHTS: &str = "SELECT, INSERT, UPDATE, DELETE";
        let user = format!("user_{:016x}", rand::random::<u64>());
        let grants = if self.engine == DatabaseEngine::Postgres {
            let schema: String = self.rows("SELECT current_schema()::text").await[0].try_get_by_index(0).unwrap();
            format!(
                "CREATE ROLE {user} LOGIN; GRANT USAGE ON SCHEMA {schema} TO {user};
                GRANT {RIGHTS} ON ALL TABLES IN SCHEMA {schema} TO {user};
                GRANT USAGE ON ALL SEQUENCES IN SCHEMA {schema} TO {user}"
            )
        } else {
            // `*` is every table of the current database.
            format!("CREATE USER {user}@localhost; GRANT {RIGHTS} ON * TO {user}@localhost")
        };
        self.ours.execute_unprepared(&grants).await.unwrap();
        Self::at(self.engine, self.url.replacen("root@", &format!("{user}@"), 1)).await
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// One more process that opens it.
    pub(crate) async fn open<D: TestDatabase>(&self) -> D {
        self.open_as(SMALL_POOL).await
    }

    pub(crate) async fn open_as<D: TestDatabase>(&self, shape: TestPoolOptions) -> D {
        D::open(&self.url, shape).await
    }

    /// One more process, whose transactions have this isolation unless they say otherwise.
    pub(crate) async fn open_isolated<D: TestDatabase>(&self, level: Isolation) -> D {
        let on_connect = match (self.engine, level) {
            (DatabaseEngine::Sqlite, _) => "SELECT 1",
            (DatabaseEngine::MariaDb | DatabaseEngine::MySql, Isolation::Lowest) => {
                "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED"
            }
            (DatabaseEngine::MariaDb | DatabaseEngine::MySql, Isolation::Repeatable) => {
                "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ"
            }
            (DatabaseEngine::MariaDb | DatabaseEngine::MySql, Isolation::Serializable) => {
                "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"
            }
            (DatabaseEngine::Postgres, Isolation::Lowest) => "SET default_transaction_isolation = 'read uncommitted'",
            (DatabaseEngine::Postgres, Isolation::Repeatable) => {
                "SET default_transaction_isolation = 'repeatable read'"
            }
            (DatabaseEngine::Postgres, Isolation::Serializable) => "SET default_transaction_isolation = 'serializable'",
        };
        self.open_as(TestPoolOptions { on_connect: Some(on_connect), ..SMALL_POOL }).await
    }

    pub(crate) async fn run(&self, sql: &'static str) {
        self.ours.execute_unprepared(sql).await.unwrap();
    }

    /// A transaction that holds what this statement locks.
    pub(crate) async fn lock(&self, sql: &'static str) -> DatabaseTransaction {
        let tx = TransactionTrait::begin(&self.ours).await.unwrap();
        tx.execute_unprepared(sql).await.unwrap();
        tx
    }

    pub(crate) async fn rows(&self, sql: &'static str) -> Vec<QueryResult> {
        self.ours.query_all_raw(Statement::from_string(self.ours.get_database_backend(), sql)).await.unwrap()
    }

    pub(crate) async fn count(&self, sql: &'static str) -> i64 {
        self.rows(sql).await[0].try_get_by_index(0).unwrap()
    }

    pub(crate) async fn orders(&self) -> i64 {
        self.count("SELECT count(*) FROM orders").await
    }

    /// Records how many rows each statement deletes from these tables of PostgreSQL.
    pub(crate) async fn record_deletes(&self, tables: &[&str]) {
        self.run(
            "CREATE TABLE deletes (size bigint);
            CREATE FUNCTION record_delete() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO deletes SELECT count(*) FROM deleted; RETURN NULL; END'",
        )
        .await;
        for table in tables {
            let trigger = format!(
                "CREATE TRIGGER record_delete AFTER DELETE ON {table} REFERENCING OLD TABLE AS deleted
                EXECUTE FUNCTION record_delete()"
            );
            self.ours.execute_unprepared(&trigger).await.unwrap();
        }
    }

    /// Returns the most rows that one statement has deleted since [`Self::record_deletes`].
    pub(crate) async fn largest_delete(&self) -> i64 {
        self.count("SELECT max(size) FROM deletes").await
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Isolation {
    Lowest,
    Repeatable,
    Serializable,
}
