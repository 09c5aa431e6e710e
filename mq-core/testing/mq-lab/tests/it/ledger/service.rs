//! The services of the ledger, which run as child processes of the test. They use sea-orm, because it has one type for all
//! databases.

use std::future::pending;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use rand::{random, random_bool, random_range};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, TransactionTrait};
use tracing_subscriber::filter::LevelFilter;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

use super::TOPIC;

pub(super) const CONSUMER_GROUP: &str = "statements";
/// Some accounts must still be unused after the last route change, because only new keys use new queues.
pub(super) const ACCOUNTS: u32 = 20_000;
const HOT_ACCOUNTS: u32 = 2;
const HOT_SHARE: f64 = 0.3;
const ROLLBACK_SHARE: f64 = 0.1;
const TRANSACTIONS_PER_WRITER: usize = 3;
/// The half messages of a killed writer stay open for this long.
const DEADLINE: Duration = Duration::from_secs(2);
const ERROR_BACKOFF: Duration = Duration::from_millis(20);
const OPTIONS_VARIABLE: &str = "LEDGER_SERVICE";
/// It begins with a line break, because the test harness may have begun a line.
const READY: &str = "\nready";

type Producer = TxnProducer<DatabaseConnection>;

#[derive(Clone, Copy, Debug, serde::Deserialize, serde::Serialize)]
pub(super) enum ServiceRole {
    Writer,
    /// An instance of the writers' group that only responds to checkbacks.
    Checker,
    Consumer,
}

pub(super) fn command(role: ServiceRole, name_servers: &str, database_url: &str) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", "ledger::service::child", "--nocapture"]);
    command.env(OPTIONS_VARIABLE, serde_json::to_string(&(role, name_servers, database_url))?);
    Ok(command)
}

/// Runs a service until it is killed. Without its variable, as an ordinary test, it does nothing.
#[tokio::test]
async fn child() -> Result<()> {
    let Ok(options) = std::env::var(OPTIONS_VARIABLE) else { return Ok(()) };
    let (role, name_servers, database_url): (ServiceRole, String, String) = serde_json::from_str(&options)?;
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let database = Box::pin(Database::connect(database_url)).await?;
    match role {
        ServiceRole::Writer => Box::pin(produce(&name_servers, &database, TRANSACTIONS_PER_WRITER)).await,
        ServiceRole::Checker => Box::pin(produce(&name_servers, &database, 0)).await,
        ServiceRole::Consumer => {
            let consumer = Consumer::builder(name_servers).group(CONSUMER_GROUP).inbox(Inbox::new(database));
            println!("{READY}");
            Ok(Box::pin(consumer.on(TOPIC, insert_effect).in_order().run_until(pending())).await?)
        }
    }
}

async fn insert_effect(tx: &mut Transaction<DatabaseConnection>, entry: Msg<i64>) -> Result<()> {
    tx.execute_unprepared(&format!("INSERT INTO effects (entry_id) VALUES ({})", entry.body)).await?;
    Ok(())
}

async fn produce(name_servers: &str, database: &DatabaseConnection, concurrency: usize) -> Result<()> {
    let builder = TxnProducer::builder(name_servers).group("accounts").database(database.clone());
    let txn = Box::pin(builder.topics([TOPIC]).deadline(DEADLINE).build()).await?;
    println!("{READY}");
    join_all((0..concurrency).map(|_| write_bookings(&txn, database))).await;
    pending().await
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
        let pick = || random_range(0..if random_bool(HOT_SHARE) { HOT_ACCOUNTS } else { ACCOUNTS });
        let mut accounts: Vec<u32> = match method {
            PublishMethod::Begin | PublishMethod::BeginWith | PublishMethod::OwnTransaction => vec![pick()],
            PublishMethod::Transfer | PublishMethod::TransferAsSet => vec![pick(), pick()],
            PublishMethod::Savepoints => vec![pick(); 3],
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
            Box::pin(txn.publish(innermost, entry.message())).await?;
            if let Some(savepoint) = savepoint {
                commit_or_roll_back(savepoint).await?;
            }
        }
        commit_or_roll_back(tx).await
    }

    async fn insert(&self, tx: &DatabaseTransaction, entry: &NewEntry) -> Result<()> {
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
