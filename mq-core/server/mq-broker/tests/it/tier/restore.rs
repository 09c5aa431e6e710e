//! Tests of a restore from the archive: what the restored broker has, and what a failed restore leaves.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use mq_broker::tier::testing::{BucketFault, FaultyStore};
use mq_broker::{
    BrokerConfig, Node, NodeOptions, RestoreError, RestoreOptions, RestoreReport, RestoreWarning, bootstrap_group_on,
    restore_on,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{CheckTransactionState, SendMessageResponse};
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use mq_store::{Backend, Clock, ManualClock};
use mq_test_support::{equal, eventually, matching};

use super::{SMALL_FILES, TierEnv, archive_all, fill_files, use_bucket, wait_uploaded};
use crate::group::{Group, call_ok};
use crate::harness::{BrokerEnv, Client, PullBuilder, START, SendBuilder, commit_offset, end, pulled};
use crate::pop::{PoppedMessage, pop, popped, waiting};
use crate::settings::value_of;
use crate::topics_and_groups::{create, delete, group, read};
use crate::users::{add_offline, saved_names};

const SEGMENT_BYTES: usize = 65536;
const WHOLE_LOG: RestoreOptions = RestoreOptions { until: None, branch: None, whole_log: true };

fn config_of(env: &BrokerEnv, settings: &str) -> BrokerConfig {
    let store_root = env.directory.path().to_owned();
    let mut config = BrokerConfig { broker_name: "broker-a".into(), store_root, ..BrokerConfig::default() };
    assert_eq!(config.apply(&format!("{SMALL_FILES}minFreeDiskBytes=0\n{settings}")).unwrap(), []);
    config
}

impl TierEnv {
    /// Returns a machine with an empty disk, which shares this one's clock and bucket.
    pub(crate) fn with_empty_disk(&self) -> Self {
        Self { env: BrokerEnv { clock: self.env.clock.clone(), ..BrokerEnv::new() }, bucket: self.bucket.clone() }
    }

    async fn restore_with(&self, settings: &str, options: RestoreOptions) -> Result<RestoreReport, RestoreError> {
        let mut config = config_of(&self.env, settings);
        use_bucket(&mut config, &self.bucket);
        Box::pin(restore_on(self.env.backend.clone(), &config, options)).await
    }

    pub(crate) async fn restore_to_end(&self) -> RestoreReport {
        self.restore_with("", RestoreOptions::default()).await.unwrap()
    }
}

/// Returns a stopped broker whose archive has some files of messages.
async fn archived_files() -> TierEnv {
    let source = TierEnv::new();
    let broker = source.start().await;
    let mut client = broker.connect().await;
    fill_files(&mut client, 2).await;
    source.wait_uploaded(&mut client).await;
    broker.stop().await.unwrap();
    source
}

/// Runs a broker with the tier until its log is uploaded.
async fn archive_log(source: &TierEnv) {
    let broker = source.start().await;
    source.wait_uploaded(&mut broker.connect().await).await;
    broker.stop().await.unwrap();
}

/// Returns a bucket in a directory, and its setting.
fn directory_bucket() -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let setting = format!("tieredStoreFilePath={}\n", directory.path().display());
    (directory, setting)
}

async fn bodies(client: &mut Client, topic: &str, from: u64) -> Vec<bytes::Bytes> {
    pulled(&call_ok(client, PullBuilder::new(topic, 0, from.cast_signed()).command()).await).4
}

/// Sends a timer and a delayed message. Both are due in ten seconds.
async fn send_for_later(client: &mut Client, body: &str) {
    for (topic, name, value) in [("Timed", "TIMER_DELAY_SEC", "10"), ("Delayed", "DELAY", "3")] {
        client.send(SendBuilder::to(topic).property(name, value).body(body.to_owned())).await;
    }
}

/// A half message and a popped message. A timer and a delayed message were sent with them.
struct WorkRound {
    /// The number of rounds so far, with this one.
    count: u64,
    half: SendMessageResponse,
    popped: PoppedMessage,
    is_open: bool,
}

/// Restores the archive after each upload of a run, and lets each restored broker finish the work.
async fn restore_throughout_a_run(client: &mut Client, clock: &ManualClock, bucket: &str) {
    call_ok(client, group("g", 16)).await;
    for count in 1..=2 {
        let key = format!("round-{count}");
        send_for_later(client, &key).await;
        let half = client.send(SendBuilder::to("Paid").half(&key)).await;
        client.send(SendBuilder::to("Popped").body(key)).await;
        let message = popped(client, &waiting(pop("g", "Popped"))).await.remove(0);
        let mut round = WorkRound { count, half, popped: message, is_open: true };
        // The open work lies in an earlier file than the last snapshot.
        fill_files(client, 1).await;
        wait_uploaded(client, clock).await;
        let report = Box::pin(check_restored(&round, clock.now(), bucket)).await;
        assert!(count == 1 || report.start.0 > 0, "the deleted files are not downloaded: {report:?}");

        call_ok(client, end(&round.half, "producers", TRANSACTION_COMMIT)).await;
        call_ok(client, round.popped.ack()).await;
        clock.advance(Duration::from_secs(11));
        for topic in ["Timed", "Delayed"] {
            eventually("the message is delivered", async || equal(client.max_offset(topic, 0).await, count)).await;
        }
        round.is_open = false;
        wait_uploaded(client, clock).await;
        Box::pin(check_restored(&round, clock.now(), bucket)).await;
        if count == 1 {
            remove_local_files(client, clock, bucket).await;
        }
    }
}

/// Deletes the local files with all that is committed now, and waits until the archive has the snapshot that says so.
async fn remove_local_files(client: &mut Client, clock: &ManualClock, bucket: &str) {
    let local_start = archive_all(client, clock).await.local_start;
    eventually("a restore leaves out the deleted files", async || {
        wait_uploaded(client, clock).await;
        matching(restore_running(&BrokerEnv::new(), bucket).await, |report| report.start >= local_start)
    })
    .await;
}

/// Restores the archive of a running broker. It retries, because the broker may replace a tail that is being read.
async fn restore_running(target: &BrokerEnv, bucket: &str) -> RestoreReport {
    let config = config_of(target, bucket);
    let restore = async || Box::pin(restore_on(target.backend.clone(), &config, RestoreOptions::default())).await;
    eventually("the restore succeeds", restore).await
}

async fn check_restored(round: &WorkRound, now: UnixMillis, bucket: &str) -> RestoreReport {
    let env = BrokerEnv::new();
    env.clock.set(now);
    let report = restore_running(&env, bucket).await;
    assert_eq!(report.warnings, []);
    // Without the tier this broker leaves the bucket to the one that is still running.
    let broker = env.start_with(|config| config.tier.is_disabled = true).await;
    assert_eq!(broker.broker.pop_in_flight("Popped", "g", QueueId(0)), usize::from(round.is_open));
    let mut producer = broker.connect().await;
    producer.heartbeat("a@1", &["producers"], &[]).await;
    let mut client = broker.connect().await;
    assert_eq!(client.max_offset("Paid", 0).await, round.count - u64::from(round.is_open));

    // Messages are delivered in order, so a lost or repeated one would move these to another offset.
    send_for_later(&mut client, "last").await;
    env.clock.advance(Duration::from_secs(70));
    for topic in ["Timed", "Delayed"] {
        eventually("all messages are delivered", async || client.max_offset(topic, 0).await > round.count).await;
        assert_eq!(bodies(&mut client, topic, round.count).await, ["last"], "{topic}");
    }
    if round.is_open {
        let check: CheckTransactionState = producer.request(request::CHECK_TRANSACTION_STATE).await.header().unwrap();
        assert_eq!(check.tran_state_table_offset, round.half.queue_offset);
        assert_eq!(popped(&mut client, &waiting(pop("g", "Popped"))).await[0].body(), round.popped.body());
    } else {
        let rollback = client.call(end(&round.half, "producers", TRANSACTION_ROLLBACK)).await;
        assert_eq!(rollback.code, response::ILLEGAL_OPERATION);
    }
    broker.stop().await.unwrap();
    report
}

#[tokio::test]
async fn restored_single_broker_finishes_open_work_once() {
    let (_directory, bucket) = directory_bucket();
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| _ = config.apply(&format!("{SMALL_FILES}{bucket}")).unwrap()).await;
    Box::pin(restore_throughout_a_run(&mut broker.connect().await, &env.clock, &bucket)).await;
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn restored_group_finishes_open_work_once() {
    let (_directory, bucket) = directory_bucket();
    let group = Group::start_stable(&format!("{SMALL_FILES}{bucket}")).await;
    let master = group.in_sync(3).await;
    let clock = &group.machines[master].clock;
    Box::pin(restore_throughout_a_run(&mut group.connect(master).await, clock, &bucket)).await;
}

#[tokio::test]
async fn restored_log_is_equal_byte_by_byte() {
    let source = archived_files().await;
    let target = source.with_empty_disk();
    // The branch decides the length of the files.
    let report = target.restore_with("mappedFileSizeCommitLog=1048576\n", WHOLE_LOG).await.unwrap();
    let log = |backend: &dyn Backend| {
        let mut log = vec![0; report.end.0 as usize];
        for (number, bytes) in log.chunks_mut(SEGMENT_BYTES).enumerate() {
            backend.open(&format!("commitlog/{:020}", number * SEGMENT_BYTES)).unwrap().read_at(0, bytes).unwrap();
        }
        log
    };
    assert!(report.start.0 == 0 && report.end.0 > 2 * SEGMENT_BYTES as u64, "{report:?}");
    assert!(log(&*source.env.backend) == log(&*target.env.backend));
}

#[tokio::test]
async fn restored_broker_has_the_tables() {
    let source = TierEnv::new();
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(keys.path(), "5a".repeat(32)).unwrap();
    let settings = format!("tieredStoreEncryptionKeyFile={}\n", keys.path().display());
    add_offline(source.env.directory.path(), "alice");
    let broker = source.start_with(&settings).await;
    let mut client = broker.connect().await;
    let restriction = Command::request(request::UPDATE_BROKER_CONFIG);
    for request in [
        create("Empty", 3, 6, ""),
        SendBuilder::to("Gone").command(),
        delete("Gone"),
        SendBuilder::to("T").command(),
        group("g", 5),
        commit_offset("g", "T", 0, 1),
        restriction.with_body("rejectTransactionMessage=true"),
    ] {
        call_ok(&mut client, request).await;
    }
    broker.stop().await.unwrap();

    let target = source.with_empty_disk();
    assert_eq!(target.restore_with(&settings, RestoreOptions::default()).await.unwrap().warnings, []);
    let root = target.env.directory.path();
    assert_eq!(saved_names(root), "alice");
    for (path, mode) in [("config/auth/users.json", 0o600), ("commitlog", 0o700)] {
        assert_eq!(root.join(path).metadata().unwrap().permissions().mode() & 0o777, mode, "{path}");
    }
    assert!(std::fs::read_to_string(root.join("checkback/audit.jsonl")).unwrap().contains("change settings"));
    let broker = target.start_with(&settings).await;
    let mut client = broker.connect().await;
    call_ok(&mut client, read("Empty")).await;
    assert_ne!(client.call(read("Gone")).await.code, response::SUCCESS);
    assert_eq!(client.offset("g", "T", 0, None).await, Ok(1));
    assert_eq!(client.call(SendBuilder::to("T").half("K").command()).await.code, response::NO_PERMISSION);
}

#[tokio::test]
async fn restored_broker_continues_in_a_branch_of_its_own() {
    let first = TierEnv::new();
    let broker = first.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").body("archived")).await;
    first.remove_local_files(&mut client).await;
    first.env.clock.advance(Duration::from_secs(1));
    client.send(SendBuilder::to("T").body("kept")).await;
    broker.stop().await.unwrap();
    let point = first.env.clock.now();
    first.env.clock.advance(Duration::from_secs(1));
    let broker = first.start().await;
    broker.connect().await.send(SendBuilder::to("T").body("left out")).await;
    broker.stop().await.unwrap();

    let second = first.with_empty_disk();
    let options = RestoreOptions { until: Some(point), ..RestoreOptions::default() };
    let report = second.restore_with("", options).await.unwrap();
    assert!(report.start.0 > 0 && report.last_store_time <= point, "{report:?}");
    let broker = second.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").body("new")).await;
    second.wait_uploaded(&mut client).await;
    broker.stop().await.unwrap();

    let third = second.with_empty_disk();
    let second_report = third.restore_to_end().await;
    assert_ne!(second_report.branch, report.branch, "the restored broker has forked");
    let too_early = RestoreOptions { until: Some(UnixMillis(0)), ..RestoreOptions::default() };
    let error = second.with_empty_disk().restore_with("", too_early).await.unwrap_err();
    assert!(error.to_string().contains(&format!("--branch {}", report.branch)), "{error}");
    let broker = third.start().await;
    let mut client = broker.connect().await;
    assert_eq!(client.max_offset("T", 0).await, 3);
    for (offset, body) in (0..).zip(["archived", "kept", "new"]) {
        assert_eq!(bodies(&mut client, "T", offset).await[0], body);
    }
}

#[tokio::test]
async fn restored_store_bootstraps_a_group_with_its_tables() {
    let (_directory, bucket) = directory_bucket();
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| _ = config.apply(&format!("{SMALL_FILES}{bucket}")).unwrap()).await;
    let mut client = broker.connect().await;
    for request in
        [create("Empty", 3, 6, ""), SendBuilder::to("T").command(), group("g", 5), commit_offset("g", "T", 0, 1)]
    {
        call_ok(&mut client, request).await;
    }
    broker.stop().await.unwrap();

    let mut replicas = Group::prepare(1, &format!("{SMALL_FILES}{bucket}")).await;
    let machine = &replicas.machines[0];
    let config = config_of(&machine.env, &format!("{bucket}mappedFileSizeConsumeQueue=20000\n"));
    Box::pin(restore_on(Arc::new(machine.disk.clone()), &config, RestoreOptions::default())).await.unwrap();
    replicas.bootstrap().await;
    replicas.transfer(1).await;
    let mut client = replicas.connect(1).await;
    call_ok(&mut client, read("Empty")).await;
    assert_eq!(bodies(&mut client, "T", 0).await, ["hello"]);
    eventually("the offset is kept", async || equal(client.offset("g", "T", 0, None).await, Ok::<u64, i32>(1))).await;
}

#[tokio::test]
async fn failed_restore_leaves_a_directory_that_only_another_restore_uses() {
    let source = archived_files().await;
    let bucket: Arc<FaultyStore> = source.bucket.share();
    let target = TierEnv { bucket, ..source.with_empty_disk() };
    let mut has_left_a_log = false;
    for requests in 0.. {
        target.bucket.set_fault(Some(BucketFault::DownAfter(requests)));
        let Err(error) = target.restore_with("", WHOLE_LOG).await else { break };
        assert!(matches!(error, RestoreError::Tier(_)), "{error}");
        let (backend, config) = (target.env.backend.clone(), config_of(&target.env, ""));
        has_left_a_log |= !backend.list("commitlog").unwrap().is_empty();
        assert!(bootstrap_group_on(backend.clone(), &config).is_err());
        let rejection = Node::open(NodeOptions { backend: Some(backend), ..NodeOptions::new(config) }).err().unwrap();
        assert!(rejection.to_string().contains("mq store restore"), "{rejection}");
    }
    assert!(has_left_a_log);
    target.bucket.set_fault(None);
    assert_eq!(target.start().await.connect().await.max_offset("Fill", 0).await, 16);
}

#[tokio::test]
async fn restore_rejects_a_directory_with_a_store() {
    let source = archived_files().await;
    let error = source.restore_with("", RestoreOptions::default()).await.unwrap_err();
    assert!(matches!(error, RestoreError::NotEmpty(_)), "{error}");
    assert_eq!(source.start().await.connect().await.max_offset("Fill", 0).await, 16);
}

#[tokio::test]
async fn restore_of_a_time_before_the_archive_names_the_oldest_time() {
    let source = TierEnv::new();
    archive_log(&source).await;
    let options = RestoreOptions { until: Some(UnixMillis(0)), ..RestoreOptions::default() };
    let error = source.with_empty_disk().restore_with("", options).await.unwrap_err();
    assert!(matches!(error, RestoreError::BeforeArchive { oldest: Some(_), .. }), "{error}");
}

#[tokio::test]
async fn restore_fails_for_a_point_before_the_tier_was_on() {
    let source = TierEnv::new();
    let broker = source.start_with("tieredStorageLevel=DISABLE\n").await;
    broker.connect().await.send(SendBuilder::to("T")).await;
    broker.stop().await.unwrap();
    source.env.clock.advance(Duration::from_secs(1));
    archive_log(&source).await;
    for whole_log in [false, true] {
        let options = RestoreOptions { until: Some(START), branch: None, whole_log };
        let error = source.with_empty_disk().restore_with("", options).await.unwrap_err();
        assert!(matches!(error, RestoreError::NoSnapshot { .. }), "{error}");
    }
}

#[tokio::test]
async fn restore_warns_of_a_topic_that_was_created_while_the_tier_was_off() {
    let source = TierEnv::new();
    archive_log(&source).await;
    let broker = source.start_with("tieredStorageLevel=DISABLE\n").await;
    broker.connect().await.send(SendBuilder::to("Unrecorded")).await;
    broker.stop().await.unwrap();
    let point = source.env.clock.now();
    source.env.clock.advance(Duration::from_secs(1));
    archive_log(&source).await;
    let options = RestoreOptions { until: Some(point), ..RestoreOptions::default() };
    let report = source.with_empty_disk().restore_with("", options).await.unwrap();
    assert_eq!(report.warnings, [RestoreWarning::UnknownTopic("Unrecorded".into())]);
}

#[tokio::test]
async fn restored_broker_keeps_the_retention_of_its_archive() {
    let source = TierEnv::new();
    source.start_with("tieredStoreFileReservedTime=8760").await.stop().await.unwrap();
    let target = source.with_empty_disk();
    target.restore_to_end().await;
    let broker = target.start().await;
    assert_eq!(value_of(&mut broker.connect().await, "tieredStoreFileReservedTime").await, "8760");
}
