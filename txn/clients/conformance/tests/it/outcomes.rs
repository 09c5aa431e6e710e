//! The order of a key's messages, and what each outcome of a handler does to it, with the libraries' default settings.
//!
//! A body is `ORDER-EVENT`, and `ORDER` is its order key. To show that a message waits, a case lets a later message of the same
//! queue pass it.

use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant};

use mq_admin::{DeadLetterAction, DeadLetterOutcome, DeadLetterScan};
use mq_client::{Message, Producer, property};
use mq_protocol::body::{PoppedMessageQuery, SubscriptionGroupConfig};
use mq_protocol::dead_letter::DeadLetterFilter;
use mq_test_support::{TIMEOUT, equal, eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{ServiceProcess, Variant};
use serde_json::json;
use txn_sdk::Msg;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::on_postgres;

const CONSUME: &str = "consume invisible=default report=true";
const ORDERS: usize = 100;
const EVENTS: [&str; 2] = ["PAID", "REFUNDED"];
/// The first intervals of the policy of [`set_exponential_retries`]. As many default intervals, or default invisible times,
/// take longer than a test waits.
const RETRY_INTERVALS_MS: [u64; 7] = [100, 200, 400, 400, 400, 400, 400];
/// A failing message does not use these up while a test waits.
const MANY_RETRIES: i32 = 10_000;
/// Jitter changes an interval by at most 10 %.
const SHORTEST_JITTER: f64 = 0.9;

on_postgres!(refund_never_overtakes_its_payment: rust(RUST, Postgres));
on_postgres!(failing_order_holds_only_its_key_and_is_retried_by_the_groups_policy: rust(RUST, Postgres));
on_postgres!(retry_after_uses_no_attempt_and_a_permanent_error_holds_its_key_as_a_dead_letter: rust(RUST, Postgres));
on_postgres!(handler_without_a_transaction_has_order_retries_and_the_idempotency_key_of_rust: rust(RUST, Postgres));
on_postgres!(key_keeps_its_order_when_the_invisible_time_ends_in_a_handler: rust(RUST, Postgres));
on_postgres!(messages_of_a_tag_wait_while_its_only_member_restarts: rust(RUST, Postgres));

async fn refund_never_overtakes_its_payment(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    send_orders(&deployment).await;
    let mut service = deployment.driver(variant).await;
    // An odd batch size separates some payments from their refunds.
    for (group, options) in [("singles", "concurrency=8"), ("batches", "concurrency=8 batch=7")] {
        assert_eq!(service.run(&format!("{CONSUME} {options}"), group).await, "done");
        let effects = wait_for_effects(&deployment, ORDERS * EVENTS.len()).await;
        assert_orders_are_in_order(&effects, group);
        deployment.database.execute("DELETE FROM effects").await;
    }
}

async fn failing_order_holds_only_its_key_and_is_retried_by_the_groups_policy(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    let mut service = deployment.consumer(variant, CONSUME).await;
    Box::pin(assert_failure_holds_only_its_key(&deployment, &mut service)).await;
    wait_for_events(&deployment, "failing", &["PAID", "SHIPPED", "REFUNDED"]).await;
    Box::pin(assert_each_call_uses_an_attempt(&deployment, &mut service)).await;
}

async fn retry_after_uses_no_attempt_and_a_permanent_error_holds_its_key_as_a_dead_letter(
    variant: Variant,
    kind: DatabaseKind,
) {
    let deployment = start(kind).await;
    let mut service = deployment.consumer(variant, CONSUME).await;
    // The group still has its retries, so only a permanent error makes a dead letter of a first delivery.
    for order in ["dismissed", "resent"] {
        deployment.send(event(order, "PAID", "permanent")).await;
        deployment.send(event(order, "REFUNDED", "count")).await;
    }
    deployment.wait_for_dead_letters(&["dismissed-PAID", "resent-PAID"]).await;
    for body in ["dismissed-PAID", "resent-PAID"] {
        assert_eq!(service.responses_so_far(body), ["failed"], "{body}");
        let letters = open_dead_letters(&deployment, body).await.next_rows(1).await.unwrap();
        let error = letters[0].row.error.as_deref();
        assert!(error.is_some_and(|error| error.contains("the order is invalid")), "{body}: {error:?}");
    }

    deployment.forbid_retries().await;
    let sent = Instant::now();
    deployment.send(event("postponed", "PAID", "retry-after")).await;
    deployment.send(event("postponed", "REFUNDED", "count")).await;
    assert_calls_are_apart(&mut service, "postponed-PAID", sent, &[1000, 1000]).await;
    assert_eq!(service.responses("postponed-PAID", 3).await, ["attempt 1"; 3]);
    assert_wait(&deployment, &mut service, &["dismissed-REFUNDED", "resent-REFUNDED", "postponed-REFUNDED"]).await;

    // A driver reads its commands in order, so the effect of the second one shows that it has read the first.
    service.send("allow", "resent-PAID");
    service.send("allow", "postponed-PAID");
    wait_for_events(&deployment, "postponed", &EVENTS).await;
    assert_eq!(deployment.admin.resend(CONSUMER_GROUP, "resent-PAID").await.unwrap(), 1);
    wait_for_events(&deployment, "resent", &EVENTS).await;
    assert_eq!(service.responses_so_far("dismissed-REFUNDED").first(), None, "another key's resend has released it");

    let mut letters = open_dead_letters(&deployment, "dismissed-PAID").await;
    let mut dismissal = DeadLetterOutcome::default();
    while !letters.is_done() {
        letters.change_next(DeadLetterAction::Dismiss, &mut dismissal).await.unwrap();
    }
    assert_eq!(dismissal.changed, 1);
    wait_for_events(&deployment, "dismissed", &["REFUNDED"]).await;
}

async fn handler_without_a_transaction_has_order_retries_and_the_idempotency_key_of_rust(
    variant: Variant,
    kind: DatabaseKind,
) {
    // The database has no inbox.
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    send_orders(&deployment).await;
    let mut service = deployment.consumer(variant, &format!("{CONSUME} inbox=false concurrency=8")).await;
    let all_calls = async || matching(calls(&service), |calls| calls.len() >= ORDERS * EVENTS.len());
    assert_orders_are_in_order(&eventually("each message has its call", all_calls).await, CONSUMER_GROUP);

    Box::pin(assert_failure_holds_only_its_key(&deployment, &mut service)).await;
    Box::pin(assert_each_call_uses_an_attempt(&deployment, &mut service)).await;

    // The fingerprint joins topic, tag and keys, and then splits them at spaces.
    for (body, message) in [
        ("plain", Message::new(TOPIC, "plain")),
        ("tagged", Message::new(TOPIC, "tagged").tags("paid").keys(["c", "a", "b", "a", "d"])),
    ] {
        deployment.send(message.property("test", "idempotency-key")).await;
        let responses = service.responses(body, 2).await;
        let stored = deployment.messages(TOPIC).await.unwrap();
        let message = stored.into_iter().find(|message| message.body == body.as_bytes()).unwrap();
        let key = Msg { body: (), message }.idempotency_key();
        assert_eq!(responses, [format!("key {key}"), "handled".to_owned()], "{body}");
    }
}

async fn key_keeps_its_order_when_the_invisible_time_ends_in_a_handler(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    set_exponential_retries(&deployment, MANY_RETRIES).await;
    deployment.send(event("slow", "PAID", "stop")).await;
    deployment.send(event("slow", "REFUNDED", "count")).await;
    let queue_id = deployment.wait_for_message(TOPIC, "slow-PAID").await.queue.queue_id;
    let query = PoppedMessageQuery { group: CONSUMER_GROUP.into(), topic: TOPIC.into(), queue_id, offset: 0 };
    let master = deployment.admin.masters().await.unwrap().remove(0);
    let mut service = deployment.consumer(variant, "consume invisible=1 report=true").await;
    assert_eq!(service.responses("slow-PAID", 1).await, ["stopped"]);

    // A consumer renews the invisible time unless its whole process pauses.
    signal(&service, "STOP");
    eventually("the invisible time has ended", async || {
        let until = deployment.admin.popped(&master, &query).await.unwrap().until;
        matching(until, |until| until.is_none_or(|until| until < mq_client::now().0))
    })
    .await;
    signal(&service, "CONT");
    assert_wait(&deployment, &mut service, &["slow-REFUNDED"]).await;

    service.send("resume", "slow-PAID");
    wait_for_events(&deployment, "slow", &EVENTS).await;
}

async fn messages_of_a_tag_wait_while_its_only_member_restarts(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    let consume_refunds = format!("{CONSUME} tags=refunded");
    let _payments = deployment.consumer(variant, &format!("{CONSUME} tags=paid")).await;
    let mut refunds = deployment.consumer(variant, &consume_refunds).await;
    // Rust's driver responds before its consumer has joined.
    let members = async || deployment.admin.members(CONSUMER_GROUP).await.map(|members| members.len()).ok();
    eventually("both members have joined", async || equal(members().await, Some(2))).await;
    let send =
        async |order: &str, name: &str, tag: &'static str| deployment.send(event(order, name, "count").tags(tag)).await;
    send("before", "PAID", "paid").await;
    send("before", "REFUNDED", "refunded").await;
    wait_for_events(&deployment, "before", &["PAID-by-paid", "REFUNDED-by-refunded"]).await;

    assert_eq!(refunds.run("close-consumer", "closed").await, "done");
    deployment.send(Message::new(TOPIC, "unkeyed-REFUNDED").tags("refunded")).await;
    send("waiting", "REFUNDED", "refunded").await;
    send("waiting", "PAID", "paid").await;
    send("other", "PAID", "paid").await;
    wait_for_events(&deployment, "other", &["PAID-by-paid"]).await;
    assert_eq!(
        effects(&deployment).await,
        ["before-PAID-by-paid", "before-REFUNDED-by-refunded", "other-PAID-by-paid"]
    );

    assert_eq!(refunds.run(&consume_refunds, CONSUMER_GROUP).await, "done");
    wait_for_events(&deployment, "waiting", &["REFUNDED-by-refunded", "PAID-by-paid"]).await;
    wait_for_events(&deployment, "unkeyed", &["REFUNDED-by-refunded"]).await;
}

/// The first event of the order `failing` fails until it is allowed. All its events are handled when this returns.
async fn assert_failure_holds_only_its_key(deployment: &Deployment, service: &mut ServiceProcess) {
    set_exponential_retries(deployment, MANY_RETRIES).await;
    let sent = Instant::now();
    for (name, test) in [("PAID", "fail"), ("SHIPPED", "count"), ("REFUNDED", "count")] {
        deployment.send(event("failing", name, test)).await;
    }
    assert_calls_are_apart(service, "failing-PAID", sent, &RETRY_INTERVALS_MS).await;
    assert_wait(deployment, service, &["failing-SHIPPED", "failing-REFUNDED"]).await;

    service.send("allow", "failing-PAID");
    for body in ["failing-PAID", "failing-SHIPPED", "failing-REFUNDED"] {
        let is_handled = async || service.responses_so_far(body).last().is_some_and(|last| last == "handled");
        eventually(format!("{body} is handled"), is_handled).await;
    }
    assert_eq!(events_of("failing", &calls(service)), ["SHIPPED", "REFUNDED"]);
}

async fn assert_each_call_uses_an_attempt(deployment: &Deployment, service: &mut ServiceProcess) {
    set_exponential_retries(deployment, 2).await;
    deployment.send(event("hopeless", "PAID", "fail")).await;
    deployment.wait_for_dead_letters(&["hopeless-PAID"]).await;
    assert_eq!(service.responses_so_far("hopeless-PAID"), ["failed"; 3]);
}

/// Waits for one more call than there are intervals. Each call prints one line, and none comes before `sent`.
///
/// A call lies between the last poll that missed it and the first one that saw it. A gap fails only if its longest possible
/// length is too short, so a slow machine cannot fail the test.
async fn assert_calls_are_apart(service: &mut ServiceProcess, body: &str, sent: Instant, intervals_ms: &[u64]) {
    let mut times: Vec<Range<Instant>> = Vec::new();
    let mut previous_poll = sent;
    eventually(format!("{body} is retried {} times", intervals_ms.len()), async || {
        let poll = Instant::now();
        let count = service.responses_so_far(body).len();
        times.resize(count, previous_poll..Instant::now());
        previous_poll = poll;
        matching(count, |count| *count > intervals_ms.len())
    })
    .await;
    for (retry, (pair, interval_ms)) in (1_u32..).zip(times.windows(2).zip(intervals_ms)) {
        let gap = pair[1].end.duration_since(pair[0].start);
        let interval = Duration::from_millis(*interval_ms);
        assert!(
            gap >= interval.mul_f64(SHORTEST_JITTER),
            "retry {retry} of {body} took {gap:?}, expected {interval:?}"
        );
    }
}

/// Asserts that no handler has got one of `bodies`, although a later message of another key has been handled.
async fn assert_wait(deployment: &Deployment, service: &mut ServiceProcess, bodies: &[&str]) {
    deployment.send(event("marker", "PAID", "count")).await;
    service.responses("marker-PAID", 2).await;
    for body in bodies {
        assert_eq!(service.responses_so_far(body).first(), None, "{body} has overtaken an earlier event of its order");
    }
}

fn assert_orders_are_in_order(bodies: &[String], group: &str) {
    for order in 0..ORDERS {
        assert_eq!(events_of(&order.to_string(), bodies), EVENTS, "order {order} in group {group}");
    }
}

async fn start(kind: DatabaseKind) -> Deployment {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.create_tables().await;
    deployment.database.execute("ALTER TABLE effects ADD seq BIGSERIAL").await;
    deployment
}

async fn set_exponential_retries(deployment: &Deployment, retry_max_times: i32) {
    let intervals = json!({"initial": 100, "multiplier": 2, "max": 400});
    let group = SubscriptionGroupConfig {
        group_name: CONSUMER_GROUP.into(),
        group_retry_policy: json!({"type": "EXPONENTIAL", "exponentialRetryPolicy": intervals}),
        retry_max_times,
        ..Default::default()
    };
    deployment.admin.put_group(&group).await.unwrap();
}

/// `test` tells a driver's handler what to do. The body is also the message's key.
fn event(order: &str, name: &str, test: &'static str) -> Message {
    let body = format!("{order}-{name}");
    Message::new(TOPIC, body.clone())
        .key(body)
        .property(property::SHARDING_KEY, order.to_owned())
        .property("test", test)
}

/// Spreads the orders over all queues. Each refund comes directly behind its payment.
async fn send_orders(deployment: &Deployment) {
    let producer = Producer::builder(&deployment.name_server).send_timeout(TIMEOUT).build().await.unwrap();
    for order in (0..ORDERS).map(|order| order.to_string()) {
        for name in EVENTS {
            producer.send_by_hash(event(&order, name, "count"), &order).await.unwrap();
        }
    }
    producer.close().await;
}

/// Returns the effects, oldest first.
async fn effects(deployment: &Deployment) -> Vec<String> {
    deployment.database.texts("SELECT order_key FROM effects ORDER BY seq").await
}

async fn wait_for_effects(deployment: &Deployment, count: usize) -> Vec<String> {
    let all = async || matching(effects(deployment).await, |effects| effects.len() >= count);
    eventually(format!("{count} messages have their effects"), all).await
}

/// Waits until the effects of `order` are exactly these events, in this sequence.
async fn wait_for_events(deployment: &Deployment, order: &str, expected: &[&str]) {
    eventually(format!("the order {order} has its effects"), async || {
        let effects = effects(deployment).await;
        equal(events_of(order, &effects), expected)
    })
    .await;
}

/// Returns the bodies with the test `count` that a handler has got, oldest first.
fn calls(service: &ServiceProcess) -> Vec<String> {
    service.output().lines().filter_map(|line| line.strip_suffix(" ran")).map(str::to_owned).collect()
}

fn events_of<'a>(order: &str, bodies: &'a [String]) -> Vec<&'a str> {
    bodies.iter().filter_map(|body| body.strip_prefix(order)?.strip_prefix('-')).collect()
}

async fn open_dead_letters<'a>(deployment: &'a Deployment, key: &str) -> DeadLetterScan<'a> {
    let filter = DeadLetterFilter { key: Some(key.to_owned()), ..DeadLetterFilter::default() };
    deployment.admin.dead_letters(CONSUMER_GROUP, filter).await.unwrap()
}

fn signal(service: &ServiceProcess, name: &str) {
    let kill = format!("kill -{name} {}", service.process_id());
    assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success(), "{kill}");
}
