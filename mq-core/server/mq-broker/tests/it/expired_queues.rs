//! Steps for the tests of replicas that join after the messages of user and system queues have expired.

use std::time::Duration;

use mq_protocol::body;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::group::QueueRange;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_protocol::topic;
use mq_store::ManualClock;
use mq_test_support::eventually;

use crate::group::call_ok;
use crate::harness::{Client, SendBuilder, end};
use crate::pop;
use crate::retention::HOUR;
use crate::topics_and_groups::{delete, group};

pub(crate) const SETTINGS: &str = "fileReservedTime=1\ncleanResourceInterval=86400000\nmappedFileSizeCommitLog=262144\n\
    messageDelayLevel=10s\nflushConsumerOffsetInterval=100\n";

/// Returns the queues of the connected broker, except those that are always in use.
pub(crate) async fn queues(client: &mut Client) -> Vec<QueueRange> {
    let response = call_ok(client, Command::request(request::GET_QUEUE_RANGES)).await;
    let mut queues: Vec<QueueRange> = body::from_json("queues", &response.body).unwrap();
    queues.retain(|queue| queue.topic != "Fill" && queue.topic != topic::CONTROL);
    queues
}

async fn end_of(client: &mut Client, topic: &str) -> u64 {
    queues(client).await.iter().find(|queue| queue.topic == topic).map_or(0, |queue| queue.end.0)
}

/// Sends one message of each kind to a master, and waits until each has arrived in its topic.
pub(crate) async fn send_every_kind(client: &mut Client, clock: &ManualClock, name: &'static str) {
    let mut ends_before = Vec::new();
    for topic in ["T", "Txn", "Level", "Timer"] {
        ends_before.push((topic, end_of(client, topic).await));
    }
    let send = |topic: &str| SendBuilder::to(topic).body(name).property("UNIQ_KEY", format!("{topic}-{name}"));
    for request in [
        send("T").command(),
        send("Pop").command(),
        send("Level").property("DELAY", "1").command(),
        send("Timer").property("TIMER_DELAY_SEC", "10").command(),
        send("Deleted").command(),
        delete("Deleted"),
        group("poppers", 16),
    ] {
        call_ok(client, request).await;
    }
    let half = call_ok(client, SendBuilder::to("Txn").half(name).body(name).command()).await.header().unwrap();
    call_ok(client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    let request = pop::waiting(pop::pop("poppers", "Pop"));
    for popped in pop::messages(&request, &call_ok(client, pop::command(&request)).await) {
        assert_eq!(popped.body(), name);
        call_ok(client, popped.ack()).await;
    }
    clock.advance(Duration::from_secs(20));
    for (topic, before) in ends_before {
        eventually("the message is delivered", async || end_of(client, topic).await > before).await;
    }
}

/// Lets the messages of all queues expire at the connected broker, and returns the queues.
pub(crate) async fn expire_all(client: &mut Client, clock: &ManualClock) -> Vec<QueueRange> {
    eventually("all queues have expired", async || {
        call_ok(client, SendBuilder::to("Fill").body(vec![7; 32 << 10]).command()).await;
        clock.advance(HOUR);
        call_ok(client, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        queues(client).await.iter().all(|queue| queue.start == queue.end)
    })
    .await;
    queues(client).await
}
