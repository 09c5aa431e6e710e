//! A single broker meets wrong credentials, damaged objects, another broker's objects, and `kill -9` during uploads.

use std::net::SocketAddr;
use std::process::Command as Process;
use std::sync::Arc;
use std::time::Duration;

use mq_lab::group::SMALL_FILES;
use mq_lab::tier::{RESPONSE_TIMEOUT, parts, status, wait_for_status};
use mq_protocol::body::TierStatus;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PullMessage;
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::record::decode_all;
use mq_test_support::{BlockingFrameClient, eventually_blocking};
use mq_test_support::{ChunkAction, ChunkSource, Proxy, Upstream};
use mq_testkit::S3Server;
use mq_testkit::cluster::create_topics;
use mq_testkit::process::{MqProcess, mq_binary};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::{
    FILLER_TOPIC, QUICK_ARCHIVE, TOPIC, close_segments, number_of, send_numbered, start_s3, wait_until_only_archived,
};

const MESSAGES: u32 = 600;
/// Each error about a damaged object has this advice.
const DAMAGE_REMEDY: &str = "put it back";

/// `mq up` whose topics have one queue.
pub(super) struct ArchivingBroker {
    pub(super) process: MqProcess,
    pub(super) directory: TempDir,
}

impl ArchivingBroker {
    pub(super) fn start(bucket: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let configuration = format!("brokerName=broker-a\n{SMALL_FILES}{QUICK_ARCHIVE}{bucket}");
        let mut process = MqProcess::new(directory.path(), &configuration).unwrap();
        process.start().unwrap();
        mq_bench::block_on(create_topics(&process.name_server.to_string(), &[TOPIC, FILLER_TOPIC], 1)).unwrap();
        Self { process, directory }
    }

    pub(super) fn remove_local_messages(&self) {
        let end = close_segments(self.process.broker);
        wait_until_only_archived(self.process.broker, &self.process.store(), end);
    }

    fn wait_until_uploaded(&self) {
        let end = status(self.process.broker).unwrap().committed_end;
        wait_for_status(self.process.broker, "the log is uploaded", |status| status.uploaded_end >= end).unwrap();
    }

    /// Pulls the topic from its start. Returns the numbers, and the first response without messages.
    fn read(&self) -> (Vec<u32>, Command) {
        let mut client = BlockingFrameClient::connect(self.process.broker).unwrap();
        let mut numbers = Vec::new();
        loop {
            let header = PullMessage::new("tier-readers".into(), TOPIC.into(), QueueId(0), numbers.len() as i64);
            let pull = Command::request_with(request::PULL_MESSAGE, &header);
            let response = client.call(pull, RESPONSE_TIMEOUT).unwrap();
            if response.code != response::SUCCESS {
                return (numbers, response);
            }
            let records = decode_all(&response.body).unwrap();
            numbers.extend(records.iter().map(|record| number_of(&String::from_utf8_lossy(&record.message.body))));
        }
    }

    fn assert_has_all(&self, messages: u32) {
        let (numbers, last) = self.read();
        assert_eq!(last.code, response::PULL_NOT_FOUND, "{:?}", last.remark);
        assert_eq!(numbers, Vec::from_iter(0..messages));
    }

    /// Runs `mq tier verify`. An error has its output.
    fn verify(&self) -> Result<(), String> {
        let mut verify = Process::new(mq_binary().unwrap());
        let output = verify.args(["tier", "verify", "-c"]).arg(self.directory.path().join("broker.conf")).output();
        let output = output.unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(()) } else { Err(text) }
    }
}

impl Drop for ArchivingBroker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.process.log());
        }
    }
}

#[track_caller]
fn assert_names(error: &str, words: &[&str]) {
    assert!(words.iter().all(|word| error.contains(word)), "{words:?} are not all in: {error}");
}

#[test]
#[ignore = "needs SeaweedFS"]
fn wrong_credentials_are_reported_while_the_broker_keeps_its_files() {
    let s3 = start_s3();
    let broker = ArchivingBroker::start(&s3.configuration().replace(S3Server::SECRET_KEY, "mistyped-secret"));
    let address = broker.process.broker;
    send_numbered(address, 0..MESSAGES, 1);
    close_segments(address);
    let failed = wait_for_status(address, "the upload has failed", |status| status.error.is_some()).unwrap();
    assert_eq!(failed.local_start, LogOffset(0));
    broker.assert_has_all(MESSAGES);
    for error in [failed.error.unwrap(), broker.verify().unwrap_err()] {
        assert_names(&error, &["broker-a", "credentials"]);
        assert!(!error.contains("mistyped-secret"), "{error}");
    }
}

/// Damages a part in the middle of a topic that only the bucket has, and then puts the original back.
fn assert_damage_stops_readers(damage: impl FnOnce(&S3Server, &str, Vec<u8>) -> anyhow::Result<()>) {
    let s3 = start_s3();
    let mut broker = ArchivingBroker::start(&s3.configuration());
    send_numbered(broker.process.broker, 0..MESSAGES, 1);
    broker.remove_local_messages();
    assert!(broker.process.stop().unwrap().success());
    let key = parts(&s3).unwrap().swap_remove(3).key;
    // A listing without the object tells only the first part of its name, which is its start in the log.
    let (folder, file) = key.split_once("/log/").unwrap().1.split_once('/').unwrap();
    let name = &format!("/log/{folder}/{}-", file.split_once('-').unwrap().0);
    let original = s3.get(&key).unwrap();
    damage(&s3, &key, original.clone()).unwrap();
    assert_names(&broker.verify().unwrap_err(), &[name, DAMAGE_REMEDY]);

    broker.process.start().unwrap();
    eventually_blocking("a pull fails at the damaged part", || {
        let (numbers, last) = broker.read();
        assert_eq!(numbers, Vec::from_iter(0..numbers.len() as u32), "no message is skipped");
        let offset_codes = [response::PULL_NOT_FOUND, response::PULL_RETRY_IMMEDIATELY, response::PULL_OFFSET_MOVED];
        assert!(!offset_codes.contains(&last.code), "code {} after {} messages", last.code, numbers.len());
        // A broker that has not listed the bucket yet fails reads for that reason.
        let remark = last.remark.as_deref().unwrap_or_default().to_owned();
        if remark.contains(DAMAGE_REMEDY) && remark.contains(name.as_str()) { Ok(()) } else { Err(remark) }
    });

    s3.put(&key, &original).unwrap();
    eventually_blocking("the topic is readable again", || broker.read().0.len() == MESSAGES as usize);
    broker.assert_has_all(MESSAGES);
}

#[test]
#[ignore = "needs SeaweedFS"]
fn missing_object_fails_reads_until_it_is_put_back() {
    assert_damage_stops_readers(|s3, key, _| s3.delete(key));
}

#[test]
#[ignore = "needs SeaweedFS"]
fn cut_object_fails_reads_until_it_is_put_back() {
    assert_damage_stops_readers(|s3, key, bytes| s3.put(key, &bytes[..bytes.len() / 4]));
}

#[test]
#[ignore = "needs SeaweedFS"]
fn altered_object_fails_reads_until_it_is_put_back() {
    assert_damage_stops_readers(|s3, key, mut bytes| {
        let within_first_block = bytes.len() / 4;
        bytes[within_first_block] ^= 1;
        s3.put(key, &bytes)
    });
}

#[test]
#[ignore = "needs SeaweedFS"]
fn second_broker_on_a_prefix_reports_a_conflict_instead_of_uploading() {
    let s3 = start_s3();
    let mut first = ArchivingBroker::start(&s3.configuration());
    send_numbered(first.process.broker, 0..MESSAGES, 1);
    first.remove_local_messages();
    assert!(first.process.stop().unwrap().success());
    let stopped_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let objects = s3.objects().unwrap();

    let mut second = ArchivingBroker::start(&s3.configuration());
    send_numbered(second.process.broker, 0..MESSAGES, 1);
    close_segments(second.process.broker);
    let conflict = wait_for_status(second.process.broker, "there is a conflict", |status| status.is_conflict).unwrap();
    assert_eq!(conflict.local_start, LogOffset(0));
    assert_names(&conflict.error.unwrap(), &["broker-a/", "mq tier fork"]);
    second.process.stop().unwrap();
    // The server may still store a PUT of the first broker that has timed out. A name ends with its newest record's time.
    let is_of_first = |key: &str| key.rsplit('-').next().unwrap().parse().is_ok_and(|ms: u128| ms <= stopped_ms);
    let mut found = s3.objects().unwrap();
    found.retain(|object| objects.contains(object) || !is_of_first(&object.key));
    assert_eq!(found, objects);

    first.process.start().unwrap();
    first.wait_until_uploaded();
    first.assert_has_all(MESSAGES);
}

/// Holds each request for `delay`. Clients do not pipeline, so a request begins with a connection and after each response.
fn delaying_proxy(server: SocketAddr, delay: Arc<Mutex<Duration>>) -> Proxy {
    Proxy::with_filter(Upstream::Tcp(server), move || {
        let delay = delay.clone();
        let mut last_source = ChunkSource::Server;
        move |source, _: &mut Vec<u8>| match (std::mem::replace(&mut last_source, source), source) {
            (ChunkSource::Server, ChunkSource::Client) => ChunkAction::ForwardAfter(*delay.lock()),
            _ => ChunkAction::Forward,
        }
    })
}

#[test]
#[ignore = "needs SeaweedFS"]
fn kills_during_uploads_lose_no_message() {
    const KILLS: u32 = 5;
    let s3 = start_s3();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let delay = Arc::new(Mutex::new(Duration::ZERO));
    let proxy = runtime.block_on(async { delaying_proxy(s3.address(), delay.clone()) });
    let mut broker = ArchivingBroker::start(&S3Server::configuration_at(proxy.address()));
    let address = broker.process.broker;
    // The uploads fall behind the sends, so that each kill meets one.
    *delay.lock() = Duration::from_millis(500);
    let mut kills_with_backlog = 0;
    for kill in 0..KILLS {
        send_numbered(address, kill * MESSAGES..(kill + 1) * MESSAGES, 1);
        let before = status(address).unwrap();
        let has_progress =
            |status: &TierStatus| status.parts_end > before.parts_end || status.uploaded_end >= before.committed_end;
        let last = wait_for_status(address, "another part is uploaded", has_progress).unwrap();
        broker.process.kill().unwrap();
        kills_with_backlog += u32::from(last.uploaded_end < last.committed_end);
        broker.process.start().unwrap();
    }
    assert!(kills_with_backlog > 0, "this proves nothing");
    *delay.lock() = Duration::ZERO;
    broker.remove_local_messages();
    broker.assert_has_all(KILLS * MESSAGES);
    let last = status(address).unwrap();
    assert!(last.gaps == 0 && !last.is_conflict, "{last:?}");
    assert!(broker.process.stop().unwrap().success());
    assert_eq!(broker.verify(), Ok(()));
}
