//! Both brokers are killed, and our slave is started as the master, as
//! `docs/operate/repairs.md#promote-a-slave` describes.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientOptions, Message, Producer, PullConsumer, QueueOffset, TransactionCheck, UnixMillis, Verdict};
use mq_lab::crash::log_scan::{records, segments};
use mq_lab::pair::{MasterSlavePair, ReplicaProcess};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::topic;

pub(super) const TOPIC: &str = "orders";
/// A send that times out is repeated, and its message would then be there twice.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the sorted bodies of a topic in the slave's files.
fn bodies(pair: &MasterSlavePair, topic: &str) -> Vec<String> {
    let segments = segments(&pair.slave.store()).unwrap();
    let messages =
        segments.iter().flat_map(records).map(|record| record.message).filter(|message| message.topic == topic);
    let mut bodies: Vec<_> = messages.map(|message| String::from_utf8(message.body.to_vec()).unwrap()).collect();
    bodies.sort();
    bodies
}

fn wait_for(pair: &MasterSlavePair, expected: &[&str]) {
    let has_all = |found: &Vec<String>| expected.iter().all(|body| found.iter().any(|found| found == body));
    let found = pair.until(&format!("{expected:?} are published"), || Some(bodies(pair, TOPIC)).filter(has_all));
    assert_eq!(found.unwrap(), expected);
}

/// Its checks commit the half message `checked`. Once `commits_all` is set, they would also publish a half message
/// whose verdict was forgotten.
async fn producer(namesrv: &str, commits_all: Arc<AtomicBool>) -> Producer {
    let checker = move |half: TransactionCheck| {
        let commits = half.message.body == "checked" || commits_all.load(Ordering::Relaxed);
        ready(if commits { Verdict::Commit } else { Verdict::Unknown })
    };
    let builder = Producer::builder(namesrv).group("writers").topics([TOPIC]).checker(checker);
    builder.client_options(with_long_timeout).send_timeout(TIMEOUT).build().await.unwrap()
}

fn with_long_timeout(options: &mut ClientOptions) {
    options.request_timeout = TIMEOUT;
}

/// Lets Apache's master wait for a slow disk or slave. Ours does so from its start.
async fn raise_timeouts(admin: &Admin) {
    let settings = ["slaveTimeout", "syncFlushTimeout"].map(|key| (key.to_owned(), TIMEOUT.as_millis().to_string()));
    admin.change_settings(&admin.masters().await.unwrap()[0], &settings).await.unwrap();
}

async fn send_for_later(producer: &Producer, level: u8, seconds: u64) {
    let due = UnixMillis(mq_bench::unix_ms()).plus(Duration::from_secs(seconds));
    producer.send(Message::new(TOPIC, format!("level {level}")).delay_level(level)).await.unwrap();
    producer.send(Message::new(TOPIC, format!("timer {level}")).deliver_at(due)).await.unwrap();
}

pub(super) fn continues_as_master(mut pair: MasterSlavePair) {
    let (namesrv, commits_all) = (pair.namesrv.address.to_string(), Arc::<AtomicBool>::default());
    let reader = async || {
        PullConsumer::builder(&namesrv).group("readers").client_options(with_long_timeout).build().await.unwrap()
    };
    let (first, queue) = pair.runtime.block_on(async {
        let admin = Admin::new(ClientOptions { request_timeout: TIMEOUT, ..ClientOptions::new(&namesrv) }).unwrap();
        if matches!(pair.master, ReplicaProcess::Apache(_)) {
            raise_timeouts(&admin).await;
        }
        let group = SubscriptionGroupConfig { group_name: "readers".into(), ..SubscriptionGroupConfig::default() };
        admin.put_group(&group).await.unwrap();
        let queue = reader().await.queues(super::TOPIC).await.unwrap().remove(0);
        reader().await.commit_at(&queue, QueueOffset(7)).await.unwrap();
        let producer = producer(&namesrv, commits_all.clone()).await;
        for (body, verdict) in [
            ("paid", Verdict::Commit),
            ("cancelled", Verdict::Rollback),
            ("checked", Verdict::Unknown),
            ("open", Verdict::Unknown),
        ] {
            let half = producer.send_half(Message::new(TOPIC, body)).await.unwrap();
            producer.end(&half, verdict).await.unwrap();
        }
        send_for_later(&producer, 1, 2).await;
        (producer, queue)
    });
    wait_for(&pair, &["checked", "level 1", "paid", "timer 1"]);
    // Apache's master writes the record of a verdict a while after it has responded.
    let has_verdicts = || bodies(&pair, topic::OP_HALF).concat().matches(',').count() >= 3;
    let offsets = pair.slave.store().join("config/consumerOffset.json");
    let has_offset = || std::fs::read_to_string(&offsets).is_ok_and(|offsets| offsets.contains("load@readers"));
    pair.until("the slave has verdicts and offsets", || (has_verdicts() && has_offset()).then_some(())).unwrap();
    pair.runtime.block_on(send_for_later(&first, 2, 5));
    pair.caught_up().unwrap();
    pair.master.kill().unwrap();
    let has_no_master = async || Admin::new(ClientOptions::new(&namesrv)).unwrap().masters().await.is_err();
    pair.until("the master has left the route", || pair.runtime.block_on(has_no_master()).then_some(())).unwrap();
    let pulled = pair.runtime.block_on(async { reader().await.pull(&queue, QueueOffset(7), 1, Duration::ZERO).await });
    assert_eq!(pulled.unwrap().messages.len(), 1, "a consumer continues at the slave");
    pair.slave.kill().unwrap();

    let file = pair.slave.store().with_file_name("broker.conf");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + "\nbrokerRole=ASYNC_MASTER\nbrokerId=0").unwrap();
    commits_all.store(true, Ordering::Relaxed);
    pair.slave.restart().unwrap();
    let _second = pair.runtime.block_on(producer(&namesrv, commits_all));
    wait_for(&pair, &["checked", "level 1", "level 2", "open", "paid", "timer 1", "timer 2"]);
    assert_eq!(pair.runtime.block_on(async { reader().await.committed(&queue).await }), Ok(Some(QueueOffset(7))));
}
