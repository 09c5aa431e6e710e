//! The connection to the master on which the calls of one client's connection are forwarded.
//!
//! Clients share none, so the master's limits apply to each client, and the master sees each client leave.

use std::io;
use std::time::Duration;

use mq_broker::{RequestTarget, Security};
use mq_grpc_api::Channel;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::debug;

use super::Origin;
use crate::server::ServerState;
use crate::transport::Peer;

/// Covers the handshake and the first call. Another attempt is quicker than TCP's own once a network heals.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A master that is silent for this time gets a ping, and after the same time again loses the connection. Usually the
/// controller has replaced it long before.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// Clones share the connection.
#[derive(Clone)]
pub(crate) struct MasterConnection {
    pub(crate) target: RequestTarget,
    pub(crate) channel: Channel,
}

/// Holds the latest connection. An earlier one stays open until its calls have ended.
#[derive(Default)]
pub(crate) struct Upstream(Mutex<Option<MasterConnection>>);

impl Upstream {
    /// Returns an open connection to the master of the origin's epoch. Concurrent calls wait for one attempt.
    pub(crate) async fn connection(
        &self,
        security: &Security,
        address: &str,
        origin: Origin,
    ) -> io::Result<MasterConnection> {
        let target = RequestTarget::Master { epoch: origin.epoch, address: address.to_owned() };
        let mut latest = self.0.lock().await;
        latest.take_if(|connection| connection.target != target || connection.channel.is_closed());
        if let Some(connection) = &*latest {
            return Ok(connection.clone());
        }
        // Boxed, so that a call does not carry the memory of a handshake.
        let channel = timeout(CONNECT_TIMEOUT, Box::pin(connect(security, address, origin))).await??;
        Ok(latest.insert(MasterConnection { target, channel }).clone())
    }
}

/// Returns the peer's connection to the master of another broker. `None`: it cannot be reached.
pub(crate) async fn connect_to_broker(server: &ServerState, peer: &Peer, name: &str, address: &str) -> Option<Channel> {
    let upstream = peer.broker_upstreams.lock().entry(name.to_owned()).or_default().clone();
    let connecting = upstream.connection(&server.node.config().security, address, Origin::for_other_broker(peer));
    // This limit includes the wait for the attempts of concurrent calls.
    match timeout(CONNECT_TIMEOUT, connecting).await.ok()? {
        Ok(connection) => Some(connection.channel),
        Err(error) => {
            debug!(broker = name, master = address, %error, "cannot route gRPC calls");
            None
        }
    }
}

async fn connect(security: &Security, address: &str, origin: Origin) -> io::Result<Channel> {
    let mut channel = Channel::connect_with_pings(security.connector(), address, PING_INTERVAL).await?;
    origin.announce(&mut channel).await?;
    Ok(channel)
}
