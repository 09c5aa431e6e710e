//! The engines that a test can run on, and a pool of sqlx for any of them. It needs the feature `any-pool`.

use sqlx::{AssertSqlSafe, MySqlPool, PgPool, SqlitePool};

use crate::database::DatabaseKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Sqlite,
    Server(DatabaseKind),
}

impl From<DatabaseKind> for Engine {
    fn from(kind: DatabaseKind) -> Self {
        Self::Server(kind)
    }
}

impl Engine {
    /// Returns the name that `mq outbox schema` takes.
    #[must_use]
    pub fn dialect(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::Server(DatabaseKind::Postgres) => "postgres",
            Self::Server(DatabaseKind::MariaDb | DatabaseKind::MySql) => "mysql",
        }
    }
}

pub enum AnyPool {
    Postgres(PgPool),
    MySql(MySqlPool),
    Sqlite(SqlitePool),
}

/// Evaluates an expression with a reference to the pool of sqlx that an `AnyPool` has.
#[macro_export]
macro_rules! with_pool {
    ($any:expr, |$pool:ident| $body:expr) => {
        match &$any {
            $crate::any_pool::AnyPool::Postgres($pool) => $body,
            $crate::any_pool::AnyPool::MySql($pool) => $body,
            $crate::any_pool::AnyPool::Sqlite($pool) => $body,
        }
    };
}

impl AnyPool {
    /// It connects on demand. Panics if the URL is malformed.
    #[must_use]
    pub fn open(engine: impl Into<Engine>, url: &str) -> Self {
        let opened = match engine.into() {
            Engine::Sqlite => SqlitePool::connect_lazy(url).map(Self::Sqlite),
            Engine::Server(DatabaseKind::Postgres) => PgPool::connect_lazy(url).map(Self::Postgres),
            Engine::Server(DatabaseKind::MariaDb | DatabaseKind::MySql) => {
                MySqlPool::connect_lazy(url).map(Self::MySql)
            }
        };
        opened.unwrap_or_else(|error| panic!("{url}: {error}"))
    }

    /// Runs one statement or several, and panics if one fails.
    pub async fn execute(&self, sql: &str) {
        let statement = sqlx::raw_sql(AssertSqlSafe(sql));
        let executed = with_pool!(*self, |pool| statement.execute(pool).await.map(drop));
        executed.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}
