//! A peer that does not read its responses must not affect others, and gets them when it reads.

use bytes::BytesMut;
use mq_protocol::codes::response;
use mq_protocol::frame::HeaderFormat;
use mq_protocol::header::PopMessage;
use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, ENDLESS_HOLD, PullBuilder, SendBuilder, pulled};
use crate::pop::{call_ok, command, member, messages, pop, popped};

const LARGE: usize = 4_000_000;
/// The responses are many times larger than the socket buffers of both sides.
const PULLS: usize = 10;

#[tokio::test]
async fn message_goes_to_another_consumer_when_a_peer_does_not_read() {
    let broker = BrokerEnv::new()
        .start_with(|config| {
            config.live.default_topic_queues = 1;
        })
        .await;
    let mut client = member(&broker).await;
    for (topic, body) in [("Large", vec![b'x'; LARGE]), ("T", b"first".to_vec()), ("P", b"first".to_vec())] {
        client.send(SendBuilder::to(topic).body(body)).await;
    }
    for popped in popped(&mut client, &pop("g", "T")).await {
        call_ok(&mut client, popped.ack()).await;
    }
    let mut stuck = broker.connect().await;
    stuck.format = HeaderFormat::Binary;
    let endless_pop = PopMessage { poll_time: ENDLESS_HOLD.as_millis() as i64, ..pop("g", "T") };
    let held_pop = stuck.post(command(&endless_pop)).await;
    let held_pull = stuck.post(PullBuilder::new("P", 0, 1).waiting(ENDLESS_HOLD).command()).await;
    let mut requests = BytesMut::new();
    let marker = stuck.frame(SendBuilder::to("Large").command()).1;
    requests.extend_from_slice(&marker);
    let larges: Vec<i32> = (0..PULLS)
        .map(|_| {
            let (opaque, bytes) = stuck.frame(PullBuilder::new("Large", 0, 0).command());
            requests.extend_from_slice(&bytes);
            opaque
        })
        .collect();
    assert!(requests.len() < 4096, "one read takes them all: {}", requests.len());
    stuck.write(&requests).await;
    eventually("the broker has read the requests", async || equal(client.max_offset("Large", 0).await, 2)).await;
    for topic in ["T", "P"] {
        client.send(SendBuilder::to(topic).body("wanted")).await;
    }
    eventually("another consumer pops the message", async || {
        let found = popped(&mut client, &pop("g", "T")).await;
        found.iter().any(|popped| popped.body() == "wanted")
    })
    .await;
    for opaque in larges {
        assert_eq!(pulled(&stuck.response(opaque).await).4[0].len(), LARGE);
    }
    let (code, .., bodies) = pulled(&stuck.response(held_pull).await);
    assert_eq!((code, bodies), (response::SUCCESS, vec!["wanted".into()]), "it waited, and is not lost");
    client.send(SendBuilder::to("T").body("late")).await;
    let response = stuck.response(held_pop).await;
    let found = messages(&pop("g", "T"), &response);
    assert!(found.iter().all(|popped| popped.body() == "late"));
    assert_eq!(found.len(), 1, "the pop has ended without its message");
}
