//! Lets one address serve a cluster of several brokers. The master that gets a client's call routes it to the owner:
//! the broker that holds its key, message or transaction. A routed call carries the client's own signature, and is
//! never routed again.
//!
//! The owner checks a routed call like any other, so a stale view costs a retry and breaks no rule.

pub(crate) mod broadcast;
pub(crate) mod handles;
mod outages;
pub(crate) mod receive;
pub(crate) mod send;
mod suspects;
mod unary;

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use mq_grpc_api::v2::Code;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::{Channel, ChannelError, metadata};
use mq_protocol::cluster::{BrokerState, ClusterView};
use mq_protocol::rejections::IN_DOUBT;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

pub(crate) use self::outages::BrokerOutages;
pub(crate) use self::suspects::SuspectedMasters;
pub(crate) use self::unary::UnaryRequest;
use crate::call::Call;
use crate::forwarding::{Origin, connect_to_broker};
use crate::messaging::StatusResponse;
use crate::rejection::Rejection;
use crate::server::ServerState;
use crate::transport::Peer;

/// The metadata that marks a routed call. A client gains no rights by setting it.
pub(crate) const ROUTED_KEY: &str = "x-checkback-routed";
/// The metadata that makes a routed receive wait for a message without taking it.
pub(crate) const NOTIFY_KEY: &str = "x-checkback-notify";
/// The client's metadata that the owner needs.
const COPIED_KEYS: [&str; 11] = [
    metadata::AUTHORIZATION,
    metadata::DATE_TIME,
    metadata::CLIENT_ID,
    metadata::CLIENT_VERSION,
    metadata::LANGUAGE,
    metadata::CONSUME_FROM,
    metadata::CONSUME_ORDER,
    metadata::TOPIC,
    metadata::TAGS,
    metadata::HANDLER_ERROR,
    metadata::OUTCOME,
];
/// The time limit of a call whose client has set no earlier deadline. It exceeds the longest poll.
const MAX_CALL_TIME: Duration = Duration::from_secs(60);
/// The part of a call's time that is kept for its response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);
/// The pause before another attempt, while a key moves or a master changes.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// No retry begins with less time than this. It might time out, and leave the client in doubt about its effect.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(250);

type Client = MessagingServiceClient<Channel>;

/// A client's call that may have to be routed to other brokers.
#[derive(Clone)]
pub(crate) struct ClusterCall {
    local: Call,
    server: Arc<ServerState>,
    peer: Arc<Peer>,
    headers: HeaderMap,
    view: Arc<ClusterView>,
    deadline: Instant,
}

enum RoutingError {
    /// The request has not reached the named broker.
    Unreachable(String),
    /// The named broker has not responded, and the request may have taken effect.
    InDoubt(String),
    Rejected(Rejection),
}

impl From<RoutingError> for Rejection {
    fn from(error: RoutingError) -> Self {
        match error {
            RoutingError::Unreachable(name) => Self::new(
                Code::InternalServerError,
                format!("this call needs the master of {name}, which cannot be reached; retry, or run `mq doctor`"),
            ),
            RoutingError::InDoubt(name) => Self::new(
                Code::SlavePersistenceTimeout,
                format!(
                    "{IN_DOUBT} {name} has not confirmed the request, which may have taken effect; a message that is \
                     sent again may arrive twice"
                ),
            ),
            RoutingError::Rejected(rejection) => rejection,
        }
    }
}

pub(crate) fn set_flag(headers: &mut HeaderMap, key: &'static str) {
    headers.insert(key, HeaderValue::from_static("true"));
}

/// Returns the headers with which a client's call is routed.
pub(crate) fn routed_headers(client: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for key in COPIED_KEYS {
        if let Some(value) = client.get(key) {
            headers.insert(key, value.clone());
        }
    }
    set_flag(&mut headers, ROUTED_KEY);
    headers
}

impl ClusterCall {
    pub(crate) fn new(local: Call, server: Arc<ServerState>, peer: Arc<Peer>, headers: HeaderMap) -> Self {
        let latest = Instant::now() + MAX_CALL_TIME;
        let deadline = local.deadline.map_or(latest, |deadline| latest.min(deadline - RESPONSE_MARGIN));
        Self { view: local.broker.view(), local, server, peer, headers, deadline }
    }

    fn own_name(&self) -> &str {
        self.local.broker.name()
    }

    /// Returns `name` if it is a member of the cluster. Otherwise this broker gets the call, and says what is wrong.
    fn member_or_own(&self, name: &str) -> &str {
        match self.view.brokers.get(name) {
            Some(record) if record.state != BrokerState::Removed => &record.name,
            _ => self.own_name(),
        }
    }

    fn is_reachable(&self, name: &str) -> bool {
        name == self.own_name()
            || self.view.masters.get(name).is_some_and(|address| !self.server.suspects.avoids(address, Instant::now()))
    }

    /// Returns this broker's name, followed by the other members.
    fn brokers(&self) -> Vec<&str> {
        let mut brokers = vec![self.own_name()];
        brokers.extend(self.view.members().map(|record| record.name.as_str()).filter(|name| *name != self.own_name()));
        brokers
    }

    /// Returns this broker's name, followed by the other members that are expected to respond.
    fn reachable_brokers(&self) -> Vec<&str> {
        let mut brokers = self.brokers();
        brokers.retain(|name| self.is_reachable(name));
        brokers
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        Request::from_parts(MetadataMap::from_headers(self.headers.clone()), Extensions::default(), message)
    }

    /// Calls the broker `name`, which may be the local one. Every status but OK is an error.
    async fn call<Q: UnaryRequest>(&self, name: &str, request: Q) -> Result<Q::Response, RoutingError> {
        accepted(self.exchange(name, request).await?)
    }

    /// Calls the only broker that can serve the request, with retries. Every status but OK is an error.
    async fn call_owner<Q: UnaryRequest>(&self, name: &str, request: &Q) -> Result<Q::Response, RoutingError> {
        accepted(self.exchange_with_owner(name, request).await?)
    }

    /// Retries while the broker is unreachable, because a client would use up its own attempts before a failover ends.
    async fn exchange_with_owner<Q: UnaryRequest>(&self, name: &str, request: &Q) -> Result<Q::Response, RoutingError> {
        let broker = &self.local.broker;
        let mut retry: Option<Self> = None;
        loop {
            let outcome = retry.as_ref().unwrap_or(self).exchange(name, request.clone()).await;
            if outcome.is_ok() && name != self.own_name() {
                broker.outages.end(name);
            }
            let is_unreachable = matches!(outcome, Err(RoutingError::Unreachable(_)));
            if !(is_unreachable && broker.outages.note_failure(name, broker.service.uptime()) && self.may_retry()) {
                return outcome;
            }
            sleep(RETRY_INTERVAL).await;
            retry = Some(Self { view: broker.view(), ..self.clone() });
        }
    }

    fn may_retry(&self) -> bool {
        Instant::now() + RETRY_INTERVAL + MIN_ATTEMPT_TIME < self.deadline && !self.local.broker.revoked.is_cancelled()
    }

    /// Calls the broker `name` once, and leaves the status of its response to the caller.
    async fn exchange<Q: UnaryRequest>(&self, name: &str, request: Q) -> Result<Q::Response, RoutingError> {
        if name == self.own_name() {
            return Box::pin(request.serve(self.local.clone())).await.map_err(RoutingError::Rejected);
        }
        let client = self.connect(name, self.deadline).await?;
        self.await_response(name, self.deadline, Q::send(client, self.request(request))).await
    }

    async fn connect(&self, name: &str, deadline: Instant) -> Result<Client, RoutingError> {
        if let Some(address) = self.view.masters.get(name)
            && let Ok(Some(channel)) =
                timeout_at(deadline, connect_to_broker(&self.server, &self.peer, name, address)).await
        {
            // The owner limits the size of its responses.
            return Ok(Client::new(channel).max_decoding_message_size(usize::MAX));
        }
        self.suspect(name);
        Err(RoutingError::Unreachable(name.to_owned()))
    }

    async fn await_response<T>(
        &self,
        name: &str,
        deadline: Instant,
        response: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, RoutingError> {
        let error = match timeout_at(deadline, response).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) if is_unserved(&status) => RoutingError::Unreachable(name.to_owned()),
            Ok(Err(_)) | Err(_) => RoutingError::InDoubt(name.to_owned()),
        };
        self.suspect(name);
        Err(error)
    }

    fn suspect(&self, name: &str) {
        if let Some(address) = self.view.masters.get(name) {
            suspects::suspect(&self.server, address, Origin::for_other_broker(&self.peer));
        }
    }
}

fn accepted<R: StatusResponse>(response: R) -> Result<R, RoutingError> {
    Rejection::check(response.status()).map_err(RoutingError::Rejected)?;
    Ok(response)
}

/// Returns true if the request has certainly had no effect.
fn is_unserved(status: &Status) -> bool {
    match status.source() {
        Some(source) => source.downcast_ref::<ChannelError>().is_some_and(ChannelError::is_unprocessed),
        // A broker that starts or stops sends this status.
        None => status.code() == tonic::Code::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use mq_grpc_api::v2::HeartbeatRequest;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// Reads the request of stream 1, sends GOAWAY if `last_stream` is given, and ends the connection.
    async fn close_after_request(server: &mut DuplexStream, last_stream: Option<u8>) {
        const DATA: u8 = 0;
        const SETTINGS: u8 = 4;
        const GOAWAY: u8 = 7;
        let mut preface = [0; 24];
        server.read_exact(&mut preface).await.unwrap();
        server.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await.unwrap();
        let mut head = [u8::MAX; 9];
        while head[3] != DATA {
            server.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            server.read_exact(&mut payload).await.unwrap();
        }
        if let Some(last) = last_stream {
            server.write_all(&[0, 0, 8, GOAWAY, 0, 0, 0, 0, 0, 0, 0, 0, last, 0, 0, 0, 0]).await.unwrap();
        }
        server.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn written_request_is_in_doubt_unless_goaway_excludes_it() {
        for (last_stream, expected) in [(Some(0), true), (Some(1), false), (None, false)] {
            let (stream, mut server) = duplex(4096);
            let channel = Channel::on_stream(stream, "owner:8081").await.unwrap();
            let mut client = Client::new(channel.clone());
            let closing = close_after_request(&mut server, last_stream);
            let (response, ()) = tokio::join!(client.heartbeat(HeartbeatRequest::default()), closing);
            assert_eq!(is_unserved(&response.unwrap_err()), expected, "{last_stream:?}");
            mq_test_support::eventually("the channel closes", async || channel.is_closed().then_some(())).await;
            assert!(is_unserved(&client.heartbeat(HeartbeatRequest::default()).await.unwrap_err()));
        }
    }
}
