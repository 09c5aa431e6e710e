//! One table of the operators' commands and lag figures for each kind of group. It uses the admin client of `mq admin`
//! and the console. `operators.rs` tests the resend of dead letters.

use std::collections::HashMap;
use std::time::Duration;

use mq_admin::{Admin, OffsetResetTarget, QueueProgress};
use mq_broker::{
    Connection, LiteSubscriptionChange, LiteSubscriptionRequest, ReceiveRequest, ReceivedMessage, Service, Settlement,
    VisibilityChange,
};
use mq_protocol::body::{ConsumeStats, TimeSeriesSubject};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    ConsumerSendMsgBack, OffsetResponse, PullMessage, PullMessageResponse, QueryConsumerOffset, UpdateConsumerOffset,
};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::topic;
use mq_store::ManualClock;
use mq_test_support::{FrameClient, equal, eventually};

use crate::consumer::{GROUP, TOPIC};
use crate::fixture::Cluster;

const QUEUE: QueueId = QueueId(0);
const INVISIBLE: Duration = Duration::from_secs(60);
/// The delay of level 1.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum GroupKind {
    Pull,
    Pop,
    Fifo,
    Lite,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum OperatorCommand {
    Nothing,
    ResetToStart,
    SkipAll,
    SkipOne,
    CloneOffsets,
    RecreateGroup,
    RecreateTopic,
}

/// Before the command, the group has consumed `a`, the retry of `b` waits, `c` is in flight, and `d` is unread. A cell
/// has the messages that a pull, pop, FIFO or lite group gets afterwards.
const CASES: [(OperatorCommand, [&str; 4]); 7] = [
    (OperatorCommand::Nothing, ["bcd", "bcd", "bcd", "bcd"]),
    // A rewind drops no retry.
    (OperatorCommand::ResetToStart, ["abbcd", "abbccd", "abcd", "abcd"]),
    // A pull group has one retry topic for all its topics, so a reset in one of them leaves it alone.
    (OperatorCommand::SkipAll, ["b", "", "", ""]),
    (OperatorCommand::RecreateTopic, ["xy", "xy", "xy", "xy"]),
    // A lite group rejects it.
    (OperatorCommand::SkipOne, ["bd", "bc", "cd", "bcd"]),
    // These are the messages of the other group.
    (OperatorCommand::CloneOffsets, ["cd", "d", "bcd", "bcd"]),
    (OperatorCommand::RecreateGroup, ["abcd", "abcd", "abcd", "abcd"]),
];

#[tokio::test]
async fn lag_and_deliveries_follow_each_command_for_each_kind_of_group() {
    let kinds = [GroupKind::Pull, GroupKind::Pop, GroupKind::Fifo, GroupKind::Lite];
    for (command, cells) in CASES {
        for (kind, expected) in kinds.into_iter().zip(cells) {
            Box::pin(check(kind, command, expected)).await;
        }
    }
}

#[tokio::test]
async fn delayed_retry_is_lag_without_an_age_after_a_restart() {
    // The messages of a long level wait as timers.
    for delay in ["1h", "3h"] {
        let setting = format!("messageDelayLevel={delay}");
        let (mut cluster, _clock) =
            Cluster::start_with_manual_clock(|config| assert_eq!(config.apply(&setting).unwrap(), [])).await;
        fill_topic(&cluster, GroupKind::Pull, &["a", "b"]).await;
        cluster.produce_with("no retry", 0, &[(name::DELAY, "1")]).await;
        Member::join(&cluster, GroupKind::Pull, GROUP).await.send_second_back().await;
        cluster.restart().await;
        let admin = cluster.admin();
        let masters = admin.masters().await.unwrap();
        eventually(delay, async || {
            let groups = admin.group_summaries(&masters).await.unwrap();
            let group = groups.iter().find(|group| group.name == GROUP).unwrap();
            equal((group.lag, group.in_flight, group.waiting_since), (1, 0, None))
        })
        .await;
    }
}

async fn check(kind: GroupKind, command: OperatorCommand, expected: &str) {
    let case = format!("{kind:?}, {command:?}");
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let admin = cluster.admin();
    fill_topic(&cluster, kind, &["a", "b", "c", "d"]).await;
    let mut member = Member::join(&cluster, kind, GROUP).await;
    member.begin(&cluster, &clock).await;
    member.wait_for_lag(&cluster, 3, &case).await;
    if command == OperatorCommand::Nothing {
        clock.advance(INVISIBLE / 2);
        eventually(format!("{case}: the chart has the lag"), async || {
            equal(admin.time_series(&TimeSeriesSubject::group(GROUP)).await.unwrap().pop().map(|it| it.lag), Some(3))
        })
        .await;
    }
    let mut member = Box::pin(run(&cluster, &admin, member, command)).await;
    // A group has no lag before its first read, and must not wait for what was in flight before a deletion.
    if !matches!(command, OperatorCommand::RecreateGroup | OperatorCommand::RecreateTopic) {
        member.wait_for_lag(&cluster, expected.len() as u64, &case).await;
        clock.advance(INVISIBLE);
    }
    let mut bodies = Vec::new();
    eventually(format!("{case}: the messages arrive"), async || {
        bodies.extend(member.consume().await.iter().map(|stored| char::from(stored.message.body[0])));
        bodies.sort_unstable();
        equal(String::from_iter(&bodies), expected)
    })
    .await;
    member.wait_for_lag(&cluster, 0, &case).await;
}

/// Returns the member that consumes after the command.
async fn run(cluster: &Cluster, admin: &Admin, mut member: Member, command: OperatorCommand) -> Member {
    let kind = member.kind;
    let master = admin.masters().await.unwrap().remove(0);
    assert_eq!(admin.groups_of(&master, TOPIC).await.unwrap(), [GROUP], "{kind:?}");
    let rows = admin.progress(GROUP, None).await.unwrap().queues;
    let row = rows.iter().find(|row| row.queue.topic == TOPIC).unwrap();
    match command {
        OperatorCommand::Nothing => {}
        OperatorCommand::ResetToStart | OperatorCommand::SkipAll => {
            let (target, to) = match command {
                OperatorCommand::SkipAll => (OffsetResetTarget::End, 4),
                _ => (OffsetResetTarget::Time(UnixMillis(0)), 0),
            };
            let plan = admin.plan_reset(GROUP, TOPIC, target).await.unwrap().remove(0);
            assert_eq!((plan.from, plan.to.0), (Some(row.committed), to), "{kind:?}: the dry run");
            let dropped = if kind == GroupKind::Pop && command == OperatorCommand::SkipAll { 2 } else { 0 };
            assert_eq!(admin.retries_dropped_by_reset(GROUP, TOPIC, target).await, Ok(dropped), "{kind:?}");
            let left = u64::from(kind == GroupKind::Pull && command == OperatorCommand::SkipAll);
            assert_eq!(admin.retries_left_by_skip(GROUP, TOPIC, target).await, Ok(left), "{kind:?}");
            admin.reset(GROUP, TOPIC, target).await.unwrap();
        }
        OperatorCommand::SkipOne => {
            let skipped = admin.reset_queue(GROUP, &row.queue, row.committed.plus(1)).await;
            assert_eq!(skipped.is_err(), kind == GroupKind::Lite, "{kind:?}: {skipped:?}");
        }
        OperatorCommand::CloneOffsets => {
            member = Member::join(cluster, kind, "heirs").await;
            member.positions.insert(TOPIC.into(), QueueOffset::ZERO);
            admin.clone_offsets(GROUP, "heirs", None).await.unwrap();
        }
        OperatorCommand::RecreateGroup => {
            admin.delete_group(GROUP).await.unwrap();
            member = Member::join(cluster, kind, GROUP).await;
        }
        OperatorCommand::RecreateTopic => {
            admin.delete_topic(TOPIC).await.unwrap();
            fill_topic(cluster, kind, &["x", "y"]).await;
            member = Member::join(cluster, kind, GROUP).await;
            assert_eq!(admin.client().lag("newcomers", TOPIC).await, Ok(2));
        }
    }
    member
}

async fn fill_topic(cluster: &Cluster, kind: GroupKind, bodies: &[&'static str]) {
    let is_lite = kind == GroupKind::Lite;
    cluster.create_topic(TOPIC, 1, if is_lite { "LITE" } else { "MIXED" }).await;
    let properties: &[(&str, &str)] = if is_lite { &[(name::LITE_TOPIC, "chat")] } else { &[] };
    for body in bodies {
        cluster.produce_with(*body, 0, properties).await;
    }
}

/// A consumer of any of the four kinds. It pops through the broker's service.
struct Member {
    kind: GroupKind,
    group: &'static str,
    service: Service,
    connection: Connection,
    /// Only remoting has pulls, so they and their commits take this connection.
    frames: FrameClient,
    /// Where it pulls next in each topic.
    positions: HashMap<String, QueueOffset>,
}

impl Member {
    async fn join(cluster: &Cluster, kind: GroupKind, group: &'static str) -> Self {
        let creation = cluster.create_group(group, |settings| {
            settings.consume_message_orderly = matches!(kind, GroupKind::Fifo | GroupKind::Lite);
            if kind == GroupKind::Lite {
                settings.attributes.insert("+lite.bind.topic".into(), TOPIC.into());
            }
        });
        creation.await;
        let service = eventually("the node serves", async || cluster.node.try_acquire()).await.service();
        let connection = service.connect(([127, 0, 0, 1], 1).into());
        if kind == GroupKind::Lite {
            let request = LiteSubscriptionRequest {
                group: group.into(),
                topic: TOPIC.into(),
                client_id: "c".into(),
                change: LiteSubscriptionChange::Add(None),
                names: vec!["chat".into()],
            };
            service.subscribe_lite(&connection, request).await.unwrap();
        }
        let frames = FrameClient::connect(cluster.address.parse().unwrap()).await;
        Self { kind, group, service, connection, frames, positions: HashMap::new() }
    }

    /// Consumes the first message, fails at the second, and holds the third.
    async fn begin(&mut self, cluster: &Cluster, clock: &ManualClock) {
        if self.kind == GroupKind::Pull {
            self.send_second_back().await;
        } else {
            let received = self.receive(3).await;
            self.ack(&received[0]).await;
            let failure = VisibilityChange { invisible_time: RETRY_DELAY, is_suspended: false };
            let retry = Settlement::ChangeVisibility(failure);
            self.service.settle_one(&self.connection, received[1].receipt.clone(), retry).await.unwrap();
        }
        self.wait_for_lag(cluster, 3, &format!("{:?}, before the retry is due", self.kind)).await;
        clock.advance(RETRY_DELAY * 2);
        if self.kind == GroupKind::Pull {
            let admin = cluster.admin();
            eventually("the retry is in its topic", async || {
                let rows = admin.progress(GROUP, Some(&topic::retry_topic(GROUP))).await.unwrap().queues;
                rows.iter().any(|row| row.end.0 == 1)
            })
            .await;
        }
        if self.kind == GroupKind::Pop {
            let broker = cluster.node.broker().unwrap();
            eventually("the retry is in its topic", async || broker.pop_in_flight(TOPIC, GROUP, QUEUE) == 1).await;
        }
    }

    async fn send_second_back(&mut self) {
        let failure = ConsumerSendMsgBack {
            offset: self.pull(TOPIC, 2).await[1].log_offset,
            group: self.group.into(),
            delay_level: 1,
            origin_msg_id: None,
            origin_topic: None,
            unit_mode: None,
            max_reconsume_times: None,
            bname: None,
            error: None,
        };
        let sent = self.frames.call(Command::request_with(request::CONSUMER_SEND_MSG_BACK, &failure)).await;
        assert_eq!(sent.code, response::SUCCESS, "{:?}", sent.remark);
    }

    async fn consume(&mut self) -> Vec<StoredMessage> {
        if self.kind == GroupKind::Pull {
            let retry_topic = topic::retry_topic(self.group);
            return [self.pull(TOPIC, 32).await, self.pull(&retry_topic, 32).await].concat();
        }
        let mut messages = Vec::new();
        for received in self.receive(32).await {
            self.ack(&received).await;
            messages.push(received.stored);
        }
        messages
    }

    /// Pulls once, and commits the messages that it gets.
    async fn pull(&mut self, topic: &str, max_msg_nums: i32) -> Vec<StoredMessage> {
        if !self.positions.contains_key(topic) {
            let query = QueryConsumerOffset {
                consumer_group: self.group.into(),
                topic: topic.into(),
                queue_id: QUEUE,
                set_zero_if_not_found: None,
                bname: None,
            };
            let fetched = self.frames.call(Command::request_with(request::QUERY_CONSUMER_OFFSET, &query)).await;
            let Ok(OffsetResponse { offset: start }) = fetched.header() else { return Vec::new() };
            self.positions.insert(topic.into(), start);
        }
        let from = self.positions[topic].0 as i64;
        let request = PullMessage { max_msg_nums, ..PullMessage::new(self.group.into(), topic.into(), QUEUE, from) };
        let pulled = self.frames.call(Command::request_with(request::PULL_MESSAGE, &request)).await;
        let PullMessageResponse { next_begin_offset: next, .. } = pulled.header().unwrap();
        self.positions.insert(topic.into(), next);
        let commit = UpdateConsumerOffset {
            consumer_group: self.group.into(),
            topic: topic.into(),
            queue_id: QUEUE,
            commit_offset: next.0 as i64,
            bname: None,
        };
        self.frames.post(Command::request_with(request::UPDATE_CONSUMER_OFFSET, &commit).oneway()).await;
        record::decode_all(&pulled.body).unwrap()
    }

    async fn receive(&self, max_messages: usize) -> Vec<ReceivedMessage> {
        let request = ReceiveRequest {
            group: self.group.into(),
            topic: TOPIC.into(),
            filter_type: "TAG".into(),
            filter: "*".into(),
            max_messages,
            invisible_time: Some(INVISIBLE),
            wait: Duration::ZERO,
            attempt_id: None,
            from_first: false,
            is_orderly: false,
            orders_by_key: false,
            max_retries: None,
        };
        let mut batch = self.service.receive(&self.connection, &request).await.unwrap();
        let messages = batch.messages().to_vec();
        batch.confirm_delivery();
        messages
    }

    async fn ack(&self, message: &ReceivedMessage) {
        self.service.settle_one(&self.connection, message.receipt.clone(), Settlement::Ack).await.unwrap();
    }

    /// Waits until every figure has this lag.
    async fn wait_for_lag(&self, cluster: &Cluster, lag: u64, case: &str) {
        let admin = cluster.admin();
        let masters = admin.masters().await.unwrap();
        let progress = async |topic: Option<&str>| -> u64 {
            admin.progress(self.group, topic).await.unwrap().queues.iter().map(QueueProgress::lag).sum()
        };
        let label = format!("consumer_group=\"{}\"", self.group);
        eventually(format!("{case}: the lag is {lag}"), async || {
            let summaries = admin.group_summaries(&masters).await.unwrap();
            let summary = summaries.iter().find(|group| group.name == self.group).unwrap();
            let stats = admin.consume_stats(&masters[0]).await.unwrap().consume_stats_list;
            let topics = stats.iter().find_map(|group| group.get(self.group)).unwrap();
            let metrics = cluster.node.broker().unwrap().metrics();
            let rows = metrics
                .lines()
                .filter(|row| row.starts_with("rocketmq_consumer_lag_messages{") && row.contains(&label));
            let pull_retries = progress(Some(&topic::retry_topic(self.group))).await;
            let figures: [(&str, u64); 5] = [
                ("group list", summary.lag),
                ("group lag", topics.iter().map(ConsumeStats::lag).sum()),
                ("group progress", progress(None).await),
                ("group progress --topic", progress(Some(TOPIC)).await + pull_retries),
                ("metrics", rows.map(|row| row.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()),
            ];
            equal((figures, summary.waiting_since.is_some()), (figures.map(|(name, _)| (name, lag)), lag > 0))
        })
        .await;
    }
}
