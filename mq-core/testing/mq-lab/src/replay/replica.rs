//! A half message that the broker has stored and no replica has confirmed (#3885, #7709). The fault is in Apache's
//! client. So both clients run against Apache's broker as a SYNC_MASTER that waits for a missing replica and returns
//! FLUSH_SLAVE_TIMEOUT.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use mq_client::{SendFailure, SendStatus};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::topic::HALF;
use mq_test_support::BlockingFrameClient;
use mq_testkit::apache::{ApacheBroker, ApacheOptions};
use mq_testkit::cluster::{TestNameServer, create_topics};
use mq_testkit::process::workspace;
use sqlx::SqlitePool;
use tokio::runtime::Runtime;
use txn_sdk::{CommitError, Message, Transaction, TxnError, TxnProducer, TxnProducerBuilder};

use super::harness::{CHECK_INTERVAL, QUIET_PERIOD, TIMEOUT, wait_for};
use super::{BrokerSettingsPreset, IssueReplayResult, ReplayHarness, ScenarioOutcome};
use crate::java;

pub const UNREPLICATED: &str = "#3885 #7709";
/// The master is one of the two. With its default `slaveTimeout`, Apache 5.5.0 responds after a client's default timeout.
/// It records a verdict up to `transactionOpBatchInterval` late, and a check in that gap delivers the message twice.
const REPLICA_MISSING: &str =
    "brokerRole=SYNC_MASTER\ninSyncReplicas=2\nslaveTimeout=200\ntransactionOpBatchInterval=50\n";
const REPLICA_BACK: &str = "inSyncReplicas=1\n";
/// The broker takes this long for each half message and each end.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts Apache's broker and runs the official Java client and then our SDK against it.
pub fn unreplicated() -> Result<IssueReplayResult> {
    let directory = tempfile::tempdir()?;
    let runtime = Runtime::new()?;
    let namesrv = runtime.block_on(TestNameServer::start())?;
    let configuration = format!("{}{REPLICA_MISSING}", BrokerSettingsPreset::Short.configuration());
    let options =
        ApacheOptions { name_server: Some(namesrv.address), configuration, ..ApacheOptions::new(directory.path()) };
    let broker = ApacheBroker::start(options)?;
    let harness = ReplayHarness { broker: broker.broker, profile: BrokerSettingsPreset::Short };
    let namesrv = namesrv.address.to_string();
    let apache = java_client(&harness, &runtime, &namesrv, directory.path()).context("the Java client")?;
    let ours = our_sdk(&harness, &runtime, &namesrv, directory.path()).context("our SDK")?;
    Ok(IssueReplayResult {
        tickets: UNREPLICATED,
        action: "Apache's broker waits for a replica that is not there: it stores the half message and returns \
                 FLUSH_SLAVE_TIMEOUT. Left column: Apache's Java client, right column: our SDK on SQLite, both on \
                 that broker",
        expected: "an error that says so, or the transaction runs and its message appears if it commits; a stored \
                   half message is not rolled back without a check behind a call that succeeds",
        apache,
        ours,
    })
}

fn java_client(harness: &ReplayHarness, runtime: &Runtime, namesrv: &str, home: &Path) -> Result<ScenarioOutcome> {
    let topic = "replay-replica-java";
    runtime.block_on(create_topics(namesrv, &[topic], 1))?;
    let jar = workspace().join("target/java-clients/java-clients.jar");
    if !jar.is_file() {
        bail!("{} is not there: `make -C mq-core/testing/mq-compatibility/clients java` builds it", jar.display());
    }
    let output = java::client(home)
        .arg("-cp")
        .arg(&jar)
        .args(["checkback.Unreplicated", namesrv, topic, "paid by java", &QUIET_PERIOD.as_secs().to_string()])
        .stdin(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let words: Vec<_> = text.lines().last().unwrap_or_default().split(';').collect();
    let [result, verdict, ran, checked] = words[..] else {
        bail!("the Java client printed {text:?}, {}", String::from_utf8_lossy(&output.stderr));
    };
    let stored = is_stored(harness, "paid by java")?;
    let copies = harness.copies(topic)?;
    let ran: usize = ran.parse()?;
    let work = if ran == 0 { "not run" } else { "run" };
    let half = if stored { "the half message is stored" } else { "no half message is stored" };
    let observed = format!(
        "{half}; the call succeeds with {result} in its result, the local transaction is {work}, the client says {verdict} \
         by itself; checked {checked} times"
    );
    Ok(ScenarioOutcome { observed, is_correct: result == "an exception" || (ran == 1 && copies == 1) })
}

/// Sends without an outbox, and then with one.
fn our_sdk(harness: &ReplayHarness, runtime: &Runtime, namesrv: &str, directory: &Path) -> Result<ScenarioOutcome> {
    let topic = "replay-replica-sdk";
    let database = format!("sqlite://{}?mode=rwc", directory.join("orders.db").display());
    let (result, paid, producer) = runtime.block_on(async {
        create_topics(namesrv, &[topic], 1).await?;
        let pool = SqlitePool::connect(&database).await?;
        sqlx::query("CREATE TABLE orders (number INTEGER PRIMARY KEY)").execute(&pool).await?;
        let plain = builder(namesrv, topic, "replay-sdk", pool.clone()).build().await?;
        let rejected = begin_order(&plain, message(topic, "refused"), 1).await?.commit().await;
        let Err(CommitError::RolledBack(TxnError::HalfUnknown(error))) = &rejected else {
            bail!("without an outbox: {rejected:?}")
        };
        let SendFailure::NotDurable(status) = &*error.reason else { bail!("without an outbox: {error}") };
        let result = (*status, sqlx::query("SELECT number FROM orders").fetch_all(&pool).await?.len());
        plain.shutdown().await;

        let producer = builder(namesrv, topic, "replay-sdk-outbox", pool).outbox().build().await?;
        let paid = begin_order(&producer, message(topic, "paid"), 2).await?.commit().await;
        begin_order(&producer, message(topic, "unpaid"), 3).await?.rollback().await;
        Ok((result, paid, producer))
    })?;
    let stored = is_stored(harness, "refused")?;
    let waited = harness.visible(topic)?.is_empty();
    set(harness, REPLICA_BACK)?;
    let came = harness.becomes_visible(topic)?;
    let copies = harness.copies(topic)?;
    let only_paid = harness.visible(topic)? == [b"paid".to_vec()];
    runtime.block_on(producer.shutdown());

    let named = result == (SendStatus::FlushSlaveTimeout, 0);
    let is_correct = named && stored && paid.is_ok() && waited && came && copies == 1 && only_paid;
    let observed = format!(
        "without outbox: an error that names {:?}, {} rows written; with the outbox: one transaction {}, one rolled back; when the \
         replica is back {copies} visible{}",
        result.0,
        result.1,
        paid.map_or_else(|error| format!("failed ({error})"), |_| "committed".to_owned()),
        if only_paid { ", of the committed one" } else { "" },
    );
    Ok(ScenarioOutcome { observed, is_correct })
}

fn builder(namesrv: &str, topic: &str, group: &str, database: SqlitePool) -> TxnProducerBuilder<SqlitePool> {
    TxnProducer::builder(namesrv)
        .group(group)
        .topics([topic])
        .send_timeout(SEND_TIMEOUT)
        .check_interval(CHECK_INTERVAL)
        .database(database)
        .deadline(CHECK_INTERVAL * 5)
}

fn message(topic: &str, body: &str) -> Message {
    Message::new(topic, body.to_owned())
}

async fn begin_order(txn: &TxnProducer<SqlitePool>, message: Message, number: i64) -> Result<Transaction<SqlitePool>> {
    let mut tx = txn.begin_with(message).await?;
    sqlx::query("INSERT INTO orders VALUES (?)").bind(number).execute(&mut *tx).await?;
    Ok(tx)
}

/// Returns true if the broker has stored the half message, ended or not.
fn is_stored(harness: &ReplayHarness, body: &str) -> Result<bool> {
    wait_for(TIMEOUT, || Ok(harness.visible(HALF)?.iter().any(|half| half == body.as_bytes())))
}

fn set(harness: &ReplayHarness, settings: &'static str) -> Result<()> {
    let command = Command::request(request::UPDATE_BROKER_CONFIG).with_body(settings.as_bytes().to_vec());
    let response = BlockingFrameClient::connect(harness.broker)?.call(command, TIMEOUT)?;
    if response.code != response::SUCCESS {
        bail!("{settings:?} is rejected: {response:?}");
    }
    Ok(())
}
