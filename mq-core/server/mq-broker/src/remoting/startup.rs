//! Serves a broker's client port while its store opens. The broker is alive and not ready, and requests get an error
//! that clients retry.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use mq_net::{
    AUTHENTICATION_TIMEOUT, AcceptLoop, AcceptedStream, ConnectionLimitPolicy, FrameTimeouts, FramedStream, Listener,
    NodeTls, ProbeResponder, Stream, UnauthenticatedConnections, accept_client,
};
use mq_protocol::codes::request::QUERY_CONSUMER_OFFSET;
use tokio::time::{sleep, timeout_at};

use super::reply::RequestHead;
use crate::broker::STORE_IS_CLOSED;
use crate::error::{BrokerError, ErrorKind};
use crate::limits::max_connections;

/// Connections wait in the listener's backlog for this long, so that a quick start rejects nobody. A kubelet waits for
/// one second by default.
const ACCEPT_DELAY: Duration = Duration::from_millis(500);

/// Runs beside [`Node::open`](crate::Node::open). Dropping it closes the connections that it has accepted.
pub async fn respond_while_opening(listener: &Listener, tls: Option<NodeTls>) -> Infallible {
    sleep(ACCEPT_DELAY).await;
    let accept =
        AcceptLoop { name: "broker", max_connections: max_connections(), overflow: ConnectionLimitPolicy::Close };
    let unauthenticated = UnauthenticatedConnections::new(max_connections() / 2, AUTHENTICATION_TIMEOUT);
    let probes = ProbeResponder::default();
    let serve = move |socket: Stream, peer: SocketAddr| {
        let permit = unauthenticated.admit(peer.ip());
        let responding = Box::pin(respond(socket, peer, tls.clone(), probes.clone()));
        async move {
            if let Some(permit) = permit {
                let _ = timeout_at(permit.deadline, responding).await;
            }
        }
    };
    accept.run(listener, pending::<()>(), serve).await;
    pending().await
}

/// A gRPC connection is closed, which its client reports as UNAVAILABLE.
async fn respond(socket: Stream, peer: SocketAddr, tls: Option<NodeTls>, probes: ProbeResponder) -> Option<()> {
    let (accepted, _) = accept_client(socket, peer, tls.as_ref(), &probes, || Err(STORE_IS_CLOSED)).await.ok()??;
    let AcceptedStream::Stream(socket) = accepted else { return None };
    reject_requests(socket).await
}

/// A one-way request closes the connection, because its sender could not notice the rejection otherwise. So does a query of an
/// offset: Apache's 4.x Java client takes any error response to it for a missing offset, and would consume the queue again.
async fn reject_requests(socket: Stream) -> Option<()> {
    let mut stream = FramedStream::new(socket, FrameTimeouts::FROM_CLIENTS);
    stream.reader.set_authenticated(false);
    loop {
        let request = stream
            .reader
            .next()
            .await
            .ok()
            .filter(|request| !request.is_oneway() && request.code != QUERY_CONSUMER_OFFSET)?;
        let error = BrokerError::new(ErrorKind::Unavailable, "this broker is opening its store; retry the request");
        let response = RequestHead::new(&request).error(&error);
        stream.writer.write(&response).await.ok()?;
    }
}
