//! The libraries for Spring, Go, Python, TypeScript and Rust with real processes: a broker, relays, a database, and a service
//! of each language. `make test-slow PROFILE=languages` builds the services and runs these tests.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod connections;
mod crash_table;
mod crash_test;
mod crashes;
mod credentials;
mod database;
mod database_faults;
mod deliveries;
mod deployment;
mod examples;
mod features;
mod filters;
mod first_programs;
mod go;
mod inbox;
mod isolation;
mod jdbc_urls;
mod lifecycle;
mod load_balancer;
mod node;
mod outcomes;
mod python_frameworks;
mod replication;
mod rust_driver;
mod rust_pgpool;
mod scaling;
mod shardingsphere;
mod slow_link;
mod spring;
mod tls;
mod tools;
mod two_shards;

/// Makes a module `$claim` with one test for each row, which calls the function `$claim` with the row's arguments.
///
/// The name of a row on MySQL or MariaDB says so, because the gate leaves those out.
macro_rules! test_rows {
    ($claim:ident: $($row:ident($($argument:expr),+)),+ $(,)?) => {
        mod $claim {
            use mq_testkit::database::DatabaseKind::*;
            use mq_testkit::service::*;

            #[allow(unused_imports, reason = "not every claim has rows on SQLite")]
            use mq_testkit::any_pool::Engine::Sqlite;

            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs a database server and the services in other languages"]
            async fn $row() {
                Box::pin(super::$claim($($argument),+)).await;
            })+
        }
    };
}

/// Runs `$claim` in Spring, Go, Python and TypeScript on PostgreSQL.
macro_rules! on_postgres {
    ($claim:ident $(: $($further_rows:tt)+)?) => {
        crate::test_rows!($claim:
            spring(SPRING_JDBC, Postgres),
            go(GO_PGX, Postgres),
            python(PYTHON_PSYCOPG, Postgres),
            typescript(TYPESCRIPT_PG, Postgres),
            $($($further_rows)+)?
        );
    };
}

/// Runs `$claim` in Spring, Go, Python and TypeScript on both databases.
macro_rules! in_each_language {
    ($claim:ident $(: $($further_rows:tt)+)?) => {
        crate::test_rows!($claim:
            spring_on_postgres(SPRING_JPA, Postgres),
            spring_on_mysql(SPRING_JDBC, MySql),
            go_on_postgres(GO_PGX, Postgres),
            go_on_mysql(GO_SQL, MySql),
            python_on_postgres(PYTHON_PSYCOPG, Postgres),
            python_on_mysql(PYTHON_SQLALCHEMY, MySql),
            typescript_on_postgres(TYPESCRIPT_PG, Postgres),
            typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
            $($($further_rows)+)?
        );
    };
}

/// Runs `$claim` with each database library of Spring, Go, Python and TypeScript, on each database that it supports.
macro_rules! in_each_variant {
    ($claim:ident $(: $($further_rows:tt)+)?) => {
        crate::test_rows!($claim:
            spring_jdbc_on_postgres(SPRING_JDBC, Postgres),
            spring_jdbc_on_mysql(SPRING_JDBC, MySql),
            spring_jpa_on_postgres(SPRING_JPA, Postgres),
            spring_jpa_on_mysql(SPRING_JPA, MySql),
            spring_mybatis_on_postgres(SPRING_MYBATIS, Postgres),
            spring_mybatis_on_mysql(SPRING_MYBATIS, MySql),
            spring_jooq_on_postgres(SPRING_JOOQ, Postgres),
            spring_jooq_on_mysql(SPRING_JOOQ, MySql),
            spring_3_jdbc_on_postgres(SPRING_3_JDBC, Postgres),
            spring_3_jpa_on_postgres(SPRING_3_JPA, Postgres),
            spring_3_mybatis_on_postgres(SPRING_3_MYBATIS, Postgres),
            spring_3_jooq_on_postgres(SPRING_3_JOOQ, Postgres),
            go_sql_on_postgres(GO_SQL, Postgres),
            go_sql_on_mysql(GO_SQL, MySql),
            go_pgx_on_postgres(GO_PGX, Postgres),
            go_gorm_on_postgres(GO_GORM, Postgres),
            go_gorm_on_mysql(GO_GORM, MySql),
            go_gorm_prepared_on_postgres(GO_GORM_PREPARED, Postgres),
            go_gorm_prepared_on_mysql(GO_GORM_PREPARED, MySql),
            python_psycopg_on_postgres(PYTHON_PSYCOPG, Postgres),
            python_psycopg_async_on_postgres(PYTHON_PSYCOPG_ASYNC, Postgres),
            python_django_on_postgres(PYTHON_DJANGO, Postgres),
            python_django_requests_on_postgres(PYTHON_DJANGO_REQUESTS, Postgres),
            python_sqlalchemy_on_postgres(PYTHON_SQLALCHEMY, Postgres),
            python_sqlalchemy_on_mysql(PYTHON_SQLALCHEMY, MySql),
            python_sqlalchemy_async_on_postgres(PYTHON_SQLALCHEMY_ASYNC, Postgres),
            typescript_pg_on_postgres(TYPESCRIPT_PG, Postgres),
            typescript_postgresjs_on_postgres(TYPESCRIPT_POSTGRESJS, Postgres),
            typescript_mysql2_on_mysql(TYPESCRIPT_MYSQL2, MySql),
            typescript_kysely_on_postgres(TYPESCRIPT_KYSELY, Postgres),
            typescript_kysely_on_mysql(TYPESCRIPT_KYSELY, MySql),
            typescript_drizzle_on_postgres(TYPESCRIPT_DRIZZLE, Postgres),
            typescript_drizzle_postgresjs_on_postgres(TYPESCRIPT_DRIZZLE_POSTGRESJS, Postgres),
            typescript_drizzle_on_mysql(TYPESCRIPT_DRIZZLE, MySql),
            typescript_prisma_on_postgres(TYPESCRIPT_PRISMA, Postgres),
            typescript_prisma_on_mariadb(TYPESCRIPT_PRISMA, MariaDb),
            $($($further_rows)+)?
        );
    };
}

use {in_each_language, in_each_variant, on_postgres, test_rows};
