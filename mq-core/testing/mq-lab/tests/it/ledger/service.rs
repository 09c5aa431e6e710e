//! The services of the ledger, which run as child processes of the test. They use sea-orm, because it has one type for all
//! databases.

use std::future::pending;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use mq_testkit::multi_broker::MultiBrokerCluster;
use rand::{random, random_bool, random_range};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, TransactionTrait};
use tracing_subscriber::filter::LevelFilter;
use txn_sdk::{Consumer, Inbox, Message, Msg, SecurityOptions, Transaction, TxnProducer};

use super::TOPIC;
use super::failures::FailureLog;

/// An ordered topic of a group uses one publishing mode, so each mode has a group. Both publish to the same topic.
pub(super) const HALF_MESSAGE_GROUP: &str = "direct-accounts";
pub(super) const OUTBOX_GROUP: &str = "accounts";
pub(super) const CONSUMER_GROUP: &str = "statements";
/// An account is in the partition `account % PARTITIONS`. The outbox's writers use partition `n` on shard `n`.
pub(super) const PARTITIONS: u32 = 4;
/// Commit order holds within a group, so half messages have their own accounts. They run only without shards.
const HALF_MESSAGE_PARTITION: u32 = 1;
/// Some accounts must still be unused after the last route change, because only new keys use new queues.
pub(super) const ACCOUNTS: u32 = 20_000 * PARTITIONS;
pub(super) const HOT_ACCOUNTS: u32 = 2 * PARTITIONS;
const HOT_SHARE: f64 = 0.3;
pub(super) const ROLLBACK_SHARE: f64 = 0.1;
const TRANSACTIONS_PER_WRITER: usize = 3;
/// The half messages of a killed writer stay open for this long.
const DEADLINE: Duration = Duration::from_secs(2);
const ERROR_BACKOFF: Duration = Duration::from_millis(20);
/// No broker slows the outbox's writers down. Without this pause after each booking, they would outrun the consumers.
pub(super) const OUTBOX_PAUSE: Duration = Duration::from_millis(50);
/// The consumers' database rejects the effect of the entry with this id.
pub(super) const POISONED_ENTRY: i64 = 0;
/// The consumers' pool has a connection for each handler at the SDK's default concurrency, and one that they leave free.
const CONSUMER_CONNECTIONS: u32 = 21;
const POOL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRIES: u32 = 1;
/// The interval of each group's retries.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// An outage of this length outlasts all attempts of a message, even if each one waits for the pool's timeout.
pub(super) const OUTAGE: Duration = POOL_TIMEOUT.saturating_add(RETRY_DELAY).saturating_mul(MAX_RETRIES + 1);
const OPTIONS_VARIABLE: &str = "LEDGER_SERVICE";
/// What a service prints once it is ready. The line break ends any line that the test harness has begun.
const READY: &str = "\nready";

type Producer = TxnProducer<DatabaseConnection>;

#[derive(Clone, Copy, Debug, serde::Deserialize, serde::Serialize)]
pub(super) enum ServiceRole {
    Writer(PublishMode),
    /// An instance of the half messages' group that only responds to checkbacks.
    IdleWriter,
    Consumer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub(super) enum PublishMode {
    HalfMessages,
    Outbox,
}

impl PublishMode {
    pub(super) fn writer_name(self) -> &'static str {
        match self {
            Self::HalfMessages => "rust-half-messages",
            Self::Outbox => "rust-outbox",
        }
    }

    pub(super) fn methods(self) -> Vec<PublishMethod> {
        let mut methods = Vec::from(PublishMethod::ALL);
        if self == Self::Outbox {
            methods.retain(|method| *method != PublishMethod::TransferAsSet);
        }
        methods
    }

    /// Returns the value of the entries' column `method`.
    pub(super) fn label(self, method: PublishMethod) -> String {
        format!("{} {method:?}", self.writer_name())
    }
}

#[derive(serde::Deserialize, serde::Serialize)]
struct ChildOptions {
    role: ServiceRole,
    name_servers: String,
    /// One for each shard.
    database_urls: Vec<String>,
    directory: PathBuf,
}

pub(super) fn command(role: ServiceRole, cluster: &MultiBrokerCluster, database_urls: &[String]) -> Result<Command> {
    let options = ChildOptions {
        role,
        name_servers: cluster.name_servers(),
        database_urls: database_urls.to_vec(),
        directory: cluster.directory().to_owned(),
    };
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", "ledger::service::child", "--nocapture"]);
    command.env(OPTIONS_VARIABLE, serde_json::to_string(&options)?);
    command.envs(cluster.user_environment());
    Ok(command)
}

/// Runs a service until it is killed. Without its variable, as an ordinary test, it does nothing.
#[tokio::test]
async fn child() -> Result<()> {
    let Ok(options) = std::env::var(OPTIONS_VARIABLE) else { return Ok(()) };
    let options: ChildOptions = serde_json::from_str(&options)?;
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    match options.role {
        ServiceRole::Writer(mode) => {
            let concurrency = TRANSACTIONS_PER_WRITER.max(options.database_urls.len());
            Box::pin(produce(&options, mode, concurrency)).await
        }
        ServiceRole::IdleWriter => Box::pin(produce(&options, PublishMode::HalfMessages, 0)).await,
        ServiceRole::Consumer => Box::pin(consume(&options.name_servers, &options.database_urls[0])).await,
    }
}

async fn consume(name_servers: &str, database_url: &str) -> Result<()> {
    let mut options = ConnectOptions::new(database_url);
    options.acquire_timeout(POOL_TIMEOUT).max_connections(CONSUMER_CONNECTIONS);
    let database = Box::pin(Database::connect(options)).await?;
    let consumer = Consumer::builder(name_servers).group(CONSUMER_GROUP).inbox(Inbox::new(database));
    let consumer = consumer.on_batch(TOPIC, insert_effects).max_retries(MAX_RETRIES);
    println!("{READY}");
    Ok(Box::pin(consumer.run_until(pending())).await?)
}

/// Returns true if the handler fails at the first attempt of this entry.
pub(super) fn fails_once(entry_id: i64) -> bool {
    entry_id.rem_euclid(100) == 1
}

/// Each entry has its own statement, so a batch that fails has written effects that must be rolled back.
async fn insert_effects(tx: &mut Transaction<DatabaseConnection>, entries: Vec<Msg<i64>>) -> Result<()> {
    for entry in &entries {
        anyhow::ensure!(!fails_once(entry.body) || entry.message.reconsume_times > 0, "a planned failure");
        let values = format!("{}, {}, {}", entry.body, entries.len(), entry.message.reconsume_times);
        tx.execute_unprepared(&format!("INSERT INTO effects (entry_id, batch_size, retries) VALUES ({values})"))
            .await?;
    }
    Ok(())
}

async fn connect_writer(
    mode: PublishMode,
    name_servers: &str,
    database_urls: &[String],
    user: SecurityOptions,
) -> Result<(Producer, Vec<DatabaseConnection>)> {
    let mut databases = Vec::new();
    for url in database_urls {
        databases.push(Box::pin(Database::connect(url.as_str())).await?);
    }
    let builder = TxnProducer::builder(name_servers).security(user).topics([TOPIC]).shards(databases.clone());
    let builder = match mode {
        PublishMode::HalfMessages => builder.group(HALF_MESSAGE_GROUP).deadline(DEADLINE),
        PublishMode::Outbox => builder.group(OUTBOX_GROUP).outbox(),
    };
    Ok((Box::pin(builder.build()).await?, databases))
}

/// Each of the concurrent loops stays on one shard, so a dead shard stalls no other.
async fn produce(options: &ChildOptions, mode: PublishMode, concurrency: usize) -> Result<()> {
    let user = SecurityOptions::from_env()?;
    let (txn, databases) = connect_writer(mode, &options.name_servers, &options.database_urls, user).await?;
    println!("{READY}");
    let handles = txn.shards();
    let failures = FailureLog::in_directory(&options.directory);
    let loops = (0..databases.len()).cycle().take(concurrency);
    join_all(loops.map(|shard| write_bookings(mode, shard as u32, &handles[shard], &databases[shard], &failures)))
        .await;
    pending().await
}

/// Writes the poisoned entry between two others of a hot account. Like every booking, this one may be rolled back.
pub(super) async fn write_poisoned_booking(cluster: &MultiBrokerCluster, database_url: String) -> Result<()> {
    let mode = PublishMode::HalfMessages;
    let (txn, databases) = connect_writer(mode, &cluster.name_servers(), &[database_url], cluster.user()?).await?;
    let account = HALF_MESSAGE_PARTITION;
    let entries = Vec::from([random(), POISONED_ENTRY, random()].map(|id| NewEntry { id, account }));
    let booking = Booking { id: random(), mode, method: PublishMethod::Begin, entries };
    let written = Box::pin(booking.write(&txn, &databases[0])).await;
    txn.shutdown().await;
    written
}

async fn write_bookings(
    mode: PublishMode,
    shard: u32,
    txn: &Producer,
    database: &DatabaseConnection,
    failures: &FailureLog,
) {
    let partition = if mode == PublishMode::Outbox { shard } else { HALF_MESSAGE_PARTITION };
    for method in mode.methods().into_iter().cycle() {
        let written = Box::pin(Booking::random(mode, method, partition).write(txn, database)).await;
        if mode == PublishMode::Outbox {
            if let Err(error) = written {
                failures.record(shard, &mode.label(method), &format!("{error:#}"));
            }
            tokio::time::sleep(OUTBOX_PAUSE).await;
        } else if let Err(error) = written {
            // Faults cause errors, and so does a set whose keys are on two brokers. Only the rows say what was committed.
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
    /// Two entries under one verdict. The outbox takes no sets.
    TransferAsSet,
    OwnTransaction,
    /// Three entries of one account in the writer's own transaction. Their savepoints may be rolled back.
    Savepoints,
}

impl PublishMethod {
    const ALL: [Self; 6] =
        [Self::Begin, Self::BeginWith, Self::Transfer, Self::TransferAsSet, Self::OwnTransaction, Self::Savepoints];
}

pub(super) fn random_account(partition: u32) -> u32 {
    let accounts = if random_bool(HOT_SHARE) { HOT_ACCOUNTS } else { ACCOUNTS };
    random_range::<u32, _>(0..accounts / PARTITIONS) * PARTITIONS + partition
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
    mode: PublishMode,
    method: PublishMethod,
    entries: Vec<NewEntry>,
}

impl Booking {
    fn random(mode: PublishMode, method: PublishMethod, partition: u32) -> Self {
        let account = || random_account(partition);
        let mut accounts: Vec<u32> = match method {
            PublishMethod::Begin | PublishMethod::BeginWith | PublishMethod::OwnTransaction => vec![account()],
            PublishMethod::Transfer | PublishMethod::TransferAsSet => vec![account(), account()],
            PublishMethod::Savepoints => vec![account(); 3],
        };
        // Opposite orders of row locks would deadlock.
        accounts.sort_unstable();
        let entries = accounts.into_iter().map(|account| NewEntry { id: random(), account }).collect();
        Self { id: random(), mode, method, entries }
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
        for (index, entry) in self.entries.iter().enumerate() {
            // The outbox's writers must not deadlock, and on MySQL 9.6.0 a rollback to a savepoint leaves gap locks.
            let may_roll_back = self.mode == PublishMode::HalfMessages || index + 1 == self.entries.len();
            let has_savepoint = self.method == PublishMethod::Savepoints && may_roll_back;
            let savepoint = if has_savepoint { Some(tx.begin().await?) } else { None };
            let innermost = savepoint.as_ref().unwrap_or(&tx);
            self.insert(innermost, entry).await?;
            Box::pin(txn.publish_in(innermost, entry.message())).await?;
            if let Some(savepoint) = savepoint {
                commit_or_roll_back(savepoint).await?;
            }
        }
        commit_or_roll_back(tx).await
    }

    /// The account's row lock also keeps two transactions from waiting for a new order key, which can deadlock on MySQL.
    async fn insert(&self, tx: &impl ConnectionTrait, entry: &NewEntry) -> Result<()> {
        let booking_id = self.id;
        let method = self.mode.label(self.method);
        let NewEntry { id, account } = entry;
        let sql = format!(
            "UPDATE accounts SET version = version + 1 WHERE id = {account};
             INSERT INTO entries (id, account, version, booking_id, method)
             SELECT {id}, {account}, version, {booking_id}, '{method}' FROM accounts WHERE id = {account}"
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
