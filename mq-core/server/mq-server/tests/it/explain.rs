//! `mq explain`: one business key from its half message to a group's acknowledgement, and each step while it is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use mq_admin::{Admin, OffsetResetTarget, SubscriptionGroupConfig};
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Credentials, Filter, Message, Producer, PushConsumer, ReceivedMessage,
    SecurityOptions, TRACE_TOPIC, TransactionCheck, UnixMillis, Verdict,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_test_support::{FrameClient, eventually, eventually_blocking, matching};
use serde_json::Value;

use crate::popped::{PoppedMessage, popped_messages};
use crate::process::{MqProcess, TIMEOUT, run_mq};
use crate::security::Operator;

const GROUP: &str = "order-service";

fn explain(mq: &MqProcess, key: &str) -> Value {
    let namesrv = mq.address("name server").to_string();
    let (success, output, error) = run_mq(&["explain", "--namesrv", &namesrv, key, "--json"]);
    let response: Value = serde_json::from_str(&output).expect("JSON, whatever the status");
    assert_eq!(success, response["timeline"] != serde_json::json!([]), "{response}: {error}");
    response
}

fn stages(response: &Value, part: &str) -> Vec<String> {
    let steps = response[part].as_array().expect("a list").iter();
    steps.map(|step| step["stage"].as_str().expect("a stage").to_owned()).collect()
}

/// Polls until no step is missing.
fn wait_until_complete(mq: &MqProcess, key: &str) -> Value {
    eventually_blocking(key, || matching(explain(mq, key), |response| response["missing"] == serde_json::json!([])))
}

/// Polls until the first missing step has this stage and this reason.
fn wait_until_missing(mq: &MqProcess, key: &str, stage: &str, why: &str) -> Value {
    let is_expected = |response: &Value| {
        let missing = &response["missing"][0];
        missing["stage"] == stage && missing["why"].as_str().is_some_and(|text| text.contains(why))
    };
    let response = eventually_blocking(format!("{stage}, {why}"), || matching(explain(mq, key), is_expected));
    assert_commands_exist(response["missing"][0]["fix"].as_str().unwrap_or_default());
    response
}

/// Checks that the commands and flags in a suggested fix exist.
fn assert_commands_exist(fix: &str) {
    for command in fix.split('`').skip(1).step_by(2) {
        let first_choice = |word| str::split(word, '|').next().unwrap_or_default();
        let words: Vec<&str> = command.split(' ').skip(1).map(first_choice).chain(["--help"]).collect();
        let (success, _, error) = run_mq(&words);
        assert!(command.starts_with("mq ") && success, "{command}: {error}");
    }
}

#[test]
fn a_business_key_is_followed_from_its_half_message_to_its_acknowledgement() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    wait_until_missing(&mq, "order-7", "half", "has the key");
    for (words, why) in [
        (["--key", "order-7", "--topic", "NOPE"], "topic NOPE is not known"),
        (["--topic", "NOPE", "--key", ""], "a value is required"),
    ] {
        let (success, _, output) = run_mq(&[&["explain", "--namesrv", &namesrv][..], &words].concat());
        assert!(!success && output.contains(why), "{words:?}: {output}");
    }
    let (_, output, error) = run_mq(&["explain", "--namesrv", &namesrv, "--key", "order-7"]);
    assert!(
        output.contains("missing: half message: no half message and no message")
            && output.contains("mq outbox list --key order-7")
            && error.contains("error: nothing is known of order-7"),
        "{error}"
    );

    let (producer, half) = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).group(GROUP);
        let producer = producer.checker(async |_: TransactionCheck| Verdict::Unknown).build().await.expect("valid");
        let message = Message::new("ORDER_PAID", "{}").key("order-7").check_after(Duration::from_secs(3600));
        let half = producer.send_half(message).await.expect("stored");
        (producer, half)
    });
    let open = wait_until_missing(&mq, "order-7", "verdict", "not checked, no verdict: the producer has not reported");
    assert_eq!(stages(&open, "timeline"), ["half"]);

    runtime.block_on(producer.end(&half, Verdict::Commit)).expect("committed");
    let unread = wait_until_missing(&mq, "order-7", "delivery", "no group reads ORDER_PAID");
    assert_eq!(stages(&unread, "timeline").last().map(String::as_str), Some("visible"));

    let succeeds = Arc::new(AtomicBool::new(false));
    let consumer = |succeeds: Arc<AtomicBool>| {
        let builder = PushConsumer::builder(&namesrv).group("packets").subscribe("ORDER_PAID", Filter::all());
        let builder = builder.consume_from(ConsumeFrom::First);
        builder.options(|options| options.commit_interval = Duration::from_millis(100)).concurrent(move |_| {
            std::future::ready(if succeeds.load(Ordering::Relaxed) {
                ConsumeAction::Ack
            } else {
                ConsumeAction::RetryAfterLevel(1)
            })
        })
    };
    let running = runtime.block_on(consumer(succeeds.clone()).start()).expect("valid");
    wait_until_missing(&mq, "order-7", "delivery", "packets failed it");
    succeeds.store(true, Ordering::Relaxed);
    let timeout = TIMEOUT.as_secs().to_string();
    let waited = run_mq(&["explain", "--namesrv", &namesrv, "order-7", "--wait", &timeout, "--json"]);
    let done: Value = serde_json::from_str(&waited.1).expect("JSON");
    assert_eq!((&done["waiting"], &done["missing"]), (&serde_json::json!([]), &serde_json::json!([])), "{done}");
    let explanation = stages(&done, "timeline");
    for stage in ["half", "verdict", "visible", "retry", "delivery"] {
        assert!(explanation.iter().any(|one| one == stage), "{stage} in {done}");
    }
    assert_eq!(done["timeline"][0]["message"], half.message_id.to_string());
    runtime.block_on(running.shut_down());
    runtime.block_on(producer.close());
    let (success, output, error) =
        run_mq(&["explain", "--namesrv", &namesrv, "--key", "order-7", "--topic", "ORDER_PAID"]);
    assert!(success && output.contains("half message") && output.contains("nothing is missing"), "{output}{error}");
    assert!(mq.stop().success());
}

#[test]
fn screen_folds_many_groups_without_a_problem_and_names_the_others() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        producer.send(Message::new("PAID", "{}").key("order-7")).await.expect("stored");
        let admin = Admin::new(ClientOptions::new(&namesrv)).expect("valid");
        let finished = (10..40).map(|number| (format!("g{number}"), OffsetResetTarget::End));
        for (group_name, to) in finished.chain([("late".to_owned(), OffsetResetTarget::Time(UnixMillis(0)))]) {
            let group = SubscriptionGroupConfig { group_name, ..Default::default() };
            admin.put_group(&group).await.expect("created");
            admin.reset(&group.group_name, "PAID", to).await.expect("moved");
        }
    });
    let (success, screen, error) = run_mq(&["explain", "--namesrv", &namesrv, "order-7"]);
    assert!(success && screen.lines().count() < 15, "{screen}{error}");
    let words = screen.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in ["acknowledged or skipped by g10, g11, g12", "missing: delivery: late has no consumer online"] {
        assert!(words.contains(part), "{screen}");
    }
    assert_eq!(stages(&explain(&mq, "order-7"), "timeline").len(), 31, "JSON has the step of each group");
}

/// Pops the first message of a topic for an hour, and returns the request that acknowledges it.
async fn pop(consumer: &mut FrameClient, group: &str, topic: &str) -> Option<Command> {
    let header = PopMessage::new(group.into(), topic.into(), 3_600_000);
    let popped = consumer.call(Command::request_with(request::POP_MESSAGE, &header)).await;
    popped_messages(&header, &popped).first().map(PoppedMessage::ack)
}

#[test]
fn popped_message_is_not_reported_as_acknowledged() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    assert!(run_mq(&["admin", "--namesrv", &namesrv, "group", "create", "drivers"]).0);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (mut consumer, ack) = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        producer.send(Message::new("PARCELS", "{}").key("parcel-1")).await.expect("stored");
        let mut consumer = FrameClient::connect(mq.broker()).await;
        let ack = eventually("a message is popped", async || pop(&mut consumer, "drivers", "PARCELS").await).await;
        (consumer, ack)
    });
    let held = wait_until_missing(&mq, "parcel-1", "delivery", "drivers popped it and has not acknowledged it");
    assert_eq!(stages(&held, "timeline"), ["visible", "delivery"]);
    assert_eq!(runtime.block_on(consumer.call(ack)).code, response::SUCCESS);
    wait_until_complete(&mq, "parcel-1");
    assert!(mq.stop().success());
}

#[test]
fn different_filters_of_a_group_are_named_with_their_clients() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let messages = [("paid", true), ("refunded", true), ("shipped", false)];
    runtime.block_on(async {
        let producer = Producer::builder(&namesrv).send_timeout(TIMEOUT).build().await.expect("valid");
        for (tag, _) in messages {
            producer.send(Message::new("ORDERS", "{}").tags(tag).key(tag)).await.expect("stored");
        }
    });
    let members = ["paid", "refunded"].map(|tag| {
        let builder = PushConsumer::builder(&namesrv).group("packets").subscribe("ORDERS", Filter::tags(tag));
        let builder = builder.concurrent(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
        runtime.block_on(builder.start()).expect("valid")
    });
    let filters = format!("paid ({}); refunded ({})", members[0].client().id(), members[1].client().id());
    for (key, is_wanted) in messages {
        let text = eventually_blocking(key, || matching(explain(&mq, key).to_string(), |text| text.contains(&filters)));
        assert_eq!(text.contains("not for packets"), !is_wanted, "{text}");
    }
    let (_, clients, error) = run_mq(&["admin", "--namesrv", &namesrv, "group", "clients", "packets", "--json"]);
    assert!(clients.contains("ORDERS:paid") && clients.contains("ORDERS:refunded"), "{clients}{error}");
    for member in members {
        runtime.block_on(member.shut_down());
    }
}

#[test]
fn resent_dead_letter_reaches_only_its_group() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let succeeds = Arc::new(AtomicBool::new(false));
    let consume = |group: &'static str, succeeds: Arc<AtomicBool>, handled: Arc<AtomicUsize>| {
        let builder = PushConsumer::builder(&namesrv).group(group).subscribe("PAID", Filter::all());
        let builder = builder.consume_from(ConsumeFrom::First).options(|options| {
            (options.commit_interval, options.max_reconsume_times) = (Duration::from_millis(100), Some(0));
        });
        builder.concurrent(move |_| {
            handled.fetch_add(1, Ordering::Relaxed);
            std::future::ready(if succeeds.load(Ordering::Relaxed) {
                ConsumeAction::Ack
            } else {
                ConsumeAction::RetryLater
            })
        })
    };
    let (tried, others) = (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
    let running = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        producer.send(Message::new("PAID", "{}").key("order-9")).await.expect("stored");
        let packets = consume("packets", succeeds.clone(), tried.clone()).start().await.expect("valid");
        let others = consume("points", Arc::new(AtomicBool::new(true)), others.clone()).start().await.expect("valid");
        [packets, others]
    });
    let dead = wait_until_missing(&mq, "order-9", "delivery", "packets moved it to the dead letters");
    let fix = dead["missing"][0]["fix"].as_str().expect("a fix");
    assert!(fix.contains("mq admin message resend packets --key "), "{fix}");
    let command = fix.split('`').nth(1).expect("a command").split(' ').skip(1);
    let admin_json = |words: &[&str]| -> Value {
        let (success, output, error) = run_mq(&[&["admin", "--namesrv", &namesrv, "--json"], words].concat());
        assert!(success, "{words:?}: {error}");
        serde_json::from_str(&output).expect("JSON")
    };
    let dead_letters = admin_json(&["group", "dead"]);
    assert_eq!(
        (&dead_letters[0]["group"], &dead_letters[0]["dead_letters"]),
        (&"packets".into(), &1.into()),
        "{dead_letters}"
    );
    assert!(
        dead_letters[0]["newest"].is_string() && dead_letters[0]["newest"] == dead_letters[0]["oldest"],
        "{dead_letters}"
    );
    let health = admin_json(&["broker", "health"]);
    assert_eq!(health[0]["dead_letters"], 1);
    let broker = health[0]["broker"].as_str().expect("a broker name");
    let blocks_drain = || admin_json(&["broker", "drain", broker, "--status"]).to_string().contains("deadLetters");
    assert!(blocks_drain());
    succeeds.store(true, Ordering::Relaxed);
    let words: Vec<&str> = command.chain(["--namesrv", &namesrv]).collect();
    let (success, output, error) = run_mq(&words);
    assert!(success && output.contains("1 dead letter") && error.contains("PAID"), "{output}{error}");
    eventually_blocking("the dead letter is closed", || !blocks_drain());
    eventually_blocking("the message is delivered again", || tried.load(Ordering::Relaxed) >= 2);
    assert_eq!(others.load(Ordering::Relaxed), 1, "another group does not see it again");
    let explanation = wait_until_complete(&mq, "order-9");
    assert!(explanation.to_string().contains("packets gets it again: an operator has sent it"), "{explanation}");
    let unknown = run_mq(&["admin", "--namesrv", &namesrv, "message", "resend", "packets", "--key", "order-10"]);
    assert!(!unknown.0 && unknown.2.contains("no open dead letter"), "{unknown:?}");
    running.into_iter().for_each(|consumer| runtime.block_on(consumer.shut_down()));
    assert!(mq.stop().success());
}

/// An operator's copy goes to the retry topic at once: it does not count as a delayed retry.
#[test]
fn next_retry_is_shown_when_a_resent_dead_letter_fails() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let failing = |retries| {
        let builder = PushConsumer::builder(&namesrv).group("packets").subscribe("PAID", Filter::all());
        let builder = builder.consume_from(ConsumeFrom::First).options(|options| {
            (options.commit_interval, options.max_reconsume_times) = (Duration::from_millis(100), Some(retries));
        });
        runtime.block_on(builder.concurrent(|_| std::future::ready(ConsumeAction::RetryAfterLevel(18))).start())
    };
    runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        producer.send(Message::new("PAID", "{}").key("order-9")).await.expect("stored");
    });
    let first = failing(0).expect("valid");
    wait_until_missing(&mq, "order-9", "delivery", "packets moved it to the dead letters");
    runtime.block_on(first.shut_down());
    let second = failing(16).expect("valid");
    let (success, _, error) =
        run_mq(&["admin", "--namesrv", &namesrv, "message", "resend", "packets", "--key", "order-9"]);
    assert!(success, "{error}");
    wait_until_missing(&mq, "order-9", "delivery", "packets failed it; try 2 comes in 119 min");
    runtime.block_on(second.shut_down());
    assert!(mq.stop().success());
}

/// Timers, delay levels and retries all have a due time.
#[test]
fn delayed_messages_show_their_due_time() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let consumer = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        let message = |key: &str| Message::new("GIFTS", "{}").key(key);
        producer.send(message("by-timer").delay(Duration::from_secs(7200))).await.expect("stored");
        producer.send(message("by-level").delay_level(18)).await.expect("stored");
        producer.send(message("again")).await.expect("stored");
        let builder = PushConsumer::builder(&namesrv).group("packers").subscribe("GIFTS", Filter::all());
        let builder = builder.consume_from(ConsumeFrom::First);
        builder.concurrent(|_| std::future::ready(ConsumeAction::RetryAfterLevel(18))).start().await.expect("valid")
    });
    // The time from the step that began the wait to the reported due time.
    let millis = |time: &Value| Some(time.as_str()?.parse::<jiff::Timestamp>().ok()?.as_millisecond());
    let waits = |step: &Value, end: &Value| millis(end).zip(millis(&step["at"])).map(|(end, at)| end - at);
    for key in ["by-timer", "by-level"] {
        let explanation = eventually_blocking(format!("{key} is in the index"), || {
            matching(explain(&mq, key), |explanation| explanation["timeline"] != serde_json::json!([]))
        });
        assert_eq!(
            (stages(&explanation, "timeline"), &explanation["missing"]),
            (vec!["delayed".to_owned()], &serde_json::json!([]))
        );
        let waited = waits(&explanation["timeline"][0], &explanation["waiting"][0]["due"]).expect("a time");
        assert!((7_195_000..=7_201_000).contains(&waited), "{explanation}");
        let (_, output, _) = run_mq(&["explain", "--namesrv", &namesrv, key]);
        assert!(output.contains("scheduled: message: it is delivered to GIFTS in 119 min, at "), "{output}");
        assert!(output.contains("nothing is missing") && !output.contains("waiting:"), "{output}");
    }
    let failed = wait_until_missing(&mq, "again", "delivery", "packers failed it; try 2 comes in 119 min");
    let retry = failed["timeline"].as_array().expect("steps").iter().find(|step| step["stage"] == "retry");
    assert_eq!(waits(retry.expect("a retry"), &failed["missing"][0]["due"]), Some(7_200_000), "{failed}");
    runtime.block_on(consumer.shut_down());
    assert!(mq.stop().success());
}

#[test]
fn redelivery_is_predicted_when_a_consumer_left_without_committing() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let consumer = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        for key in ["parcel-0", "parcel-1"] {
            producer.send_by_hash(Message::new("PARCELS", "{}").key(key), "one queue").await.expect("stored");
        }
        let builder = PushConsumer::builder(&namesrv).group("drivers").subscribe("PARCELS", Filter::all());
        let builder = builder.consume_from(ConsumeFrom::First).options(|options| {
            (options.commit_interval, options.trace) = (Duration::from_secs(3600), Some(TRACE_TOPIC.into()));
        });
        // The position stays before the first parcel, which is never done.
        let handler = async |batch: Vec<ReceivedMessage>| {
            if batch[0].keys().any(|key| key == "parcel-0") {
                std::future::pending::<()>().await;
            }
            ConsumeAction::Ack
        };
        builder.concurrent(handler).start().await.expect("valid")
    });
    let wait_for_step = |what: &str| {
        eventually_blocking(what, || {
            matching(explain(&mq, "parcel-1"), |explanation| {
                let mut steps = explanation["timeline"].as_array().expect("steps").iter();
                let has_step = steps.any(|step| step["what"].as_str().is_some_and(|text| text.contains(what)));
                has_step && explanation["missing"] == serde_json::json!([])
            })
        });
    };
    wait_for_step("drivers handled it in ");
    // As a crash would: only the start offset is committed, and the connections end.
    consumer.client().close();
    let prediction =
        "drivers has no consumer online, and left no position behind the message: its next consumer may get it";
    wait_for_step(prediction);
    // Without an offset, the group is known only by its traces.
    let (success, _, error) = run_mq(&["admin", "--namesrv", &namesrv, "group", "delete", "drivers", "--yes"]);
    assert!(success, "{error}");
    wait_for_step(prediction);
    assert!(mq.stop().success());
}

#[test]
fn reader_of_topics_and_groups_gets_the_explanation_of_a_super_user() {
    let operator = Operator::new();
    let credentials = Credentials::new("admin", operator.add_admin().as_str());
    std::fs::write(operator.path("secret"), operator.succeed("user add support --store @store")).unwrap();
    operator.succeed("acl allow support Get Topic:* Group:* --store @store");
    let mq = operator.up("");
    let namesrv = mq.address("name server").to_string();
    operator.eventually_succeed(&format!("admin topic create orders -n {namesrv}"));
    operator.succeed(&format!("admin message send orders later --key order-7 --delay 1h -n {namesrv}"));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let producer =
            Producer::builder(&namesrv).group(GROUP).security(SecurityOptions::default().credentials(credentials));
        let producer = producer.checker(async |_: TransactionCheck| Verdict::Unknown).build().await.unwrap();
        for verdict in [Verdict::Rollback, Verdict::Commit] {
            let half = producer.send_half(Message::new("orders", "{}").key("order-7")).await.unwrap();
            producer.end(&half, verdict).await.unwrap();
        }
        // Verdicts may still be on their way, so the producer has to stay.
        let explain = |flags: &str| operator.json(&format!("explain order-7 -n {namesrv} {flags}"));
        eventually_blocking("both users see the same steps", || {
            let both = [explain(""), explain("--access-key support --secret-key-file @secret")];
            matching(both, |[admin, support]| {
                stages(admin, "timeline").iter().any(|stage| stage == "visible")
                    && admin["timeline"] == support["timeline"]
            })
        });
    });
}

#[test]
fn explanation_needs_no_right_on_a_retry_topic_that_does_not_exist() {
    let operator = Operator::new();
    operator.add_admin();
    std::fs::write(operator.path("secret"), operator.succeed("user add support --store @store")).unwrap();
    operator.succeed("acl allow support Get Topic:orders Group:g Topic:%DLQ%g --store @store");
    let mq = operator.up("");
    let namesrv = mq.address("name server");
    for line in [
        "topic create orders",
        "group create g",
        "message send orders hello --key order-7",
        "offset reset g orders --to start --apply",
    ] {
        operator.eventually_succeed(&format!("admin {line} -n {namesrv}"));
    }
    let explain = format!("explain order-7 -n {namesrv} --access-key support --secret-key-file @secret --json");
    let explanation: Value = serde_json::from_str(&operator.eventually_succeed(&explain)).unwrap();
    assert_eq!(explanation["missing"][0]["remedy"]["group"], "g", "{explanation}");
}
