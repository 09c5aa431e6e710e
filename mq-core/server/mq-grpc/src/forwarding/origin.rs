//! The first call on a connection between replicas, which says for whom the following ones are forwarded.
//!
//! A replica forwards only calls of the messaging service, so no client can make this call through it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use mq_grpc_api::Channel;
use mq_protocol::ids::Epoch;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};
use tower_service::Service;
use tracing::debug;

use crate::server::ServerState;
use crate::transport::Peer;

/// The service of that call. It has no messages.
pub(crate) const REPLICA_SERVICE: &str = "checkback.Replica";
/// Only this exact path is served, because a proxy filters by the normalized path and passes on the original.
pub(crate) const ORIGIN_PATH: &str = "/checkback.Replica/ForwardFor";
/// The metadata of that call: the fields of [`Origin`] with spaces between them.
const ORIGIN_KEY: &str = "x-checkback-origin";
/// A slow DNS server must not keep a replica from forwarding, so this is well below its timeout for connecting.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// Where the calls of a forwarded connection come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) client: SocketAddr,
    /// The address at which the client's own connection has arrived.
    pub(crate) dialled: SocketAddr,
    /// The epoch in which the sender takes the receiver for the master. The receiver forwards only to the master of a
    /// later one, so that no call circles.
    pub(crate) epoch: Epoch,
}

impl Origin {
    /// Returns the origin for calls to another broker, whose epoch is unknown here. Epoch 0 lets a receiver that is no
    /// longer the master forward them to the current one.
    pub(crate) fn for_other_broker(peer: &Peer) -> Self {
        Self { client: peer.client_address(), dialled: peer.dialled_address(), epoch: Epoch(0) }
    }

    /// Completes once the other replica has responded, which also shows that it is neither frozen nor stopping.
    pub(super) async fn announce(self, channel: &mut Channel) -> io::Result<()> {
        let request = Request::post(ORIGIN_PATH)
            .header(CONTENT_TYPE, GRPC_CONTENT_TYPE)
            .header(ORIGIN_KEY, format!("{} {} {}", self.client, self.dialled, self.epoch))
            .body(Body::empty())
            .map_err(io::Error::other)?;
        let response = channel.call(request).await.map_err(io::Error::other)?;
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() == Code::Ok => Ok(()),
            Some(status) => {
                Err(io::Error::other(format!("the master has rejected the connection: {}", status.message())))
            }
            None => Err(io::Error::other("the master has responded to the connection without a gRPC status")),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            client: words.next()?.parse().ok()?,
            dialled: words.next()?.parse().ok()?,
            epoch: words.next()?.parse().ok()?,
        })
    }
}

/// Records the client for which a connection forwards calls. The peer needs a node certificate if authentication is
/// enforced, or permissive with users.
///
/// In the other modes a replica may have no certificate. The announced addresses are then also trusted from the host of
/// a replica or of another broker's master. Any other peer is served under its own address and not rejected, because it
/// may be a replica behind a NAT.
pub(crate) async fn accept_origin(server: Arc<ServerState>, request: Request<Body>, peer: Arc<Peer>) -> Response<Body> {
    let is_node = peer.admission.is_node;
    if !is_node && server.node.forwarders_must_be_nodes() {
        peer.admission.record_failure();
        return Status::permission_denied("only a peer with a node certificate may forward calls").into_http();
    }
    let text = request.headers().get(ORIGIN_KEY).and_then(|value| value.to_str().ok());
    let Some(announced) = text.and_then(Origin::parse) else {
        return Status::invalid_argument(format!("{ORIGIN_KEY} needs two addresses and an epoch")).into_http();
    };
    let verified = async {
        if is_node || is_broker_host(&server, peer.address.ip()).await {
            return announced;
        }
        debug!(peer = %peer.address, "a peer forwards gRPC calls, but has no address of a replica");
        Origin { client: peer.address, dialled: peer.local_address, ..announced }
    };
    peer.origin.get_or_init(|| verified).await;
    Status::ok("").into_http()
}

async fn is_broker_host(server: &ServerState, host: IpAddr) -> bool {
    let is_at_host = |address: String| async move {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await;
        let Ok(Ok(mut addresses)) = found else { return false };
        addresses.any(|address| address.ip().to_canonical() == host.to_canonical())
    };
    let mut addresses = server.node.replica_addresses();
    addresses.extend(server.other_masters(&server.view()).into_values());
    let mut lookups: FuturesUnordered<_> = addresses.into_iter().map(is_at_host).collect();
    while let Some(is_found) = lookups.next().await {
        if is_found {
            return true;
        }
    }
    false
}
