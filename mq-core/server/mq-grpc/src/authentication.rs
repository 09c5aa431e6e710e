//! Finds out from its headers who makes a call. The service layer verifies signatures, and authorizes each operation.
//!
//! Client libraries share a connection among the clients of a process, so it may carry the calls of several users. A
//! node's certificate gives a call no rights.

use std::collections::HashMap;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use mq_auth::{AuthenticationError, AuthenticationMode, AuthenticationRequest, Principal};
use mq_broker::{BrokerError, Service};
use mq_grpc_api::metadata::{AUTHORIZATION, DATE_TIME};
use mq_grpc_api::v2::Code;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::forwarding;
use crate::local_broker::LocalBroker;
use crate::rejection::Rejection;
use crate::server::ServerState;
use crate::transport::Peer;

/// Limit of the users that one connection remembers. Each call of a further user counts as its first.
const MAX_KNOWN_USERS: usize = 64;
/// How often an open stream is verified although no user has changed, because a previous secret expires by time.
const VERIFICATION_INTERVAL: Duration = Duration::from_secs(60);

/// The headers with which a call proves its user. It is as good as the secret for hours, so it has no `Debug`.
#[derive(Clone)]
pub(crate) struct Signature {
    authorization: Option<HeaderValue>,
    date_time: Option<HeaderValue>,
}

impl Signature {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        Self { authorization: headers.get(AUTHORIZATION).cloned(), date_time: headers.get(DATE_TIME).cloned() }
    }

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        for (name, value) in [(AUTHORIZATION, &self.authorization), (DATE_TIME, &self.date_time)] {
            if let Some(value) = value {
                headers.insert(name, value.clone());
            }
        }
    }

    /// Returns the name that the caller claims.
    fn user_name(&self) -> Result<&str, AuthenticationError> {
        let request = AuthenticationRequest::grpc(text(self.authorization.as_ref()), text(self.date_time.as_ref()))?;
        Ok(request.user_name())
    }
}

/// A name may have characters beyond ASCII. Other bytes make the header malformed, not absent.
fn text(value: Option<&HeaderValue>) -> Option<&str> {
    value.map(|value| std::str::from_utf8(value.as_bytes()).unwrap_or("?"))
}

/// The users that have authenticated on one connection, each with the signature of its latest call.
#[derive(Default)]
pub(crate) struct KnownUsers(Mutex<HashMap<String, Signature>>);

impl KnownUsers {
    /// Returns the latest signature of the user that `signature` names. That of a stream's own headers expires.
    pub(crate) fn latest(&self, signature: &Signature) -> Signature {
        let latest = signature.user_name().ok().and_then(|name| self.0.lock().get(name).cloned());
        latest.unwrap_or_else(|| signature.clone())
    }

    fn contains(&self, name: &str) -> bool {
        self.0.lock().contains_key(name)
    }

    fn remember(&self, name: &str, signature: &Signature) {
        let mut users = self.0.lock();
        if let Some(latest) = users.get_mut(name) {
            latest.clone_from(signature);
        } else if users.len() < MAX_KNOWN_USERS {
            users.insert(name.to_owned(), signature.clone());
        }
    }
}

/// Authenticates a call before its body is read. Without a local `broker` the result is always anonymous, because the
/// broker that serves the call verifies it again.
pub(crate) async fn authenticate_call(
    server: &ServerState,
    broker: Option<&LocalBroker>,
    peer: &Peer,
    headers: &HeaderMap,
) -> Result<Principal, Rejection> {
    let mode = server.node.config().security.authentication;
    if mode == AuthenticationMode::Disabled {
        return Ok(Principal::Anonymous);
    }
    let signature = Signature::from_headers(headers);
    match broker {
        Some(broker) => authenticate(&broker.service, peer, &signature),
        None => Box::pin(admit_for_forwarding(server, mode, peer, &signature)).await.map(|()| Principal::Anonymous),
    }
}

/// Verifies a signature at the local broker.
pub(crate) fn authenticate(service: &Service, peer: &Peer, signature: &Signature) -> Result<Principal, Rejection> {
    let Signature { authorization, date_time } = signature;
    let is_known = signature.user_name().is_ok_and(|name| peer.users.contains(name));
    let principal = service
        .authenticate_grpc(peer.client_address(), text(authorization.as_ref()), text(date_time.as_ref()), is_known)
        .inspect_err(|_| peer.admission.record_failure())?;
    if let Principal::User(name) = &principal {
        admit(peer, name, signature);
    }
    Ok(principal)
}

/// The master judges a user's first call on a connection, because this replica's copy of the users may be behind.
async fn admit_for_forwarding(
    server: &ServerState,
    mode: AuthenticationMode,
    peer: &Peer,
    signature: &Signature,
) -> Result<(), Rejection> {
    let name = match signature.user_name() {
        Ok(name) => name,
        Err(AuthenticationError::Unsigned) if mode == AuthenticationMode::Permissive => return Ok(()),
        Err(error) => {
            peer.admission.record_failure();
            return Err(BrokerError::from(error).into());
        }
    };
    if !peer.users.contains(name) {
        forwarding::authenticate_at_master(server, peer, signature).await.inspect_err(|rejection| {
            if rejection.code == Code::Unauthorized {
                peer.admission.record_failure();
            }
        })?;
    }
    admit(peer, name, signature);
    Ok(())
}

fn admit(peer: &Peer, name: &str, signature: &Signature) {
    peer.users.remember(name, signature);
    peer.admission.record_success();
}

/// Completes once the user of an open stream has been disabled or deleted, or its secret is no longer valid.
pub(crate) async fn until_revoked(service: &Service, peer: &Peer, signature: &Signature) -> Rejection {
    let mut changes = service.user_changes();
    loop {
        if let Err(rejection) = authenticate(service, peer, &peer.users.latest(signature)) {
            return rejection;
        }
        // The service owns the sender, so the channel stays open.
        let _ = timeout(VERIFICATION_INTERVAL, changes.changed()).await;
    }
}
