//! Clients follow the master of a replica group. Routes, heartbeats, locks and commits are renewed once an hour here,
//! and requests time out after an hour. So only the following can make these tests pass.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_client::{
    ClientOptions, ConsumeAction, Filter, Message, Producer, PullConsumer, PushConsumer, ReceivedMessage, Verdict,
};
use mq_protocol::body::{BrokerData, ClusterInfo, QueueData, TopicRoute};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::MasterEpochs;
use mq_protocol::ids::{Epoch, QueueOffset};
use mq_test_support::{ScriptedServer, eventually};
use parking_lot::Mutex;

use crate::cluster::TEST_TIMEOUT;
use crate::scripted_brokers::{replica, silence};

const HOUR: Duration = Duration::from_secs(3600);

fn hourly(options: &mut ClientOptions) {
    options.connect_timeout = HOUR;
    options.request_timeout = HOUR;
    options.route_interval = HOUR;
    options.heartbeat_interval = HOUR;
}

/// The one replica that a name server knows: its broker id, its address, and its epoch if it leads.
type SharedRegisteredReplica = Arc<Mutex<(u64, String, Option<Epoch>)>>;

async fn name_server(registered: SharedRegisteredReplica, is_gone: Arc<AtomicBool>) -> ScriptedServer {
    ScriptedServer::start(move |command| {
        let (id, address, epoch) = registered.lock().clone();
        let broker = BrokerData { broker_name: "b".into(), broker_addrs: [(id, address)].into(), ..Default::default() };
        let queues =
            QueueData { broker_name: "b".into(), perm: 6, read_queue_nums: 1, write_queue_nums: 1, topic_sys_flag: 0 };
        let body = match command.code {
            request::GET_BROKER_CLUSTER_INFO => {
                ClusterInfo { broker_addr_table: [("b".into(), broker)].into(), ..Default::default() }.to_json()
            }
            _ => TopicRoute { broker_datas: vec![broker], queue_datas: vec![queues], ..Default::default() }
                .to_json(i32::MAX),
        };
        let epochs = MasterEpochs(epoch.map(|epoch| ("b".into(), epoch)).into_iter().collect());
        (!is_gone.load(Ordering::Relaxed)).then(|| epochs.add_to(command.response(0).with_body(body)))
    })
    .await
}

fn no_master(command: &Command) -> Option<Command> {
    Some(command.error(response::SERVICE_NOT_AVAILABLE, "no master"))
}

/// A master, its successor, and three name servers. The first name server falls silent when the master fails, and the
/// second never learns of the successor.
struct ScriptedFailoverCluster {
    first: ScriptedServer,
    second: ScriptedServer,
    name_servers: String,
    has_failed: Arc<AtomicBool>,
    at_third: SharedRegisteredReplica,
}

impl ScriptedFailoverCluster {
    async fn whose_master_fails_with(failure: fn(&Command) -> Option<Command>) -> Self {
        let has_failed = Arc::<AtomicBool>::default();
        let first = replica(has_failed.clone(), failure).await;
        let second = replica(Arc::default(), silence).await;
        let registered = || Arc::new(Mutex::new((0, first.address.clone(), Some(Epoch(1)))));
        let at_third = registered();
        let name_servers = [
            name_server(registered(), has_failed.clone()).await,
            name_server(registered(), Arc::default()).await,
            name_server(at_third.clone(), Arc::default()).await,
        ];
        let name_servers = name_servers.map(|server| server.address).join(";");
        Self { first, second, name_servers, has_failed, at_third }
    }

    async fn producer(&self, send_timeout: Duration) -> Producer {
        let builder = Producer::builder(&self.name_servers).group("p").topics(["T"]).client_options(hourly);
        builder.send_timeout(send_timeout).build().await.expect("valid")
    }

    fn fail(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    fn elect(&self) {
        *self.at_third.lock() = (0, self.second.address.clone(), Some(Epoch(2)));
    }

    /// Elects the successor once the failed master has got so many requests with this code.
    async fn elect_after(&self, count: usize, code: i32) {
        wait_for_requests(&self.first, count, code).await;
        self.elect();
    }
}

async fn wait_for_requests(server: &ScriptedServer, count: usize, code: i32) {
    let what = format!("{count} times {:?}", request::name(code));
    eventually(&what, async || server.request_count(code) >= count).await;
}

#[tokio::test]
async fn a_send_moves_to_the_new_master_and_a_stale_name_server_does_not_take_it_back() {
    // Five rejections are more than the two retries that a single broker gets.
    for (failure, attempts) in [(silence as fn(&Command) -> _, 1), (no_master, 5)] {
        let group = ScriptedFailoverCluster::whose_master_fails_with(failure).await;
        let producer = group.producer(TEST_TIMEOUT).await;
        group.fail();
        let elected = group.elect_after(attempts, request::SEND_MESSAGE_V2);
        let (sent, ()) = tokio::join!(producer.send(Message::new("T", "x")), elected);
        sent.expect("the new master takes it");
        producer.send(Message::new("unseen", "x")).await.expect("a new topic has the new master, too");
        assert_eq!(group.second.request_count(request::SEND_MESSAGE_V2), 2);
    }
}

#[tokio::test]
async fn a_half_at_a_paused_master_stays_in_doubt_and_a_verdict_goes_to_the_new_master() {
    let group = ScriptedFailoverCluster::whose_master_fails_with(silence).await;
    let producer = group.producer(TEST_TIMEOUT).await;
    let stored = producer.send_half(Message::new("T", "x")).await.expect("stored");
    group.fail();
    let elected = async {
        wait_for_requests(&group.first, 2, request::SEND_MESSAGE_V2).await;
        group.elect_after(1, request::END_TRANSACTION).await;
    };
    let (half, ended, ()) =
        tokio::join!(producer.send_half(Message::new("T", "y")), producer.end(&stored, Verdict::Commit), elected);
    assert!(half.expect_err("no response").may_be_stored());
    assert_eq!(ended, Ok(()));
    assert_eq!(
        [request::SEND_MESSAGE_V2, request::END_TRANSACTION].map(|code| group.second.request_count(code)),
        [0, 1]
    );
}

#[tokio::test]
async fn a_half_that_no_master_took_is_sent_to_the_next_one() {
    let group = ScriptedFailoverCluster::whose_master_fails_with(no_master).await;
    let producer = group.producer(TEST_TIMEOUT).await;
    group.fail();
    let (half, ()) =
        tokio::join!(producer.send_half(Message::new("T", "x")), group.elect_after(5, request::SEND_MESSAGE_V2));
    half.expect("the new master takes it");
}

#[tokio::test]
async fn a_send_that_finds_no_master_until_its_deadline_is_not_in_doubt() {
    let registered = Arc::new(Mutex::new((0, "127.0.0.1:1".to_owned(), Some(Epoch(1)))));
    let namesrv = name_server(registered, Arc::default()).await;
    // The first attempt is made however late it is, so only the send's own timeout may be short.
    let builder = Producer::builder(&namesrv.address).client_options(hourly).send_timeout(Duration::from_secs(1));
    let producer = builder.build().await.expect("valid");
    let error = producer.send(Message::new("T", "x")).await.expect_err("nobody there");
    assert!(!error.may_be_stored() && error.to_string().contains("127.0.0.1:1"), "{error}");
}

#[tokio::test]
async fn send_has_only_the_usual_retries_when_a_single_broker_rejects_it() {
    let broker = ScriptedServer::broker(no_master).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let producer = Producer::builder(&namesrv.address).send_timeout(TEST_TIMEOUT).build().await.expect("valid");
    let error = producer.send(Message::new("T", "x")).await.expect_err("rejected");
    assert_eq!((error.attempts, namesrv.request_count(request::GET_BROKER_CLUSTER_INFO)), (3, 0));
}

#[tokio::test]
async fn a_producer_that_starts_between_two_masters_waits_for_the_next() {
    let master = replica(Arc::default(), silence).await;
    let registered = Arc::new(Mutex::new((2, master.address.clone(), None)));
    let namesrv = name_server(registered.clone(), Arc::default()).await;
    let builder = Producer::builder(&namesrv.address).client_options(hourly).send_timeout(TEST_TIMEOUT);
    let producer = builder.build().await.expect("valid");
    let elected = async {
        wait_for_requests(&namesrv, 1, request::GET_BROKER_CLUSTER_INFO).await;
        *registered.lock() = (0, master.address.clone(), Some(Epoch(2)));
    };
    let (sent, ()) = tokio::join!(producer.send(Message::new("T", "x")), elected);
    sent.expect("stored");
}

#[tokio::test]
async fn a_producer_that_starts_after_the_failover_does_not_wait_for_the_silent_name_server() {
    let group = ScriptedFailoverCluster::whose_master_fails_with(no_master).await;
    group.fail();
    group.elect();
    let sent = async { group.producer(TEST_TIMEOUT).await.send(Message::new("T", "x")).await };
    tokio::time::timeout(TEST_TIMEOUT, sent).await.expect("the route comes from another name server").expect("stored");
}

#[tokio::test]
async fn idle_producer_registers_at_the_new_master() {
    let group = ScriptedFailoverCluster::whose_master_fails_with(silence).await;
    let _producer = group.producer(TEST_TIMEOUT).await;
    group.fail();
    group.elect();
    wait_for_requests(&group.second, 1, request::HEART_BEAT).await;
}

#[tokio::test]
async fn an_orderly_consumer_takes_its_locks_offsets_and_pulls_to_the_new_master() {
    let group = ScriptedFailoverCluster::whose_master_fails_with(silence).await;
    let builder = PushConsumer::builder(&group.name_servers).group("g").subscribe("T", Filter::all());
    let builder = builder.client_options(hourly).options(|options| {
        options.lock_interval = HOUR;
        options.commit_interval = HOUR;
        options.hold = HOUR;
    });
    let consumer =
        builder.orderly(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack)).start().await.expect("valid");
    wait_for_requests(&group.first, 2, request::PULL_MESSAGE).await;
    group.fail();
    group.elect();
    for code in [request::HEART_BEAT, request::LOCK_BATCH_MQ, request::UPDATE_CONSUMER_OFFSET, request::PULL_MESSAGE] {
        wait_for_requests(&group.second, 1, code).await;
    }
    consumer.shut_down().await;
}

#[tokio::test]
async fn held_pull_moves_to_the_new_master_without_an_error() {
    let group = ScriptedFailoverCluster::whose_master_fails_with(silence).await;
    let pulls = PullConsumer::builder(&group.name_servers).group("pulls").client_options(hourly);
    let pulls = pulls.build().await.expect("valid");
    let queue = pulls.queues("T").await.expect("a route").remove(0);
    let moved = async {
        wait_for_requests(&group.first, 1, request::PULL_MESSAGE).await;
        group.fail();
        group.elect();
        wait_for_requests(&group.second, 1, request::PULL_MESSAGE).await;
    };
    tokio::select! {
        pulled = pulls.pull(&queue, QueueOffset(0), 1, HOUR) => panic!("the pull ended: {pulled:?}"),
        () = moved => {}
    }
}
