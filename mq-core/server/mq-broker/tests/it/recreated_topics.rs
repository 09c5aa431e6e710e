//! Tests of a topic that is deleted and created again. Its queues continue their offsets, whereas Apache's begin at 0.

use mq_protocol::body::{GroupSummary, from_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;

use crate::expired_queues::{SETTINGS, expire_all};
use crate::harness::{BrokerEnv, Client, SendBuilder, TestBroker, commit_offset};
use crate::pop::{call_ok, pop, popped};
use crate::retention::metric;
use crate::topics_and_groups::{delete, group};

async fn start(env: &BrokerEnv) -> TestBroker {
    env.start_with(|config| assert_eq!(config.apply(SETTINGS).unwrap(), [])).await
}

async fn send(client: &mut Client, messages: usize) {
    for _ in 0..messages {
        client.send(SendBuilder::to("T")).await;
    }
}

#[tokio::test]
async fn new_group_reads_a_recreated_topic_from_its_first_message() {
    for (what, is_deleted, is_expired, offset, messages) in [
        ("deleted", true, false, Ok(3), 5),
        ("deleted before the log's first file", true, true, Ok(3), 5),
        ("a queue with expired messages is not new", false, true, Err(response::QUERY_NOT_FOUND), 1),
    ] {
        let env = BrokerEnv::new();
        let broker = start(&env).await;
        let mut client = broker.connect().await;
        send(&mut client, 3).await;
        if is_deleted {
            call_ok(&mut client, delete("T")).await;
        }
        if is_expired {
            client.send(SendBuilder::to("Later")).await;
            expire_all(&mut client, &env.clock).await;
        }
        broker.stop().await.unwrap();
        let broker = start(&env).await;
        let mut client = broker.connect().await;
        send(&mut client, 5).await;
        assert_eq!(client.offset("pull", "T", 0, None).await, offset, "{what}");
        for (name, order) in [("pop", None), ("fifo", Some(true))] {
            call_ok(&mut client, group(name, 16)).await;
            let request = PopMessage { init_mode: PopMessage::INIT_AT_LAST, order, ..pop(name, "T") };
            assert_eq!(popped(&mut client, &request).await.len(), messages, "{what}: {name}");
        }
    }
}

#[tokio::test]
async fn lag_in_a_queue_without_an_offset_counts_from_its_first_message() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    send(&mut client, 3).await;
    call_ok(&mut client, delete("T")).await;
    send(&mut client, 5).await;
    call_ok(&mut client, group("g", 16)).await;
    call_ok(&mut client, commit_offset("g", "T", 1, 0)).await;
    let response = call_ok(&mut client, Command::request(request::LIST_GROUPS)).await;
    let groups: Vec<GroupSummary> = from_json("groups", &response.body).unwrap();
    let listed = groups.iter().find(|group| group.name == "g").unwrap();
    assert_eq!((listed.lag, metric(&broker, "rocketmq_consumer_lag_messages")), (5, 5));
}
