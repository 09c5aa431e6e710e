//! Integration tests of the SDK: each suite runs with sqlx and with sea-orm, on SQLite, MariaDB and
//! PostgreSQL, each test in a database or schema of its own.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]
#![cfg_attr(not(feature = "slow-tests"), allow(dead_code, unused_imports, reason = "slow tests use them"))]

#[cfg(feature = "server-tests")]
mod apache;
mod at_least_once;
mod caller_database;
mod caller_transactions;
mod cancellation;
mod commit_order;
mod commits;
#[cfg(feature = "server-tests")]
mod connection_reuse;
#[cfg(feature = "failpoints")]
mod crash_test;
#[cfg(feature = "failpoints")]
mod crashes;
mod databases;
mod end_to_end;
mod examples;
mod explain;
mod extensions;
mod fake_broker;
mod features;
mod future_dated_ids;
mod handlers;
mod inbox;
mod inbox_batches;
mod inbox_horizon;
#[cfg(feature = "server-tests")]
mod inbox_isolation;
mod inbox_outages;
mod inbox_shards;
mod lost_connections;
mod markers;
mod migrations;
#[cfg(feature = "server-tests")]
mod mysql_servers;
mod network_cuts;
mod ordered_consumer;
mod outbox;
mod outbox_contract;
mod outbox_fixture;
mod panics;
#[cfg(feature = "server-tests")]
mod poolers;
mod producer;
mod publishing_handlers;
mod recipes;
mod redis;
mod relay;
mod relay_backlog;
#[cfg(feature = "server-tests")]
mod relay_trial;
mod rolling_deployment;
mod sea_orm_savepoints;
mod security;
mod sharded_producer;
#[cfg(feature = "server-tests")]
mod standbys;
#[cfg(feature = "server-tests")]
mod statement_count;
mod subscriptions;
#[cfg(feature = "server-tests")]
mod tenant_schemas;
mod transaction_recipes;
mod transactions;
mod unpaid_orders;
mod user_pool;
mod watcher_backoff;
mod whole_flow;
