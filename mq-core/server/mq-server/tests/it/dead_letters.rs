//! Repairing dead letters with `mq admin`: listed by error, previewed, and resent or dismissed by one command.

use std::time::Duration;

use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, ReceivedMessage, property};
use mq_test_support::{eventually_blocking, matching};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::admin::AdminCli;
use crate::process::{MqProcess, TIMEOUT, run_mq, run_mq_with_input};

/// A broker with the topics `orders` and `refunds`, and the group `packers`.
struct Incident {
    cli: AdminCli,
    runtime: Runtime,
    _mq: MqProcess,
    directory: TempDir,
}

impl Incident {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mq = MqProcess::up(&directory.path().join("store"), &[]);
        let cli = AdminCli { name_server: mq.address("name server").to_string() };
        cli.json("group create packers");
        let incident = Self { cli, runtime: Runtime::new().unwrap(), _mq: mq, directory };
        incident.create_topic("orders");
        incident.create_topic("refunds");
        incident
    }

    fn create_topic(&self, topic: &str) {
        self.cli.json(&format!("topic create {topic}"));
        self.cli.wait_for_json(&format!("topic route {topic}"));
    }

    /// Sends the messages of one topic in one request, so that they are stored at the same time.
    fn send(&self, messages: Vec<Message>) {
        self.runtime.block_on(async {
            let producer = Producer::builder(&self.cli.name_server).send_timeout(TIMEOUT).build().await.unwrap();
            producer.send_batch(messages).await.unwrap();
            producer.close().await;
        });
    }

    /// Fails each message with its body as the error, until the group has this many open dead letters.
    fn fail_until(&self, count: u64) {
        let builder = PushConsumer::builder(&self.cli.name_server).group("packers");
        let builder = builder.subscribe("orders", Filter::all()).subscribe("refunds", Filter::all());
        let builder = builder.client_options(|options| options.request_timeout = TIMEOUT).options(|options| {
            options.batch = 1;
            options.max_reconsume_times = Some(0);
            options.commit_interval = Duration::from_millis(100);
        });
        let handler = |batch: Vec<ReceivedMessage>| {
            std::future::ready(ConsumeAction::Failed(String::from_utf8_lossy(&batch[0].body).into_owned()))
        };
        let starting = builder.consume_from(ConsumeFrom::First).concurrent(handler).start();
        let consumer = self.runtime.block_on(starting).unwrap();
        self.cli.wait_until("group list", |groups| groups[0]["dead_letters"] == count);
        self.runtime.block_on(consumer.shut_down());
    }

    fn rows(&self, words: &str) -> Vec<Value> {
        self.cli.json(words).as_array().unwrap().clone()
    }

    /// Waits until the group has got exactly this many copies, and returns them.
    fn copies(&self, count: usize) -> Vec<Value> {
        let read = "message read %RETRY%packers --count 2000";
        self.cli.wait_for_json(read);
        eventually_blocking("the copies", || matching(self.rows(read), |copies| copies.len() == count))
    }

    /// Waits until `mq explain` has a missing step for which `is_wanted` holds, and runs the command that it suggests.
    fn follow_advice(&self, key: &str, is_wanted: impl Fn(&Value) -> bool) {
        let step = eventually_blocking("a suggestion", || {
            let (_, output, _) = run_mq(&["explain", "-n", &self.cli.name_server, "--json", key]);
            let explanation: Value = serde_json::from_str(&output).unwrap();
            explanation["missing"].as_array().unwrap().iter().find(|step| is_wanted(step)).cloned()
        });
        let command = step["fix"].as_str().unwrap().split('`').nth(1).unwrap();
        self.cli.json(command.strip_prefix("mq admin ").unwrap());
    }
}

fn order(key: &str, body: &str) -> Message {
    Message::new("orders", body.to_owned()).key(key)
}

fn changed(verb: &str, count: u64) -> Value {
    json!({ verb: count, "failed": 0 })
}

#[test]
fn five_hundred_dead_letters_are_listed_and_repaired_by_error_key_topic_and_time() {
    let incident = Incident::start();
    let cli = &incident.cli;
    incident.send((0..300).map(|n| order(&format!("order-{n}"), &format!("no price for product-{n}"))).collect());
    incident.send((0..150).map(|n| order("slow", &format!("timeout after {n} ms"))).collect());
    incident.send((0..50).map(|_| Message::new("refunds", "unknown currency")).collect());
    incident.fail_until(500);
    let by_error = incident.rows("group dead packers");
    let by_error: Vec<Value> = by_error.iter().map(|row| json!([row["dead_letters"], row["error"]])).collect();
    assert_eq!(
        json!(by_error),
        json!([[300, "no price for #"], [150, "timeout after # ms"], [50, "unknown currency"]])
    );

    assert_eq!(cli.json("message dismiss packers --key order-7 --yes"), changed("dismissed", 1));
    assert_eq!(cli.json("message resend packers --error price --yes"), changed("resent", 299));
    assert_eq!(cli.json("message dismiss packers --topic refunds --yes"), changed("dismissed", 50));
    cli.wait_until("group dead", |groups| groups[0]["dead_letters"] == 150);
    assert_eq!(cli.json("broker health")[0]["dead_letters"], 150);
    cli.expect_error("message resend packers --until 1d --yes");
    assert_eq!(cli.json("message resend packers --from 1d --yes"), changed("resent", 150));
    incident.copies(449);
    assert_eq!(cli.json("group dead"), json!([]));
    assert_eq!(incident.rows("message dead packers --all --count 1000").len(), 500);
}

#[test]
fn nothing_changes_until_the_group_is_typed_after_the_preview() {
    let incident = Incident::start();
    incident.send(vec![order("a", "unreadable"), order("b", "unreadable")]);
    incident.fail_until(2);
    for words in ["message resend packers", "message dismiss packers --key a", "group delete packers"] {
        let preview = incident.cli.expect_error(words);
        assert!(preview.contains("unreadable"), "{words}: {preview}");
    }
    assert_eq!(incident.rows("message dead packers").len(), 2);

    let dismiss = ["admin", "-n", &incident.cli.name_server, "--json", "message", "dismiss", "packers", "--key", "a"];
    let (success, output, error) = run_mq_with_input(&dismiss, "packers");
    assert!(success, "{error}");
    assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), changed("dismissed", 1));
    incident.cli.json("group delete packers --yes");
    assert_eq!(incident.cli.json("message dead packers"), json!([]));
}

#[test]
fn command_that_explain_suggests_resends_over_a_thousand_dead_letters_of_one_key() {
    let incident = Incident::start();
    incident.send((0..1001).map(|n| order("customer-1", &format!("order {n} is unknown"))).collect());
    incident.fail_until(1001);
    incident.follow_advice("customer-1", |step| step["remedy"]["action"] == "resend");
    incident.copies(1001);
}

#[test]
fn dismissed_dead_letter_is_resent_only_by_its_id() {
    let incident = Incident::start();
    incident.send(vec![order("order-1", "charge"), order("order-1", "refund")]);
    incident.fail_until(2);
    incident.cli.json("message dismiss packers --error charge --yes");
    incident.follow_advice("order-1", |step| step["error"] == "refund" && step["remedy"].is_object());
    assert_eq!(incident.copies(1)[0]["body"], "refund");
    incident.cli.expect_error("message resend packers --key order-1");

    let is_about_the_dead_letter = |step: &Value| step["fix"].as_str().unwrap().contains("message resend");
    incident.follow_advice("order-1", |step| step["error"] == "charge" && is_about_the_dead_letter(step));
    assert_eq!(incident.copies(2)[1]["body"], "charge");
}

#[test]
fn corrected_body_reaches_only_the_group_and_keeps_every_byte() {
    let incident = Incident::start();
    let cli = &incident.cli;
    let broken = b"\xff\xfe\r\nbroken\n".to_vec();
    incident.send(vec![Message::new("orders", broken.clone()).key("order-1"), order("order-2", "other")]);
    incident.fail_until(2);
    let file = incident.directory.path().join("body");
    let saved_body = |row: &Value| {
        cli.json(&format!("message get {} --save-body {}", row["offset_id"].as_str().unwrap(), file.display()));
        std::fs::read(&file).unwrap()
    };
    let dead_letter = incident.rows("message dead packers --key order-1").remove(0);
    assert_eq!(saved_body(&dead_letter), broken);

    let corrected: Vec<u8> = (0..=u8::MAX).collect();
    std::fs::write(&file, &corrected).unwrap();
    let resend = format!("message resend packers --body-file {}", file.display());
    cli.expect_error(&format!("{resend} --yes"));
    let id = dead_letter["offset_id"].as_str().unwrap();
    assert_eq!(cli.json(&format!("{resend} --id {id}")), changed("resent", 1));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(saved_body(&incident.copies(1)[0]), corrected);
    assert_eq!(incident.rows("message read orders").len(), 2);
    cli.wait_until("txn audit", |audit| audit.to_string().contains("replace the body"));
}

#[test]
fn skipped_message_can_be_resent() {
    let incident = Incident::start();
    let cli = &incident.cli;
    cli.json("offset reset packers orders --to start --apply");
    let sent = cli.json("message send orders stuck --key order-1").as_array().unwrap()[0].clone();
    let place = format!("--broker {} --queue {} --offset 0", sent["broker"].as_str().unwrap(), sent["queue"]);
    cli.wait_for_json(&format!("offset skip-one packers orders {place}"));
    cli.json(&format!("offset skip-one packers orders {place} --apply"));
    assert_eq!(cli.json("message resend packers --key order-1"), changed("resent", 1));
    assert_eq!(incident.copies(1)[0]["body"], "stuck");
}

#[test]
#[ignore = "takes about half a minute"]
fn one_command_resends_a_hundred_thousand_dead_letters_and_shows_its_progress() {
    let incident = Incident::start();
    incident.create_topic("%DLQ%packers");
    let dead_letter = |_| Message::new("%DLQ%packers", "{}").property(property::RETRY_TOPIC, "orders");
    for _ in 0..50 {
        incident.send((0..2_000).map(dead_letter).collect());
    }
    incident.cli.wait_until("group list", |groups| groups[0]["dead_letters"] == 100_000);
    let (success, output, progress) = incident.cli.run("message resend packers --yes");
    assert!(success, "{progress}");
    assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), changed("resent", 100_000));
    let steps = progress.lines().filter(|line| line.starts_with('[')).count();
    assert!((2..=10).contains(&steps), "{progress}");
    assert_eq!(incident.cli.json("group dead packers"), json!([]));
}
