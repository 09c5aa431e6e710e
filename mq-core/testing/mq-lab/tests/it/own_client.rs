//! Runs the scenarios of the official client with our own client against the real `mq` process. The tests of mq-client
//! cover each call in detail. Here the programs work together.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use mq_client::{
    ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, PushConsumerBuilder, ReceivedMessage,
    TransactionCheck, Verdict,
};
use mq_test_support::{equal, eventually};
use mq_testkit::process::MqProcess;
use parking_lot::Mutex;
use tempfile::TempDir;

/// Bodies in the order of their arrival.
#[derive(Clone, Default)]
struct ReceivedBodies(Arc<Mutex<Vec<String>>>);

impl ReceivedBodies {
    fn recording(
        &self,
        action: ConsumeAction,
    ) -> impl Fn(Vec<ReceivedMessage>) -> std::future::Ready<ConsumeAction> + use<> {
        let seen = self.clone();
        move |batch| {
            seen.0.lock().extend(batch.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()));
            ready(action.clone())
        }
    }

    fn sorted(&self) -> Vec<String> {
        let mut all = self.0.lock().clone();
        all.sort();
        all
    }

    async fn becomes(&self, expected: &[&str]) {
        eventually("the expected messages", async || equal(self.sorted(), expected)).await;
    }
}

struct BrokerFixture {
    namesrv: String,
    // Dropped, and thereby killed, before its directory.
    _mq: MqProcess,
    _directory: TempDir,
}

impl BrokerFixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let mut mq = MqProcess::new(directory.path(), mq_lab::SHORT_TIMES).unwrap();
        mq.start().unwrap();
        Self { namesrv: mq.name_server.to_string(), _mq: mq, _directory: directory }
    }

    async fn producer(&self) -> Producer {
        Producer::builder(&self.namesrv).group("plain").build().await.unwrap()
    }

    fn member(&self, group: &str, topic: &str, filter: Filter) -> PushConsumerBuilder {
        let group = PushConsumer::builder(&self.namesrv).group(group.to_owned());
        group.subscribe(topic, filter).consume_from(ConsumeFrom::First)
    }

    /// Collects all messages of a topic with a new group.
    async fn reads(&self, group: &str, topic: &str, filter: Filter) -> (ReceivedBodies, PushConsumer) {
        let seen = ReceivedBodies::default();
        let consumer =
            self.member(group, topic, filter).concurrent(seen.recording(ConsumeAction::Ack)).start().await.unwrap();
        (seen, consumer)
    }
}

#[tokio::test]
async fn every_send_mode_reaches_its_subscribers() {
    let fixture = BrokerFixture::new();
    let producer = fixture.producer().await;
    let message = |body: &str, tag: &str| Message::new("sends", body.to_owned()).tags(tag.to_owned());
    producer.send(message("sync", "red")).await.unwrap();
    let first = message("at once 1", "red");
    let second = message("at once 2", "blue");
    let (first, second) = tokio::join!(producer.send(first), producer.send(second));
    assert_ne!(first.unwrap().message_id, second.unwrap().message_id);
    producer.send_oneway(message("oneway", "red")).await.unwrap();
    let batch = vec![message("batch 1", "red"), message("batch 2", "blue")];
    assert_eq!(producer.send_batch(batch).await.unwrap().len(), 2);
    let (red, _red) = fixture.reads("red", "sends", Filter::tags("red || green")).await;
    red.becomes(&["at once 1", "batch 1", "oneway", "sync"]).await;

    let sent = Instant::now();
    producer.send(message("two seconds", "red").delay_level(2)).await.unwrap();
    red.becomes(&["at once 1", "batch 1", "oneway", "sync", "two seconds"]).await;
    assert!(sent.elapsed() >= Duration::from_millis(1900), "early: {:?}", sent.elapsed());

    let all = ["at once 1", "at once 2", "batch 1", "batch 2", "oneway", "sync", "two seconds"];
    let members = [ReceivedBodies::default(), ReceivedBodies::default()];
    let mut listening = Vec::new();
    for seen in &members {
        let member = fixture.member("everyone", "sends", Filter::all()).broadcast();
        listening.push(member.concurrent(seen.recording(ConsumeAction::Ack)).start().await.unwrap());
    }
    for seen in &members {
        seen.becomes(&all).await;
    }
}

#[tokio::test]
async fn orderly_consumers_keep_the_order_and_failures_end_in_the_dead_letter_topic() {
    let fixture = BrokerFixture::new();
    let producer = fixture.producer().await;
    for number in 0..20 {
        producer.send_by_hash(Message::new("steps", format!("{number:02}")), "one key").await.unwrap();
    }
    let ordered = ReceivedBodies::default();
    let member = fixture.member("ordered", "steps", Filter::all()).orderly(ordered.recording(ConsumeAction::Ack));
    let _ordered = member.start().await.unwrap();
    let expected: Vec<String> = (0..20).map(|number| format!("{number:02}")).collect();
    ordered.becomes(&expected.iter().map(String::as_str).collect::<Vec<_>>()).await;
    assert_eq!(*ordered.0.lock(), expected, "in this order");

    producer.send(Message::new("poison", "bad")).await.unwrap();
    let tries = ReceivedBodies::default();
    let member = fixture
        .member("failing", "poison", Filter::all())
        .concurrent(tries.recording(ConsumeAction::RetryAfterLevel(1)));
    let _failing = member.options(|options| options.max_reconsume_times = Some(2)).start().await.unwrap();
    let (dead, _dead) = fixture.reads("undertaker", "%DLQ%failing", Filter::all()).await;
    dead.becomes(&["bad"]).await;
    tries.becomes(&["bad", "bad", "bad"]).await;
}

#[tokio::test]
async fn checkbacks_end_with_commit_or_rollback_also_after_unknown() {
    let fixture = BrokerFixture::new();
    fixture.producer().await.send(Message::new("orders", "plain")).await.unwrap();
    let (seen, _reader) = fixture.reads("reader", "orders", Filter::all()).await;
    let check_count = Arc::new(AtomicU32::new(0));
    let count = check_count.clone();
    let checker = move |half: TransactionCheck| {
        ready(match &half.message.body[..] {
            b"checked: commit" => Verdict::Commit,
            b"checked: third time" if count.fetch_add(1, Ordering::SeqCst) == 2 => Verdict::Commit,
            b"checked: third time" => Verdict::Unknown,
            _ => Verdict::Rollback,
        })
    };
    let builder = Producer::builder(&fixture.namesrv).group("transactions").topics(["orders"]).checker(checker);
    let producer = builder.build().await.unwrap();
    for (body, verdict) in [
        ("commit", Some(Verdict::Commit)),
        ("rollback", Some(Verdict::Rollback)),
        ("checked: commit", None),
        ("checked: rollback", None),
        ("checked: third time", None),
    ] {
        let half = producer.send_half(Message::new("orders", body)).await.unwrap();
        if let Some(verdict) = verdict {
            producer.end(&half, verdict).await.unwrap();
        }
    }
    seen.becomes(&["checked: commit", "checked: third time", "commit", "plain"]).await;
    // Checks that are already on their way may still arrive, but no further ones.
    eventually("no more checks arrive", async || {
        let checks = check_count.load(Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(2500)).await;
        check_count.load(Ordering::SeqCst) == checks
    })
    .await;
    seen.becomes(&["checked: commit", "checked: third time", "commit", "plain"]).await;
}
