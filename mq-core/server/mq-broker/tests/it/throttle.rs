//! Tests of a group's rate and pause. Tokens arrive only when a test advances the broker's clock.

use std::time::Duration;

use mq_protocol::body::{self, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_test_support::{equal, eventually};

use crate::expansion::{name_server, registered};
use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, START, SendBuilder, TestBroker, pulled};
use crate::lite::{self, LiteClient};
use crate::pop::{self, call_ok};
use crate::topics_and_groups::group;

/// The time for one message at a rate of 1.
const SECOND: Duration = Duration::from_secs(1);

/// Changes an attribute of the group `g`.
pub(crate) async fn change(client: &mut Client, signed_key: &str, value: &str) {
    let attributes = [(signed_key.to_owned(), value.to_owned())].into();
    let group = SubscriptionGroupConfig { group_name: "g".into(), attributes, ..Default::default() };
    let command = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&group));
    call_ok(client, command).await;
}

/// Makes a pull of the group `g` that needs no heartbeat.
pub(crate) fn pull() -> PullBuilder {
    let mut pull = PullBuilder::new("T", 0, 0);
    pull.0.consumer_group = "g".into();
    pull
}

async fn count(client: &mut Client, pull: PullBuilder) -> usize {
    pulled(&client.call(pull.command()).await).4.len()
}

/// Starts a broker with four messages, whose tags are A to D, and sets an attribute of the group.
async fn backlog(env: &BrokerEnv, signed_key: &str, value: &str) -> (TestBroker, Client) {
    let broker = env.start().await;
    let mut client = broker.connect().await;
    for tag in ["A", "B", "C", "D"] {
        client.send(SendBuilder::to("T").property("TAGS", tag)).await;
    }
    change(&mut client, signed_key, value).await;
    (broker, client)
}

#[tokio::test]
async fn pulls_and_pops_of_all_connections_take_turns_at_one_rate() {
    let env = BrokerEnv::new();
    let (broker, mut puller) = backlog(&env, "+consume.rate", "1").await;
    let mut popper = broker.connect().await;
    for expected in [(1, 0), (0, 1), (1, 0), (0, 1)] {
        let by_pull = count(&mut puller, pull()).await;
        let by_pop = pop::popped(&mut popper, &pop::pop("g", "T")).await.len();
        assert_eq!((by_pull, by_pop), expected);
        env.clock.advance(SECOND);
    }
}

#[tokio::test]
async fn messages_that_a_filter_rejects_do_not_count() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = backlog(&env, "+consume.rate", "1").await;
    for (tag, expected) in [("X", 0), ("D", 1), ("D", 0)] {
        assert_eq!(count(&mut client, pull().tags(tag)).await, expected, "{tag}");
    }
}

#[tokio::test]
async fn held_polls_get_messages_when_the_pause_ends() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = backlog(&env, "+consume.paused", &START.plus(SECOND).0.to_string()).await;
    let held_pull = client.post(pull().waiting(ENDLESS_HOLD).command()).await;
    let held_pop = client.post(pop::command(&pop::waiting(pop::pop("g", "T")))).await;
    let expired = client.call(pull().waiting(Duration::from_millis(10)).command()).await;
    assert_eq!(pulled(&expired), (response::PULL_NOT_FOUND, 0, 0, 4, Vec::new()));
    assert!(!client.has_response(held_pull) && !client.has_response(held_pop));
    env.clock.advance(SECOND);
    for held in [held_pull, held_pop] {
        assert_eq!(client.response(held).await.code, response::SUCCESS);
    }
}

#[tokio::test]
async fn first_pop_of_a_paused_group_fixes_its_start() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = backlog(&env, "+consume.paused", "true").await;
    assert!(pop::popped(&mut client, &pop::pop("g", "T")).await.is_empty());
    assert_eq!(client.offset("g", "T", 0, Some(false)).await, Ok(0));
}

#[tokio::test]
async fn pause_survives_an_unrelated_update_followed_by_a_restart() {
    let env = BrokerEnv::new();
    let (broker, mut client) = backlog(&env, "+consume.paused", "true").await;
    call_ok(&mut client, group("g", 3)).await;
    drop(client);
    broker.stop().await.unwrap();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    assert_eq!(count(&mut client, pull()).await, 0);
    change(&mut client, "-consume.paused", "").await;
    assert_eq!(count(&mut client, pull()).await, 4);
}

#[tokio::test]
async fn lite_topics_are_delivered_at_the_rate() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[("consume.rate", "1")]).await;
    client.subscribe(lite::ADD, &["a", "b", "c"]).await.unwrap();
    client.send("a1 b1 c1").await;
    for _ in 0..2 {
        assert_eq!(client.wait().await.len(), 1);
        assert!(client.try_pop(Duration::ZERO, None).await.unwrap().messages().is_empty());
        env.clock.advance(SECOND);
    }
}

#[tokio::test]
async fn paused_pull_beyond_the_end_is_moved_at_once() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = backlog(&env, "+consume.paused", "true").await;
    let mut beyond = pull().waiting(ENDLESS_HOLD);
    beyond.0.queue_offset = 5;
    assert_eq!(pulled(&client.call(beyond.command()).await), (response::PULL_OFFSET_MOVED, 4, 0, 4, Vec::new()));
}

#[tokio::test]
async fn throttled_pop_passes_its_wakeup_on() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = backlog(&env, "-consume.paused", "").await;
    assert_eq!(pop::popped(&mut client, &pop::pop("g", "T")).await.len(), 4);
    let waiting =
        |time: Duration| pop::command(&PopMessage { poll_time: time.as_millis() as i64, ..pop::pop("g", "T") });
    let leaving = client.post(waiting(SECOND)).await;
    let staying = client.post(waiting(ENDLESS_HOLD)).await;
    change(&mut client, "+consume.paused", "true").await;
    client.send(SendBuilder::to("T")).await;
    assert_eq!(client.response(leaving).await.code, response::POLLING_TIMEOUT);
    change(&mut client, "-consume.paused", "").await;
    assert_eq!(client.response(staying).await.code, response::SUCCESS);
}

#[tokio::test]
async fn retry_topic_shares_the_rate_of_its_group() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = backlog(&env, "+consume.rate", "1").await;
    client.send(SendBuilder::to("%RETRY%g")).await;
    for expected in [(1, 0), (0, 1)] {
        let mut retries = pull();
        retries.0.topic = "%RETRY%g".into();
        assert_eq!((count(&mut client, pull()).await, count(&mut client, retries).await), expected);
        env.clock.advance(SECOND);
    }
}

/// Pulls at each broker until it is throttled. Returns the size of each first batch, which is a tenth of the share.
async fn batch_sizes(brokers: &mut [(BrokerEnv, TestBroker, Client)]) -> Vec<usize> {
    let mut sizes = Vec::new();
    for (env, _, client) in brokers {
        env.clock.advance(SECOND);
        sizes.push(count(client, pull()).await);
        while count(client, pull()).await > 0 {}
    }
    sizes
}

#[tokio::test]
async fn rate_goes_to_the_living_brokers_whose_consumers_wait() {
    let (address, _name_server) = name_server().await;
    let mut brokers = Vec::new();
    for name in ["a", "b", "c"] {
        let env = BrokerEnv::new();
        let broker = Box::pin(registered(&env, name, &address)).await;
        let mut client = broker.connect().await;
        for _ in 0..12 {
            client.send(SendBuilder::to("T")).await;
        }
        change(&mut client, "+consume.rate", "120").await;
        brokers.push((env, broker, client));
    }
    eventually("three shares", async || equal(batch_sizes(&mut brokers).await, vec![3_usize; 3])).await;
    let (_env, dead, _) = brokers.remove(2);
    dead.abandon().await;
    eventually("two shares", async || equal(batch_sizes(&mut brokers).await, vec![5_usize; 2])).await;
    eventually("one share", async || equal(batch_sizes(&mut brokers[..1]).await, vec![11_usize])).await;
}
