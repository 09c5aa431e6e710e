//! Kills the real broker process with SIGKILL under load, again and again. Acknowledged data must survive.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use mq_client::{Message, Producer, PullConsumer, QueueOffset};
use mq_lab::crash::log_scan::LogTransactionSummary;
use mq_lab::crash::{CrashTarget, CrashTest, DurabilityGuarantee};
use mq_test_support::{eventually, test_seed};
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

/// Small segments, so that the log rolls under load. Transactions end within seconds.
const CONFIGURATION: &str = "\
mappedFileSizeCommitLog=16777216
maxMessageSize=65536
transactionTimeOut=300
transactionCheckInterval=300
transactionCheckMax=3
";

/// Fewer acknowledged messages between two kills prove nothing.
const MIN_STORED_PER_KILL: usize = 25;

struct SigkillCrashTarget {
    process: MqProcess,
}

impl CrashTarget for SigkillCrashTarget {
    fn start(&mut self) -> Result<SocketAddr> {
        self.process.start()?;
        Ok(self.process.broker)
    }
    fn crash(&mut self) -> Result<()> {
        self.process.kill()
    }
    fn log(&mut self) -> Result<LogTransactionSummary> {
        Ok(LogTransactionSummary::from_directory(&self.process.store())?)
    }
}

#[test]
fn no_guarantee_is_violated_by_kills_under_load() {
    kill_under_load("no_guarantee_is_violated_by_kills_under_load", 6, CONFIGURATION);
}

/// Acknowledged messages are in the page cache, which survives the process.
#[test]
fn kill_loses_nothing_when_flush_is_asynchronous() {
    let configuration = format!("{CONFIGURATION}flushDiskType=ASYNC_FLUSH\nflushIntervalCommitLog=3600000\n");
    kill_under_load("kill_loses_nothing_when_flush_is_asynchronous", 3, &configuration);
}

fn kill_under_load(test: &str, kills: u32, configuration: &str) {
    let kills = super::times(kills);
    let seed = test_seed();
    let directory = TempDir::new().unwrap();
    let mut target = SigkillCrashTarget { process: MqProcess::new(directory.path(), configuration).unwrap() };
    let replay = super::replay(test, seed);
    let test = CrashTest {
        seed,
        guarantee: DurabilityGuarantee::Everything,
        crashes: kills,
        producers: 4,
        with_grpc: true,
        load: (Duration::from_millis(300), Duration::from_millis(2200)),
        settle_timeout: Duration::from_secs(180),
    };
    let report = test.run(&mut target).unwrap_or_else(|error| panic!("{error:#}\n{}\n{replay}", target.process.log()));
    println!("{report}");
    if let Err(broken) = report.verify(MIN_STORED_PER_KILL * kills as usize) {
        panic!("{broken}\n{replay}\nthe broker logged:\n{}", target.process.log());
    }
    assert!(target.process.stop().unwrap().success(), "a graceful end:\n{}", target.process.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn journaled_offset_survives_a_kill() {
    let directory = TempDir::new().unwrap();
    // The table is saved at each start, and then only after an hour.
    let configuration = "mappedFileSizeCommitLog=16777216\nflushConsumerOffsetInterval=3600000\n";
    let mut mq = MqProcess::new(directory.path(), configuration).unwrap();
    mq.start().unwrap();
    let namesrv = mq.name_server.to_string();
    let producer = Producer::builder(&namesrv).group("writers").build().await.unwrap();
    let first = producer.send(Message::new("orders", "0")).await.unwrap();
    for number in 1..100 {
        producer.send(Message::new("orders", number.to_string())).await.unwrap();
    }
    let journal = mq.store().join("checkback/offset-journal");
    let has = |offset: QueueOffset| {
        let record =
            [&offset.0.to_be_bytes()[..], &first.queue.queue_id.to_be_bytes(), b"\0\x07\0\x06readersorders"].concat();
        std::fs::read(&journal).unwrap_or_default().windows(record.len()).any(|bytes| bytes == record)
    };
    for offset in (1..6).map(QueueOffset) {
        let reader = PullConsumer::builder(&namesrv).group("readers").build().await.unwrap();
        if offset > QueueOffset(1) {
            let before = reader.committed(&first.queue).await.unwrap();
            assert_eq!(before, Some(QueueOffset(offset.0 - 1)), "after a kill\n{}", mq.log());
        }
        reader.commit_at(&first.queue, offset).await.unwrap();
        eventually(format!("the journal has {offset:?}"), async || has(offset)).await;
        mq.kill().unwrap();
        mq.start().unwrap();
    }
    assert!(mq.stop().unwrap().success(), "{}", mq.log());
}
