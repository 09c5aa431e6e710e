//! Publishes a message if and only if your database transaction commits, and lets it change the consumer's database exactly
//! once.
//!
//! ```no_run
//! # use sqlx::{SqliteConnection, SqlitePool};
//! # use txn_sdk::{CommitError, Consumer, Inbox, Message, Msg, TxnProducer};
//! # #[derive(serde::Deserialize, serde::Serialize)] struct OrderPaid { order: i64 }
//! # async fn insert_payment(tx: &mut SqliteConnection, order: i64) -> sqlx::Result<()> { Ok(()) }
//! # async fn issue_red_packet(tx: &mut SqliteConnection, order: i64) -> anyhow::Result<()> { Ok(()) }
//! # async fn example(order: i64) -> Result<(), Box<dyn std::error::Error>> {
//! let db = SqlitePool::connect("sqlite://shop.db?mode=rwc").await?; // or MySqlPool, PgPool, sea-orm
//! let txn = TxnProducer::connect("127.0.0.1:9876", &db, "order-service", ["ORDER_PAID"]).await?;
//!
//! let mut tx = txn.begin().await?;
//! insert_payment(&mut tx, order).await?;
//! tx.publish(Message::json("ORDER_PAID", &OrderPaid { order }).key(format!("order-{order}")))?;
//! match tx.commit().await {
//!     Ok(_) => println!("the rows are committed, and the message will be published"),
//!     Err(CommitError::RolledBack(why)) => println!("there are no rows and no message: {why}"),
//!     Err(CommitError::InDoubt(why)) => println!("the message is published if the rows are committed: {why}"),
//! }
//! txn.shutdown().await; // before the process exits
//!
//! let packets = SqlitePool::connect("sqlite://packets.db?mode=rwc").await?;
//! Consumer::builder("127.0.0.1:9876")
//!     .group("red-packet")
//!     .inbox(Inbox::new(packets))
//!     .on("ORDER_PAID", async |tx, paid: Msg<OrderPaid>| issue_red_packet(tx, paid.body.order).await)
//!     .run_until(async { tokio::signal::ctrl_c().await.expect("a signal handler") })
//!     .await?;
//! # Ok(()) }
//! ```
//!
//! # Ways to publish
//!
//! | call | use it |
//! |---|---|
//! | [`TxnProducer::begin`], then [`Transaction::publish`] | by default: the message may depend on your statements |
//! | [`TxnProducer::begin_with`] | if you know the message beforehand: locks are held for a shorter time |
//! | [`TxnProducer::publish_in`] | in a transaction or savepoint that you began with sqlx or sea-orm |
//! | [`Transaction::publish`] in a handler | to publish with the handler's effect: see [`Inbox::for_producer`] |
//! | [`TxnProducerBuilder::checker`], then `begin_with` | if the work is not in a database, but for example in Redis |
//!
//! Messages are unordered unless you give them an order key with [`Message::in_commit_order`]. `SeaOrmTransaction` shows an example
//! with sea-orm, order and batches.
//!
//! # Ways to consume
//!
//! | call | use it |
//! |---|---|
//! | [`ConsumerBuilder::inbox`] | if the handler writes to a database: its effect there happens exactly once |
//! | [`ConsumerBuilder::at_least_once`] | if the handler calls a partner or Redis |
//!
//! Both kinds of [`Consumer`] take single messages or batches, [select tags](Subscription::tags), and can keep
//! [the order of commits](Consumer::in_order). [`Consumer`] shows a whole service with its state, a timer and a test.
//!
//! # What is promised, and what is not
//!
//! * `Ok` from [`Transaction::commit`]: the rows are committed, and the messages will be published.
//! * [`CommitError::RolledBack`], or a dropped [`Transaction`]: there are no rows and no messages.
//! * [`CommitError::InDoubt`] is rare: for example, the connection broke during the commit. It does not mean "failed". The
//!   messages are published if the rows are committed.
//! * Exactly once is the *effect in that database*. An e-mail or an HTTP call from inside a handler happens at least once.
//! * This holds if the service, the consumer or the broker dies at any point.
//! * It does not hold if a statement of yours ends a [`Transaction`], or if you
//!   continue after a deadlock on MySQL or MariaDB.
//! * Call [`TxnProducer::shutdown`] before the process exits. Otherwise the last messages wait for a checkback.
//! * Checkback's broker keeps a message until each group that reads its topic has finished it, unless an operator chooses
//!   otherwise. Apache's broker deletes it after `fileReservedTime`, 72 hours by default, even if it is unread.
//! * If a background task of the SDK panics, its producer or consumer stops, and returns a [`TaskPanicError`] from then on.
//!   The SDK never exits the process. A panic in a handler only fails its delivery. One in a checkback, or while a
//!   verdict is sent, leaves that message to the next checkback. Brokers treat a stopped producer or consumer like a
//!   crashed process, so other instances get its checkbacks and messages.
//!
//! # How
//!
//! 1. The broker stores a *half message*, which no consumer sees yet. Your statements run meanwhile.
//! 2. Your rows are committed together with a *marker* row, which stores the transaction's id.
//! 3. The SDK sends its *verdict* in the background, and the broker publishes the message.
//! 4. The consumer writes an *inbox* row and its effect in one transaction.
//!
//! If the broker gets no verdict after step 1, it asks any instance of the producer group: a *checkback*. If the marker
//! is there, the message is published. If it is missing and the deadline is over, the SDK inserts a *tombstone* with
//! the marker's key, so that the transaction can no longer commit. Only then the message is cancelled. The SDK creates
//! its tables (`checkback_*`) itself, unless your own [`migrations`] created them.
//!
//! With [`TxnProducerBuilder::outbox`], the same calls insert each message into a table instead, so they need no broker. A relay
//! then runs steps 1 to 3 for those rows. Services in other languages insert such rows too, and a [`TxnRelay`] publishes them.
//!
//! # Credentials and TLS
//!
//! Producers and consumers read `MQ_ACCESS_KEY`, `MQ_SECRET_KEY` and `MQ_CA_FILE` ([`SecurityOptions::from_env`]), unless
//! their builders get `security`. TLS needs the feature `tls`.
//!
//! # Databases
//!
//! SQLite in a file (the feature `sqlite`, which is on by default), MySQL or MariaDB with InnoDB (`mysql`), and
//! PostgreSQL (`postgres`), through a pool of sqlx 0.9, or with the feature `sea-orm` through sea-orm 2. Transactions
//! and handlers take their connections from your pool. The SDK opens at most four more, for checkbacks and clean-ups. It
//! replaces connections after a timeout, and when the server becomes read-only. It
//! rejects a database whose commits would not survive a power cut. `docs/develop/` contains the guides, and
//! `docs/reference/limits.md` states the limits.
//!
//! On SQLite a transaction holds the one write lock from its begin to its commit: keep it short. Writers outside
//! of the SDK wait for their `busy_timeout`. The SDK turns on WAL itself.

#![deny(missing_docs, clippy::missing_errors_doc)]

mod cleanup;
mod clock;
mod consumer;
mod database;
mod decision;
mod error;
pub mod failpoints;
mod half;
mod id;
mod inbox;
mod marker;
mod metrics;
pub mod migrations;
mod outbox;
mod producer;
mod relay;
mod schema;
#[cfg(feature = "simulation")]
pub mod simulation;
mod tables;
mod trace;

pub use consumer::{
    AtLeastOnce, ConsumeError, Consumer, ConsumerBuilder, ConsumerCounters, DedupeKey, DeliveryMode, DeliveryResult,
    HandlerResult, Inbox, InboxError, InboxReader, Msg, PermanentError, RawBody, RetryAfter, Subscription,
};
#[cfg(feature = "sea-orm")]
pub use database::SeaOrmTransaction;
pub use database::{Database, DatabaseError, IsolationLevel};
pub use error::{BuildError, CommitError, InDoubtError, TxnError};
pub use half::checkback::CheckRequest;
pub use id::{InvalidTransactionId, TRANSACTION_ID_PROPERTY, TransactionId};
pub use marker::{MarkerList, MarkerOptions, MarkerStore, assign_new_identity};
pub use metrics::MetricSample;
pub use mq_client::{
    CheckResponse, Credentials, InboxStatus, Message, ReceivedMessage, Secret, SecurityError, SecurityOptions,
    TaskPanicError, UnixMillis, Verdict,
};
#[cfg(feature = "tls")]
pub use mq_client::{TlsConnector, TlsError};
pub use outbox::{OutboxEntry, OutboxTable, PublishMode, SwitchTopicError};
pub use producer::{
    CustomChecker, MessageSet, NoChecker, PendingTransaction, PublishReceipt, Transaction, TxnProducer,
    TxnProducerBuilder, VerdictSource,
};
pub use relay::{DEFAULT_GROUP, RelayDatabase, RelayDatabaseOptions, RelayDatabaseStatus, RelayOptions, TxnRelay};
pub use tables::lease::OutboxBacklog;
pub use tables::marker::{CommittedMarker, MarkerGroupAndTopic};
pub use tables::outbox::OutboxSequence;
