//! Tests of the drain of broker `a` to broker `b`, also with a crash of either master.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use mq_namesrv::NamesrvConfig;
use mq_net::Listener;
use mq_protocol::body::{self, ConsumeStats, KvTable, LockBatchRequestBody, MessageQueue};
use mq_protocol::cluster::{BrokerState, ClusterView, MOVING, ORDER_NAMESPACE};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::drain::{DrainCommand, DrainOptions, DrainReport, RemainderKind};
use mq_protocol::header::{KvNamespace, PullMessage, PutKvConfig};
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::record::{self, Message};
use mq_protocol::{sys_flag, topic};
use mq_test_support::{TIMEOUT, case_seed, equal, eventually, matching};
use mq_testkit::cluster::TestNameServer;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, timeout};

use crate::consumer_offsets::start_at;
use crate::harness::{BrokerEnv, Client, PullBuilder, START, SendBuilder, TestBroker, commit_offset, end, pulled};
use crate::lite::{ADD, GROUP, LiteClient};
use crate::pop::call_ok;
use crate::retries::back;
use crate::scheduled::{Member, NOTHING, bodies};
use crate::timers::{delivered, recall};
use crate::topics_and_groups::{create, group};
use crate::users::command;

const HOUR: Duration = Duration::from_secs(3600);

/// A master with the topic `T`, which the group `g` consumes.
struct TestMaster {
    name: &'static str,
    env: BrokerEnv,
    broker: TestBroker,
    client: Client,
}

impl TestMaster {
    async fn start(name: &'static str, env: BrokerEnv, name_server: &TestNameServer) -> Self {
        Box::pin(Self::start_with(name, env, &[name_server.address], Duration::ZERO)).await
    }

    async fn start_with(
        name: &'static str,
        env: BrokerEnv,
        name_servers: &[SocketAddr],
        route_refresh: Duration,
    ) -> Self {
        let starting = env.start_with(|config| {
            config.broker_name = name.into();
            config.name_servers = name_servers.iter().map(ToString::to_string).collect();
            config.recall = true;
            config.drain_route_refresh = route_refresh;
        });
        let broker = starting.await;
        broker.broker.registered().await;
        let client = broker.connect().await;
        Self { name, env, broker, client }
    }

    async fn crash(self, name_server: &TestNameServer) -> Self {
        drop(self.client);
        self.broker.abandon().await;
        self.env.wait_unlocked().await;
        Box::pin(Self::start(self.name, self.env, name_server)).await
    }

    async fn report(&mut self) -> DrainReport {
        let response = call_ok(&mut self.client, Command::request(request::GET_DRAIN_REPORT)).await;
        body::from_json("report", &response.body).unwrap()
    }

    async fn wait_for(&mut self, condition: fn(&DrainReport) -> bool) {
        eventually("the drain advances", async || matching(self.report().await, condition)).await;
    }

    /// Returns true if this master knows that it owns the keys of `a`.
    async fn owns_keys(&mut self) -> bool {
        let response = call_ok(&mut self.client, Command::request(request::GET_CLUSTER_VIEW)).await;
        body::from_json::<ClusterView>("view", &response.body).unwrap().resolve("a") == self.name
    }

    /// Locks the queue, pulls once, and commits one message, as an orderly consumer does. Returns its body.
    async fn read_in_order(&mut self, group: &str, topic: &str) -> Option<u32> {
        let lock = LockBatchRequestBody {
            client_id: "client".into(),
            consumer_group: group.into(),
            mq_set: vec![MessageQueue { topic: topic.into(), broker_name: self.name.into(), queue_id: 0 }],
            only_this_broker: false,
        };
        call_ok(&mut self.client, Command::request(request::LOCK_BATCH_MQ).with_body(body::to_json(&lock))).await;
        let offset = self.client.offset(group, topic, 0, None).await.unwrap().cast_signed();
        let pull = PullMessage::new(group.into(), topic.into(), QueueId(0), offset);
        let (.., bodies) = pulled(&self.client.call(Command::request_with(request::PULL_MESSAGE, &pull)).await);
        let number = String::from_utf8_lossy(bodies.first()?).parse().unwrap();
        call_ok(&mut self.client, commit_offset(group, topic, 0, offset + 1)).await;
        Some(number)
    }

    async fn consume_all(&mut self) {
        let end = self.client.max_offset("T", 0).await;
        call_ok(&mut self.client, commit_offset("g", "T", 0, end.cast_signed())).await;
    }

    /// Sends five messages, which only `g` consumes.
    async fn send_five(&mut self) {
        for _ in 0..5 {
            self.client.send(SendBuilder::to("T")).await;
        }
        self.consume_all().await;
    }

    async fn lag(&mut self, group: &str) -> u64 {
        let request = command(request::GET_CONSUME_STATS, &[("consumerGroup", group)]);
        let response = call_ok(&mut self.client, request).await;
        body::from_json::<ConsumeStats>("progress", &response.body).unwrap().lag()
    }

    /// Shows that five unread messages of `group`, and nothing else, prevent the removal.
    async fn assert_removal_is_rejected(&mut self, group: &str, successor: &str) {
        let options = DrainOptions {
            successor: Some(successor.into()),
            ignored_groups: vec![group.into()],
            ..Default::default()
        };
        call_ok(&mut self.client, change(&DrainCommand::Start(options))).await;
        self.wait_for(DrainReport::is_drained).await;
        call_ok(&mut self.client, drain_to(successor)).await;
        let remark = self.client.call(change(&DrainCommand::Remove)).await.remark.expect("the removal is rejected");
        assert!(remark.contains("is not drained (lag 5"), "{remark}");
    }

    /// Returns false if the fence has rejected the send.
    async fn try_send(&mut self) -> bool {
        let reply = self.client.call(SendBuilder::to("T").command()).await;
        let remark = reply.remark.unwrap_or_default();
        assert!(reply.code == response::SUCCESS || remark.starts_with(MOVING), "{remark}");
        reply.code == response::SUCCESS
    }

    /// The group stays one message behind, so that a fence begins and cannot succeed.
    async fn drain_until_fenced(&mut self) {
        assert!(self.try_send().await);
        call_ok(&mut self.client, drain_to("b")).await;
        eventually("the fence rejects a send", async || {
            let last = self.client.max_offset("T", 0).await - 1;
            call_ok(&mut self.client, commit_offset("g", "T", 0, last.cast_signed())).await;
            !self.try_send().await
        })
        .await;
    }

    /// Returns the bodies of all timers that are due within an hour. A later timer shows that no other follows.
    async fn fire_timers(&mut self) -> Vec<String> {
        self.client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "3700").body("last")).await;
        self.env.clock.advance(2 * HOUR);
        let mut bodies: Vec<String> = Vec::new();
        while bodies.pop_if(|body| body == "last").is_none() {
            let next = delivered(&mut self.client, bodies.len(), 1).await;
            bodies.extend(next.iter().map(|body| body.trim_end().to_owned()));
        }
        bodies
    }
}

async fn cluster() -> (TestNameServer, TestMaster, TestMaster) {
    Box::pin(cluster_with(Duration::ZERO)).await
}

async fn cluster_with(route_refresh: Duration) -> (TestNameServer, TestMaster, TestMaster) {
    let name_server = TestNameServer::start().await.unwrap();
    let mut a = Box::pin(TestMaster::start_with("a", BrokerEnv::new(), &[name_server.address], route_refresh)).await;
    let mut b = Box::pin(TestMaster::start("b", BrokerEnv::new(), &name_server)).await;
    for master in [&mut a, &mut b] {
        for request in [create("T", 1, 6, ""), group("g", 3), commit_offset("g", "T", 0, 0)] {
            call_ok(&mut master.client, request).await;
        }
    }
    (name_server, a, b)
}

fn change(command: &DrainCommand) -> Command {
    Command::request(request::CHANGE_DRAIN).with_body(body::to_json(command))
}

fn drain_to(successor: &str) -> Command {
    change(&DrainCommand::Start(DrainOptions { successor: Some(successor.into()), ..DrainOptions::default() }))
}

fn in_an_hour(body: &str) -> SendBuilder {
    SendBuilder::to("T").property("TIMER_DELAY_SEC", "3600").body(body.to_owned())
}

#[tokio::test]
async fn report_counts_all_that_a_removal_would_lose() {
    let (_name_server, mut a, _b) = cluster().await;
    let (_, failed) = parse_offset_id(&a.client.send(SendBuilder::to("T")).await.msg_id).unwrap();
    for request in [
        back(failed, "g", 0, None),
        back(failed, "g", -1, None),
        create("Unread", 1, 6, ""),
        SendBuilder::to("Unread").command(),
        SendBuilder::to("T").property("DELAY", "5").command(),
        SendBuilder::to("T").half("key").command(),
        in_an_hour("timer").command(),
    ] {
        call_ok(&mut a.client, request).await;
    }
    let expected =
        "lag 2, retries 1, delayed 1, timers 1, open half messages 1, dead letters 1, queues of order keys 2";
    eventually("all is counted", async || equal(a.report().await.summary(), expected)).await;
}

#[tokio::test]
async fn keys_move_once_an_open_transaction_is_consumed() {
    let (_name_server, mut a, _b) = cluster().await;
    let half = a.client.send(SendBuilder::to("T").half("key")).await;
    call_ok(&mut a.client, drain_to("b")).await;
    call_ok(&mut a.client, end(&half, "producers", sys_flag::TRANSACTION_COMMIT)).await;
    a.wait_for(|report| report.count(RemainderKind::Lag) == 1).await;
    assert_eq!(a.report().await.record.state, BrokerState::Draining);
    a.consume_all().await;
    a.wait_for(DrainReport::is_drained).await;
}

#[tokio::test]
async fn removal_is_rejected_until_a_dead_letter_is_given_up() {
    let (_name_server, mut a, _b) = cluster().await;
    let (_, failed) = parse_offset_id(&a.client.send(SendBuilder::to("T")).await.msg_id).unwrap();
    a.consume_all().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    call_ok(&mut a.client, back(failed, "g", -1, None)).await;
    let remark = a.client.call(change(&DrainCommand::Remove)).await.remark.unwrap();
    assert!(remark.contains("dead letters 1") && remark.contains("--ignore-topic %DLQ%g"), "{remark}");
    let options = DrainOptions { successor: Some("b".into()), ignored_groups: vec!["g".into()], ..Default::default() };
    call_ok(&mut a.client, change(&DrainCommand::Start(options))).await;
    call_ok(&mut a.client, change(&DrainCommand::Remove)).await;
}

#[tokio::test]
async fn stopped_group_with_a_start_has_lag_at_an_added_broker() {
    for from in ["first", "timestamp:0"] {
        let (name_server, mut a, _b) = cluster().await;
        assert_eq!(start_at(&mut a.client, "stopped", "+consume.from", from).await, response::SUCCESS);
        assert_eq!(a.client.offset("stopped", "T", 0, None).await, Ok(0));
        let mut added = Box::pin(TestMaster::start("c", BrokerEnv::new(), &name_server)).await;
        for request in [create("T", 1, 6, ""), group("g", 3)] {
            call_ok(&mut added.client, request).await;
        }
        added.send_five().await;
        eventually("the group has lag", async || equal(added.lag("stopped").await, 5_u64)).await;
        added.assert_removal_is_rejected("stopped", "a").await;
    }
}

#[tokio::test]
async fn removal_is_rejected_for_a_group_that_has_read_only_at_another_broker() {
    let (_name_server, mut a, mut b) = cluster().await;
    a.send_five().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    assert_eq!(start_at(&mut b.client, "late", "+consume.from", "first").await, response::SUCCESS);
    assert_eq!(b.client.offset("late", "T", 0, None).await, Ok(0));
    a.assert_removal_is_rejected("late", "b").await;
}

#[tokio::test]
async fn removal_is_rejected_for_a_group_of_another_broker_that_has_only_an_offset_here() {
    let (name_server, mut a, mut b) = cluster().await;
    a.send_five().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    // After a restart the topic is no longer new, so only the drain copies its groups.
    let mut a = Box::pin(a.crash(&name_server)).await;
    let delete = command(request::DELETE_SUBSCRIPTIONGROUP, &[("groupName", "late"), ("cleanOffset", "false")]);
    for request in [group("late", 3), commit_offset("late", "T", 0, 0), delete] {
        call_ok(&mut a.client, request).await;
    }
    for request in [group("late", 3), commit_offset("late", "T", 0, 0)] {
        call_ok(&mut b.client, request).await;
    }
    a.assert_removal_is_rejected("late", "b").await;
}

#[tokio::test]
async fn drain_gives_no_offset_to_a_deleted_group() {
    let (name_server, mut a, mut b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    // This broker must not see the group while it exists.
    a.broker.abandon().await;
    let delete = command(request::DELETE_SUBSCRIPTIONGROUP, &[("groupName", "old"), ("cleanOffset", "false")]);
    for request in [group("old", 3), commit_offset("old", "T", 0, 0), delete] {
        call_ok(&mut b.client, request).await;
    }
    a.env.wait_unlocked().await;
    let mut a = Box::pin(TestMaster::start("a", a.env, &name_server)).await;
    a.wait_for(DrainReport::is_drained).await;
    assert_eq!(a.client.offset("old", "T", 0, Some(false)).await, Err(response::QUERY_NOT_FOUND));
}

#[tokio::test]
async fn removal_is_rejected_for_a_group_with_a_start_that_has_never_run() {
    let (_name_server, mut a, _b) = cluster().await;
    a.send_five().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    assert_eq!(start_at(&mut a.client, "new", "+consume.from", "first").await, response::SUCCESS);
    let remark = a.client.call(change(&DrainCommand::Remove)).await.remark.unwrap_or_default();
    assert!(remark.contains("waiting for the group new"), "{remark}");
    // A group that has run does not block the removal, even if its only topic is ignored.
    assert_eq!(start_at(&mut a.client, "old", "+consume.from", "first").await, response::SUCCESS);
    call_ok(&mut a.client, commit_offset("old", "T", 0, 0)).await;
    let options = DrainOptions {
        successor: Some("b".into()),
        ignored_groups: vec!["new".into()],
        ignored_topics: vec!["T".into()],
    };
    call_ok(&mut a.client, change(&DrainCommand::Start(options))).await;
    call_ok(&mut a.client, change(&DrainCommand::Remove)).await;
}

#[tokio::test]
async fn group_has_lag_in_a_topic_whose_member_is_stopped() {
    let (_name_server, mut a, _b) = cluster().await;
    a.client.heartbeat("client", &[], &[("both", "Other", "*")]).await;
    call_ok(&mut a.client, commit_offset("both", "T", 0, 0)).await;
    a.send_five().await;
    assert_eq!(a.lag("both").await, 5);
    a.assert_removal_is_rejected("both", "b").await;
}

#[tokio::test]
async fn removal_is_rejected_while_another_broker_is_down() {
    let (_name_server, mut a, b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    b.broker.stop().await.unwrap();
    let remark = a.client.call(change(&DrainCommand::Remove)).await.remark.unwrap_or_default();
    assert!(remark.contains("which groups read its topics"), "{remark}");
}

#[tokio::test]
async fn running_group_has_no_lag_in_a_topic_that_it_never_read() {
    let (_name_server, mut a, _b) = cluster().await;
    a.client.heartbeat("client", &[], &[("other", "Other", "*")]).await;
    a.send_five().await;
    let request = command(request::GET_CONSUME_STATS, &[("consumerGroup", "other"), ("topic", "T")]);
    let response = call_ok(&mut a.client, request).await;
    assert_eq!(body::from_json::<ConsumeStats>("progress", &response.body).unwrap().lag(), 0);
}

#[tokio::test]
async fn two_brokers_cannot_drain_to_each_other() {
    let (_name_server, mut a, mut b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    assert_ne!(b.client.call(drain_to("a")).await.code, response::SUCCESS);
}

#[tokio::test]
async fn successor_replaces_a_drained_broker_in_static_orders() {
    let route_refresh = Duration::from_secs(1);
    let (name_server, mut a, _b) = cluster_with(route_refresh).await;
    let began = Instant::now();
    let mut namesrv = Client::connect(name_server.address).await;
    let put = PutKvConfig { namespace: ORDER_NAMESPACE.into(), key: "T".into(), value: "a:1;b:1".into() };
    call_ok(&mut namesrv, Command::request_with(request::PUT_KV_CONFIG, &put)).await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    assert!(began.elapsed() >= 2 * route_refresh, "clients read the permissions, and later the list");
    let list = KvNamespace { namespace: ORDER_NAMESPACE.into() };
    let reply = call_ok(&mut namesrv, Command::request_with(request::GET_KVLIST_BY_NAMESPACE, &list)).await;
    let orders: KvTable = body::from_json("table", &reply.body).unwrap();
    assert_eq!(orders.table["T"], "b:1;b:1");
}

#[tokio::test]
async fn sends_are_accepted_while_routes_may_be_stale() {
    let (_name_server, mut a, _b) = cluster_with(HOUR).await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(|report| (1..HOUR.as_secs()).contains(&report.count(RemainderKind::StaleRoutes))).await;
    assert!(a.try_send().await);
}

#[tokio::test]
async fn moved_broker_stores_a_oneway_send() {
    let (_name_server, mut a, _b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    a.client.post(SendBuilder::to("T").command().oneway()).await;
    assert!(!a.try_send().await);
    a.wait_for(|report| report.count(RemainderKind::Lag) == 1).await;
}

#[tokio::test]
async fn removed_broker_rejects_a_retry() {
    let (_name_server, mut a, _b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    call_ok(&mut a.client, change(&DrainCommand::Remove)).await;
    let reply = a.client.call(SendBuilder::to(&topic::retry_topic("g")).command()).await;
    assert_eq!(reply.code, response::SERVICE_NOT_AVAILABLE);
}

#[tokio::test]
async fn keys_do_not_wait_for_messages_that_a_group_filters_out() {
    let (_name_server, mut a, _b) = cluster().await;
    a.client.heartbeat("client", &[], &[("g", "T", "wanted")]).await;
    a.client.send(SendBuilder::to("T").property("TAGS", "other")).await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(|report| report.record.state.has_moved()).await;
}

#[tokio::test]
async fn lite_messages_are_lag_until_they_are_acknowledged() {
    let (_name_server, mut a, _b) = cluster().await;
    let client = LiteClient::set_up(&a.broker.node, &[]).await;
    client.subscribe(ADD, &["x"]).await.unwrap();
    client.send("x1 y1 y2").await;
    let received = client.wait().await;
    let lags = |report: DrainReport| {
        let rows = report.remaining.into_iter().filter(|row| row.kind == RemainderKind::Lag);
        rows.map(|row| (row.group, row.count)).collect::<Vec<_>>()
    };
    assert_eq!(lags(a.report().await), [(Some(GROUP.to_owned()), 1), (None, 2)]);
    client.ack(&received[0]).await.unwrap();
    assert_eq!(lags(a.report().await), [(None, 2)]);
}

#[tokio::test]
async fn wildcard_lite_group_of_another_broker_has_lag() {
    let (_name_server, mut a, b) = cluster().await;
    let wildcard = [("lite.sub.wildcard", "true")];
    LiteClient::set_up(&a.broker.node, &wildcard).await.send("x1 y1").await;
    call_ok(&mut a.client, command(request::DELETE_SUBSCRIPTIONGROUP, &[("groupName", GROUP)])).await;
    LiteClient::set_up(&b.broker.node, &wildcard).await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(|report| report.remaining.iter().any(|row| row.group.as_deref() == Some(GROUP) && row.count == 2)).await;
}

#[tokio::test]
async fn fence_is_lifted_for_a_transaction_that_waits_at_it() {
    let (_name_server, mut a, _b) = cluster().await;
    let mut open = a.client.send(SendBuilder::to("T").half("first")).await;
    call_ok(&mut a.client, drain_to("b")).await;
    // Each half message is decided only after the next one is stored.
    eventually("the fence rejects a half message", async || {
        let reply = a.client.call(SendBuilder::to("T").half(&open.msg_id).command()).await;
        if reply.code == response::SUCCESS {
            call_ok(&mut a.client, end(&open, "producers", sys_flag::TRANSACTION_ROLLBACK)).await;
            open = reply.header().unwrap();
        }
        reply.code == response::SERVICE_NOT_AVAILABLE
    })
    .await;
    eventually("the fence is lifted", async || a.try_send().await).await;
}

#[tokio::test]
async fn drain_continues_after_either_master_crashes_during_the_fence() {
    for victim in ["a", "b"] {
        let (name_server, mut a, mut b) = cluster().await;
        a.drain_until_fenced().await;
        if victim == "a" {
            a = a.crash(&name_server).await;
            assert!(a.try_send().await, "the fence ends with its master");
        } else {
            b = b.crash(&name_server).await;
        }
        assert_eq!(a.report().await.record.state, BrokerState::Draining, "crash of {victim}");
        a.consume_all().await;
        a.wait_for(DrainReport::is_drained).await;
        assert_eq!((a.try_send().await, b.try_send().await), (false, true), "crash of {victim}");
    }
}

#[tokio::test]
async fn moved_broker_rejects_sends_after_a_crash() {
    let (name_server, mut a, _b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    assert!(!a.crash(&name_server).await.try_send().await);
}

#[tokio::test]
async fn timers_are_delivered_once_after_either_master_crashes_during_the_export() {
    for victim in ["a", "b"] {
        let (name_server, mut a, mut b) = cluster().await;
        let expected: Vec<String> = (0..30).map(|number: u32| number.to_string()).collect();
        for body in &expected {
            // Each timer needs a request of its own.
            a.client.send(in_an_hour(&(body.clone() + &" ".repeat(130 << 10)))).await;
        }
        call_ok(&mut a.client, drain_to("b")).await;
        let first_import = async { while b.report().await.count(RemainderKind::Timers) == 0 {} };
        timeout(TIMEOUT, first_import).await.expect("the export begins");
        if victim == "a" {
            a = a.crash(&name_server).await;
        } else {
            b = b.crash(&name_server).await;
        }
        a.wait_for(DrainReport::is_drained).await;
        assert_eq!(b.fire_timers().await, expected, "crash of {victim}");
        a.env.clock.advance(2 * HOUR);
        eventually("the source's timers are due", async || {
            equal(a.broker.broker.pending_timers().unwrap().into_values().sum::<u64>(), 0_u64)
        })
        .await;
        // The response to this send shows that all earlier appends are visible.
        a.client.send(SendBuilder::to(&topic::retry_topic("g"))).await;
        assert_eq!(a.client.max_offset("T", 0).await, 0, "crash of {victim}");
    }
}

#[tokio::test]
async fn successor_finds_the_cursor_of_an_import_in_its_log() {
    let (name_server, mut a, mut b) = cluster().await;
    a.client.send(SendBuilder::to("T")).await;
    let stored = a.client.pull(PullBuilder::new("T", 0, 0)).await.remove(0);
    let slot = START.plus(HOUR).to_string();
    let timer = SendBuilder::to("T").property("TIMER_OUT_MS", slot);
    let properties = timer.property("REAL_TOPIC", "T").property("REAL_QID", "0").properties.encode();
    let import = |offsets: [u64; 2]| {
        let mut records: Vec<u8> = Vec::new();
        for offset in offsets {
            let start = records.len();
            let timer =
                Message { properties: properties.clone(), body: offset.to_string().into(), ..stored.message.clone() };
            timer.encode(&mut records).unwrap();
            record::stamp(&mut records[start..], stored.queue_offset, LogOffset(offset), START);
        }
        let mut request = Command::request(request::IMPORT_TIMERS).with_body(records);
        request.ext.push("source", "a");
        request
    };
    call_ok(&mut b.client, import([1, 2])).await;
    drop(b.client);
    b.broker.abandon().await;
    b.env.wait_unlocked().await;
    // Erase the import cursor, as if the broker had crashed between appending the timers and saving it.
    std::fs::write(b.env.directory.path().join("config/cluster.json"), "{}").unwrap();
    let mut b = Box::pin(TestMaster::start("b", b.env, &name_server)).await;
    call_ok(&mut b.client, import([2, 3])).await;
    assert_eq!(b.fire_timers().await, ["1", "2", "3"]);
}

#[tokio::test]
async fn recall_handles_work_in_every_state_of_a_drain() {
    let (_name_server, mut a, mut b) = cluster().await;
    let mut handles = Vec::new();
    for body in ["active", "moved", "removed", "stays"] {
        handles.push(a.client.send(in_an_hour(body)).await.recall_handle.unwrap());
    }
    call_ok(&mut a.client, recall("T", &handles[0])).await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    let accepts = async |master: &mut TestMaster, request: Command| {
        matching(master.client.call(request).await, |reply| reply.code == response::SUCCESS)
    };
    eventually("the recall is exported", async || accepts(&mut a, recall("T", &handles[1])).await).await;
    eventually("the broker is removed", async || accepts(&mut a, change(&DrainCommand::Remove)).await).await;
    eventually("the successor takes the handle", async || accepts(&mut b, recall("T", &handles[2])).await).await;
    assert_eq!(b.fire_timers().await, ["stays"]);
}

#[tokio::test]
async fn status_follows_the_other_brokers_until_the_removal() {
    let (_name_server, mut a, mut b) = cluster().await;
    a.send_five().await;
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    for request in [group("late", 3), commit_offset("late", "T", 0, 0)] {
        call_ok(&mut b.client, request).await;
    }
    a.wait_for(|report| report.count(RemainderKind::Lag) == 5).await;
    b.broker.stop().await.unwrap();
    a.wait_for(|report| report.waiting_for.as_ref().is_some_and(|what| what.contains("every other broker"))).await;
}

#[tokio::test]
async fn name_server_that_missed_a_drain_serves_no_stale_order() {
    let env = BrokerEnv::new();
    let config =
        || NamesrvConfig { kv_config_path: Some(env.directory.path().join("kv.json")), ..NamesrvConfig::default() };
    let down = TestNameServer::start_on(mq_test_support::listen_on_free_port().await.into(), config()).unwrap();
    let others = [TestNameServer::start().await.unwrap(), TestNameServer::start().await.unwrap()];
    let addresses = [down.address, others[0].address, others[1].address];
    let mut a = Box::pin(TestMaster::start_with("a", BrokerEnv::new(), &addresses, Duration::ZERO)).await;
    let mut b = Box::pin(TestMaster::start_with("b", BrokerEnv::new(), &addresses, Duration::ZERO)).await;
    for master in [&mut a, &mut b] {
        call_ok(&mut master.client, create("T", 1, 6, "")).await;
    }
    let put = PutKvConfig { namespace: ORDER_NAMESPACE.into(), key: "T".into(), value: "a:1;b:1".into() };
    call_ok(&mut Client::connect(down.address).await, Command::request_with(request::PUT_KV_CONFIG, &put)).await;
    down.stop().await.unwrap();
    // A listener that never accepts simulates a hung name server.
    let listener = eventually("the port is free", async || Listener::bind(addresses[0]).await).await;

    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(DrainReport::is_drained).await;
    call_ok(&mut a.client, change(&DrainCommand::Remove)).await;
    eventually("the successor knows of the move", async || b.owns_keys().await).await;
    a.broker.stop().await.unwrap();
    // A restart discards the connections that wait at the port.
    drop(listener);
    let listener = eventually("the port is free", async || Listener::bind(addresses[0]).await).await;

    let returned = TestNameServer::start_on(listener, config()).unwrap();
    let mut namesrv = Client::connect(returned.address).await;
    let route = command(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]);
    eventually("the topic has a route", async || namesrv.call(route.clone()).await.code == response::SUCCESS).await;
    let list = KvNamespace { namespace: ORDER_NAMESPACE.into() };
    let reply = call_ok(&mut namesrv, Command::request_with(request::GET_KVLIST_BY_NAMESPACE, &list)).await;
    assert_eq!(body::from_json::<KvTable>("table", &reply.body).unwrap().table["T"], "b:1;b:1");
}

#[tokio::test]
async fn ordered_group_that_starts_after_the_move_reads_the_old_broker_first() {
    let (_name_server, mut a, mut b) = cluster().await;
    a.client.send(SendBuilder::to("T").body("1")).await;
    a.consume_all().await;
    call_ok(&mut a.client, drain_to("b")).await;
    eventually("the keys move", async || b.owns_keys().await).await;
    b.client.send(SendBuilder::to("T").body("2")).await;
    assert_eq!(eventually("the old group continues", async || b.read_in_order("g", "T").await).await, 2);
    for master in [&mut a, &mut b] {
        assert_eq!(start_at(&mut master.client, "new", "+consume.from", "first").await, response::SUCCESS);
    }
    assert_eq!(b.read_in_order("new", "T").await, None);
    assert_eq!(a.read_in_order("new", "T").await, Some(1));
    assert_eq!(eventually("the new group continues", async || b.read_in_order("new", "T").await).await, 2);
}

#[tokio::test]
async fn keys_move_only_once_their_failed_messages_are_finished() {
    let (_name_server, mut a, mut b) = cluster().await;
    let member = Member::connect(&a.broker.node).await;
    member.send("a1 x1").await;
    for message in member.expect(&["a1", "x1"]).await {
        member.fail(&message).await;
    }
    call_ok(&mut a.client, drain_to("b")).await;
    a.wait_for(|report| report.count(RemainderKind::InFlight) == 2 && report.waiting_for.is_some()).await;
    // The master checks twice a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!b.owns_keys().await);
    a.env.clock.advance(Duration::from_secs(11));
    member.ack(&member.expect(&["a1", "x1"]).await[..1]).await;
    eventually("the keys move", async || b.owns_keys().await).await;
}

#[tokio::test]
async fn successor_holds_back_only_the_messages_with_a_key() {
    let (name_server, mut a, mut b) = cluster().await;
    call_ok(&mut a.client, drain_to("b")).await;
    eventually("the keys move", async || b.owns_keys().await).await;
    a.client.post(SendBuilder::to("T").command().oneway()).await;
    a.wait_for(|report| report.count(RemainderKind::Lag) == 1).await;
    // A new start knows of no group that has finished the old broker.
    let b = b.crash(&name_server).await;
    let member = Member::connect(&b.broker.node).await;
    member.send("a1 x1").await;
    member.expect(&["x1"]).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    a.consume_all().await;
    member.expect(&["a1"]).await;
}

const TOPICS: [&str; 2] = ["T", "U"];
const GROUPS: [&str; 6] = ["g", "g1", "g2", "g3", "g4", "g5"];

/// Ordered groups that start, stop and change their topics at random. The messages of a topic count up from 0.
struct DrainSimulation {
    a: TestMaster,
    b: TestMaster,
    rng: StdRng,
    is_removed: bool,
    sent: BTreeMap<&'static str, u32>,
    /// The topic and the connections of each running group.
    running: BTreeMap<&'static str, (&'static str, [Client; 2])>,
    /// The number of messages for each group and topic that it has ever read.
    received: BTreeMap<(&'static str, &'static str), u32>,
}

impl DrainSimulation {
    async fn take_random_steps(&mut self, groups: &[&'static str]) {
        for _ in 0..80 {
            let group = groups[self.rng.random_range(0..groups.len())];
            let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
            match self.rng.random_range(0..10) {
                0..2 => self.send(topic).await,
                2..4 => {
                    let mut clients = [self.a.broker.connect().await, self.b.broker.connect().await];
                    for client in &mut clients {
                        client.heartbeat("client", &[], &[(group, topic, "*")]).await;
                    }
                    self.running.insert(group, (topic, clients));
                    self.read(group, topic, false).await;
                }
                4 => _ = self.running.remove(group),
                choice => {
                    if let Some(&(topic, _)) = self.running.get(group) {
                        self.read(group, topic, choice < 8).await;
                    }
                }
            }
            let report = self.a.report().await;
            let is_waiting = report.record.state != BrokerState::Active && !report.is_drained();
            assert_eq!(report.waiting_for.is_some(), is_waiting, "{report:?}");
        }
    }

    async fn send(&mut self, topic: &'static str) {
        let owner = if self.b.owns_keys().await { &mut self.b } else { &mut self.a };
        let sent = self.sent.entry(topic).or_default();
        let reply = owner.client.call(SendBuilder::to(topic).body(sent.to_string()).command()).await;
        *sent += u32::from(reply.code == response::SUCCESS);
    }

    async fn read(&mut self, group: &'static str, topic: &'static str, prefers_a: bool) {
        let master = if prefers_a && !self.is_removed { &mut self.a } else { &mut self.b };
        let received = self.received.entry((group, topic)).or_default();
        if let Some(number) = master.read_in_order(group, topic).await {
            assert_eq!(number, *received, "{group} reads {topic} at {}", master.name);
            *received += 1;
        }
    }

    /// Lets every group read once more. Returns true if all have received everything.
    async fn catch_up(&mut self) -> bool {
        for (group, topic) in self.received.clone().into_keys() {
            self.read(group, topic, false).await;
            self.read(group, topic, true).await;
        }
        self.received.iter().all(|((_, topic), received)| *received == self.sent[topic])
    }
}

#[tokio::test]
async fn groups_that_change_during_a_drain_receive_everything_in_order() {
    for seed in (0..3).map(case_seed) {
        let (_name_server, mut a, mut b) = cluster().await;
        for master in [&mut a, &mut b] {
            call_ok(&mut master.client, create("U", 1, 6, "")).await;
            for group in GROUPS {
                assert_eq!(start_at(&mut master.client, group, "+consume.from", "first").await, response::SUCCESS);
            }
        }
        let mut run = DrainSimulation {
            a,
            b,
            rng: StdRng::seed_from_u64(seed),
            is_removed: false,
            sent: TOPICS.map(|topic| (topic, 0)).into(),
            running: BTreeMap::new(),
            received: TOPICS.map(|topic| (("g", topic), 0)).into(),
        };
        Box::pin(run.take_random_steps(&GROUPS[..2])).await;
        call_ok(&mut run.a.client, drain_to("b")).await;
        Box::pin(run.take_random_steps(&GROUPS[..4])).await;
        eventually("the keys move", async || run.catch_up().await && run.b.owns_keys().await).await;
        Box::pin(run.take_random_steps(&GROUPS)).await;
        for group in GROUPS {
            run.read(group, "T", false).await;
        }
        run.running.clear();
        // The removal is tried before each read, so one that succeeds too early leaves a gap.
        eventually("the broker is removed, and all groups have everything", async || {
            run.is_removed |= run.a.client.call(change(&DrainCommand::Remove)).await.code == response::SUCCESS;
            run.catch_up().await && run.is_removed
        })
        .await;
    }
}

#[tokio::test]
async fn keys_move_in_order_although_a_transaction_spans_every_fence() {
    let (_name_server, mut a, mut b) = cluster().await;
    let mut debit = a.client.send(SendBuilder::to("T").half("first").body("1")).await;
    call_ok(&mut a.client, drain_to("b")).await;
    // Each half message is decided only after the next is stored, so one is always open, as in a busy service.
    eventually("the keys move", async || {
        let reply = a.client.call(SendBuilder::to("T").half(&debit.msg_id).body("1").command()).await;
        if reply.code == response::SUCCESS {
            call_ok(&mut a.client, end(&debit, "producers", sys_flag::TRANSACTION_ROLLBACK)).await;
            debit = reply.header().unwrap();
        }
        b.owns_keys().await
    })
    .await;
    let credit = b.client.send(SendBuilder::to("T").half("credit").body("2")).await;
    call_ok(&mut b.client, end(&credit, "producers", sys_flag::TRANSACTION_COMMIT)).await;
    eventually("the credit is visible", async || b.client.max_offset("T", 0).await == 1).await;
    assert_eq!(b.read_in_order("g", "T").await, None);
    assert!(!a.report().await.is_drained());
    call_ok(&mut a.client, end(&debit, "producers", sys_flag::TRANSACTION_COMMIT)).await;
    assert_eq!(b.read_in_order("g", "T").await, None);
    assert_eq!(eventually("the debit arrives", async || a.read_in_order("g", "T").await).await, 1);
    assert_eq!(eventually("the credit arrives", async || b.read_in_order("g", "T").await).await, 2);
    a.wait_for(DrainReport::is_drained).await;
}
