//! The official Java clients read a topic that only the bucket has, through a failover or an outage of the bucket.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES};
use mq_lab::java;
use mq_lab::tier::status;
use mq_test_support::{eventually_blocking, try_eventually_blocking, workspace};
use mq_testkit::S3Server;
use mq_testkit::process::mq_binary;

use super::faults::ArchivingBroker;
use super::{
    FILLER_TOPIC, QUICK_ARCHIVE, TOPIC, close_segments, number_of, send_numbered, start_s3, wait_until_only_archived,
};

const GROUP: &str = "latecomers";
const QUEUES: u32 = 4;
/// They fill two segments.
const MESSAGES: u32 = 2_400;
const MESSAGES_BEFORE_KILL: u32 = 600;

/// A consumer of one of the Java clients. Dropping it kills it.
struct JavaReader {
    child: Child,
    output: PathBuf,
    errors: PathBuf,
}

impl JavaReader {
    fn start(jar: &str, class: &str, address: &str, home: &Path) -> Self {
        let output = home.join("reader.out");
        let errors = home.join("reader.err");
        let mut java = java::client(home);
        java.arg("-cp").arg(workspace().join(jar)).arg(format!("checkback.{class}"));
        java.args([address, TOPIC, GROUP, &MESSAGES_BEFORE_KILL.to_string()]);
        java.stdin(Stdio::piped()).stdout(File::create(&output).unwrap()).stderr(File::create(&errors).unwrap());
        Self { child: java.spawn().unwrap(), output, errors }
    }

    /// Returns the numbers of the messages in the order of their first delivery, once there are `count`.
    fn wait_for(&self, count: u32) -> Vec<u32> {
        let read = try_eventually_blocking(format!("the client has read {count} messages"), || {
            let output = std::fs::read_to_string(&self.output).unwrap();
            let bodies = output.split_inclusive('\n').filter_map(|line| line.strip_prefix("read ")?.strip_suffix('\n'));
            let mut seen = BTreeSet::new();
            let first: Vec<_> = bodies.filter(|body| seen.insert(*body)).collect();
            if first.len() < count as usize {
                return Err(format!("{} messages", first.len()));
            }
            Ok(first.into_iter().map(number_of).collect::<Vec<_>>())
        });
        read.unwrap_or_else(|error| panic!("{error}\n{}", std::fs::read_to_string(&self.errors).unwrap()))
    }

    fn resume(&mut self) {
        self.child.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    }
}

impl Drop for JavaReader {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts a group in which no replica has a file with a message of the topic.
fn group_with_archived_topic(s3: &S3Server) -> ReplicaGroup {
    let configuration = &format!("{SMALL_FILES}{QUICK_ARCHIVE}{}", s3.configuration());
    let options = GroupOptions { configuration, topics: &[TOPIC, FILLER_TOPIC], ..GroupOptions::default() };
    let group = ReplicaGroup::start(tempfile::tempdir().unwrap(), &options).unwrap();
    let master = group.replicas()[group.in_sync().unwrap()];
    send_numbered(master, 0..MESSAGES, QUEUES);
    let end = close_segments(master);
    for (replica, address) in group.replicas().into_iter().enumerate() {
        wait_until_only_archived(address, &group.store(replica), end);
    }
    group
}

fn create_group_from_start(name_servers: &str) {
    let mut create = Command::new(mq_binary().unwrap());
    create.args(["admin", "group", "create", GROUP, "--from", "start", "-n", name_servers]);
    assert!(create.status().unwrap().success());
}

/// Kills the master while the reader pauses, and leaves it down. Returns the numbers in the order of their first delivery.
fn read_across_failover(group: &mut ReplicaGroup, mut reader: JavaReader, master: usize) -> Vec<u32> {
    assert_eq!(reader.wait_for(MESSAGES_BEFORE_KILL).len(), MESSAGES_BEFORE_KILL as usize);
    let replicas = group.replicas();
    assert!(status(replicas[master]).unwrap().gets > 0);
    group.kill(GroupNodeId::Replica(master)).unwrap();
    let survivors: Vec<_> = replicas.iter().copied().filter(|address| *address != replicas[master]).collect();
    let downloaded = || survivors.iter().map(|address| status(*address).unwrap().downloaded_bytes).sum::<u64>();
    let before = downloaded();
    reader.resume();
    let numbers = reader.wait_for(MESSAGES);
    assert_ne!(group.master().unwrap(), master);
    assert!(downloaded() > before, "the rest of the topic comes from the bucket, through another replica");
    numbers
}

#[test]
#[ignore = "needs SeaweedFS and an official client"]
fn java_consumer_reads_each_archived_queue_in_order_across_a_failover() {
    let s3 = start_s3();
    let mut group = group_with_archived_topic(&s3);
    let master = group.in_sync().unwrap();
    let reader = JavaReader::start(
        "target/java-clients/java-clients.jar",
        "BacklogReader",
        &group.name_servers(),
        group.directory.path(),
    );
    let numbers = read_across_failover(&mut group, reader, master);
    for queue in 0..QUEUES {
        let read: Vec<_> = numbers.iter().copied().filter(|number| number % QUEUES == queue).collect();
        assert_eq!(read, Vec::from_iter((queue..MESSAGES).step_by(QUEUES as usize)), "queue {queue}");
    }
}

/// A pop that is not acknowledged comes again later, so the messages have no order.
#[test]
#[ignore = "needs SeaweedFS and an official client"]
fn grpc_simple_consumer_pops_every_archived_message_across_a_failover() {
    let s3 = start_s3();
    let mut group = group_with_archived_topic(&s3);
    create_group_from_start(&group.name_servers());
    let master = group.in_sync().unwrap();
    let slave = group.replicas()[(master + 1) % 3].to_string();
    let reader = JavaReader::start("target/grpc-java/grpc-java.jar", "BacklogReader", &slave, group.directory.path());
    let mut numbers = read_across_failover(&mut group, reader, master);
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..MESSAGES));
}

#[test]
#[ignore = "needs SeaweedFS and an official client"]
fn java_4_consumer_skips_nothing_when_its_offset_query_fails() {
    let bucket = tempfile::tempdir().unwrap();
    let mut broker = ArchivingBroker::start(&format!("tieredStoreFilePath={}\n", bucket.path().display()));
    let name_server = broker.process.name_server.to_string();
    create_group_from_start(&name_server);
    send_numbered(broker.process.broker, 0..10, 1);
    broker.remove_local_messages();
    assert!(broker.process.stop().unwrap().success());
    let [archive, hidden] = ["DefaultCluster", "hidden"].map(|name| bucket.path().join(name));
    std::fs::rename(&archive, &hidden).unwrap();
    broker.process.start().unwrap();

    let jar = "target/java-clients-4/java-clients.jar";
    let reader = JavaReader::start(jar, "OffsetQueryReader", &name_server, broker.directory.path());
    eventually_blocking("an offset query has failed", || {
        std::fs::read_to_string(&reader.output).unwrap().contains("queried")
    });
    std::fs::rename(&hidden, &archive).unwrap();
    assert_eq!(BTreeSet::from_iter(reader.wait_for(10)), BTreeSet::from_iter(0..10));
}
