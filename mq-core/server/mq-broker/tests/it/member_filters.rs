//! Tests of a group whose members have different filters.

use mq_protocol::body::{self, ConsumeType, ConsumerData, HeartbeatData, MessageModel, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{ConsumerConnectionList, PopMessage};
use mq_protocol::topic::TOOLS_GROUP;

use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, SendBuilder, TestBroker, pulled};
use crate::pop::{call_ok, command, messages, pop, popped};

/// Starts a broker with one message for each tag. Its body is the tag.
async fn broker_with(tags: &[&'static str]) -> TestBroker {
    let broker = BrokerEnv::new().start().await;
    let mut producer = broker.connect().await;
    for tag in tags {
        producer.send(SendBuilder::to("T").property("TAGS", *tag).body(*tag)).await;
    }
    broker
}

async fn member(broker: &TestBroker, tags: &str) -> Client {
    let mut client = broker.connect().await;
    client.heartbeat(tags, &[], &[("g", "T", tags)]).await;
    client
}

fn pull(from: i64) -> PullBuilder {
    PullBuilder::new("T", 0, from).by("g")
}

fn inline(tags: &str) -> PullBuilder {
    let mut pull = PullBuilder::new("T", 0, 0).tags(tags);
    pull.0.consumer_group = "g".into();
    pull
}

/// Returns the code, the next offset and the number of messages.
fn outcome(response: &Command) -> (i32, u64, usize) {
    let (code, next, _, _, bodies) = pulled(response);
    (code, next, bodies.len())
}

fn waiting_pop(tags: &str) -> PopMessage {
    PopMessage { exp: Some(tags.into()), poll_time: ENDLESS_HOLD.as_millis() as i64, ..pop("g", "T") }
}

#[tokio::test]
async fn pull_stops_before_a_message_that_only_another_member_wants() {
    let broker = broker_with(&["paid", "unwanted", "refunded", "paid"]).await;
    let mut old = member(&broker, "paid").await;
    let mut new = member(&broker, "paid || refunded").await;
    let mut overtaking = pull(0);
    overtaking.0.sub_version = 2;
    for (name, pull, expected) in [
        ("after its own message", pull(0), (response::SUCCESS, 2, 1)),
        ("after an unwanted message", pull(1), (response::PULL_RETRY_IMMEDIATELY, 2, 0)),
        ("at the message", pull(2), (response::PULL_NOT_FOUND, 2, 0)),
        ("ahead of its heartbeat", overtaking, (response::SUCCESS, 2, 2)),
        ("with its filter", inline("paid"), (response::SUCCESS, 2, 1)),
    ] {
        assert_eq!(outcome(&old.call(pull.command()).await), expected, "{name}");
    }
    assert_eq!(outcome(&new.call(pull(2).command()).await), (response::SUCCESS, 4, 2));
    let mut outsider = broker.connect().await;
    assert_eq!(outcome(&outsider.call(inline("paid").command()).await), (response::SUCCESS, 2, 1));
}

#[tokio::test]
async fn pull_before_its_heartbeat_is_not_filtered_by_the_tags_of_another_member() {
    let broker = broker_with(&["paid", "refunded"]).await;
    let _paid = member(&broker, "paid").await;
    let mut reconnected = broker.connect().await;
    assert_eq!(reconnected.pull(pull(0)).await.len(), 2);
}

#[tokio::test]
async fn pull_waits_for_its_heartbeat_while_filters_differ() {
    let broker = broker_with(&["paid", "refunded"]).await;
    let _paid = member(&broker, "paid").await;
    let _refunded = member(&broker, "refunded").await;
    let mut reconnected = broker.connect().await;
    let held = reconnected.post(pull(0).waiting(ENDLESS_HOLD).command()).await;
    assert_eq!(outcome(&reconnected.call(pull(0).command()).await), (response::PULL_NOT_FOUND, 0, 0));
    reconnected.heartbeat("all", &[], &[("g", "T", "*")]).await;
    assert_eq!(outcome(&reconnected.response(held).await), (response::SUCCESS, 2, 2));
}

#[tokio::test]
async fn filter_of_a_classic_pull_consumer_is_the_one_in_its_pulls() {
    let broker = broker_with(&["paid", "refunded"]).await;
    let consumer = ConsumerData {
        group_name: "g".into(),
        consume_type: ConsumeType::ConsumeActively,
        subscription_data_set: vec![Subscription::tags("T", "*", 0)],
        ..ConsumerData::default()
    };
    let data = HeartbeatData { client_id: "c".into(), consumer_data_set: vec![consumer], ..HeartbeatData::default() };
    let mut paid = broker.connect().await;
    let mut other = broker.connect().await;
    for client in [&mut paid, &mut other] {
        call_ok(client, Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
    }
    assert_eq!(outcome(&paid.call(inline("paid").command()).await), (response::SUCCESS, 2, 1), "the other is idle");
    for (tags, next) in [("paid", 2), ("refunded", 1), ("*", 1)] {
        other.call(inline(tags).command()).await;
        assert_eq!(outcome(&paid.call(inline("paid").command()).await), (response::SUCCESS, next, 1), "{tags}");
    }
}

#[tokio::test]
async fn pull_stops_before_a_retry_that_only_another_member_wants() {
    for (topic, tags, expected) in [("T", "paid", 4), ("T", "refunded", 2), ("U", "paid", 3)] {
        let broker = broker_with(&[]).await;
        let mut paid = member(&broker, "paid").await;
        let mut other = broker.connect().await;
        other.heartbeat("other", &[], &[("g", topic, tags)]).await;
        for (origin, tag) in [("T", "paid"), ("T", "unwanted"), ("T", "refunded"), ("U", "paid")] {
            other.send(SendBuilder::to("%RETRY%g").property("RETRY_TOPIC", origin).property("TAGS", tag)).await;
        }
        assert_eq!(paid.pull(PullBuilder::new("%RETRY%g", 0, 0).by("g")).await.len(), expected, "{topic} {tags}");
    }
}

#[tokio::test]
async fn stopped_pull_continues_when_the_other_member_leaves() {
    let broker = broker_with(&["refunded", "paid"]).await;
    let old = member(&broker, "paid || refunded").await;
    let mut new = member(&broker, "paid").await;
    let held = new.post(pull(0).waiting(ENDLESS_HOLD).command()).await;
    assert_eq!(new.call(pull(0).command()).await.code, response::PULL_NOT_FOUND);
    drop(old);
    assert_eq!(outcome(&new.response(held).await), (response::SUCCESS, 2, 1));
}

#[tokio::test]
async fn members_with_positions_of_their_own_pull_by_their_own_filters() {
    let broker = broker_with(&["paid", "refunded"]).await;
    for (group, message_model) in [("g", MessageModel::Broadcasting), (TOOLS_GROUP, MessageModel::Clustering)] {
        let mut connected = Vec::new();
        for tag in ["paid", "refunded"] {
            let consumer = ConsumerData {
                group_name: group.into(),
                message_model,
                subscription_data_set: vec![Subscription::tags("T", tag, 1)],
                ..ConsumerData::default()
            };
            let data =
                HeartbeatData { client_id: tag.into(), consumer_data_set: vec![consumer], ..HeartbeatData::default() };
            let mut client = broker.connect().await;
            call_ok(&mut client, Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
            assert_eq!(pulled(&client.call(pull(0).by(group).command()).await).4, [tag], "{group}");
            connected.push(client);
        }
    }
}

#[tokio::test]
async fn heartbeat_keeps_the_topics_of_other_members() {
    let broker = broker_with(&["paid", "refunded"]).await;
    let mut paid = member(&broker, "paid").await;
    let mut other = broker.connect().await;
    other.heartbeat("other", &[], &[("g", "U", "*")]).await;
    assert_eq!(paid.pull(pull(0)).await.len(), 1);
}

#[tokio::test]
async fn waiting_pops_take_turns_at_alternating_tags() {
    for is_orderly in [false, true] {
        let broker = broker_with(&["paid", "unwanted", "refunded"].repeat(20)).await;
        let mut paid = member(&broker, "paid").await;
        let mut refunded = member(&broker, "refunded").await;
        let consume = async |client: &mut Client, tag: &str| {
            for _ in 0..20 {
                let found = popped(client, &PopMessage { order: Some(is_orderly), ..waiting_pop(tag) }).await;
                assert_eq!((found.len(), found[0].body()), (1, tag));
                call_ok(client, found[0].ack()).await;
            }
        };
        tokio::join!(consume(&mut refunded, "refunded"), consume(&mut paid, "paid"));
    }
}

#[tokio::test]
async fn stopped_pop_continues_when_nobody_wants_the_message_any_more() {
    for leaves in [true, false] {
        let broker = broker_with(&["refunded", "paid"]).await;
        let mut other = member(&broker, "refunded").await;
        let mut paid = member(&broker, "paid").await;
        let request = waiting_pop("paid");
        assert!(popped(&mut paid, &PopMessage { poll_time: 0, ..waiting_pop("paid") }).await.is_empty());
        let held = paid.post(command(&request)).await;
        // The response to a later request proves that the pop is held by now.
        paid.max_offset("T", 0).await;
        if leaves {
            drop(other);
        } else {
            other.heartbeat("refunded", &[], &[("g", "T", "paid")]).await;
        }
        assert_eq!(messages(&request, &paid.response(held).await)[0].body(), "paid");
    }
}

#[tokio::test]
async fn connection_list_has_only_the_filters_that_differ() {
    for (second, expected) in [("b||a", &[][..]), ("a", &["a || b", "a"][..])] {
        let broker = broker_with(&[]).await;
        let mut first = member(&broker, "a || b").await;
        let _second = member(&broker, second).await;
        let header = ConsumerConnectionList { consumer_group: "g".into() };
        let response = call_ok(&mut first, Command::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header)).await;
        let list: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        let members = list["connectionSet"].as_array().unwrap().iter();
        let filters = members.filter_map(|member| member["subscriptions"].as_array()).flatten();
        assert_eq!(filters.map(|filter| filter["subString"].as_str().unwrap()).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn pop_is_rejected_if_the_broker_cannot_remember_its_filter() {
    let broker = broker_with(&["paid"]).await;
    let mut client = broker.connect().await;
    let mut member = broker.connect().await;
    let tag = "x".repeat(16 << 10);
    for group in 1..=65 {
        member.heartbeat("member", &[], &[(&format!("g{group}"), "T", "*")]).await;
        let request = PopMessage { exp: Some(tag.as_str().into()), ..pop(&format!("g{group}"), "T") };
        let response = format!("{:?}", client.call(command(&request)).await);
        assert_eq!(response.contains("spread its subscriptions"), group > 64, "{response}");
    }
}
