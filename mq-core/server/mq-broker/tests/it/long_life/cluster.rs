//! Applies the steps of a plan to brokers and to their models, and compares both after each step.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use mq_broker::tier::testing::BucketFault;
use mq_protocol::body::{
    self, ConsumeType, ConsumerData, HeartbeatData, ProducerData, Subscription, SubscriptionGroupConfig,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessageResponse;
use mq_protocol::ids::UnixMillis;
use mq_protocol::message_id::parse_offset_id;
use mq_store::Backend;
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::TestNameServer;

use super::Coverage;
use super::bucket::SharedBucket;
use super::consumers::{DEAD_LETTERS, POPPERS, PULLERS, RETRIES, read_queue};
use super::lite::LiteModel;
use super::model::{RETENTION, ShardModel};
use super::plan::{HOUR, MAX_QUEUES, MAX_SKEW, MessageKind, PARCELS, PlanStep, QueueSelector, TOPICS, Topology};
use super::producer::{ModelCheckedProducer, PRODUCERS};
use super::shard::{MIN_FREE_BYTES, SEGMENT_BYTES, Shard};
use crate::group::{call_ok, call_with_retry};
use crate::harness::{Client, START, SendBuilder};
use crate::lite::{GROUP, PARENT};
use crate::topics_and_groups::{create, delete};

/// The topic of the messages that only fill the log.
const FILLER: &str = "Filler";
const FILLER_BYTES: usize = SEGMENT_BYTES as usize / 3;
/// The broker copies needed messages out of expired files only if that frees four times their size. A copy of one of
/// the test's messages has less than 1 KiB.
const FREED_BYTES_PER_MESSAGE: u64 = 4 << 10;
/// The time that passes at each poll while the test waits for work that the broker does at an interval.
const TICK: Duration = Duration::from_secs(5);

/// One broker with its model, and the connection of its producer and consumers.
pub(super) struct ShardUnderTest {
    pub(super) shard: Shard,
    pub(super) model: ShardModel,
    pub(super) client: Client,
    pub(super) producer: ModelCheckedProducer,
    pub(super) lite: LiteModel,
    pub(super) coverage: Coverage,
    /// The archive has deleted its parts below this log offset, and maybe more.
    pub(super) archive_start: u64,
}

impl ShardUnderTest {
    /// Creates the topics, as an operator does on each new broker.
    async fn new(shard: Shard, now: Duration, has_tier: bool) -> Self {
        let client = shard.connect().await;
        let model = ShardModel::new(now, shard.clocks().len(), has_tier, [RETRIES, DEAD_LETTERS]);
        let mut subject = Self {
            shard,
            model,
            client,
            producer: ModelCheckedProducer::default(),
            lite: LiteModel::default(),
            coverage: Coverage::default(),
            archive_start: 0,
        };
        for topic in TOPICS {
            subject.create_topic(topic, MAX_QUEUES).await;
        }
        call_ok(&mut subject.client, create(FILLER, MAX_QUEUES.cast_signed(), 6, "")).await;
        subject
    }

    /// Connects both groups for the first time.
    async fn start_groups(&mut self) {
        self.heartbeat().await;
        for topic in TOPICS {
            self.subscribe(topic).await;
        }
    }

    async fn heartbeat(&mut self) {
        let consumer = |group: &str, consume_type| ConsumerData {
            group_name: group.into(),
            consume_type,
            subscription_data_set: TOPICS.map(|topic| Subscription::tags(topic, "*", 1)).into(),
            ..ConsumerData::default()
        };
        let data = HeartbeatData {
            client_id: "client".into(),
            producer_data_set: vec![ProducerData { group_name: PRODUCERS.into(), ..ProducerData::default() }],
            consumer_data_set: vec![
                consumer(PULLERS, ConsumeType::ConsumeActively),
                consumer(POPPERS, ConsumeType::ConsumePassively),
            ],
            ..HeartbeatData::default()
        };
        call_ok(&mut self.client, Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
    }

    /// A broker closes the connection of a client that was silent during a long step of time.
    pub(super) async fn reconnect(&mut self) {
        self.client = self.shard.connect().await;
        self.heartbeat().await;
    }

    /// Reads all readable queues into the model.
    pub(super) async fn observe(&mut self) {
        let local_start = self.shard.oldest_log_offset();
        for name in self.model.readable_queues() {
            let contents = read_queue(&mut self.client, name).await;
            let count_below = |end: u64| contents.log_offsets.iter().filter(|at| **at < end).count();
            if self.model.has_tier {
                self.coverage.archived_reads += count_below(local_start);
                self.coverage.reads_carried_from_parts += count_below(self.archive_start);
            } else {
                self.coverage.reads_carried_from_files += count_below(local_start);
            }
            self.model.observe(name, &contents).unwrap_or_else(|error| panic!("{error}"));
        }
    }

    /// Waits until the slave of a pair serves what the model has.
    async fn check_slave(&mut self) {
        let Some(mut slave) = self.shard.connect_to_slave().await else { return };
        for name in self.model.readable_queues() {
            eventually("the slave serves what the model has", async || {
                let contents = read_queue(&mut slave, name).await;
                self.model.clone().observe(name, &contents)
            })
            .await;
        }
    }

    /// Sends a message that only fills the log, and returns its log offset.
    pub(super) async fn fill(&mut self, bytes: usize) -> u64 {
        let sent: SendMessageResponse = call_ok(&mut self.client, filler_of(bytes)).await.header().unwrap();
        parse_offset_id(&sent.msg_id).unwrap().1.0
    }

    /// Sends enough to complete a log file, and returns the log offset of the first message.
    pub(super) async fn fill_segment(&mut self) -> u64 {
        let first = self.fill(FILLER_BYTES).await;
        for _ in 0..3 {
            call_ok(&mut self.client, filler()).await;
        }
        first
    }

    async fn fill_disk(&mut self) {
        let [disk] = self.shard.disks()[..] else { return };
        let client = &mut self.client;
        disk.set_capacity(disk.usage().unwrap().used_bytes + MIN_FREE_BYTES);
        eventually("a nearly full disk rejects sends", async || client.call(filler()).await.code != response::SUCCESS)
            .await;
        call_ok(client, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        disk.set_capacity(u64::MAX);
        eventually("sends are accepted again", async || equal(client.call(filler()).await.code, response::SUCCESS))
            .await;
    }

    async fn restrict(&mut self) {
        let permit =
            |bits| Command::request(request::UPDATE_BROKER_CONFIG).with_body(format!("brokerPermission={bits}"));
        call_ok(&mut self.client, permit(4)).await;
        self.shard.fail_over(false).await;
        self.reconnect().await;
        let sent = call_with_retry(&mut self.client, filler()).await;
        assert_eq!(sent.code, response::NO_PERMISSION, "a read-only broker does not reject a send");
        call_ok(&mut self.client, permit(6)).await;
    }

    async fn create_topic(&mut self, topic: &'static str, queues: u32) {
        let attribute = self.model.reserve_time(topic).map(|time| format!("+reserve.time={}", time.as_secs() / 3600));
        call_ok(&mut self.client, create(topic, queues.cast_signed(), 6, &attribute.unwrap_or_default())).await;
        self.model.resize(topic, queues);
    }

    async fn recreate_topic(&mut self, topic: &'static str) {
        call_ok(&mut self.client, delete(topic)).await;
        self.model.delete(topic);
        self.producer.abandon(topic);
        self.create_topic(topic, self.model.queue_count(topic)).await;
        self.subscribe(topic).await;
    }
}

fn filler() -> Command {
    filler_of(FILLER_BYTES)
}

fn filler_of(bytes: usize) -> Command {
    SendBuilder::to(FILLER).body(vec![b'x'; bytes]).command()
}

pub(super) struct Cluster {
    pub(super) subjects: Vec<ShardUnderTest>,
    /// The archive of the first shard. `None`: the tier is off.
    pub(super) bucket: Option<SharedBucket>,
    name_server: SocketAddr,
    /// `None`: the replica group has the name server.
    _own_name_server: Option<TestNameServer>,
}

impl Cluster {
    pub(super) async fn start(topology: Topology, has_tier: bool) -> Self {
        let bucket = has_tier.then(SharedBucket::new);
        let mut own_name_server = None;
        let (shard, name_server) = if topology == Topology::Group {
            let shard = Shard::start_group(bucket.as_ref()).await;
            let name_server = shard.group().name_server();
            (shard, name_server)
        } else {
            let name_server = own_name_server.insert(TestNameServer::start().await.unwrap()).address;
            (Shard::start_standalone("broker-a", topology, name_server, START, bucket.as_ref()).await, name_server)
        };
        let mut first = ShardUnderTest::new(shard, Duration::ZERO, has_tier).await;
        call_ok(&mut first.client, create(PARENT, 2, 6, "+message.type=LITE")).await;
        // Only the first broker is given the groups' attributes.
        for (name, key, value) in [
            (PULLERS, "+consume.from", "first"),
            (POPPERS, "+consume.from", "first"),
            (GROUP, "+lite.bind.topic", PARENT),
        ] {
            let attributes = BTreeMap::from([(key.into(), value.into())]);
            let group =
                SubscriptionGroupConfig { group_name: name.into(), attributes, ..SubscriptionGroupConfig::default() };
            let request =
                Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&group));
            call_ok(&mut first.client, request).await;
        }
        first.start_groups().await;
        Self { subjects: vec![first], bucket, name_server, _own_name_server: own_name_server }
    }

    pub(super) fn now(&self) -> Duration {
        self.subjects[0].model.now
    }

    pub(super) fn coverage(&self) -> Coverage {
        self.subjects[0].coverage.clone()
    }

    pub(super) async fn apply(&mut self, shard: usize, step: PlanStep) {
        let true_time = START.plus(self.now());
        let subject = &mut self.subjects[shard];
        match step {
            PlanStep::Send { to, kind, reuses_id } => subject.send(to, kind, reuses_id).await,
            PlanStep::EndTransaction => subject.end_oldest_transaction().await,
            PlanStep::Pull { from, then } => subject.pull(from, then).await,
            PlanStep::Pop { topic, abandons } => self.pop(shard, topic, abandons).await,
            PlanStep::SendLite(lite_topic) => subject.send_lite(lite_topic).await,
            PlanStep::ReceiveLite(action) => Box::pin(self.receive_lite(action)).await,
            PlanStep::Wait(time) => self.advance(time).await,
            PlanStep::Expire => self.expire(shard).await,
            PlanStep::SetClock { machine, skew_seconds } => {
                let clocks = subject.shard.clocks();
                let machine = machine % clocks.len();
                clocks[machine].set(UnixMillis(true_time.0 + skew_seconds * 1000));
                subject.model.set_skew(machine, skew_seconds);
            }
            PlanStep::Restart { machine, kills } => {
                if !kills {
                    // The master of a group would forward for this idle client for 35 s.
                    subject.client.close();
                }
                subject.shard.restart(machine, kills).await;
            }
            PlanStep::Failover { kills } => subject.shard.fail_over(kills).await,
            PlanStep::ReplaceDisk { leads } => {
                subject.shard.replace_disk().await;
                if leads {
                    subject.shard.fail_over(false).await;
                }
            }
            PlanStep::Resize { topic, queues } => subject.create_topic(topic, queues).await,
            PlanStep::Recreate { topic } => subject.recreate_topic(topic).await,
            PlanStep::Restrict => subject.restrict().await,
            PlanStep::FillDisk => {
                // While the bucket works, the broker makes room by deleting what it has uploaded.
                self.bucket.iter().for_each(|bucket| bucket.set_fault(Some(BucketFault::Down)));
                subject.fill_disk().await;
                self.bucket.iter().for_each(|bucket| bucket.set_fault(None));
            }
            PlanStep::StopGroups => Box::pin(self.stop_groups()).await,
            PlanStep::AddBroker => {
                let added =
                    Shard::start_standalone("broker-b", Topology::Single, self.name_server, true_time, None).await;
                let mut added = ShardUnderTest::new(added, self.now(), false).await;
                added.start_groups().await;
                self.subjects.push(added);
            }
            PlanStep::Tier(fault) => Box::pin(self.play_tier_fault(fault)).await,
        }
        let changes_machines =
            matches!(step, PlanStep::Restart { .. } | PlanStep::Failover { .. } | PlanStep::ReplaceDisk { .. });
        if changes_machines {
            self.subjects[shard].reconnect().await;
        }
        self.settle().await;
        if changes_machines || matches!(step, PlanStep::Recreate { .. } | PlanStep::Expire | PlanStep::Tier(_)) {
            self.subjects[shard].check_slave().await;
        }
    }

    pub(super) async fn advance(&mut self, time: Duration) {
        for subject in &mut self.subjects {
            subject.model.advance(time);
            subject.shard.clocks().iter().for_each(|clock| clock.advance(time));
            if time > TICK {
                subject.reconnect().await;
            } else {
                subject.heartbeat().await;
            }
        }
    }

    /// Waits until each queue has what is due, and each transaction that is old enough has been checked. No time passes while
    /// a message is missing, so that none can be late.
    pub(super) async fn settle(&mut self) {
        eventually("the brokers have done what is due", async || {
            for subject in &mut self.subjects {
                subject.respond_to_checkbacks().await;
                subject.observe().await;
            }
            if let Some(missing) = self.subjects.iter().find_map(|subject| subject.model.missing()) {
                return Err(format!("a message is late or lost: {missing:?}"));
            }
            let Some(body) = self.subjects.iter().find_map(ShardUnderTest::unchecked_transaction) else {
                return Ok(());
            };
            let problem = format!("the transaction {body} is never checked");
            self.advance(TICK).await;
            Err(problem)
        })
        .await;
    }

    /// Lets some time pass for work that the brokers do at an interval.
    pub(super) async fn tick(&mut self) {
        self.advance(TICK).await;
        self.settle().await;
    }

    async fn pop(&mut self, shard: usize, topic: &'static str, mut abandons: Option<Duration>) {
        eventually("all messages are popped", async || {
            while self.subjects[shard].pop_one(topic, abandons.take()).await {}
            let missing = self.subjects[shard].model.not_popped(topic).map(|missing| format!("{missing:?} is missing"));
            if missing.is_some() {
                self.tick().await;
            }
            missing.map_or(Ok(()), Err)
        })
        .await;
    }

    async fn expire(&mut self, shard: usize) {
        let subject = &mut self.subjects[shard];
        if subject.model.has_tier {
            // Whatever waits, a healthy tier leaves each machine only the files of the last hours.
            subject.send(QueueSelector { topic: PARCELS, queue: 0 }, MessageKind::Timer(24 * HOUR), false).await;
            self.outlive_files(shard, Duration::ZERO).await;
        }
        self.outlive_files(shard, RETENTION).await;
    }

    /// Lets `retention` and some hours pass. Then no machine may have any of the present log files.
    async fn outlive_files(&mut self, shard: usize, retention: Duration) {
        let old = self.subjects[shard].fill_segment().await;
        for _ in 0..self.subjects[shard].model.stored_messages() * FREED_BYTES_PER_MESSAGE / SEGMENT_BYTES {
            self.subjects[shard].fill_segment().await;
        }
        // After a clock was set back, only a file from a later time shows when the older ones were closed.
        for time in [2 * MAX_SKEW, retention + 2 * MAX_SKEW + HOUR] {
            self.advance(time).await;
            self.settle().await;
            self.subjects[shard].fill_segment().await;
        }
        eventually(format!("the expired log file with offset {old} is deleted"), async || {
            let is_deleted = self.subjects[shard].shard.oldest_log_offset() > old;
            if !is_deleted {
                self.tick().await;
            }
            is_deleted
        })
        .await;
    }
}
