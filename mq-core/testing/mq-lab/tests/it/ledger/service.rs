//! The services of the ledger, which run as child processes of the test. They use sea-orm, because it has one type for all
//! databases.

use std::future::pending;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use mq_testkit::names::NamesCluster;
use rand::{random, random_bool, random_range};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, TransactionTrait};
use tracing_subscriber::filter::LevelFilter;
use txn_sdk::{Consumer, Inbox, Message, Msg, SecurityOptions, Transaction, TxnProducer};

use super::TOPIC;

pub(super) const PRODUCER_GROUP: &str = "accounts";
pub(super) const CONSUMER_GROUP: &str = "statements";
/// Some accounts must still be unused after the last route change, because only new keys use new queues.
pub(super) const ACCOUNTS: u32 = 20_000;
pub(super) const HOT_ACCOUNTS: u32 = 2;
const HOT_SHARE: f64 = 0.3;
pub(super) const ROLLBACK_SHARE: f64 = 0.1;
const TRANSACTIONS_PER_WRITER: usize = 3;
/// The half messages of a killed writer stay open for this long.
const DEADLINE: Duration = Duration::from_secs(2);
pub(super) const ERROR_BACKOFF: Duration = Duration::from_millis(20);
/// The consumers' database rejects the effect of the entry with this id.
pub(super) const POISONED_ENTRY: i64 = 0;
/// The consumers' pool has a connection for each handler at the SDK's default concurrency, and one that they leave free.
const CONSUMER_CONNECTIONS: u32 = 21;
const POOL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRIES: u32 = 1;
/// An ordered consumer of the SDK waits this long after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// An outage of this length outlasts all attempts of a message, even if each one waits for the pool's timeout.
pub(super) const OUTAGE: Duration = POOL_TIMEOUT.saturating_add(RETRY_DELAY).saturating_mul(MAX_RETRIES + 1);
const OPTIONS_VARIABLE: &str = "LEDGER_SERVICE";
/// What a service prints once it is ready. The line break ends any line that the test harness has begun.
const READY: &str = "\nready";

type Producer = TxnProducer<DatabaseConnection>;

#[derive(Clone, Copy, Debug, serde::Deserialize, serde::Serialize)]
pub(super) enum ServiceRole {
    Writer,
    /// An instance of the writers' group that only responds to checkbacks.
    Checker,
    Consumer,
}

pub(super) fn command(role: ServiceRole, cluster: &NamesCluster, database_url: &str) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", "ledger::service::child", "--nocapture"]);
    command.env(OPTIONS_VARIABLE, serde_json::to_string(&(role, cluster.name_servers(), database_url))?);
    command.envs(cluster.user_environment());
    Ok(command)
}

/// Runs a service until it is killed. Without its variable, as an ordinary test, it does nothing.
#[tokio::test]
async fn child() -> Result<()> {
    let Ok(options) = std::env::var(OPTIONS_VARIABLE) else { return Ok(()) };
    let (role, name_servers, database_url): (ServiceRole, String, String) = serde_json::from_str(&options)?;
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    match role {
        ServiceRole::Writer => Box::pin(produce(&name_servers, &database_url, TRANSACTIONS_PER_WRITER)).await,
        ServiceRole::Checker => Box::pin(produce(&name_servers, &database_url, 0)).await,
        ServiceRole::Consumer => Box::pin(consume(&name_servers, &database_url)).await,
    }
}

async fn consume(name_servers: &str, database_url: &str) -> Result<()> {
    let mut options = ConnectOptions::new(database_url);
    options.acquire_timeout(POOL_TIMEOUT).max_connections(CONSUMER_CONNECTIONS);
    let database = Box::pin(Database::connect(options)).await?;
    let consumer = Consumer::builder(name_servers).group(CONSUMER_GROUP).inbox(Inbox::new(database));
    let consumer = consumer.on_batch(TOPIC, insert_effects).in_order().max_retries(MAX_RETRIES);
    println!("{READY}");
    Ok(Box::pin(consumer.run_until(pending())).await?)
}

/// Each entry has its own statement, so a batch that fails has written effects that must be rolled back.
async fn insert_effects(tx: &mut Transaction<DatabaseConnection>, entries: Vec<Msg<i64>>) -> Result<()> {
    for entry in &entries {
        let values = format!("{}, {}, {}", entry.body, entries.len(), entry.message.reconsume_times);
        tx.execute_unprepared(&format!("INSERT INTO effects (entry_id, batch_size, retries) VALUES ({values})"))
            .await?;
    }
    Ok(())
}

async fn connect_writer(
    name_servers: &str,
    database_url: &str,
    user: SecurityOptions,
) -> Result<(Producer, DatabaseConnection)> {
    let database = Box::pin(Database::connect(database_url)).await?;
    let builder = TxnProducer::builder(name_servers).group(PRODUCER_GROUP).database(database.clone());
    let txn = Box::pin(builder.security(user).topics([TOPIC]).deadline(DEADLINE).build()).await?;
    Ok((txn, database))
}

async fn produce(name_servers: &str, database_url: &str, concurrency: usize) -> Result<()> {
    let (txn, database) = connect_writer(name_servers, database_url, SecurityOptions::from_env()?).await?;
    println!("{READY}");
    join_all((0..concurrency).map(|_| write_bookings(&txn, &database))).await;
    pending().await
}

/// Writes the poisoned entry between two others of a hot account. Like every booking, this one may be rolled back.
pub(super) async fn write_poisoned_booking(cluster: &NamesCluster, database_url: &str) -> Result<()> {
    let (txn, database) = connect_writer(&cluster.name_servers(), database_url, cluster.user()?).await?;
    let entries = Vec::from([random(), POISONED_ENTRY, random()].map(|id| NewEntry { id, account: 0 }));
    let booking = Booking { id: random(), method: PublishMethod::Begin, entries };
    let written = Box::pin(booking.write(&txn, &database)).await;
    txn.shutdown().await;
    written
}

async fn write_bookings(txn: &Producer, database: &DatabaseConnection) {
    for method in PublishMethod::ALL.into_iter().cycle() {
        // Faults cause errors, and so does a set whose keys are on two brokers. Only the rows say what was committed.
        if let Err(error) = Box::pin(Booking::random(method).write(txn, database)).await {
            println!("{method:?}: {error}");
            tokio::time::sleep(ERROR_BACKOFF).await;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PublishMethod {
    Begin,
    BeginWith,
    /// Two entries, each with its own call of `publish`.
    Transfer,
    /// Two entries under one verdict.
    TransferAsSet,
    OwnTransaction,
    /// Three entries of one account in the writer's own transaction. Each has a savepoint, which may be rolled back.
    Savepoints,
}

impl PublishMethod {
    pub(super) const ALL: [Self; 6] =
        [Self::Begin, Self::BeginWith, Self::Transfer, Self::TransferAsSet, Self::OwnTransaction, Self::Savepoints];
}

pub(super) fn random_account() -> u32 {
    random_range(0..if random_bool(HOT_SHARE) { HOT_ACCOUNTS } else { ACCOUNTS })
}

struct NewEntry {
    id: i64,
    account: u32,
}

impl NewEntry {
    fn message(&self) -> Message {
        Message::json(TOPIC, &self.id).in_commit_order(format!("account-{}", self.account))
    }
}

/// The entries of one database transaction.
struct Booking {
    id: i64,
    method: PublishMethod,
    entries: Vec<NewEntry>,
}

impl Booking {
    fn random(method: PublishMethod) -> Self {
        let mut accounts: Vec<u32> = match method {
            PublishMethod::Begin | PublishMethod::BeginWith | PublishMethod::OwnTransaction => vec![random_account()],
            PublishMethod::Transfer | PublishMethod::TransferAsSet => vec![random_account(), random_account()],
            PublishMethod::Savepoints => vec![random_account(); 3],
        };
        // Opposite orders of row locks would deadlock.
        accounts.sort_unstable();
        let entries = accounts.into_iter().map(|account| NewEntry { id: random(), account }).collect();
        Self { id: random(), method, entries }
    }

    async fn write(&self, txn: &Producer, database: &DatabaseConnection) -> Result<()> {
        if matches!(self.method, PublishMethod::OwnTransaction | PublishMethod::Savepoints) {
            return Box::pin(self.write_in_own_transaction(txn, database)).await;
        }
        let mut tx = if self.method == PublishMethod::BeginWith {
            Box::pin(txn.begin_with(self.entries[0].message())).await?
        } else {
            txn.begin().await?
        };
        for entry in &self.entries {
            self.insert(&tx, entry).await?;
            if matches!(self.method, PublishMethod::Begin | PublishMethod::Transfer) {
                tx.publish(entry.message())?;
            }
        }
        if self.method == PublishMethod::TransferAsSet {
            tx.publish(self.entries.iter().map(NewEntry::message).collect::<Vec<_>>())?;
        }
        if random_bool(ROLLBACK_SHARE) {
            Box::pin(tx.rollback()).await;
        } else {
            Box::pin(tx.commit()).await?;
        }
        Ok(())
    }

    async fn write_in_own_transaction(&self, txn: &Producer, database: &DatabaseConnection) -> Result<()> {
        let tx = database.begin().await?;
        for entry in &self.entries {
            let savepoint = if self.method == PublishMethod::Savepoints { Some(tx.begin().await?) } else { None };
            let innermost = savepoint.as_ref().unwrap_or(&tx);
            self.insert(innermost, entry).await?;
            Box::pin(txn.publish_in(innermost, entry.message())).await?;
            if let Some(savepoint) = savepoint {
                commit_or_roll_back(savepoint).await?;
            }
        }
        commit_or_roll_back(tx).await
    }

    async fn insert(&self, tx: &impl ConnectionTrait, entry: &NewEntry) -> Result<()> {
        let Self { id: booking_id, method, .. } = self;
        let NewEntry { id, account } = entry;
        let sql = format!(
            "UPDATE accounts SET version = version + 1 WHERE id = {account};
             INSERT INTO entries (id, account, version, booking_id, method)
             SELECT {id}, {account}, version, {booking_id}, '{method:?}' FROM accounts WHERE id = {account}"
        );
        tx.execute_unprepared(&sql).await?;
        Ok(())
    }
}

async fn commit_or_roll_back(tx: DatabaseTransaction) -> Result<()> {
    if random_bool(ROLLBACK_SHARE) {
        Box::pin(tx.rollback()).await?;
    } else {
        Box::pin(tx.commit()).await?;
    }
    Ok(())
}
