//! The call with which a replica has its master verify a client's signature, before it reads that client's request.

use http::Request;
use http::header::CONTENT_TYPE;
use mq_broker::BrokerError;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::Code;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tower_service::Service;

use super::{
    Destination, MAX_ATTEMPTS, MasterConnection, REPLICA_SERVICE, RETRY_INTERVAL, next_destination, until_replaced,
};
use crate::authentication::{Signature, authenticate};
use crate::rejection::Rejection;
use crate::server::ServerState;
use crate::transport::Peer;

/// That call has no messages. It gets OK or UNAUTHENTICATED.
pub(crate) const AUTHENTICATE_METHOD: &str = "Authenticate";

/// Fails with UNAUTHORIZED, or with INTERNAL_SERVER_ERROR if the group has no master for `slaveTimeout`.
pub(crate) async fn authenticate_at_master(
    server: &ServerState,
    peer: &Peer,
    signature: &Signature,
) -> Result<(), Rejection> {
    let limit = server.node.config().replication.slave_timeout;
    for _ in 0..MAX_ATTEMPTS {
        let MasterConnection { target, channel } = match timeout(limit, next_destination(server, peer)).await {
            Ok(Destination::Master(master)) => master,
            Ok(Destination::Local(broker)) => return authenticate(&broker.service, peer, signature).map(drop),
            Err(_) => break,
        };
        let outcome = tokio::select! {
            outcome = ask(channel, signature) => outcome,
            () = until_replaced(server, peer, &target) => None,
        };
        if let Some(outcome) = outcome {
            return outcome;
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(BrokerError::no_master(limit).into())
}

/// `None`: this master has not decided.
async fn ask(mut channel: Channel, signature: &Signature) -> Option<Result<(), Rejection>> {
    let path = format!("/{REPLICA_SERVICE}/{AUTHENTICATE_METHOD}");
    let mut request = Request::post(path).header(CONTENT_TYPE, GRPC_CONTENT_TYPE).body(Body::empty()).ok()?;
    signature.add_to(request.headers_mut());
    let response = channel.call(request).await.ok()?;
    let status = Status::from_header_map(response.headers())?;
    match status.code() {
        tonic::Code::Ok => Some(Ok(())),
        tonic::Code::Unauthenticated => {
            // The text begins with the name of the code.
            let message = status.message().split_once(": ").map_or("", |(_, message)| message);
            Some(Err(Rejection::new(Code::Unauthorized, message)))
        }
        _ => None,
    }
}
