//! `/livez` and `/readyz` of a single broker. `group` and `replication` test those of replicas and slaves.

use std::net::SocketAddr;

use mq_broker::respond_while_opening;
use mq_net::{Listener, Probe};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, SendBuilder};

async fn send(probe: Probe, address: SocketAddr) -> Result<(), String> {
    probe.send(&address.to_string()).await.unwrap_or_else(|error| Err(error.to_string()))
}

pub(crate) async fn wait_until_ready(address: SocketAddr) {
    eventually("the server is ready", async || send(Probe::Ready, address).await).await;
}

/// Waits until the server is alive, and not ready for this reason.
pub(crate) async fn wait_until_unready(address: SocketAddr, reason: &str) {
    eventually(format!("the server is not ready: {reason}"), async || {
        send(Probe::Ready, address).await.is_err_and(|given| given.contains(reason))
    })
    .await;
    eventually("the server is alive", async || send(Probe::Live, address).await).await;
}

#[tokio::test]
async fn single_broker_is_ready_while_it_serves() {
    let broker = BrokerEnv::new().start().await;
    let address = broker.address;
    wait_until_ready(address).await;
    broker.stop().await.unwrap();
    assert!(send(Probe::Ready, address).await.is_err());
}

#[tokio::test]
async fn opening_broker_is_alive_and_rejects_requests_as_retryable() {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { respond_while_opening(&listener, None).await });
    wait_until_unready(address, "opening its store").await;
    let rejection = Client::connect(address).await.call(SendBuilder::to("T").command()).await;
    assert_eq!(rejection.code, response::SERVICE_NOT_AVAILABLE);
}

#[tokio::test]
async fn opening_broker_gives_no_response_that_could_be_taken_for_a_missing_offset() {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let mut client = Client::connect(listener.local_addr().unwrap()).await;
    tokio::spawn(async move { respond_while_opening(&listener, None).await });
    client.post(Command::request(request::QUERY_CONSUMER_OFFSET)).await;
    assert!(client.read().await.is_none());
}
