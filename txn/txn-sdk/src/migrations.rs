//! The SQL that creates the SDK's tables, for services that manage their schema themselves.
//!
//! At its start the SDK runs the migrations that the database lacks. If your own migrations have run them, it needs no right
//! to create tables. Copy the files from the crate's directory `migrations/`, or run these constants from a migration that is
//! written in Rust:
//!
//! ```no_run
//! # async fn up(db: &sqlx::SqlitePool) -> sqlx::Result<()> {
//! sqlx::raw_sql(txn_sdk::migrations::V1.sqlite).execute(db).await?;
//! sqlx::raw_sql(txn_sdk::migrations::V2.sqlite).execute(db).await?;
//! # Ok(()) }
//! ```
//!
//! A released migration never changes. A release that needs other tables adds the next one, which keeps three rules:
//!
//! * It may run twice. Both the SDK and your tool may run it, and on MySQL an interrupted one is not rolled back.
//! * Its last statement raises the version, for example `UPDATE checkback_schema SET version = 2 WHERE version < 2`.
//! * The previous release still works with the new tables, so that you can migrate before you deploy.

/// One version of the tables. Each text contains several statements, so run it unprepared.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Migration {
    /// The name of its file in `migrations/postgres`, `migrations/mysql` and `migrations/sqlite`.
    pub file_name: &'static str,
    /// The statements for PostgreSQL.
    pub postgres: &'static str,
    /// The statements for MySQL and MariaDB.
    pub mysql: &'static str,
    /// The statements for SQLite.
    pub sqlite: &'static str,
}

macro_rules! migration {
    ($file_name:literal) => {
        Migration {
            file_name: $file_name,
            postgres: include_str!(concat!("../migrations/postgres/", $file_name)),
            mysql: include_str!(concat!("../migrations/mysql/", $file_name)),
            sqlite: include_str!(concat!("../migrations/sqlite/", $file_name)),
        }
    };
}

/// Creates the tables.
pub const V1: Migration = migration!("0001_checkback.sql");

/// On PostgreSQL, revokes the rights that Supabase and Neon give to the roles of their HTTP APIs, keeps the order of
/// outbox rows that come from a dump, and adds the switch `allow_fsync_off`.
pub const V2: Migration = migration!("0002_checkback.sql");

/// All migrations in their order. The list grows, so a migration of yours should name each one, such as [`V1`].
pub const ALL: &[Migration] = &[V1, V2];
