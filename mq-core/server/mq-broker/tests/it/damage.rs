//! Tests with messages that the disk damaged while the broker was stopped. The broker delivers no wrong data, repairs
//! one wrong byte, and a lost message does not block others.

use std::time::Duration;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PeekMessage;
use mq_protocol::record::decode_all;
use mq_store::Backend;
use mq_test_support::{eventually, matching};

use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, SendBuilder, pulled};
use crate::pop::{member, pop, popped};
use crate::sql_filters::inline;

const LOG: &str = "commitlog/00000000000000000000";

/// Makes a body longer than a range of the checksums, so that damage to one message does not affect others.
fn long(name: &str) -> String {
    format!("{name}{}", "x".repeat(9000))
}

/// Changes some bytes of the message that starts with `name`.
pub(crate) fn damage(backend: &dyn Backend, name: &str, bytes: usize) {
    let log = backend.open(LOG).unwrap();
    let mut all = vec![0; 512 << 10];
    log.read_at(0, &mut all).unwrap();
    let at = all.windows(name.len()).position(|window| window == name.as_bytes()).expect("it is in the log");
    let changed: Vec<u8> = all[at..at + bytes].iter().map(|byte| byte ^ 0x15).collect();
    log.write_at(at as u64, &changed).unwrap();
}

/// Sends a last message, because a start rejects damage at the end of the log.
async fn fill(client: &mut Client) {
    client.send(SendBuilder::to("other").body(vec![b'z'; 100 << 10])).await;
}

/// Returns the messages that arrive in queue 0 of `T`, each by the name with which it starts.
async fn delivered(client: &mut Client, count: usize) -> Vec<String> {
    let mut names = Vec::new();
    eventually("the messages are delivered", async || {
        let response = client.call(PullBuilder::new("T", 0, names.len() as i64).waiting(ENDLESS_HOLD).command()).await;
        names.extend(pulled(&response).4.iter().map(|body| {
            let text = std::str::from_utf8(body).unwrap();
            assert!(text.ends_with(&"x".repeat(9000)), "{text}");
            text.trim_end_matches('x').to_owned()
        }));
        matching(names.len(), |found| *found >= count)
    })
    .await;
    names
}

#[tokio::test]
async fn damaged_delayed_message_blocks_no_other_after_a_restart() {
    for (name, value, after) in [("DELAY", "1", 1), ("TIMER_DELAY_SEC", "5", 6)] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = broker.connect().await;
        for message in ["first-lost", "whole", "one-byte", "lost", "last"] {
            client.send(SendBuilder::to("T").property(name, value).body(long(message))).await;
        }
        fill(&mut client).await;
        broker.stop().await.expect("a clean end");
        for (message, bytes) in [("first-lost", 8), ("one-byte", 1), ("lostxx", 4)] {
            damage(&*env.backend, message, bytes);
        }
        let broker = env.start().await;
        let mut client = broker.connect().await;
        env.clock.advance(Duration::from_secs(after));
        assert_eq!(delivered(&mut client, 3).await, ["whole", "one-byte", "last"], "{name}");
        let metrics = broker.metrics();
        let damaged = metrics.lines().find(|line| line.starts_with("checkback_damaged_log_ranges{")).unwrap();
        assert!(!damaged.ends_with(" 0"), "{name}: {damaged}");
    }
}

/// A delivered copy would have valid checksums.
#[tokio::test]
async fn after_a_restart_no_message_is_delivered_with_a_damaged_property() {
    for (name, value, after) in [("DELAY", "1", 1), ("TIMER_DELAY_SEC", "5", 6)] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = broker.connect().await;
        client.send(SendBuilder::to("T").property(name, value).property("KEYS", "key-lost").body(long("lost"))).await;
        client.send(SendBuilder::to("other").body(long("between"))).await;
        client.send(SendBuilder::to("T").property(name, value).body(long("last"))).await;
        fill(&mut client).await;
        broker.stop().await.expect("a clean end");
        damage(&*env.backend, "key-lost", 2);
        let broker = env.start().await;
        let mut client = broker.connect().await;
        env.clock.advance(Duration::from_secs(after));
        assert_eq!(delivered(&mut client, 1).await, ["last"], "{name}");
    }
}

#[tokio::test]
async fn damaged_popped_message_blocks_no_other_after_a_restart() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    for message in ["whole", "one-byte", "lost", "last"] {
        client.send(SendBuilder::to("T").body(long(message))).await;
    }
    assert_eq!(popped(&mut client, &pop("g", "T")).await.len(), 4);
    fill(&mut client).await;
    broker.stop().await.expect("a clean end");
    for (message, bytes) in [("one-byte", 1), ("lostxx", 4)] {
        damage(&*env.backend, message, bytes);
    }
    let broker = env.start().await;
    let mut client = broker.connect().await;
    env.clock.advance(Duration::from_secs(60));
    let mut found = Vec::new();
    eventually("three messages come back", async || {
        let again = popped(&mut client, &pop("g", "T")).await;
        found.extend(again.iter().map(|popped| popped.body().trim_end_matches('x').to_owned()));
        found.len() == 3
    })
    .await;
    found.sort_unstable();
    assert_eq!(found, ["last", "one-byte", "whole"]);
}

#[tokio::test]
async fn peek_shows_the_first_message_when_a_later_one_is_damaged() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    for message in ["whole", "between", "lost"] {
        client.send(SendBuilder::to("T").body(long(message))).await;
    }
    fill(&mut client).await;
    broker.stop().await.expect("a clean end");
    damage(&*env.backend, "lostxx", 4);
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let peek = PeekMessage { consumer_group: "g".into(), topic: "T".into(), queue_id: 0, max_msg_nums: 3, bname: None };
    let response = client.call(Command::request_with(request::PEEK_MESSAGE, &peek)).await;
    assert_eq!(response.code, response::SUCCESS);
    let seen: Vec<_> = decode_all(&response.body).unwrap().into_iter().map(|stored| stored.message.body).collect();
    assert_eq!(seen, [long("whole")]);
}

/// The first pull ends in the middle of a checksum range, and nothing is checked yet where the second one begins.
#[tokio::test]
async fn pull_returns_no_damaged_message_from_any_offset_after_a_restart() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    for n in 0..40 {
        client.send(SendBuilder::to("T").property("KEYS", format!("key-{n:02}")).body(vec![b'x'; 3000])).await;
    }
    fill(&mut client).await;
    broker.stop().await.expect("a clean end");
    // No checksum of the record covers the keys.
    damage(&*env.backend, "key-21", 6);
    damage(&*env.backend, "key-30", 1);
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let mut next = 0;
    let mut rejected = Vec::new();
    while next < 40 {
        let response = client.call(PullBuilder::new("T", 0, next).command()).await;
        if response.code != response::SUCCESS {
            rejected.push(next);
            next += 1;
            continue;
        }
        for stored in decode_all(&response.body).unwrap() {
            assert_eq!(stored.message.property("KEYS"), Some(&*format!("key-{next:02}")));
            next += 1;
        }
    }
    // The messages beside it share its checksum range.
    assert!(rejected.contains(&21) && rejected.iter().all(|offset| (20..=22).contains(offset)), "{rejected:?}");
}

/// The damage comes before the first read, or after it in messages that are old enough to come from the disk.
#[tokio::test]
async fn filter_skips_no_message_for_a_damaged_property() {
    for is_read_before in [false, true] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = broker.connect().await;
        for name in ["unwanted", "one-byte", "lost", "last"] {
            client.send(SendBuilder::to("T").property("KEYS", format!("key-{name}")).body(long(name))).await;
            client.send(SendBuilder::to("other").body(long("between"))).await;
        }
        fill(&mut client).await;
        broker.stop().await.expect("a clean end");
        let damage_keys = || {
            damage(&*env.backend, "key-one-byte", 1);
            damage(&*env.backend, "key-lost", 2);
        };
        if !is_read_before {
            damage_keys();
        }
        let broker = env
            .start_with(move |config| {
                config.live.property_filter = true;
                if is_read_before {
                    config.memory_hot_percent = 0;
                }
            })
            .await;
        let mut client = broker.connect().await;
        if is_read_before {
            delivered(&mut client, 4).await;
            damage_keys();
        }
        let filter = "KEYS IN ('key-one-byte', 'key-lost', 'key-last')";
        for (from, expected) in [(0, Some("one-byte")), (2, None), (3, Some("last"))] {
            let response = client.call(inline(PullBuilder::new("T", 0, from), filter).command()).await;
            let case = format!("from {from}, read before: {is_read_before}");
            match expected {
                Some(name) => assert!(pulled(&response).4 == [long(name)], "{case}"),
                None => assert_eq!(response.code, response::SYSTEM_ERROR, "{case}"),
            }
        }
    }
}

#[tokio::test]
async fn after_a_restart_a_damaged_delivery_time_delivers_nothing_early() {
    for byte in 12..20 {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = broker.connect().await;
        client.send(SendBuilder::to("T").property("DELAY", "18").body(long("late"))).await;
        broker.stop().await.expect("a clean end");
        let queue = env.backend.open("consumequeue/SCHEDULE_TOPIC_XXXX/17/00000000000000000000").unwrap();
        let mut old = [0];
        queue.read_at(byte, &mut old).unwrap();
        queue.write_at(byte, &[old[0] ^ 0x15]).unwrap();
        let broker = env.start().await;
        let mut client = broker.connect().await;
        client.send(SendBuilder::to("T").property("DELAY", "1").body(long("marker"))).await;
        env.clock.advance(Duration::from_secs(1));
        assert_eq!(delivered(&mut client, 1).await, ["marker"], "byte {byte}");
        env.clock.advance(Duration::from_secs(7199));
        assert_eq!(delivered(&mut client, 2).await, ["marker", "late"], "byte {byte}");
    }
}
