//! A large message on a slow link. Its download takes longer than a consumer waits for a broker's first response.

use std::net::SocketAddr;
use std::time::Duration;

use mq_client::{Message, Producer};
use mq_test_support::{ChunkAction, ChunkSource, Proxy, TIMEOUT, Upstream, equal, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::on_postgres;

/// The download takes at least six seconds.
const BODY_BYTES: usize = 3_000_000;
/// 4 Mbit/s.
const MICROS_PER_BYTE: u64 = 2;

on_postgres!(large_message_is_handled_at_its_first_attempt: rust(RUST, Postgres));

async fn large_message_is_handled_at_its_first_attempt(variant: Variant, kind: DatabaseKind) {
    let database = ServiceDatabase::create(kind).await;
    database.create_tables().await;
    // A message's effect is its body.
    database.execute("ALTER TABLE effects ALTER order_key TYPE TEXT").await;
    let mut deployment = Deployment::start(database, "mappedFileSizeCommitLog=16777216\n").await;
    deployment.forbid_retries().await;
    let producer = Producer::builder(&deployment.name_server).options(|options| options.compress_from_bytes = None);
    let producer = producer.send_timeout(TIMEOUT).build().await.unwrap();
    producer.send(Message::new(TOPIC, "x".repeat(BODY_BYTES))).await.unwrap();

    let (broker, name_server) = (deployment.broker().broker, deployment.broker().name_server);
    let link = slow_link(broker);
    let routes = redirecting_proxy(name_server, broker, link.address());
    deployment.brokers = link.address().to_string();
    deployment.name_server = routes.address().to_string();
    let _service = deployment.consumer(variant, "consume invisible=30").await;
    eventually("the message has its effect", async || {
        // Their topic does not exist before the first one.
        let dead_letters = deployment.admin.newest_dead_letters(CONSUMER_GROUP, 1).await.unwrap_or_default();
        assert!(dead_letters.is_empty(), "the message is a dead letter");
        let lengths = deployment.database.texts("SELECT length(order_key)::text FROM effects").await;
        equal(lengths, vec![BODY_BYTES.to_string()])
    })
    .await;
}

fn slow_link(server: SocketAddr) -> Proxy {
    Proxy::with_filter(Upstream::Tcp(server), || {
        |_: ChunkSource, chunk: &mut Vec<u8>| {
            ChunkAction::ForwardAfter(Duration::from_micros(MICROS_PER_BYTE * chunk.len() as u64))
        }
    })
}

/// Replaces a broker's address in the responses of a name server, from which Rust's consumer learns it.
fn redirecting_proxy(name_server: SocketAddr, from: SocketAddr, to: SocketAddr) -> Proxy {
    let [from, to] = [from, to].map(|address| address.to_string().into_bytes());
    assert_eq!(from.len(), to.len(), "a frame must keep its length");
    Proxy::with_filter(Upstream::Tcp(name_server), move || {
        let (from, to) = (from.clone(), to.clone());
        move |_: ChunkSource, chunk: &mut Vec<u8>| {
            while let Some(at) = chunk.windows(from.len()).position(|bytes| bytes == from.as_slice()) {
                chunk[at..at + to.len()].copy_from_slice(&to);
            }
            ChunkAction::Forward
        }
    })
}
