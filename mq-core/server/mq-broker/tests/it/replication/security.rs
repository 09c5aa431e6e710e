//! Who may copy a master's log.

use mq_auth::AuthenticationMode;
use mq_broker::Security;
use mq_net::{Connector, TlsMode};
use mq_protocol::codes::response;
use mq_test_support::{FrameClient, TIMEOUT};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{SYNC, port_for_slaves};
use crate::harness::{BrokerEnv, SendBuilder, TestBroker};
use crate::node_certificates::NodeCertificates;
use crate::users::create_user;

async fn master(security: &Security, settings: &str) -> TestBroker {
    BrokerEnv::new().start_on(super::master_listeners().await, |config| {
        config.apply(settings).unwrap();
        config.security = security.clone();
    })
}

/// Asks for the log from its start. The master responds to a slave at least with a heartbeat.
async fn gets_a_byte(connector: &Connector, master: &TestBroker) -> bool {
    let reading = async {
        let mut socket = connector.connect(port_for_slaves(master.address)).await?;
        socket.write_u64(0).await?;
        socket.read_u8().await
    };
    timeout(TIMEOUT, reading).await.expect("the master responds or closes").is_ok()
}

async fn send_as_node(security: &Security, master: &TestBroker) -> i32 {
    let connector = Connector::with_tls(security.tls.as_ref().unwrap().tls_connector());
    FrameClient::new(connector.connect(master.address).await.unwrap()).call(SendBuilder::to("T").command()).await.code
}

#[tokio::test]
async fn only_a_node_gets_the_log_when_authentication_is_enforcing() {
    let certificates = NodeCertificates::generate();
    let security = certificates.security(AuthenticationMode::Enforcing, TlsMode::Enforcing);
    let master = master(&security, "").await;
    assert_eq!(send_as_node(&security, &master).await, response::SUCCESS);
    for connector in certificates.non_nodes() {
        assert!(!gets_a_byte(&connector, &master).await, "{connector:?}");
    }
    assert!(gets_a_byte(&security.connector(), &master).await);
}

#[tokio::test]
async fn permissive_master_counts_slaves_without_a_node_certificate() {
    let certificates = NodeCertificates::generate();
    let security = certificates.security(AuthenticationMode::Permissive, TlsMode::Preferred);
    let master = master(&security, "").await;
    assert_eq!(send_as_node(&security, &master).await, response::SUCCESS);
    assert!(gets_a_byte(&security.connector(), &master).await);
    assert!(gets_a_byte(&Connector::default(), &master).await);
    let metrics = master.metrics();
    let counted = metrics.lines().find(|line| line.starts_with("checkback_unauthenticated_slave_connections_total"));
    assert!(counted.is_some_and(|line| line.ends_with(" 1")), "{counted:?}");
}

#[tokio::test]
async fn slave_follows_its_master_as_a_node() {
    let certificates = NodeCertificates::generate();
    let security = certificates.security(AuthenticationMode::Enforcing, TlsMode::Enforcing);
    let master = master(&security, &format!("{SYNC}minInSyncReplicas=2")).await;
    let settings = format!("brokerRole=SLAVE\nbrokerId=1\nhaMasterAddress={}", port_for_slaves(master.address));
    let env = BrokerEnv::new();
    let starting = env.start_with(|config| {
        config.apply(&settings).unwrap();
        config.security = security.clone();
    });
    let _slave = starting.await;
    mq_test_support::eventually("both replicas store a message", async || {
        send_as_node(&security, &master).await == response::SUCCESS
    })
    .await;
}

#[tokio::test]
async fn first_user_ends_the_connections_of_slaves_without_a_node_certificate() {
    let certificates = NodeCertificates::generate();
    let security = certificates.security(AuthenticationMode::Permissive, TlsMode::Preferred);
    let master = master(&security, "").await;
    let mut node = FrameClient::new(security.connector().connect(master.address).await.unwrap());
    let mut stranger = Connector::default().connect(port_for_slaves(master.address)).await.unwrap();
    stranger.write_u64(0).await.unwrap();
    stranger.read_u8().await.unwrap();

    assert_eq!(node.call(create_user("alice")).await.code, response::SUCCESS);
    assert_eq!(node.call(SendBuilder::to("T").body(b"marker".to_vec()).command()).await.code, response::SUCCESS);
    let mut received = Vec::new();
    _ = timeout(TIMEOUT, stranger.read_to_end(&mut received)).await.expect("the master closes the connection");
    assert!(!String::from_utf8_lossy(&received).contains("marker"));
    for connector in certificates.non_nodes() {
        assert!(!gets_a_byte(&connector, &master).await, "{connector:?}");
    }
    assert!(gets_a_byte(&security.connector(), &master).await);
}
