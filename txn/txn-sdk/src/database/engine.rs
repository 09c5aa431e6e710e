//! The kinds of database that the SDK has SQL for.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// It has one writer at a time, which holds the lock from its `BEGIN IMMEDIATE`.
    Sqlite,
    /// MySQL or MariaDB, with InnoDB.
    MySql,
    Postgres,
}

impl Engine {
    /// Returns the directory in `migrations/` that has this engine's files.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::MySql => "mysql",
            Self::Postgres => "postgres",
        }
    }
}
