//! Lets one address serve a cluster of several broker names: the dialled name's master routes each call to the name
//! that owns it. A routed call has the client's own signature, and is never routed again.
//!
//! The owner checks a routed call like any other, so a stale view costs a retry and breaks no rule.

pub(crate) mod broadcast;
pub(crate) mod handles;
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
use mq_grpc_api::{Channel, metadata};
use mq_protocol::cluster::{ClusterView, NameState};
use mq_protocol::rejections::IN_DOUBT;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

pub(crate) use self::suspects::SuspectedMasters;
pub(crate) use self::unary::UnaryRequest;
use crate::call::Call;
use crate::forwarding::{Origin, connect_to_name};
use crate::messaging::StatusResponse;
use crate::rejection::Rejection;
use crate::server::ServerState;
use crate::transport::Peer;

/// The metadata that marks a routed call. A client gains no rights by setting it.
pub(crate) const ROUTED_KEY: &str = "x-checkback-routed";
/// The metadata that makes a routed receive wait for a message without taking it.
pub(crate) const NOTIFY_KEY: &str = "x-checkback-notify";
/// The client's metadata that the owner needs.
const COPIED_KEYS: [&str; 7] = [
    metadata::AUTHORIZATION,
    metadata::DATE_TIME,
    metadata::CLIENT_ID,
    metadata::CLIENT_VERSION,
    metadata::LANGUAGE,
    metadata::CONSUME_FROM,
    metadata::CONSUME_ORDER,
];
/// The time limit of a call whose client has set no earlier deadline. It exceeds the longest poll.
const MAX_CALL_TIME: Duration = Duration::from_secs(60);
/// The part of a call's time that is kept for its response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

type Client = MessagingServiceClient<Channel>;

/// A client's call that may need other names.
pub(crate) struct ClusterCall {
    local: Call,
    server: Arc<ServerState>,
    peer: Arc<Peer>,
    headers: HeaderMap,
    view: Arc<ClusterView>,
    deadline: Instant,
}

enum RoutingError {
    /// The request has not reached this name.
    Unreachable(String),
    /// This name has not responded, and the request may have taken effect.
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
        match self.view.names.get(name) {
            Some(record) if record.state != NameState::Removed => &record.name,
            _ => self.own_name(),
        }
    }

    fn is_reachable(&self, name: &str) -> bool {
        name == self.own_name()
            || self.view.masters.get(name).is_some_and(|address| !self.server.suspects.avoids(address, Instant::now()))
    }

    /// Returns this broker's name, followed by the other members.
    fn names(&self) -> Vec<&str> {
        let mut names = vec![self.own_name()];
        names.extend(self.view.members().map(|record| record.name.as_str()).filter(|name| *name != self.own_name()));
        names
    }

    /// Returns this broker's name, followed by the other members that are expected to respond.
    fn reachable_names(&self) -> Vec<&str> {
        let mut names = self.names();
        names.retain(|name| self.is_reachable(name));
        names
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        Request::from_parts(MetadataMap::from_headers(self.headers.clone()), Extensions::default(), message)
    }

    /// Makes a call at one name, which may be this broker's. Every status but OK is an error.
    async fn call<Q: UnaryRequest>(&self, name: &str, request: Q) -> Result<Q::Response, RoutingError> {
        let response = self.exchange(name, request).await?;
        Rejection::check(response.status()).map_err(RoutingError::Rejected)?;
        Ok(response)
    }

    /// Makes a call at one name, and leaves the status of its response to the caller.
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
                timeout_at(deadline, connect_to_name(&self.server, &self.peer, name, address)).await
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
            // A broker that starts or stops sends this status. That of a broken connection has a source.
            Ok(Err(status)) if status.code() == tonic::Code::Unavailable && status.source().is_none() => {
                RoutingError::Unreachable(name.to_owned())
            }
            Ok(Err(_)) | Err(_) => RoutingError::InDoubt(name.to_owned()),
        };
        self.suspect(name);
        Err(error)
    }

    fn suspect(&self, name: &str) {
        if let Some(address) = self.view.masters.get(name) {
            suspects::suspect(&self.server, address, Origin::for_other_name(&self.peer));
        }
    }
}
