//! Plain messages, a committed offset, a reset that no consumer has seen yet, and a lite topic.

use std::time::Duration;

use mq_admin::TopicSettings;
use mq_client::{Message, PullConsumer, PullStatus, QueueOffset, property};
use mq_test_support::{equal, eventually_blocking};
use tokio::time::timeout;

use super::definitions::create_topic;
use crate::upgrade::clients::{Clients, block_on, body, retry};

const ORDERS: [&str; 3] = ["order-0", "order-1", "order-2"];
const LITE_PARENT: &str = "chats";
const LITE_TOPIC: &str = "room-1";
/// A producer repeats a send to the wrong broker until its own timeout, which is too long for a fixture.
const LITE_SEND_TIME: Duration = Duration::from_secs(3);

pub(super) fn write(clients: &Clients) {
    for order in ORDERS {
        clients
            .send(Message::new("orders", order).keys([order, "ada"]).tags("new").property("region", "north").flag(7));
    }
    let queue = clients.queue("orders");
    retry("an offset is committed", || clients.raw.commit("readers", &queue, QueueOffset(2)));
    retry("an offset is committed", || clients.raw.commit("auditors", &queue, QueueOffset(3)));
    retry("an offset is reset", || clients.admin.reset_queue("auditors", &queue, QueueOffset(1)));
    write_lite_topic(clients);
}

fn write_lite_topic(clients: &Clients) {
    let attributes = Some("+message.type=LITE".to_owned());
    create_topic(clients, LITE_PARENT, &TopicSettings { attributes, ..TopicSettings::with_queues(1) });
    for text in ["hello", "goodbye"] {
        let message = Message::new(LITE_PARENT, text).property(property::LITE_TOPIC, LITE_TOPIC);
        // Only one broker of a cluster takes the messages of a lite topic.
        eventually_blocking("a lite topic takes a message", || {
            let queues = retry("the queues are listed", || clients.raw.refresh_queues(LITE_PARENT));
            queues.iter().any(|queue| {
                let sent = block_on(timeout(LITE_SEND_TIME, clients.producer.send_to_queue(message.clone(), queue)));
                matches!(sent, Ok(Ok(_)))
            })
        });
    }
}

pub(super) fn check(clients: &Clients) {
    let orders = clients.read("orders");
    assert_eq!(orders.iter().map(body).collect::<Vec<String>>(), ORDERS);
    for (order, key) in orders.iter().zip(ORDERS) {
        assert_eq!(order.keys().collect::<Vec<&str>>(), [key, "ada"]);
        assert_eq!((order.tags(), order.property("region"), order.flag), (Some("new"), Some("north"), 7));
    }
    clients.wait_for_key("orders", "order-1", &["order-1"]);
    clients.wait_for_key("orders", "ada", &ORDERS);
    assert_eq!(clients.committed("readers", "orders"), Some(2));
    check_reset(clients);
    assert_eq!(clients.send(Message::new("orders", "order-3")).queue_offset, QueueOffset(3));

    eventually_blocking("the lite topic has its messages", || {
        let brokers = retry("a lite topic is read", || clients.admin.lite_topic(LITE_PARENT, LITE_TOPIC));
        let on_owner = brokers.iter().find(|(_, info)| info.sharding_to_broker);
        equal(on_owner.map(|(_, info)| info.topic_offset.max_offset), Some(2))
    });
}

/// A consumer that pulls at its old offset is sent to the new one.
fn check_reset(clients: &Clients) {
    let builder = PullConsumer::builder("").client(clients.admin.client().clone()).group("auditors");
    let auditor = block_on(builder.build()).unwrap();
    let queue = clients.queue("orders");
    let pulled = retry("a consumer pulls", || auditor.pull(&queue, QueueOffset(3), 32, Duration::ZERO));
    assert_eq!((pulled.status, pulled.next), (PullStatus::OffsetIllegal, QueueOffset(1)));
    block_on(auditor.close());
}
