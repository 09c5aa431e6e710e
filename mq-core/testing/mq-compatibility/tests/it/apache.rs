//! One store directory and two brokers: Apache RocketMQ's own (from Maven Central) and the real `mq`, one after the
//! other, in both orders, after a clean stop and after SIGKILL. The second broker has to continue with the first one's
//! data.

mod migration_guide;
mod pop;

use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mq_admin::{Admin, TopicSettings};
use mq_client::{
    ClientOptions, Message, Producer, PullConsumer, QueueOffset, ReceivedMessage, TransactionCheck, UnixMillis, Verdict,
};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::QueryMessage;
use mq_protocol::record;
use mq_test_support::{BlockingFrameClient, eventually, matching, try_eventually};
use mq_testkit::apache::{ApacheBroker, ApacheOptions};
use mq_testkit::cluster::TestNameServer;
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(180);
/// The delay of a timer message that the second broker has to deliver. On a slow machine the first one may deliver it.
const TIMER_DELAY: Duration = Duration::from_secs(30);
/// Both brokers need the same file lengths in their configuration. Apache 5.5.0 records a verdict up to
/// `transactionOpBatchInterval` late, and a check in that gap delivers the message twice.
const CONFIGURATION: &str = "\
brokerName=broker-a
mappedFileSizeCommitLog=16777216
mappedFileSizeConsumeQueue=60000
mappedFileSizeTimerLog=1048576
flushDiskType=SYNC_FLUSH
flushConsumerOffsetInterval=200
messageDelayLevel=1s 25s
transactionTimeOut=1000
transactionCheckInterval=1000
transactionCheckMax=1000
transactionOpBatchInterval=50
";
const QUEUES: u32 = 3;
const MESSAGES: usize = 60;
/// The committed offsets of group `readers` in the queues of `orders`.
const COMMITTED_OFFSETS: [u64; QUEUES as usize] = [5, 6, 7];

#[derive(Clone, Copy, Debug, PartialEq)]
enum BrokerKind {
    Apache,
    Ours,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum StopMode {
    Clean,
    Kill,
}

enum BrokerProcess {
    /// Apache's broker with the name server that it needs.
    Apache {
        broker: ApacheBroker,
        _namesrv: TestNameServer,
    },
    Ours(MqProcess),
}

struct TestBroker {
    process: BrokerProcess,
    namesrv: String,
    address: SocketAddr,
}

impl TestBroker {
    async fn start(kind: BrokerKind, directory: &TempDir) -> Self {
        let broker = match kind {
            BrokerKind::Apache => Self::apache(directory).await,
            BrokerKind::Ours => Self::ours(directory),
        };
        let admin = broker.admin();
        let waited = try_eventually("a name server knows the broker", async || admin.groups().await).await;
        waited.unwrap_or_else(|error| panic!("{error}\n{}", broker.log()));
        broker
    }

    /// Creates the topics and a group with its own settings on a new store.
    async fn create_topics_and_group(&self) {
        for (topic, queues) in [("orders", QUEUES), (pop::TOPIC, 1)] {
            self.admin().create_topic(topic, TopicSettings::with_queues(queues)).await.unwrap();
        }
        self.admin().put_group(&tuned()).await.unwrap();
    }

    fn admin(&self) -> Admin {
        Admin::new(ClientOptions::new(&self.namesrv)).unwrap()
    }

    /// Checks the settings of that group and the queues of the topic for orders.
    async fn assert_settings(&self) {
        let groups = self.admin().groups().await.unwrap();
        let kept = groups.get("tuned").unwrap_or_else(|| panic!("tuned is not in {groups:?}"));
        let made = tuned();
        let settings_of = |group: &SubscriptionGroupConfig| {
            let SubscriptionGroupConfig { retry_max_times, retry_queue_nums, consume_timeout_minute, .. } = *group;
            (retry_max_times, retry_queue_nums, consume_timeout_minute, group.consume_broadcast_enable)
        };
        assert_eq!(settings_of(kept), settings_of(&made));
        let route = self.admin().route("orders").await.unwrap();
        assert!(route.queue_datas.iter().all(|queues| queues.write_queue_nums == QUEUES), "{route:?}");
    }

    async fn apache(directory: &TempDir) -> Self {
        let name_server = TestNameServer::start().await.unwrap();
        let namesrv = name_server.address;
        let mut options = ApacheOptions::new(directory.path());
        options.name_server = Some(namesrv);
        options.configuration = CONFIGURATION.to_owned();
        if directory.path().join("store/commitlog").exists() {
            // The migration guide requires this setting when Apache's broker takes over a Checkback store.
            options.configuration.push_str("enableRetryTopicV2=true\n");
        }
        let broker = tokio::task::spawn_blocking(|| ApacheBroker::start(options)).await.unwrap().unwrap();
        let address = broker.broker;
        Self { process: BrokerProcess::Apache { broker, _namesrv: name_server }, namesrv: namesrv.to_string(), address }
    }

    fn ours(directory: &TempDir) -> Self {
        let mut mq = MqProcess::new(directory.path(), CONFIGURATION).unwrap();
        mq.start().unwrap();
        let namesrv = mq.name_server.to_string();
        let address = mq.broker;
        Self { process: BrokerProcess::Ours(mq), namesrv, address }
    }

    fn end(self, end: StopMode) {
        match (self.process, end) {
            (BrokerProcess::Apache { mut broker, .. }, StopMode::Clean) => drop(broker.stop().unwrap()),
            (BrokerProcess::Apache { mut broker, .. }, StopMode::Kill) => broker.kill().unwrap(),
            (BrokerProcess::Ours(mut mq), StopMode::Clean) => assert!(mq.stop().unwrap().success(), "{}", mq.log()),
            (BrokerProcess::Ours(mut mq), StopMode::Kill) => mq.kill().unwrap(),
        }
    }

    fn log(&self) -> String {
        match &self.process {
            BrokerProcess::Apache { broker, .. } => broker.log(),
            BrokerProcess::Ours(mq) => mq.log(),
        }
    }

    /// A producer whose verdict is `pending` for checks of that half message, and "unknown" for all others.
    async fn producer(&self, pending: Verdict) -> Producer {
        let checker = move |half: TransactionCheck| {
            ready(if half.message.body == "pending" { pending } else { Verdict::Unknown })
        };
        Producer::builder(&self.namesrv).group("writers").topics(["bank"]).checker(checker).build().await.unwrap()
    }

    async fn reader(&self) -> PullConsumer {
        PullConsumer::builder(&self.namesrv).group("readers").build().await.unwrap()
    }

    async fn messages(&self, topic: &str) -> Vec<ReceivedMessage> {
        read_topic(&self.reader().await, topic).await
    }

    /// Counts the bodies in a topic, once it has as many messages as `expected`.
    async fn bodies(&self, topic: &str, expected: &[&str]) -> BTreeMap<String, usize> {
        let waited = try_eventually(format!("{topic} has {expected:?}"), async || {
            let mut counts = BTreeMap::<String, usize>::new();
            for message in self.messages(topic).await {
                *counts.entry(String::from_utf8(message.body.to_vec()).unwrap()).or_default() += 1;
            }
            matching(counts, |counts| expected.iter().all(|body| counts.contains_key(*body)))
        });
        waited.await.unwrap_or_else(|error| panic!("{error}\n{}", self.log()))
    }

    async fn committed(&self) -> Vec<Option<QueueOffset>> {
        let reader = self.reader().await;
        let mut queues = reader.queues("orders").await.unwrap();
        queues.sort_by_key(|queue| queue.queue_id);
        let mut committed = Vec::new();
        for queue in &queues {
            committed.push(reader.committed(queue).await.unwrap());
        }
        committed
    }

    /// The bodies of the messages that the broker finds by a key.
    fn query(&self, key: &str) -> Vec<String> {
        let header = QueryMessage {
            topic: "orders".into(),
            key: key.to_owned().into(),
            max_num: 32,
            begin_timestamp: UnixMillis(0),
            end_timestamp: UnixMillis(i64::MAX),
            unique_key_query: Some(false),
            index_type: None,
        };
        let query = Command::request_with(request::QUERY_MESSAGE, &header);
        let response = BlockingFrameClient::connect(self.address).unwrap().call(query, TIMEOUT).unwrap();
        if response.code == response::QUERY_NOT_FOUND {
            return Vec::new();
        }
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        let stored = record::decode_all(&response.body).unwrap();
        stored.into_iter().map(|stored| String::from_utf8(stored.message.body.to_vec()).unwrap()).collect()
    }
}

/// All messages of a topic, queue by queue.
async fn read_topic(reader: &PullConsumer, topic: &str) -> Vec<ReceivedMessage> {
    let mut messages = Vec::new();
    let Ok(mut queues) = reader.queues(topic).await else { return messages };
    queues.sort_by_key(|queue| queue.queue_id);
    for queue in queues {
        let mut next = reader.min_offset(&queue).await.unwrap();
        while next < reader.max_offset(&queue).await.unwrap() {
            let pulled = reader.pull(&queue, next, 32, Duration::ZERO).await.unwrap();
            assert!(pulled.next > next, "{queue:?} at {next}: {:?}", pulled.status);
            next = pulled.next;
            messages.extend(pulled.messages);
        }
    }
    messages
}

fn tuned() -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        group_name: "tuned".into(),
        retry_max_times: 3,
        retry_queue_nums: 2,
        consume_timeout_minute: 5,
        consume_broadcast_enable: false,
        ..SubscriptionGroupConfig::default()
    }
}

/// Everything that the second broker has to continue with.
struct WrittenMessages {
    orders: Vec<ReceivedMessage>,
}

async fn write(broker: &TestBroker, store: PathBuf) -> WrittenMessages {
    let producer = broker.producer(Verdict::Unknown).await;
    for number in 0..MESSAGES {
        let body = format!("{number}:{}", "ä".repeat(number * 7));
        let message = Message::new("orders", body).tags(["red", "blue"][number % 2]).key(format!("k{number}"));
        producer.send(message.property("color", "grün").flag(number as i32)).await.unwrap();
    }
    let reader = broker.reader().await;
    for (queue, read) in
        reader.queues("orders").await.unwrap().iter().map(|queue| (queue, COMMITTED_OFFSETS[queue.queue_id as usize]))
    {
        reader.commit_at(queue, QueueOffset(read)).await.unwrap();
    }
    producer.send(Message::new("later", "soon").delay_level(1)).await.unwrap();
    broker.bodies("later", &["soon"]).await;
    let half = |body: &str| producer.send_half(Message::new("bank", body.to_owned()));
    let committed = half("committed").await.unwrap();
    producer.end(&committed, Verdict::Commit).await.unwrap();
    let rolled_back = half("rolled back").await.unwrap();
    producer.end(&rolled_back, Verdict::Rollback).await.unwrap();
    half("pending").await.unwrap();
    broker.bodies("bank", &["committed"]).await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    producer.send(Message::new("timed", "soon").deliver_at(millis(now + Duration::from_secs(2)))).await.unwrap();
    broker.bodies("timed", &["soon"]).await;
    // The second broker delivers these, because the first has ended by then.
    producer.send(Message::new("timed", "after the change").deliver_at(millis(now + TIMER_DELAY))).await.unwrap();
    producer.send(Message::new("later", "after the change").delay_level(2)).await.unwrap();
    pop::create_group(broker.address);
    for body in ["done", "open"] {
        producer.send(Message::new(pop::TOPIC, body)).await.unwrap();
    }
    let popped = pop::pop_until(broker.address, "open");
    pop::acknowledge(broker.address, popped.iter().find(|popped| popped.body() == "done").unwrap());
    let offsets = store.join("config/consumerOffset.json");
    let saved = [
        format!("orders@readers:{{0:{},1:{},2:{}}}", COMMITTED_OFFSETS[0], COMMITTED_OFFSETS[1], COMMITTED_OFFSETS[2]),
        format!("{}@poppers:{{0:2}}", pop::TOPIC),
    ];
    eventually(format!("{saved:?} are saved"), async || {
        let text = std::fs::read_to_string(&offsets).unwrap_or_default().replace(['"', '\n', '\t', ' '], "");
        matching(text, |text| saved.iter().all(|saved| text.contains(saved)))
    })
    .await;
    WrittenMessages { orders: broker.messages("orders").await }
}

fn millis(since_1970: Duration) -> UnixMillis {
    UnixMillis(since_1970.as_millis() as i64)
}

/// Checks that exactly the popped messages without an acknowledgement come again.
fn pops_again(broker: &TestBroker) -> pop::PoppedMessage {
    let mut popped = pop::pop_until(broker.address, "open");
    let bodies: Vec<_> = popped.iter().map(pop::PoppedMessage::body).collect();
    assert_eq!(bodies, ["open"], "the other is acknowledged\n{}", broker.log());
    popped.remove(0)
}

async fn continues_with(first: BrokerKind, end: StopMode) {
    let second = if first == BrokerKind::Apache { BrokerKind::Ours } else { BrokerKind::Apache };
    let directory = TempDir::new().unwrap();
    let broker = TestBroker::start(first, &directory).await;
    broker.create_topics_and_group().await;
    let written = write(&broker, directory.path().join("store")).await;
    assert_eq!(written.orders.len(), MESSAGES);
    broker.end(end);

    let broker = TestBroker::start(second, &directory).await;
    broker.assert_settings().await;
    assert_eq!(broker.messages("orders").await, written.orders, "the same messages at the same offsets");
    assert_eq!(
        broker.committed().await,
        COMMITTED_OFFSETS.map(|read| Some(QueueOffset(read))),
        "the group continues where it was"
    );
    let found = broker.query("k7");
    assert!(found.len() == 1 && found[0].starts_with("7:"), "by key: {found:?}");

    let producer = broker.producer(Verdict::Commit).await;
    let bank = broker.bodies("bank", &["committed", "pending"]).await;
    assert_eq!(bank, [("committed".into(), 1), ("pending".into(), 1)].into(), "the pending half message was checked");
    let later = broker.bodies("later", &["soon", "after the change"]).await;
    // Apache saves its delivery progress every ten seconds, so a kill may repeat a delivery. On a slow machine the
    // second message may be delivered twice as well.
    let at_most = if end == StopMode::Clean { 1 } else { 2 };
    assert!(later.values().all(|count| *count <= at_most), "delayed: {later:?}");
    pops_again(&broker);
    let timed = broker.bodies("timed", &["soon", "after the change"]).await;
    assert!(timed.values().all(|count| *count <= at_most), "timed: {timed:?}");

    let sent = producer.send(Message::new("orders", "one more").key("k7")).await.unwrap();
    let offsets =
        written.orders.iter().filter(|message| message.queue == sent.queue).map(|message| message.queue_offset);
    assert_eq!(sent.queue_offset, offsets.max().unwrap().plus(1), "the offsets continue");
    broker.end(StopMode::Clean);
    let (ends, continuation) = match end {
        StopMode::Clean => ("closed", format!("{second:?} continues it, {first:?} takes it back")),
        StopMode::Kill => ("was killed over", format!("{second:?} continues it")),
    };
    let passed = format!("PASS a store that {first:?} {ends}: {continuation}");
    if end == StopMode::Kill {
        // The way back is the same as after a clean end.
        println!("{passed}");
        return;
    }

    let broker = TestBroker::start(first, &directory).await;
    broker.assert_settings().await;
    let orders = broker.messages("orders").await;
    assert_eq!(orders.len(), MESSAGES + 1, "and back");
    assert!(written.orders.iter().all(|message| orders.contains(message)));
    let mut found = broker.query("k7");
    found.sort_by_key(String::len);
    assert!(found.len() == 2 && found[0] == "one more", "by key, back: {found:?}");
    assert_eq!(broker.bodies("bank", &["committed", "pending"]).await, bank);
    assert_eq!(broker.bodies("later", &["soon", "after the change"]).await, later);
    assert_eq!(broker.bodies("timed", &["soon", "after the change"]).await, timed);
    pop::acknowledge(broker.address, &pops_again(&broker));
    println!("{passed}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Apache RocketMQ"]
async fn store_moves_from_apache_and_back_when_closed_cleanly() {
    continues_with(BrokerKind::Apache, StopMode::Clean).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Apache RocketMQ"]
async fn store_moves_from_apache_when_killed() {
    continues_with(BrokerKind::Apache, StopMode::Kill).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Apache RocketMQ"]
async fn store_moves_to_apache_and_back_when_closed_cleanly() {
    continues_with(BrokerKind::Ours, StopMode::Clean).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Apache RocketMQ"]
async fn store_moves_to_apache_when_killed() {
    continues_with(BrokerKind::Ours, StopMode::Kill).await;
}
