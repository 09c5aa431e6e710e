//! Lets a replica that does not lead serve gRPC clients: it forwards their calls to the master, so that any address of
//! a group works. The rules are those of the broker's forwarding for remoting. No message is decoded here.

mod authentication;
mod origin;
mod request;
mod upstream;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use mq_broker::RequestTarget;
use tokio::time::sleep;
use tracing::debug;

pub(crate) use self::authentication::{AUTHENTICATE_METHOD, authenticate_at_master};
pub(crate) use self::origin::{ORIGIN_PATH, Origin, REPLICA_SERVICE, accept_origin};
pub(crate) use self::request::forward;
pub(crate) use self::upstream::{MasterConnection, Upstream, connect_to_broker};
use crate::local_broker::LocalBroker;
use crate::server::ServerState;
use crate::transport::Peer;

/// A failover takes two attempts, or three. The limit ends a call that breaks each connection.
const MAX_ATTEMPTS: usize = 5;
/// The first pause between attempts to reach a master. It doubles, because each client has a connection of its own.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The longest pause. A change of the master ends a pause at once.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Who serves a client's calls.
pub(crate) enum Destination {
    Local(Arc<LocalBroker>),
    Master(MasterConnection),
}

/// Waits until somebody can serve this peer. Outside a group that is always the local broker.
pub(crate) async fn next_destination(server: &ServerState, peer: &Peer) -> Destination {
    loop {
        let target = server.node.target_after(peer.forwarded_in());
        tokio::select! {
            biased;
            destination = reach(server, peer, &target) => return destination,
            () = until_replaced(server, peer, &target) => {}
        }
    }
}

/// Completes once `target` is no longer the one that has to serve this peer.
pub(crate) async fn until_replaced(server: &ServerState, peer: &Peer, target: &RequestTarget) {
    let mut role = server.node.watch_role();
    while server.node.target_after(peer.forwarded_in()) == *target {
        role.changed().await;
    }
}

/// Never completes if the target cannot be reached.
async fn reach(server: &ServerState, peer: &Peer, target: &RequestTarget) -> Destination {
    match target {
        RequestTarget::Local => match server.next_broker().await {
            Some(broker) => Destination::Local(broker),
            None => pending().await,
        },
        RequestTarget::Master { epoch, address } => {
            let origin = Origin { client: peer.client_address(), dialled: peer.dialled_address(), epoch: *epoch };
            let mut pause = RETRY_INTERVAL;
            loop {
                match peer.upstream.connection(&server.node.config().security, address, origin).await {
                    Ok(connection) => return Destination::Master(connection),
                    Err(error) => debug!(master = %address, %error, "cannot forward gRPC calls"),
                }
                sleep(pause).await;
                pause = MAX_RETRY_INTERVAL.min(pause * 2);
            }
        }
        // Only the replica that the client has dialled falls back to another broker, which prevents forwarding loops.
        RequestTarget::Unavailable if server.node.config().replication.in_group && peer.origin.get().is_none() => {
            Destination::Master(Box::pin(reach_other_broker(server, peer)).await)
        }
        RequestTarget::Unavailable => pending().await,
    }
}

/// While its group has no master, a replica lets the master of any other broker route its calls.
async fn reach_other_broker(server: &ServerState, peer: &Peer) -> MasterConnection {
    loop {
        for (name, address) in server.other_masters(&server.view()) {
            if let Some(channel) = connect_to_broker(server, peer, &name, &address).await {
                return MasterConnection { target: RequestTarget::Unavailable, channel };
            }
        }
        sleep(MAX_RETRY_INTERVAL).await;
    }
}
