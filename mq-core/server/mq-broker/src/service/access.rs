//! Who a caller is, whether it may run an operation, and its quotas. `broker/access.rs` makes the single decisions.
//!
//! A front end authenticates every request before it calls an operation. Every operation begins with its admission,
//! which names what it touches.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use mq_auth::{
    AuthenticationError, AuthenticationMode, AuthenticationRequest, FailureCause, Principal, QuotaExceeded, User,
    UserTable,
};
use mq_net::LogThrottle;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::StoredMessage;
use mq_store::ReadError;
use tracing::warn;

use super::completion::after_read;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, LogRead, Requirement, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::{ClientProtocol, Connection, ConnectionId};

const OTHER_USER: &str = "this connection belongs to another user; use a separate client for each user";

/// An operation whose caller was admitted or rejected, and that has not acted yet.
#[must_use]
pub(super) struct Admission<'s> {
    service: &'s Service,
    operation: Operation,
    outcome: Result<(), BrokerError>,
}

impl<'s> Admission<'s> {
    /// Acts if the caller is admitted, and holds the result back for as long as the operation's row demands.
    pub(super) fn run<T: Send + 'static>(
        self,
        act: impl FnOnce(&Arc<Broker>) -> CompletionResult<T>,
    ) -> PendingResult<'s, T> {
        let Self { service, operation, outcome } = self;
        let broker = &service.broker;
        PendingResult::new(service, outcome.and_then(|()| operation.barrier().apply(broker, act(broker))))
    }

    /// Like [`Admission::run`], for an action that may wait for the disk.
    pub(super) fn run_blocking<T: Send + 'static>(
        self,
        act: impl FnOnce(&Arc<Broker>) -> CompletionResult<T> + Send + 'static,
    ) -> PendingResult<'s, T> {
        self.run(|broker| Ok(Completion::blocking(broker, act)))
    }
}

impl Service {
    /// Decides whether this caller may run this operation on these targets, here and now.
    pub(crate) fn admit<'t>(
        &self,
        from: &Connection,
        operation: Operation,
        targets: impl IntoIterator<Item = Target<'t>>,
    ) -> Result<(), BrokerError> {
        self.broker.authorize(from, operation.requirement(), targets)?;
        // Another broker may have opened the directory by now.
        if self.broker.log.store.is_closed() {
            return Err(BrokerError::store_closed());
        }
        operation.check_role(&self.broker.replication)
    }

    /// Begins an operation with [`Service::admit`].
    pub(super) fn begin<'t>(
        &self,
        from: &Connection,
        operation: Operation,
        targets: impl IntoIterator<Item = Target<'t>>,
    ) -> Admission<'_> {
        Admission { service: self, operation, outcome: self.admit(from, operation, targets) }
    }

    /// Returns who has made a gRPC call, by its headers `authorization` and `x-mq-date-time`. `is_known`: the user that
    /// they name has authenticated on this connection before, so the limit of failures does not apply.
    ///
    /// # Errors
    /// `Unauthenticated`.
    pub fn authenticate_grpc(
        &self,
        client: SocketAddr,
        authorization: Option<&str>,
        date_time: Option<&str>,
        is_known: bool,
    ) -> Result<Principal, BrokerError> {
        let broker = &*self.broker;
        match (broker.authentication_mode(), AuthenticationRequest::grpc(authorization, date_time)) {
            (AuthenticationMode::Disabled, _) => Ok(Principal::Anonymous),
            (AuthenticationMode::Permissive, Err(AuthenticationError::Unsigned)) => {
                broker.access.unsigned_requests.fetch_add(1, Relaxed);
                Ok(Principal::Anonymous)
            }
            (_, Err(error)) => Err(failed(broker, client, None, error)),
            (_, Ok(request)) => {
                let users = broker.metadata.users.load();
                let user = verify(broker, &users, client, &request, is_known)?;
                Ok(Principal::User(user.name().clone()))
            }
        }
    }

    /// Returns the connection of a gRPC client that [`Service::authenticate_grpc`] has identified. End it with
    /// [`Service::disconnect`].
    ///
    /// # Errors
    /// `QuotaExceeded` if the user has too many connections, or `Unauthenticated` if it has been deleted.
    pub fn connect_grpc(&self, client: SocketAddr, principal: &Principal) -> Result<Connection, BrokerError> {
        let connection = self.connect_with(client, ClientProtocol::Grpc);
        if let Principal::User(name) = principal {
            let users = self.broker.metadata.users.load();
            let user = users.get(name).ok_or(AuthenticationError::Failed(FailureCause::UnknownUser))?;
            bind(&self.broker, &connection, user)?;
        }
        Ok(connection)
    }

    /// Authenticates one request. `parse` only runs if credentials matter.
    pub(crate) fn authenticate<'r>(
        &self,
        from: &Connection,
        parse: impl FnOnce() -> Result<AuthenticationRequest<'r>, AuthenticationError>,
    ) -> Result<(), BrokerError> {
        authenticate(&self.broker, from, parse)
    }
}

impl Broker {
    /// Checks the name and password of HTTP Basic, and that the user may read the metrics. It works in every role.
    ///
    /// # Errors
    /// `Unauthenticated`, `PermissionDenied` without Get on the cluster, or `QuotaExceeded`.
    pub fn authenticate_basic(&self, user: &str, password: &str, peer: SocketAddr) -> Result<(), BrokerError> {
        let from = Connection::new(ConnectionId::next(), peer);
        authenticate(self, &from, || AuthenticationRequest::password(user, password))?;
        self.authorize(&from, Operation::DescribeBroker.requirement(), [Target::Cluster])
    }
}

fn authenticate<'r>(
    broker: &Broker,
    from: &Connection,
    parse: impl FnOnce() -> Result<AuthenticationRequest<'r>, AuthenticationError>,
) -> Result<(), BrokerError> {
    let mode = broker.authentication_mode();
    let principal = from.principal();
    if mode == AuthenticationMode::Disabled || *principal == Principal::Node {
        return Ok(());
    }
    let owner = principal.user_name().map(|name| &**name);
    let request = match parse() {
        Ok(request) => request,
        // On a user's connection, an unsigned request would get that user's rights.
        Err(AuthenticationError::Unsigned) if mode == AuthenticationMode::Permissive && owner.is_none() => {
            broker.access.unsigned_requests.fetch_add(1, Relaxed);
            return Ok(());
        }
        Err(error) => return Err(failed(broker, from.peer(), None, error)),
    };
    let users = broker.metadata.users.load();
    let is_owner = owner == Some(request.user_name());
    let user = verify(broker, &users, from.peer(), &request, is_owner)?;
    if is_owner { Ok(()) } else { bind(broker, from, user) }
}

/// `is_known`: the user has authenticated on this connection before, which spares the lock of the failure limiter.
fn verify<'u>(
    broker: &Broker,
    users: &'u UserTable,
    client: SocketAddr,
    request: &AuthenticationRequest<'_>,
    is_known: bool,
) -> Result<&'u User, BrokerError> {
    let name = request.user_name();
    let attempt = || users.authenticate(request, || broker.clock.now());
    let limiter = &broker.access.failure_limiter;
    let verified = if is_known { attempt() } else { limiter.attempt(client.ip(), name, Instant::now(), attempt) };
    // An unknown name may be a secret in the wrong field, so it is not logged.
    verified.map_err(|error| failed(broker, client, users.get(name).map(|_| name), error))
}

/// Gives the connection to the user, unless it belongs to another.
fn bind(broker: &Broker, from: &Connection, user: &User) -> Result<(), BrokerError> {
    let principal = Principal::User(user.name().clone());
    if *from.principal() == Principal::Anonymous {
        let permit =
            broker.access.quotas.admit_connection(user).map_err(|quota| over_quota(broker, from, user, quota))?;
        from.bind(principal.clone(), Some(permit));
    }
    if *from.principal() == principal {
        return Ok(());
    }
    if let Some(suppressed) = broker.access.authentication_failures.count() {
        warn!(client = %from.peer(), user = &**user.name(), suppressed, "authentication failed: {OTHER_USER}");
    }
    Err(BrokerError::new(ErrorKind::Unauthenticated, OTHER_USER))
}

fn failed(broker: &Broker, client: SocketAddr, user: Option<&str>, error: AuthenticationError) -> BrokerError {
    if let Some(suppressed) = broker.access.authentication_failures.count() {
        warn!(%client, user, cause = error.cause(), suppressed, "authentication failed");
    }
    error.into()
}

fn over_quota(broker: &Broker, from: &Connection, user: &User, quota: QuotaExceeded) -> BrokerError {
    let message = format!("[FLOW_CONTROL] user {}: {quota}", user.name());
    if let Some(suppressed) = broker.access.quota_rejections.count() {
        warn!(client = %from.peer(), suppressed, "a request is rejected: {message}");
    }
    BrokerError::new(ErrorKind::QuotaExceeded, message)
}

/// Counts messages and the bytes of their bodies against the quotas of the connection's user.
pub(super) fn charge_send(
    broker: &Broker,
    from: &Connection,
    messages: usize,
    bytes: usize,
) -> Result<(), BrokerError> {
    let Principal::User(name) = from.principal() else { return Ok(()) };
    let users = broker.metadata.users.load();
    let user = users.get(name).ok_or(AuthenticationError::Failed(FailureCause::UnknownUser))?;
    let admitted = broker.access.quotas.admit_send(user, messages as u64, bytes as u64, Instant::now);
    admitted.map_err(|quota| over_quota(broker, from, user, quota))
}

/// Reads the message at a log offset that a caller has named, authorizes the operation by its topic, and continues with
/// `next`. It completes the admission of a [`Target::Record`], and may wait for the disk.
pub(super) fn with_authorized_message<T: Send + 'static>(
    broker: &Arc<Broker>,
    from: &Connection,
    operation: Operation,
    group: Option<String>,
    at: LogOffset,
    next: impl FnOnce(&Arc<Broker>, StoredMessage) -> CompletionResult<T> + Send + 'static,
) -> CompletionResult<T> {
    let from = from.clone();
    after_read(broker, read_before_authorization(broker.log.message_at(at))?, move |broker, stored| {
        // A message that has expired while its consumer worked on it still gets its retry.
        let stored = stored.filter(|stored| matches!(operation, Operation::SendBack) || !broker.log.is_expired(stored));
        let stored = stored.filter(|stored| !broker.log.deleted_copies.hides(stored));
        let stored = stored.ok_or_else(|| BrokerError::no_message_at(at))?;
        let topic = &*stored.message.topic;
        let target = group.as_deref().map_or(Target::Topic(topic), |group| Target::GroupAndTopic(group, topic));
        broker.authorize_stored(&from, operation.requirement(), target)?;
        next(broker, stored)
    })
}

/// Hides the errors of a read from a caller that is not authorized yet, because they reveal files, objects and topics.
pub(super) fn read_before_authorization<T: Send + 'static>(
    read: Result<LogRead<T>, ReadError>,
) -> Result<LogRead<T>, BrokerError> {
    static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
    let redact = |error: BrokerError| {
        if let Some(suppressed) = THROTTLE.count() {
            warn!(%error, suppressed, "a client's read has failed");
        }
        BrokerError::new(error.kind(), "stored messages cannot be read; the broker's log has the reason")
    };
    match read {
        Ok(read) => Ok(read.map_err(redact)),
        Err(error) => Err(redact(error.into())),
    }
}

/// Returns a filter for the entries of a list. With Get on the cluster a caller sees all of them.
pub(super) fn list_filter<'b>(broker: &'b Broker, from: &'b Connection) -> impl Fn(Target<'_>) -> bool + 'b {
    use mq_auth::Action::{Get, List, Pub, Sub};
    let sees_all = broker.allows(from, Operation::DescribeCluster.requirement(), Target::Cluster);
    move |entry| {
        let requirement = match entry {
            Target::Topic(_) => Requirement::Metadata(&[Get, List, Pub, Sub]),
            _ => Requirement::Metadata(&[Get, List, Sub]),
        };
        sees_all || broker.allows(from, requirement, entry)
    }
}
