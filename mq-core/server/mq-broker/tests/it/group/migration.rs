//! A running group turns on TLS and authentication in three rolling restarts. It gets its users after the second.

use mq_auth::AuthenticationMode::{Enforcing, Permissive};
use mq_broker::Security;
use mq_net::{Connector, TlsMode};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_test_support::{FrameClient, TIMEOUT, eventually};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{Group, NAME, others};
use crate::harness::SendBuilder;
use crate::node_certificates::NodeCertificates;
use crate::users::create_user;

/// Restarts one server after the other. After each replica, all three are in sync again and commit a forwarded send.
pub(super) async fn restart_all(group: &mut Group, security: &Security) {
    for number in 0..3 {
        group.name_servers.stop(number).await;
        group.name_servers.set_security(number, security.clone());
        group.name_servers.power_on(number);
        group.leading_name_server().await;
    }
    for machine in 0..3 {
        group.stop(machine).await;
        group.machines[machine].config.security = security.clone();
        group.power_on(machine);
        let [slave, _] = others(group.in_sync(3).await);
        let connector = group.machines[slave].config.security.connector();
        let mut client = FrameClient::new(connector.connect(group.address(slave)).await.unwrap());
        let send = SendBuilder::to("T").command();
        eventually("a send is committed", async || client.call(send.clone()).await.code == response::SUCCESS).await;
    }
}

/// Asks the master, as a node, to create the user `alice`.
async fn add_user(group: &Group, security: &Security) -> Command {
    let node = Connector::with_tls(security.tls.as_ref().unwrap().tls_connector());
    let master = group.address(group.in_sync(3).await);
    FrameClient::new(node.connect(master).await.unwrap()).call(create_user("alice")).await
}

async fn assert_only_nodes_get_the_log(group: &Group, certificates: &NodeCertificates) {
    let handshake = json!({
        "protocol": 0, "group": NAME, "id": 9, "incarnation": 1, "epoch": 0, "epochs": [], "min": 0, "end": 0, "settings": [],
    });
    let handshake = handshake.to_string();
    for connector in certificates.non_nodes() {
        let port = group.machines[group.in_sync(3).await].ports[1].local_addr().unwrap();
        let exchange = async {
            let mut socket = connector.connect(port).await?;
            socket.write_i64(-1).await?;
            socket.write_u32(handshake.len() as u32).await?;
            socket.write_all(handshake.as_bytes()).await?;
            socket.read_u8().await
        };
        // A master that has lost its role meanwhile is silent.
        assert!(!matches!(timeout(TIMEOUT, exchange).await, Ok(Ok(_))), "{connector:?}");
    }
}

mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn group_serves_only_nodes_after_three_rolling_restarts() {
        let certificates = NodeCertificates::generate();
        let mut group = Group::prepare(3, "").await;
        group.bootstrap().await;

        let security = certificates.security(Permissive, TlsMode::Permissive);
        Box::pin(restart_all(&mut group, &security)).await;
        eventually("a user is rejected while slaves connect in plain text", async || {
            add_user(&group, &security).await.remark.is_some_and(|remark| remark.contains("tlsMode=preferred"))
        })
        .await;

        let security = certificates.security(Permissive, TlsMode::Preferred);
        Box::pin(restart_all(&mut group, &security)).await;
        eventually("the user exists", async || {
            add_user(&group, &security).await.code == mq_protocol::codes::response::SUCCESS
        })
        .await;
        assert_only_nodes_get_the_log(&group, &certificates).await;

        Box::pin(restart_all(&mut group, &certificates.security(Enforcing, TlsMode::Enforcing))).await;
        assert_only_nodes_get_the_log(&group, &certificates).await;
    }
}
