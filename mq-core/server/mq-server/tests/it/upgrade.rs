//! This release continues the stores that each release wrote, and rejects those of a newer format.
//!
//! `tests/fixtures/upgrade/` has an archive of a single broker and one of a replica group for each release. `BLESS=1` writes
//! those of this version if they are missing. The archives of a published release never change.

use std::collections::BTreeMap;
use std::fs;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use mq_admin::{Admin, TopicSettings};
use mq_client::{
    Client, ClientOptions, ConsumeAction, ConsumeFrom, Credentials, Filter, Message, Producer, PullConsumer,
    PushConsumer, QueueOffset, SecurityOptions, TransactionCheck, Verdict,
};
use mq_net::PortPicker;
use mq_test_support::{equal, eventually, matching};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::process::{MqProcess, TIMEOUT};
use crate::security::{Operator, banner_line};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/upgrade");
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The files are small. Nothing expires, however old the archive is, because a broker never deletes the last file of its log.
const SETTINGS: &str = "\
brokerName=broker-a
mappedFileSizeCommitLog=1048576
mappedFileSizeConsumeQueue=2000
mappedFileSizeTimerLog=65536
maxHashSlotNum=16
maxIndexNum=1000
fileReservedTime=87600
transactionTimeOut=100
transactionCheckInterval=200
transactionCheckMax=1000
";
const SECRET: &str = "the-secret-of-all-upgrade-fixtures";
/// The timer still waits when the archive is written, and is overdue in later runs.
const TIMER_DELAY: Duration = Duration::from_secs(60);
const ORDERS: [&str; 3] = ["order-0", "order-1", "order-2"];
const DEAD_LETTERS: &str = "%DLQ%packers";

#[derive(Clone, Copy)]
struct Topology {
    name: &'static str,
    nodes: &'static str,
    /// The label of the name servers in the banner.
    label: &'static str,
    stores: &'static [&'static str],
}

const SINGLE: Topology = Topology { name: "single", nodes: "1", label: "name server", stores: &["store"] };
const GROUP: Topology = Topology {
    name: "group",
    nodes: "3",
    label: "name servers",
    stores: &["store/node1/store", "store/node2/store", "store/node3/store"],
};

impl Topology {
    /// Starts the servers, runs `clients` with their name servers, and stops them.
    fn run<T>(self, operator: &Operator, clients: impl AsyncFnOnce(&str) -> T) -> T {
        let configuration = operator.path("broker.conf");
        let flags = ["-c", configuration.to_str().unwrap(), "--nodes", self.nodes, "--console-port", "0"];
        let mq = MqProcess::up(&operator.path("store"), &flags);
        let name_servers = banner_line(&mq, self.label).split_whitespace().next().unwrap();
        // The runtime ends with this statement and closes all connections, for which a stopping master would wait.
        let result = Runtime::new().unwrap().block_on(Box::pin(clients(name_servers)));
        assert!(mq.stop().success());
        result
    }

    fn write_fixture(self, archive: &Path) {
        let operator = Operator::new();
        operator.configure(SETTINGS);
        fs::write(operator.path("secret"), SECRET).unwrap();
        operator.succeed("user add admin --super --secret-file @secret --store @store");
        operator.succeed("user add shop --secret-file @secret --store @store");
        operator.succeed("acl allow shop Pub Topic:orders --store @store");
        let timer_sent = self.run(&operator, fill);
        assert!(timer_sent.elapsed() < TIMER_DELAY, "the timer no longer waits; try again");
        // Each start writes the excluded files again. They have private keys and paths of this machine.
        let excluded = ["tls", "endpoint.json", "store/node?/broker.conf"].map(|name| format!("--exclude={name}"));
        fs::create_dir_all(FIXTURES).unwrap();
        let mut create = tar(&operator, "--create", archive);
        create.args(["--sparse", "--hole-detection=raw", "--owner=0", "--group=0", "--numeric-owner"]);
        assert!(create.args(excluded).args(["broker.conf", "store"]).status().unwrap().success());
    }

    fn continue_fixture(self, archive: &Path) {
        let operator = Operator::new();
        assert!(tar(&operator, "--extract", archive).arg("--no-same-owner").status().unwrap().success());
        let mut picker = PortPicker::default();
        if self.stores.len() > 1 {
            move_to_free_ports(&operator.path("store"), &mut picker);
        }
        self.run(&operator, check_and_continue);
        for store in self.stores {
            let (success, output, error) = operator.run(&format!("store verify -c @broker.conf --store @{store}"));
            assert!(success, "{store}: {output}{error}");
        }
    }

    fn continue_every_fixture(self) {
        let suffix = format!("-{}.tar.gz", self.name);
        let current = Path::new(FIXTURES).join(format!("{VERSION}{suffix}"));
        if std::env::var_os("BLESS").is_some() && !current.exists() {
            self.write_fixture(&current);
        }
        assert!(current.exists(), "{} is missing; run this test with BLESS=1", current.display());
        let archives: Vec<PathBuf> = fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path()).collect();
        for archive in archives.iter().filter(|path| path.to_string_lossy().ends_with(&suffix)) {
            eprintln!("continuing {}", archive.display());
            self.continue_fixture(archive);
        }
    }
}

fn tar(operator: &Operator, operation: &str, archive: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args([operation, "--gzip", "--file"]).arg(archive).current_dir(operator.path(""));
    tar
}

/// Replaces the ports of a group's first run, which another test may have now.
fn move_to_free_ports(root: &Path, picker: &mut PortPicker) {
    let mut nodes: BTreeMap<String, Vec<u16>> =
        serde_json::from_slice(&fs::read(root.join("nodes.json")).unwrap()).unwrap();
    let old: Vec<u16> = nodes.values().flatten().copied().collect();
    let new: Vec<u16> = old.iter().map(|_| picker.pick().unwrap()).collect();
    // A replica serves its slaves on the port above its own.
    let moved: BTreeMap<u16, u16> =
        old.into_iter().zip(new).flat_map(|(old, new)| [(old, new), (old + 1, new + 1)]).collect();
    nodes.values_mut().flatten().for_each(|port| *port = moved[&*port]);
    fs::write(root.join("nodes.json"), serde_json::to_vec(&nodes).unwrap()).unwrap();
    let move_address = |text: &str| {
        let port = text.strip_prefix("127.0.0.1:").and_then(|port| port.parse::<u16>().ok());
        port.map_or_else(|| text.to_owned(), |port| format!("127.0.0.1:{}", moved[&port]))
    };
    for node in ["node1", "node2", "node3"] {
        let path = root.join(node).join("controller/controller.json");
        let parts: Vec<String> = fs::read_to_string(&path).unwrap().split('"').map(move_address).collect();
        fs::write(path, parts.join("\"")).unwrap();
    }
}

fn options(name_servers: &str, user: &str) -> ClientOptions {
    let security = SecurityOptions::default().credentials(Credentials::new(user, SECRET));
    ClientOptions { request_timeout: TIMEOUT, ..ClientOptions::new(name_servers) }.security(security)
}

/// Returns a client of the Super user, once the name servers know that user.
async fn super_user(name_servers: &str) -> Admin {
    let admin = Admin::new(options(name_servers, "admin")).unwrap();
    eventually("the name servers know the broker and its users", async || admin.groups().await).await;
    admin
}

/// Returns a producer that responds to every check with `verdict`.
async fn bank_producer(client: &Client, verdict: Verdict) -> Producer {
    let builder = Producer::builder("").client(client.clone()).group("bank").topics(["payments"]).send_timeout(TIMEOUT);
    builder.checker(move |_: TransactionCheck| ready(verdict)).build().await.unwrap()
}

async fn pull_consumer(client: &Client) -> PullConsumer {
    PullConsumer::builder("").client(client.clone()).group("readers").build().await.unwrap()
}

/// Waits until the only queue of `topic` has exactly these messages.
async fn wait_for_bodies(reader: &PullConsumer, topic: &str, expected: &[&str]) {
    let read = async || -> anyhow::Result<Vec<String>> {
        let queue = reader.queues(topic).await?.pop().ok_or_else(|| anyhow::anyhow!("no queue"))?;
        let pulled = reader.pull(&queue, QueueOffset(0), 32, Duration::ZERO).await?;
        Ok(pulled.messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect())
    };
    eventually(format!("{topic} has {expected:?}"), async || {
        read().await.map_err(|error| error.to_string()).and_then(|bodies| equal(bodies, expected))
    })
    .await;
}

/// Stores the contents of a fixture. Returns when it sent the timer.
async fn fill(name_servers: &str) -> Instant {
    let admin = super_user(name_servers).await;
    for topic in ["orders", "payments", "parcels", "reminders"] {
        admin.create_topic(topic, TopicSettings::with_queues(1)).await.unwrap();
    }
    let reader = pull_consumer(admin.client()).await;
    for topic in ["orders", "payments", "parcels", "reminders"] {
        wait_for_bodies(&reader, topic, &[]).await;
    }
    let producer = bank_producer(admin.client(), Verdict::Unknown).await;
    for order in ORDERS {
        producer.send(Message::new("orders", order).key(order).tags("new")).await.unwrap();
    }
    reader.commit_at(&reader.queues("orders").await.unwrap()[0], QueueOffset(2)).await.unwrap();

    producer.send(Message::new("parcels", "poison")).await.unwrap();
    let packers = PushConsumer::builder("").client(admin.client().clone()).group("packers");
    let packers = packers.subscribe("parcels", Filter::all()).consume_from(ConsumeFrom::First);
    let packers = packers.options(|options| options.max_reconsume_times = Some(0));
    let packers = packers.concurrent(|_| ready(ConsumeAction::RetryLater)).start().await.unwrap();
    wait_for_bodies(&reader, DEAD_LETTERS, &["poison"]).await;
    packers.shut_down().await;

    for (body, verdict) in [("rolled back", Verdict::Rollback), ("committed", Verdict::Commit)] {
        let half = producer.send_half(Message::new("payments", body)).await.unwrap();
        producer.end(&half, verdict).await.unwrap();
    }
    wait_for_bodies(&reader, "payments", &["committed"]).await;
    producer.send_half(Message::new("payments", "pending")).await.unwrap();
    let timer_sent = Instant::now();
    producer.send(Message::new("reminders", "timer").delay(TIMER_DELAY)).await.unwrap();
    producer.close().await;
    timer_sent
}

async fn check_and_continue(name_servers: &str) {
    let admin = super_user(name_servers).await;
    assert!(admin.groups().await.unwrap().contains_key("packers"));
    let reader = pull_consumer(admin.client()).await;
    wait_for_bodies(&reader, "orders", &ORDERS).await;
    let queue = reader.queues("orders").await.unwrap().remove(0);
    assert_eq!(reader.committed(&queue).await.unwrap(), Some(QueueOffset(2)));
    eventually("the index finds a key", async || {
        matching(admin.messages_by_key("orders", ORDERS[1], false).await, |found| {
            found.as_ref().is_ok_and(|found| found.len() == 1)
        })
        .map(drop)
    })
    .await;
    wait_for_bodies(&reader, DEAD_LETTERS, &["poison"]).await;
    wait_for_bodies(&reader, "reminders", &["timer"]).await;

    // This producer would also commit a half message whose verdict was forgotten.
    let _bank = bank_producer(admin.client(), Verdict::Commit).await;
    wait_for_bodies(&reader, "payments", &["committed", "pending"]).await;

    let shop = Client::new(options(name_servers, "shop")).unwrap();
    let shop = Producer::builder("").client(shop).send_timeout(TIMEOUT).build().await.unwrap();
    assert_eq!(shop.send(Message::new("orders", "order-3")).await.unwrap().queue_offset, QueueOffset(3));
    assert!(shop.send(Message::new("parcels", "not in the access list")).await.is_err());
}

#[test]
fn single_broker_continues_the_store_of_every_release() {
    SINGLE.continue_every_fixture();
}

#[test]
fn replica_group_continues_the_stores_and_controller_of_every_release() {
    GROUP.continue_every_fixture();
}

#[test]
fn store_of_a_newer_format_is_rejected_and_left_unchanged() {
    let operator = Operator::new();
    fs::create_dir_all(operator.path("store/checkback")).unwrap();
    fs::write(operator.path("store/checkback/format"), "1000\n").unwrap();
    for command in [
        "up --port 0 --namesrv-port 0",
        "up --port 0 --namesrv-port 0 --nodes 3",
        "broker --port 0",
        "cluster init",
        "store verify",
        "store rebuild",
        "user add shop",
        "doctor",
    ] {
        let error = operator.fail(&format!("{command} --store @store"));
        assert!(error.contains("format 1000") && error.contains("newer release"), "{command}: {error}");
        assert_eq!(fs::read_dir(operator.path("store")).unwrap().count(), 1, "{command}");
    }
}

#[test]
fn controller_of_a_newer_format_is_rejected_and_left_unchanged() {
    let operator = Operator::new();
    let file = operator.path("controller/controller.json");
    let newer = json!({"format": 1000, "log": "in another layout"});
    fs::create_dir(operator.path("controller")).unwrap();
    fs::write(&file, newer.to_string()).unwrap();
    let error = operator.fail("namesrv --port 0 --controller @controller");
    assert!(error.contains("format 1000") && error.contains("newer release"), "{error}");
    assert_eq!(fs::read_to_string(file).unwrap(), newer.to_string());
}
