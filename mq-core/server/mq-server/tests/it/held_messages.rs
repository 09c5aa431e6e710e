//! What an operator sees of the messages that a group holds beyond the retention, and the commands that release them.

use std::path::Path;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_test_support::eventually_blocking;
use serde_json::{Value, json};

use crate::admin::AdminCli;
use crate::metrics::{get, metrics_address};
use crate::process::{MqProcess, run_mq, run_mq_with_input};
use crate::wire::WireClient;

const FILE_BYTES: u64 = 64 << 10;
const BODY_BYTES: usize = 2000;
/// Fills more than three files.
const MESSAGES: usize = 100;

/// A broker on which a file expires when it is full. Group `packers` has stopped before the first message of `orders`.
struct StoppedGroup {
    mq: MqProcess,
    cli: AdminCli,
    client: WireClient,
}

impl StoppedGroup {
    fn start(directory: &Path) -> Self {
        let mut broker = Self::open(directory, 0);
        for command in ["topic create orders --queues 1", "topic create logs --queues 1", "group create packers"] {
            broker.cli.json(command);
        }
        broker.client.commit("packers", "orders", 0);
        broker
    }

    fn open(directory: &Path, min_free_bytes: u64) -> Self {
        let conf = directory.join("broker.conf");
        let settings = format!(
            "fileReservedTime=0\nmappedFileSizeCommitLog={FILE_BYTES}\nminFreeDiskBytes={min_free_bytes}\n\
             cleanResourceInterval=50\nmetricsExporterType=PROM\nmetricsPromExporterPort=0\n"
        );
        std::fs::write(&conf, settings).unwrap();
        let mq = MqProcess::up(&directory.join("store"), &["-c", conf.to_str().unwrap()]);
        let cli = AdminCli { name_server: mq.address("name server").to_string() };
        let client = WireClient::connect(mq.broker());
        Self { mq, cli, client }
    }

    /// Restarts the broker with a reserve that leaves no room for another file.
    fn restart_with_full_disk(self, directory: &Path) -> Self {
        assert!(self.mq.stop().success());
        let disk = rustix::fs::statvfs(directory).unwrap();
        Self::open(directory, disk.f_blocks * disk.f_frsize - FILE_BYTES)
    }

    /// Returns the broker's rejection, if there is one.
    fn try_send(&mut self, topic: &str) -> Option<String> {
        let header = SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), topic.into()) };
        let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; BODY_BYTES]);
        header.encode_v2(&mut command.ext);
        let reply = self.client.call(command);
        (reply.code != response::SUCCESS).then(|| reply.remark.unwrap_or_default().to_string())
    }

    fn send(&mut self, topic: &str, count: usize) {
        for _ in 0..count {
            assert_eq!(self.try_send(topic), None);
        }
    }

    /// Waits until `packers` holds messages or none, and returns its row of the list.
    fn wait_until_held(&self, holds: bool) -> Value {
        let groups = self.cli.wait_until("group list", |groups| (groups[0]["held"] != 0) == holds);
        groups[0].clone()
    }

    /// Deletes the files that are due, and returns the first offset that `orders` still has.
    fn first_offset_after_cleaning(&self) -> u64 {
        self.cli.json("broker clean log");
        self.cli.json("topic status orders")[0]["first"].as_u64().unwrap()
    }

    /// Sends one message to `orders` and many to `logs`, and waits until that one is carried.
    fn carry_one_order(&mut self) {
        self.send("orders", 1);
        self.send("logs", MESSAGES);
        eventually_blocking("the order is carried", || {
            assert_eq!(self.first_offset_after_cleaning(), 0);
            self.metric("checkback_carried_messages") == 1
        });
    }

    /// Returns the sum of a metric's series.
    fn metric(&self, name: &str) -> u64 {
        let text = get(metrics_address(&self.mq), "/metrics");
        let series = text.lines().filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with('{')));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    /// Sends until a rejection names this command, and returns that rejection.
    fn rejection_with(&mut self, command: &str) -> String {
        eventually_blocking(command, || self.try_send("orders").filter(|rejection| rejection.contains(command)))
    }

    /// Runs the command of `mq admin` that a text gives in backticks, and confirms it.
    fn follow(&self, advice: &str) {
        let command = advice.split('`').find_map(|part| part.strip_prefix("mq admin ")).expect(advice);
        let words = ["admin", "--namesrv", self.cli.name_server.as_str()].into_iter().chain(command.split(' '));
        let (success, _, error) = run_mq_with_input(&Vec::from_iter(words), "packers");
        assert!(success, "{command}: {error}");
    }
}

#[test]
fn held_messages_are_listed_and_given_up_only_after_a_confirmation() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = StoppedGroup::start(directory.path());
    broker.send("orders", MESSAGES);
    assert_eq!(broker.wait_until_held(true)["keeps_unfinished"], true);
    let shown = broker.cli.json("group show packers");
    let held = shown.as_array().unwrap().iter().find(|row| row["key"] == "held").expect("a row");
    assert_eq!(held["value"][0]["topic"], "orders", "{held}");

    for change in ["--keep-unfinished false", "--attribute keep.unfinished=false"] {
        broker.cli.expect_error(&format!("group update packers {change}"));
    }
    assert_eq!(broker.first_offset_after_cleaning(), 0);

    broker.cli.json("group update packers --keep-unfinished false --yes");
    assert_eq!(broker.wait_until_held(false)["keeps_unfinished"], false);
    eventually_blocking("the messages are deleted", || broker.first_offset_after_cleaning() > 0);
    assert!(broker.mq.stop().success());
}

#[test]
fn group_without_held_messages_is_changed_without_a_confirmation() {
    let directory = tempfile::tempdir().unwrap();
    let broker = StoppedGroup::start(directory.path());
    for (command, keeps) in [
        ("group create packers --keep-unfinished false", false),
        ("group update packers --retry-max-times 3", false),
        ("group update packers --keep-unfinished true", true),
    ] {
        broker.cli.json(command);
        assert_eq!(broker.cli.json("group list")[0]["keeps_unfinished"], json!(keeps), "{command}");
    }
    assert!(broker.mq.stop().success());
}

#[test]
fn command_in_the_rejection_of_a_full_disk_releases_the_messages_of_a_stopped_group() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = StoppedGroup::start(directory.path());
    broker.send("orders", MESSAGES);
    let mut broker = broker.restart_with_full_disk(directory.path());
    let rejection = broker.rejection_with("group update");
    broker.follow(&rejection);
    eventually_blocking("the messages are deleted", || broker.first_offset_after_cleaning() > 0);
}

#[test]
fn command_in_the_rejection_of_a_full_disk_releases_only_the_topic_that_a_running_group_has_left() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = StoppedGroup::start(directory.path());
    broker.send("orders", MESSAGES);
    let mut broker = broker.restart_with_full_disk(directory.path());
    broker.client.subscribe("packers", "logs");
    let rejection = broker.rejection_with("group unsubscribe");
    broker.follow(&rejection);
    eventually_blocking("the messages are deleted", || broker.first_offset_after_cleaning() > 0);
    assert_eq!(broker.wait_until_held(false)["keeps_unfinished"], true);
}

#[test]
fn metrics_count_a_carried_message_as_held_until_its_group_has_finished_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = StoppedGroup::start(directory.path());
    broker.carry_one_order();
    eventually_blocking("it is held", || broker.metric("checkback_held_messages") == 1);
    for name in ["checkback_held_bytes", "checkback_carried_bytes"] {
        eventually_blocking(name, || broker.metric(name) > BODY_BYTES as u64);
    }
    broker.client.commit("packers", "orders", 1);
    eventually_blocking("it is released", || broker.metric("checkback_held_messages") == 0);
    assert!(broker.mq.stop().success());
}

#[test]
fn doctor_warns_of_carried_messages_on_a_running_broker_and_in_its_stopped_store() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = StoppedGroup::start(directory.path());
    let store = directory.path().join("store");
    let name_server = broker.cli.name_server.clone();
    let warnings = |more: [&str; 2]| {
        let (_, output, error) =
            run_mq(&["doctor", "--store", store.to_str().unwrap(), "--port", "0", "--json", more[0], more[1]]);
        let findings: Vec<Value> = serde_json::from_str(&output).expect(&error);
        findings.iter().filter(|finding| finding["what"] == "carried messages" && finding["verdict"] == "WARN").count()
    };
    assert_eq!(warnings(["-n", &name_server]), 0);
    broker.carry_one_order();
    eventually_blocking("the running broker is reported", || warnings(["-n", &name_server]) == 1);
    assert!(broker.mq.stop().success());
    assert_eq!(warnings(["--namesrv-port", "0"]), 1);
}
