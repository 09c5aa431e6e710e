//! A replica group that was set up by the guide is secure.

use std::net::SocketAddr;

use anyhow::Result;
use mq_client::{SecurityOptions, TlsConnector};
use mq_lab::group::site::{MACHINES, OPERATOR, Site};
use mq_lab::group::{connect, network};
use mq_protocol::codes::{request, response};
use mq_test_support::TIMEOUT;

#[test]
#[ignore = "needs root, and is slow"]
fn three_machines_set_up_by_the_guide_serve_only_their_users() -> Result<()> {
    let site = Site::set_up()?;
    let denied = site.run(OPERATOR, &site.client.replace("send orders", "send payments"));
    assert!(denied.is_err_and(|error| error.to_string().contains("Topic:payments")));
    let unsigned = SecurityOptions::default().tls(TlsConnector::from_ca_file(&site.home(0).join("ca.pem"))?);
    for (stranger, reason) in [(SecurityOptions::default(), "requires TLS"), (unsigned, "not signed")] {
        for (port, code) in [(9876, request::GET_BROKER_CLUSTER_INFO), (10911, request::GET_BROKER_CONFIG)] {
            for address in (0..MACHINES).map(|machine| SocketAddr::from((network::address(machine), port))) {
                let reply = connect(&stranger, address)?.call(mq_protocol::command::Command::request(code), TIMEOUT)?;
                let remark = reply.remark.unwrap_or_default();
                assert!(reply.code == response::NO_PERMISSION && remark.contains(reason), "{address}: {remark}");
            }
        }
    }
    Ok(())
}
