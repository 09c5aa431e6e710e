//! Dead letters in the console: grouped by error, and each resent once. Also a message's "Resend" for a consumer that pops.

use mq_client::{Message, property};
use mq_protocol::body::{ConsumeType, ConsumerData, HeartbeatData, MessageModel, Subscription, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_protocol::record::decode_all;
use mq_test_support::{FrameClient, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use serde_json::{Value, json};

use crate::test_console::{GROUP, HandledBodies, TOPIC, TestConsole, column, rows, text};

const DEAD_LETTERS: &str = "%DLQ%packers";
const ERRORS: &str = "/api/dead-letters/packers/errors";

async fn start() -> (TestConsole, Cluster) {
    let (console, cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    create_topics(&cluster.name_servers(), &[DEAD_LETTERS], 1).await.unwrap();
    console.until_routed(DEAD_LETTERS).await;
    (console, cluster)
}

/// Stores a dead letter for each error, as a broker would.
async fn store(console: &TestConsole, errors: impl Iterator<Item = String>) {
    let dead_letter = |error: String| {
        let message = Message::new(DEAD_LETTERS, "{}").property(property::RETRY_TOPIC, TOPIC);
        message.property(property::HANDLER_ERROR, error)
    };
    let messages: Vec<Message> = errors.map(dead_letter).collect();
    console.producer.send_batch(messages).await.unwrap();
}

/// Repeats a change as the page does, and returns the number of changed dead letters.
async fn change(console: &TestConsole, verb: &str, mut request: Value) -> u64 {
    let mut changed = 0;
    loop {
        let response = console.post(&format!("/api/dead-letters/packers/{verb}"), request.clone()).await;
        changed += response["changed"].as_u64().unwrap();
        if response["next"].is_null() {
            return changed;
        }
        request["from"] = response["next"].clone();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_change_takes_the_previewed_dead_letters_of_an_error_and_no_later_ones() {
    let (console, _cluster) = start().await;
    store(&console, (0..300).map(|number| format!("no price for product-{number}"))).await;
    store(&console, (0..150).map(|number| format!("timeout after {number} ms"))).await;
    store(&console, (0..50).map(|_| "unknown currency".to_owned())).await;
    let preview = console.until(ERRORS, |preview| preview["count"] == 500).await;
    let errors = rows(&preview["errors"]);
    assert_eq!(column(errors, "/pattern"), ["no price for #", "timeout after # ms", "unknown currency"]);
    assert_eq!(
        console.all_rows("/api/dead-letters/packers?error=unknown%20currency&limit=20", |page| page).await.len(),
        50
    );
    store(&console, std::iter::once("no price for product-300".to_owned())).await;

    let request = |error: &Value| json!({"error": error["pattern"], "from": preview["start"], "confirm": GROUP});
    let unconfirmed = json!({"error": errors[0]["pattern"]});
    assert_eq!(console.rejected("/api/dead-letters/packers/resend", unconfirmed).await, "not_confirmed");
    let misspelled = json!({"eror": errors[0]["pattern"], "confirm": GROUP});
    assert_eq!(console.rejected("/api/dead-letters/packers/dismiss", misspelled).await, "invalid");
    assert_eq!(change(&console, "resend", request(&errors[0])).await, 300);
    assert_eq!(change(&console, "dismiss", request(&errors[2])).await, 50);
    console.until("/api/dead-letters", |groups| groups["rows"][0]["waiting"] == 151).await;
    assert_eq!(console.get("/api/groups/packers").await["deadLetters"], 151);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_dead_letter_is_sent_once_when_two_operators_select_a_page_with_resent_ones() {
    let (console, _cluster) = start().await;
    store(&console, (0..20).map(|number| format!("error {number}"))).await;
    let page = console.until("/api/dead-letters/packers", |page| rows(page).len() == 20).await;
    let ids = column(rows(&page), "/message/offsetId");
    assert_eq!(change(&console, "resend", json!({"ids": ids[5..10]})).await, 5);
    let select_the_page = || change(&console, "resend", json!({"ids": ids}));
    let (one, other) = tokio::join!(select_the_page(), select_the_page());
    assert_eq!(one + other, 15);
    console.until("/api/messages?topic=%25RETRY%25packers", |copies| rows(copies).len() == 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remedy_under_one_dead_letter_sends_no_other_of_its_key() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let consumer = console.consumer(GROUP).concurrent(HandledBodies::default().unless(|_| true));
    let consumer = consumer.options(|options| options.max_reconsume_times = Some(0)).start().await.unwrap();
    for (count, body) in (1..).zip(["charge", "refund", "fee"]) {
        console.producer.send(Message::new(TOPIC, body).key("order-1")).await.unwrap();
        console.until(ERRORS, |preview| preview["count"] == count).await;
    }
    consumer.shut_down().await;
    assert_eq!(change(&console, "dismiss", json!({"error": "cannot read charge", "confirm": GROUP})).await, 1);

    let remedy = |page: &Value, body: &str| {
        let missing = page["explanation"]["missing"].as_array().unwrap();
        let step = missing.iter().find(|step| step["error"] == format!("cannot read {body}"));
        step.map(|step| step["remedy"].clone())
    };
    let is_complete = |page: &Value| {
        remedy(page, "refund").is_some_and(|it| it["id"].is_string()) && remedy(page, "charge").is_some()
    };
    let explained = console.until("/api/explain?key=order-1", is_complete).await;
    assert_eq!(remedy(&explained, "charge"), Some(Value::Null));
    let refund = remedy(&explained, "refund").unwrap();
    assert_eq!(change(&console, "resend", json!({"ids": [text(&refund["id"])]})).await, 1);
    let all = console.get("/api/dead-letters/packers?all=true").await;
    assert_eq!(column(rows(&all), "/state"), ["dismissed", "resent", "open"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn resend_on_the_page_of_a_message_closes_its_dead_letter() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let consumer = console.consumer(GROUP).concurrent(HandledBodies::default().unless(|_| true));
    let consumer = consumer.options(|options| options.max_reconsume_times = Some(0)).start().await.unwrap();
    let sent = console.send("paid").await;
    console.until(ERRORS, |preview| preview["count"] == 1).await;
    consumer.shut_down().await;

    let resend = format!("/api/messages/{}/resend", sent.offset_message_id);
    console.post(&resend, json!({"group": GROUP, "confirm": GROUP})).await;
    let all = console.get("/api/dead-letters/packers?all=true").await;
    assert_eq!(column(rows(&all), "/state"), ["resent"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn message_is_resent_to_an_online_consumer_that_pops() {
    let (console, cluster) = start().await;
    let sent = console.send("paid").await;
    let member = ConsumerData {
        consume_type: ConsumeType::ConsumePop,
        group_name: GROUP.into(),
        message_model: MessageModel::Clustering,
        subscription_data_set: vec![Subscription::tags(TOPIC, "*", 1)],
        ..ConsumerData::default()
    };
    let heartbeat =
        HeartbeatData { client_id: "popper".into(), consumer_data_set: vec![member], ..HeartbeatData::default() };
    let mut consumer = FrameClient::connect(cluster.broker).await;
    let joined = consumer.call(Command::request(request::HEART_BEAT).with_body(to_json(&heartbeat))).await;
    assert_eq!(joined.code, response::SUCCESS);
    eventually("the first delivery", async || pops_a_message(&mut consumer).await).await;

    let resend = format!("/api/messages/{}/resend", sent.offset_message_id);
    console.post(&resend, json!({"group": GROUP, "confirm": GROUP})).await;
    eventually("the second delivery", async || pops_a_message(&mut consumer).await).await;
}

/// The message stays invisible for an hour.
async fn pops_a_message(consumer: &mut FrameClient) -> bool {
    let header = PopMessage::new(GROUP.into(), TOPIC.into(), 3_600_000);
    let popped = consumer.call(Command::request_with(request::POP_MESSAGE, &header)).await;
    !decode_all(&popped.body).unwrap().is_empty()
}
