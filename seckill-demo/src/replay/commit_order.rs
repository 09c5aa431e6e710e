//! Replays "refunded before paid": one instance of a service dies between a payment's commit and its verdict, and another
//! one commits the refund. The shop's own services take no part, because they publish the two events on different topics.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use comfy_table::{Table, presets};
use rustix::process::Signal;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};
use serde::Serialize;
use shop_platform::database;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, Inbox, Message, Msg, TxnProducer};

use super::case::BROKER_SETTINGS;
use super::tables::column;
use crate::stack::ports::PortAllocator;
use crate::stack::process::{LogSink, ProcessSpec};
use crate::stack::programs::{ProcessSpecFactory, StackAddresses};
use crate::stack::shop::until;
use crate::stack::topics;

/// Both events have one topic, because commit order holds within a topic.
const TOPIC: &str = "ORDER_CHANGED";
const ORDER_ID: &str = "order-7";
const PAID: &str = "paid";
const REFUNDED: &str = "refunded";

/// The order's events in the service's database and in the consumer's, oldest first.
#[derive(Debug, Serialize)]
struct EventSequences {
    committed: Vec<String>,
    consumed: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct CommitOrderReport {
    unordered: EventSequences,
    ordered: EventSequences,
}

impl CommitOrderReport {
    /// Returns true if only the ordered events were consumed as they were committed.
    pub(super) fn holds(&self) -> bool {
        self.ordered.consumed == self.ordered.committed && self.unordered.consumed != self.unordered.committed
    }

    pub(super) fn table(&self) -> String {
        let mut table = Table::new();
        table.load_preset(presets::UTF8_FULL_CONDENSED);
        table.set_header(["crash between the payment's commit and its verdict", "committed", "consumed"]);
        for (name, events) in [("without an order key", &self.unordered), ("with in_commit_order", &self.ordered)] {
            table.add_row([name.to_owned(), events.committed.join(", "), events.consumed.join(", ")]);
        }
        table.to_string()
    }
}

/// Replays the crash without and with an order key. Each case has its files and its log in a directory under `data`.
pub(super) async fn refunded_before_paid(data: &Path) -> Result<CommitOrderReport> {
    let run = async |name: &str, is_ordered: bool| {
        let dir = data.join(name);
        ensure!(!dir.exists(), "{} has the events of an earlier replay: remove it, or change --data", dir.display());
        Box::pin(run_case(&dir, is_ordered)).await.with_context(|| format!("{name}: see {}/log", dir.display()))
    };
    Ok(CommitOrderReport { unordered: run("unordered", false).await?, ordered: run("ordered", true).await? })
}

/// The broker and the instance that dies are child processes. The other instance and the consumer run in this process.
async fn run_case(dir: &Path, is_ordered: bool) -> Result<EventSequences> {
    let mut ports = PortAllocator::default();
    let at = StackAddresses::choose(|_, _, _| ports.any())?;
    let name_servers = at.name_server.to_string();
    let programs = ProcessSpecFactory::new(dir, at)?;
    let log = LogSink::file(&dir.join("log"));
    let broker = programs.broker(BROKER_SETTINGS)?.start(log.clone())?;
    at.broker_probe().wait().await?;
    topics::create(at.name_server, &[TOPIC]).await?;

    let orders = open_events(&programs.database_url("orders")).await?;
    let survivor = connect(&name_servers, &orders).await?;
    // The refund must come before the payment's checkback, however slow the machine is.
    survivor.producer().pause_checks().await;
    crash_before_verdict(programs.replay_payment(is_ordered), log).await?;
    commit_event(&survivor, REFUNDED, is_ordered).await?;

    let ledger = open_events(&programs.database_url("ledger")).await?;
    let consumer = Consumer::builder(&name_servers)
        .group("replay-ledger")
        .inbox(Inbox::new(ledger.clone()))
        .on(TOPIC, async |tx, event: Msg<String>| insert_event(tx, &event.body).await)
        .in_order();
    let finished = CancellationToken::new();
    let consuming = async { anyhow::Ok(Box::pin(consumer.run_until(finished.cancelled())).await?) };
    let waiting = async {
        wait_for_event(&ledger, REFUNDED).await?;
        survivor.producer().resume_checks().await;
        wait_for_event(&ledger, PAID).await?;
        finished.cancel();
        anyhow::Ok(())
    };
    tokio::try_join!(consuming, waiting)?;

    survivor.shutdown().await;
    broker.stop().await?;
    Ok(EventSequences { committed: read_events(&orders).await?, consumed: read_events(&ledger).await? })
}

async fn crash_before_verdict(payment: ProcessSpec, log: LogSink) -> Result<()> {
    let mut process = payment.env("FAILPOINTS", "txn-between-commit-and-end=return").start(log)?;
    process.wait().await?;
    // This forwards the last lines of its log.
    let status = process.stop().await?;
    let at_its_point = status.signal() == Some(Signal::ABORT.as_raw());
    ensure!(at_its_point, "the payment was to abort at its crash point and ended with {status}");
    Ok(())
}

/// Commits the payment. The replay runs this in the process that dies.
///
/// # Errors
///
/// Fails if the database or the broker is unavailable, or rejects the transaction.
pub async fn pay(database_url: &str, name_servers: &str, is_ordered: bool) -> Result<()> {
    let txn = connect(name_servers, &open_events(database_url).await?).await?;
    // A checkback could otherwise publish the payment just before the crash.
    txn.producer().pause_checks().await;
    commit_event(&txn, PAID, is_ordered).await
}

async fn connect(name_servers: &str, db: &DatabaseConnection) -> Result<TxnProducer<DatabaseConnection>> {
    let txn = Box::pin(TxnProducer::connect(name_servers, db, "replay-orders", [TOPIC])).await?;
    until("the producer's registration", || async { txn.is_registered().then_some(()) }).await?;
    Ok(txn)
}

async fn commit_event(txn: &TxnProducer<DatabaseConnection>, event: &str, is_ordered: bool) -> Result<()> {
    let message = Message::json(TOPIC, event);
    let mut tx = txn.begin().await?;
    insert_event(&tx, event).await?;
    tx.publish(if is_ordered { message.in_commit_order(ORDER_ID) } else { message })?;
    tx.commit().await?;
    Ok(())
}

async fn open_events(url: &str) -> Result<DatabaseConnection> {
    let db = database::connect(url).await?;
    db.execute_unprepared("CREATE TABLE IF NOT EXISTS events (name TEXT NOT NULL)").await?;
    Ok(db)
}

async fn insert_event(tx: &impl ConnectionTrait, event: &str) -> Result<(), DbErr> {
    let insert = Statement::from_sql_and_values(DbBackend::Sqlite, "INSERT INTO events VALUES (?)", [event.into()]);
    tx.execute_raw(insert).await.map(drop)
}

/// SQLite has one writer at a time, so the row ids have the order of the commits.
async fn read_events(db: &DatabaseConnection) -> Result<Vec<String>> {
    column(db, "SELECT name FROM events ORDER BY rowid").await
}

async fn wait_for_event(db: &DatabaseConnection, event: &str) -> Result<()> {
    let consumed = || async { read_events(db).await.ok()?.iter().any(|name| name == event).then_some(()) };
    until(&format!("the consumer to handle {event:?}"), consumed).await
}
