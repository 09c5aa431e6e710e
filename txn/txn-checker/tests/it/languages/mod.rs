//! The libraries for Spring, Go and Python with real processes: a broker, checkers, a database, and a service of each
//! language. `make test-languages` builds the services and runs these tests.

mod bad_input;
mod connections;
mod crash_table;
mod crashes;
mod database;
mod deployment;
mod examples;
mod explain;
mod inbox;
mod service;

/// Makes a module `$claim` with one test for each row, which calls the function `$claim` with the row's arguments.
macro_rules! test_rows {
    ($claim:ident: $($row:ident($($argument:expr),+)),+ $(,)?) => {
        mod $claim {
            use mq_testkit::database::DatabaseKind::*;

            use crate::languages::service::*;

            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $row() {
                Box::pin(super::$claim($($argument),+)).await;
            })+
        }
    };
}

/// Runs `$claim` in each language on both databases.
macro_rules! in_each_language {
    ($claim:ident) => {
        crate::languages::test_rows!($claim:
            spring_on_postgres(SPRING_JPA, Postgres),
            spring_on_mysql(SPRING_JDBC, MySql),
            go_on_postgres(GO_PGX, Postgres),
            go_on_mysql(GO_SQL, MySql),
            python_on_postgres(PYTHON_PSYCOPG, Postgres),
            python_on_mysql(PYTHON_SQLALCHEMY, MySql),
        );
    };
}

/// Runs `$claim` with each database library of each language, on each database that it supports.
macro_rules! in_each_variant {
    ($claim:ident) => {
        crate::languages::test_rows!($claim:
            spring_jdbc_on_postgres(SPRING_JDBC, Postgres),
            spring_jdbc_on_mysql(SPRING_JDBC, MySql),
            spring_jpa_on_postgres(SPRING_JPA, Postgres),
            spring_jpa_on_mysql(SPRING_JPA, MySql),
            go_sql_on_postgres(GO_SQL, Postgres),
            go_sql_on_mysql(GO_SQL, MySql),
            go_pgx_on_postgres(GO_PGX, Postgres),
            python_psycopg_on_postgres(PYTHON_PSYCOPG, Postgres),
            python_django_on_postgres(PYTHON_DJANGO, Postgres),
            python_sqlalchemy_on_postgres(PYTHON_SQLALCHEMY, Postgres),
            python_sqlalchemy_on_mysql(PYTHON_SQLALCHEMY, MySql),
        );
    };
}

use {in_each_language, in_each_variant, test_rows};
