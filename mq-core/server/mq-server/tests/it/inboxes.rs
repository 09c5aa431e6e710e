//! Consumers with an inbox: an offset reset reports what the inbox skips, and `message repeat` repeats effects on purpose.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Filter, InboxStatus, Message, Producer, PushConsumer,
    PushConsumerBuilder, ReceivedMessage, UnixMillis,
};
use mq_protocol::body::DirectResult;
use mq_test_support::{eventually_blocking, matching};
use serde_json::Value;

use crate::process::{MqProcess, run_mq};

/// A consumer's database: the keys of its inbox, and its effects.
#[derive(Clone, Default)]
struct FakeInboxDatabase(Arc<Mutex<(BTreeSet<String>, Vec<String>)>>);

impl FakeInboxDatabase {
    fn handle(&self, message: &ReceivedMessage) {
        let (inbox, effects) = &mut *self.0.lock().expect("no panic");
        if inbox.insert(message.message_id.to_string()) || message.repeats {
            effects.push(message.keys().collect());
        }
    }

    fn lookup(&self, message: &ReceivedMessage) -> InboxStatus {
        let key = message.message_id.to_string();
        match self.0.lock().expect("no panic").0.contains(&key) {
            true => InboxStatus::Done { key, at: UnixMillis(1_800_000_000_000), effect: None },
            false => InboxStatus::NotThere { key },
        }
    }

    fn effects(&self) -> Vec<String> {
        self.0.lock().expect("no panic").1.clone()
    }
}

fn packets_consumer(namesrv: &str, database: &FakeInboxDatabase) -> PushConsumerBuilder {
    let (handler, inbox) = (database.clone(), database.clone());
    PushConsumer::builder(namesrv)
        .group("packets")
        .subscribe("PAID", Filter::all())
        .consume_from(ConsumeFrom::First)
        .options(|options| options.commit_interval = Duration::from_millis(100))
        .inbox(move |message| std::future::ready(inbox.lookup(&message)))
        .concurrent(move |batch: Vec<ReceivedMessage>| {
            batch.iter().for_each(|message| handler.handle(message));
            std::future::ready(ConsumeAction::Ack)
        })
}

#[test]
fn inbox_skips_after_a_reset_but_not_on_repeat() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let (runtime, database) = (tokio::runtime::Runtime::new().expect("a runtime"), FakeInboxDatabase::default());
    let consumer = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        for order in 0..3 {
            producer.send(Message::json("PAID", &order).key(format!("order-{order}"))).await.expect("stored");
        }
        producer.close().await;
        packets_consumer(&namesrv, &database).start().await.expect("valid")
    });
    let admin = |words: &str| {
        let before = ["admin", "--namesrv", &namesrv];
        run_mq(&before.into_iter().chain(words.split(' ')).collect::<Vec<_>>())
    };
    eventually_blocking("the inbox has all messages", || {
        matching(admin("offset reset packets PAID --to start"), |(_, output, _)| {
            output.contains("the inbox of packets skips all 3 messages, because it has done them already")
        })
    });

    let repeat = |words: &str| -> Vec<(Value, Value)> {
        let (success, output, error) = admin(&format!("--json message repeat packets {words}"));
        assert!(success, "{words}: {error}");
        let rows: Vec<Value> = serde_json::from_str(&output).expect("rows");
        rows.into_iter().map(|row| (row["keys"].clone(), row["result"].clone())).collect()
    };
    assert_eq!(repeat("--key order-1"), [("order-1".into(), Value::Null)]);
    assert_eq!(database.effects().len(), 3, "it was only shown");
    assert_eq!(repeat("--key order-1 --apply --by alice"), [("order-1".into(), "handled again".into())]);
    assert_eq!(database.effects()[3..], ["order-1"]);
    let all = ["order-0", "order-1", "order-2"].map(|key| (key.into(), "handled again".into()));
    assert_eq!(repeat("--topic PAID --from start --apply"), all);
    assert_eq!(database.effects()[4..], ["order-0", "order-1", "order-2"]);

    let audit = std::fs::read_to_string(directory.path().join("checkback/audit.jsonl")).expect("an audit file");
    let mut lines: Vec<Value> = audit.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect();
    lines.retain(|line| line["action"] != "reset offsets packets in PAID");
    assert_eq!(lines.len(), 4);
    assert!(lines[0]["by"].as_str().is_some_and(|by| by.starts_with("alice (127.0.0.1:")), "{audit}");
    assert_eq!((&lines[0]["action"], &lines[0]["group"]), (&"repeat".into(), &"packets".into()));

    runtime.block_on(consumer.shut_down());
    for (words, why) in [
        ("message repeat packets --key order-1", "no consumer of packets is connected"),
        ("message repeat packets --key order-9", "no message was found"),
        ("message repeat packets", "--key"),
        ("message repeat packets --from start", "--topic"),
    ] {
        let (success, output, error) = admin(words);
        assert!(!success && error.contains(why), "{words}: {output}{error}");
    }
    assert!(mq.stop().success());
}

/// A client retries a send whose response was lost, so the message is in the log twice, under one unique key.
#[test]
fn repeat_finds_each_message_once_when_one_is_stored_twice() {
    const MESSAGES: usize = 70;
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let (runtime, database) = (tokio::runtime::Runtime::new().expect("a runtime"), FakeInboxDatabase::default());
    let consumer = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        for number in 0..MESSAGES {
            let message = Message::json("PAID", &number).key("user-7").property("UNIQ_KEY", format!("id-{number}"));
            producer.send(message.clone()).await.expect("stored");
            if number == 0 {
                producer.send(message).await.expect("stored again");
            }
        }
        producer.close().await;
        packets_consumer(&namesrv, &database).start().await.expect("valid")
    });
    let repeated = |words: &[&str]| -> BTreeSet<String> {
        let before = ["admin", "--namesrv", &namesrv, "--json", "message", "repeat", "packets"];
        let (success, output, error) = run_mq(&[&before[..], words].concat());
        assert!(success, "{words:?}: {error}");
        let rows: Vec<Value> = serde_json::from_str(&output).expect("rows");
        assert_eq!(rows.len(), MESSAGES, "{words:?}: each once");
        rows.iter().map(|row| row["unique_key"].to_string()).collect()
    };
    assert_eq!(repeated(&["--topic", "PAID", "--key", "user-7"]).len(), MESSAGES);
    assert_eq!(repeated(&["--topic", "PAID", "--from", "start"]).len(), MESSAGES);
    runtime.block_on(consumer.shut_down());
    assert!(mq.stop().success());
}

#[test]
fn repeat_is_not_reported_as_failed_when_its_response_is_slow_or_lost() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    // The handler takes longer than the timeout of other requests.
    let (brief, slow) = (Duration::from_millis(100), Duration::from_millis(400));
    let client_to_close = Arc::new(Mutex::new(None::<mq_client::Client>));
    let shared_client = client_to_close.clone();
    let consumer = runtime.block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        let receipt = producer.send(Message::new("PAID", "{}").key("order-1")).await.expect("stored");
        producer.close().await;
        let consumer = PushConsumer::builder(&namesrv).group("packets").subscribe("PAID", Filter::all());
        let consumer = consumer.concurrent(move |batch: Vec<ReceivedMessage>| {
            let (repeats, client_to_close) = (batch[0].repeats, shared_client.lock().expect("no panic").clone());
            async move {
                match client_to_close {
                    // Simulates a crash between the commit of the effect and the response.
                    Some(client) if repeats => client.close(),
                    None if repeats => tokio::time::sleep(slow).await,
                    _ => {}
                }
                ConsumeAction::Ack
            }
        });
        let consumer = consumer.start().await.expect("valid");
        let admin = Admin::new(ClientOptions::new(&namesrv)).expect("valid");
        let (master, message) = (&admin.masters().await.expect("one")[0], &receipt.offset_message_id);
        let message = admin.message_by_offset_id(message).await.expect("it is there");
        let members = admin.consumers("packets").await.expect("connected").into_iter();
        let members: Vec<_> = members.map(|(_, members)| members).collect();
        let options = ClientOptions { request_timeout: brief, ..ClientOptions::new(&namesrv) };
        let short_timeout_admin = Admin::new(options).expect("valid");
        let done =
            short_timeout_admin.repeat(master, "packets", &members, &message, "alice").await.expect("a response");
        assert_eq!(done.expect("a consumer").consume_result, DirectResult::Success);
        consumer
    });
    *client_to_close.lock().expect("no panic") = Some(consumer.client().clone());
    let repeat = ["message", "repeat", "packets", "--topic", "PAID", "--key", "order-1", "--apply"];
    let (success, output, error) = run_mq(&[&["admin", "--namesrv", &namesrv][..], &repeat].concat());
    assert!(success, "{error}");
    for part in [
        "no response; it may have been handled, so check before you repeat it",
        "handled 0 messages again; 1 had no response and may have been handled",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }
    runtime.block_on(consumer.shut_down());
    assert!(mq.stop().success());
}

#[test]
fn lookups_never_connect_to_the_address_in_an_offset_id() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let stranger = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    stranger.set_nonblocking(true).expect("an open socket");
    let id =
        mq_protocol::message_id::offset_id(stranger.local_addr().expect("bound"), mq_protocol::ids::LogOffset::ZERO);
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let producer = Producer::builder(&namesrv).build().await.expect("valid");
        producer.send(Message::json("PAID", &1)).await.expect("stored");
        producer.close().await;
        let consumer = packets_consumer(&namesrv, &FakeInboxDatabase::default()).start().await.expect("valid");
        let admin = Admin::new(ClientOptions::new(&namesrv)).expect("valid");
        assert!(admin.message_by_offset_id(&id).await.is_err());
        let master = &admin.masters().await.expect("one")[0];
        let status = admin.inbox(master, "packets", consumer.client().id(), &id).await.expect("a response");
        assert!(matches!(status, Some(InboxStatus::Unknown { .. })), "{status:?}");
        consumer.shut_down().await;
    });
    assert!(stranger.accept().is_err());
    assert!(mq.stop().success());
}
