//! Tests of masters and slaves. `mq-lab` has those with real processes and with Apache's broker.

mod addresses;
mod expiry;
mod file_roll;
mod log_start;
mod promotion;
mod responses;
mod security;
mod slaves;
mod stale_log;
mod users;

use std::net::SocketAddr;

use mq_broker::Listeners;
use mq_protocol::body::{self, ReplicationStatus};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_test_support::{equal, eventually};
use tokio::net::TcpListener;

use crate::harness::{BrokerEnv, Client, PullBuilder, TestBroker, pulled};

/// It allows a single copy, because tests stop slaves, and a jump of the clock may put a slave out of sync.
const SYNC: &str = "brokerRole=SYNC_MASTER\nslaveTimeout=600000\ninSyncReplicas=1\n";

/// Starts a master whose port for slaves is the one above its own.
async fn master(env: &BrokerEnv, settings: &str) -> TestBroker {
    env.start_on(master_listeners().await, |config| assert_eq!(config.apply(settings).unwrap(), []))
}

/// Listens for clients, and for slaves on the port above.
async fn listen_as_master() -> (TcpListener, TcpListener) {
    let clients = mq_test_support::listen_on_free_port().await;
    let slaves = TcpListener::bind(port_for_slaves(clients.local_addr().unwrap())).await.unwrap();
    (clients, slaves)
}

async fn master_listeners() -> Listeners {
    let (clients, slaves) = listen_as_master().await;
    Listeners { clients: vec![clients.into()], slaves: Some(slaves.into()), http2: None }
}

fn port_for_slaves(master: SocketAddr) -> SocketAddr {
    SocketAddr::new(master.ip(), master.port() + 1)
}

async fn start_slave(env: &BrokerEnv, master: &TestBroker, settings: &str) -> TestBroker {
    let settings =
        format!("{settings}\nbrokerRole=SLAVE\nbrokerId=1\nhaMasterAddress={}", port_for_slaves(master.address));
    env.start_with(|config| assert_eq!(config.apply(&settings).unwrap(), [])).await
}

/// Starts a slave, and waits until it is in sync.
async fn slave(env: &BrokerEnv, master: &TestBroker, settings: &str) -> TestBroker {
    let slave = start_slave(env, master, settings).await;
    in_sync(master, 1).await;
    slave
}

async fn status(broker: &TestBroker) -> ReplicationStatus {
    let response = broker.connect().await.call(Command::request(request::GET_BROKER_HA_STATUS)).await;
    body::from_json("status", &response.body).unwrap()
}

async fn in_sync(master: &TestBroker, slaves: u32) {
    eventually("the slaves are in sync", async || equal(status(master).await.in_sync_slave_nums, slaves)).await;
}

/// Waits until the first slave has acknowledged the whole log.
async fn all_copied(master: &TestBroker) {
    eventually("the slave has the whole log", async || {
        let status = status(master).await;
        status.ha_connection_info[0].slave_ack_offset == status.master_commit_log_max_offset
    })
    .await;
}

/// Returns the bodies in queue 0 of a topic, once it has this many.
async fn bodies(client: &mut Client, topic: &str, count: u64) -> Vec<String> {
    let pull = || PullBuilder::new(topic, 0, 0).command();
    eventually("the messages are readable", async || {
        client.max_offset(topic, 0).await >= count && client.call(pull()).await.code == response::SUCCESS
    })
    .await;
    pulled(&client.call(pull()).await).4.iter().map(|body| String::from_utf8(body.to_vec()).unwrap()).collect()
}

#[track_caller]
fn assert_rejected(response: &Command, code: i32, expected_text: &str) {
    assert!(
        response.code == code && response.remark.as_ref().is_some_and(|remark| remark.contains(expected_text)),
        "{response:?}"
    );
}
