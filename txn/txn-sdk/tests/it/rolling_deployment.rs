//! A group changes between members that pull, as those of 0.1.0 do, and members whose deliveries the broker schedules.
//!
//! A body is an order key and a number, as in `a1`. No member has an inbox, so a copy would show.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Filter, Producer, PushConsumer, PushConsumerBuilder, ReceivedMessage,
    property,
};
use mq_embedded::TestBroker;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::cluster::create_topics;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use txn_sdk::{ConsumeError, Consumer, Message, Msg, RawBody};

use crate::producer::LONG;

const GROUP: &str = "texts";
const TOPIC: &str = "ORDERS";

/// What the handlers of all members share.
#[derive(Default)]
struct Partner {
    rejected: Mutex<BTreeSet<String>>,
    /// Each member with the bodies that it has tried.
    attempts: Mutex<BTreeSet<(&'static str, String)>>,
    accepted: Mutex<Vec<String>>,
}

impl Partner {
    fn call(&self, member: &'static str, message: &ReceivedMessage) -> Result<()> {
        let body = String::from_utf8(message.body.to_vec())?;
        self.attempts.lock().insert((member, body.clone()));
        ensure!(!self.rejected.lock().contains(&body), "the partner rejects {body}");
        self.accepted.lock().push(body);
        Ok(())
    }

    async fn wait_for_attempt(&self, member: &'static str, body: &str) {
        let attempt = (member, body.to_owned());
        eventually(format!("{attempt:?}"), async || self.attempts.lock().contains(&attempt)).await;
    }

    /// Waits until the key has had as many calls as there are numbers, and asserts their order.
    async fn assert_accepts(&self, key: char, numbers: Range<usize>) {
        let of_key = || Vec::from_iter(self.accepted.lock().iter().filter(|body| body.starts_with(key)).cloned());
        let calls = eventually("all are accepted", async || matching(of_key(), |all| all.len() >= numbers.len())).await;
        assert_eq!(calls, Vec::from_iter(numbers.map(|number| format!("{key}{number}"))));
    }
}

struct Group {
    partner: Arc<Partner>,
    producer: Producer,
    admin: Admin,
    broker: TestBroker,
}

struct ScheduledMember(CancellationToken, JoinHandle<Result<(), ConsumeError>>);

impl ScheduledMember {
    async fn stop(self) -> Result<()> {
        self.0.cancel();
        Ok(self.1.await??)
    }
}

impl Group {
    async fn start(rejected: &str) -> Result<Self> {
        let broker = TestBroker::start().await?;
        create_topics(&broker.name_servers(), &[TOPIC], 4).await?;
        let producer = Producer::builder(broker.name_servers()).group("orders").send_timeout(LONG).build().await?;
        let admin = Admin::new(ClientOptions::new(broker.name_servers()))?;
        let partner = Arc::new(Partner { rejected: Mutex::new([rejected.to_owned()].into()), ..Partner::default() });
        Ok(Self { partner, producer, admin, broker })
    }

    /// The keys `a` to `d` have a queue each.
    async fn send(&self, key: char, numbers: Range<usize>) -> Result<()> {
        for number in numbers {
            let message =
                Message::new(TOPIC, format!("{key}{number}")).property(property::SHARDING_KEY, key.to_string());
            self.producer.send_by_hash(message, &key.to_string()).await?;
        }
        Ok(())
    }

    fn puller(&self) -> PushConsumerBuilder {
        let builder = PushConsumer::builder(self.broker.name_servers()).group(GROUP).consume_from(ConsumeFrom::First);
        builder.subscribe(TOPIC, Filter::all()).options(|options| options.order_by_key = true)
    }

    /// Its retries come after a second.
    fn pulled_handler(&self) -> impl mq_client::MessageHandler {
        let partner = self.partner.clone();
        move |batch: Vec<ReceivedMessage>| {
            std::future::ready(
                partner.call("old", &batch[0]).map_or(ConsumeAction::RetryAfterLevel(1), |()| ConsumeAction::Ack),
            )
        }
    }

    async fn start_ordered_puller(&self) -> Result<PushConsumer> {
        Ok(self.puller().orderly(self.pulled_handler()).start().await?)
    }

    fn start_scheduled(&self) -> ScheduledMember {
        let consumer = Consumer::builder(self.broker.name_servers()).group(GROUP).at_least_once().in_order();
        let consumer = consumer.with_state(self.partner.clone());
        let consumer = consumer.on(TOPIC, async |partner, event: Msg<RawBody>| partner.call("new", &event.message));
        let stop = CancellationToken::new();
        ScheduledMember(stop.clone(), tokio::spawn(consumer.run_until(stop.cancelled_owned())))
    }

    async fn wait_for_members(&self, count: usize) {
        eventually("the members", async || {
            equal(self.admin.members(GROUP).await.map(|all| all.len()).ok(), Some(count))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_pulls_has_all_queues_until_its_successor_continues_each_key() -> Result<()> {
    let group = Group::start("a1").await?;
    let old = group.start_ordered_puller().await?;
    let new = group.start_scheduled();
    group.wait_for_members(2).await;
    for key in 'a'..='d' {
        group.send(key, 0..3).await?;
    }
    for key in 'b'..='d' {
        group.partner.assert_accepts(key, 0..3).await;
    }
    group.partner.wait_for_attempt("old", "a1").await;
    assert!(group.partner.attempts.lock().iter().all(|(member, _)| *member == "old"));

    old.shut_down().await;
    group.partner.wait_for_attempt("new", "a1").await;
    group.partner.rejected.lock().clear();
    for key in 'a'..='d' {
        group.send(key, 3..5).await?;
        group.partner.assert_accepts(key, 0..5).await;
    }
    new.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_that_a_pulling_member_has_left_reaches_its_successor() -> Result<()> {
    let group = Group::start("a0").await?;
    let old = group.puller().concurrent(group.pulled_handler()).start().await?;
    group.send('a', 0..1).await?;
    group.partner.wait_for_attempt("old", "a0").await;
    eventually("it is a retry", async || equal(old.client().lag(GROUP, TOPIC).await, Ok(0))).await;
    old.shut_down().await;

    group.partner.rejected.lock().clear();
    let new = group.start_scheduled();
    group.partner.assert_accepts('a', 0..1).await;
    new.stop().await
}

/// Returns once an old member has taken over a retry, with 99 messages of its key behind it and one more in the topic.
async fn roll_back(group: &Group) -> Result<(PushConsumer, ScheduledMember)> {
    group.send('a', 0..101).await?;
    group.send('b', 0..2).await?;
    let new = group.start_scheduled();
    group.partner.wait_for_attempt("new", "a1").await;
    group.partner.assert_accepts('b', 0..2).await;
    let old = group.start_ordered_puller().await?;
    group.send('a', 101..102).await?;
    group.send('b', 2..3).await?;
    group.partner.wait_for_attempt("old", "a1").await;
    Ok((old, new))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_hands_waiting_messages_over_before_the_later_ones_of_their_key() -> Result<()> {
    let group = Group::start("a1").await?;
    let (old, new) = Box::pin(roll_back(&group)).await?;
    group.partner.rejected.lock().clear();
    group.partner.assert_accepts('a', 0..102).await;
    group.partner.assert_accepts('b', 0..3).await;
    old.shut_down().await;
    new.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_rollback_returns_waiting_messages_before_the_later_ones_of_their_key() -> Result<()> {
    let group = Group::start("a1").await?;
    let (old, new) = Box::pin(roll_back(&group)).await?;
    old.shut_down().await;
    group.partner.assert_accepts('b', 0..3).await;
    group.partner.rejected.lock().clear();
    group.partner.assert_accepts('a', 0..102).await;
    new.stop().await
}
