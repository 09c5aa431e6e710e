//! Tests of messages that wait while their topic loses their queue.

use std::time::Duration;

use mq_protocol::body::{TxnActionRequest, TxnVerdict, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, end};
use crate::pop::call_ok;
use crate::topics_and_groups::{create, delete};

fn to_last_queue(body: &'static str) -> SendBuilder {
    let mut send = SendBuilder::to("T").body(body);
    send.header.queue_id = 7;
    send
}

async fn sorted_bodies(client: &mut Client, queue: u32, count: u64) -> Vec<String> {
    eventually("the messages are delivered", async || client.max_offset("T", queue).await >= count).await;
    let pulled = client.pull(PullBuilder::new("T", queue, 0)).await;
    let mut bodies: Vec<_> = pulled.iter().map(|stored| String::from_utf8_lossy(&stored.message.body).into()).collect();
    bodies.sort();
    bodies
}

#[tokio::test]
async fn messages_that_wait_for_a_removed_queue_arrive_in_a_readable_one() {
    let all = ["half", "level", "long level", "parked", "timer"];
    // A transaction publishes at its commit, so a deletion before that does not affect it.
    for (change, queue, expected) in [(create("T", 2, 6, ""), 1, &all[..]), (delete("T"), 0, &["half", "parked"][..])] {
        let count = expected.len() as u64;
        let env = BrokerEnv::new();
        let broker = env
            .start_with(|config| config.apply("transactionCheckMax=1\nmessageDelayLevel=1h 1d").map(drop).unwrap())
            .await;
        let mut client = broker.connect().await;
        call_ok(&mut client, create("T", 8, 6, "")).await;
        let mut producer = broker.connect().await;
        producer.heartbeat("c", &["producers"], &[]).await;
        client.send(to_last_queue("parked").half("parked")).await;
        eventually("the half message is parked", async || {
            env.clock.advance(Duration::from_secs(40));
            client.max_offset("TRANS_CHECK_MAX_TIME_TOPIC", 0).await > 0
        })
        .await;
        client.send(to_last_queue("level").property("DELAY", "1")).await;
        client.send(to_last_queue("long level").property("DELAY", "2")).await;
        client.send(to_last_queue("timer").property("TIMER_DELAY_SEC", "60")).await;
        let half = client.send(to_last_queue("half").half("key")).await;

        call_ok(&mut client, change).await;
        call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
        let verdict = Some(TxnVerdict::Commit);
        let action =
            TxnActionRequest { parked: Some(0), confirm: "parked".into(), verdict, ..TxnActionRequest::default() };
        call_ok(&mut client, Command::request(request::TXN_RESOLVE).with_body(to_json(&action))).await;
        env.clock.advance(Duration::from_secs(86_400));
        eventually("the messages are delivered", async || equal(client.max_offset("T", queue).await, count)).await;
        call_ok(&mut client, create("T", 2, 6, "")).await;
        assert_eq!(sorted_bodies(&mut client, queue, count).await, expected);
    }
}

#[tokio::test]
async fn a_delayed_message_that_got_another_queue_is_not_delivered_again_after_a_crash() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let progress = env.directory.path().join("config/delayOffset.json");
    let at_start = std::fs::read(&progress).unwrap();
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 8, 6, "")).await;
    client.send(to_last_queue("first").property("DELAY", "1")).await;
    call_ok(&mut client, create("T", 1, 6, "")).await;
    env.clock.advance(Duration::from_secs(1));
    assert_eq!(sorted_bodies(&mut client, 0, 1).await, ["first"]);
    broker.stop().await.unwrap();
    std::fs::write(&progress, at_start).unwrap();

    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").property("DELAY", "1").body("second")).await;
    env.clock.advance(Duration::from_secs(1));
    assert_eq!(sorted_bodies(&mut client, 0, 2).await, ["first", "second"]);
}
