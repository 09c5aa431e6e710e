//! Decides who sends a request, and whether it may. The users are those that brokers have registered.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use mq_auth::{
    Action, AuthenticationError, AuthenticationMode, AuthenticationRequest, FailureLimiter,
    MAX_FAILURES_PER_CONNECTION, Principal, Resource, UserTable,
};
use mq_net::LogThrottle;
use mq_protocol::catalog::{CatalogAccess, Definition, DefinitionKind};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::ids::UnixMillis;
use mq_protocol::topic;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::controller::Controller;
use crate::request_class::RequestClass;
use crate::users::{ClusterUsers, UserTables};

const ROUTE_ACTIONS: [Action; 3] = [Action::Pub, Action::Sub, Action::Get];
const LIST_ACTIONS: [Action; 4] = [Action::Pub, Action::Sub, Action::Get, Action::List];

#[derive(Debug, thiserror::Error)]
pub(crate) enum AccessError {
    #[error(transparent)]
    Authentication(#[from] AuthenticationError),
    #[error("no broker has registered its users at this name server yet; try again")]
    NoUsers,
    #[error("this connection belongs to another user; open one connection for each user")]
    OtherUser,
    #[error(
        "request {0} is for nodes only: connect with TLS and a node certificate (tlsCertPath, tlsKeyPath, tlsCaPath)"
    )]
    NodesOnly(i32),
    #[error("user {user} lacks the right {needed}; see `mq acl allow`")]
    Denied { user: Arc<str>, needed: String },
}

impl AccessError {
    pub(crate) fn code(&self) -> i32 {
        match self {
            // Clients try again, or ask the next name server.
            Self::NoUsers => response::SERVICE_NOT_AVAILABLE,
            _ => response::NO_PERMISSION,
        }
    }
}

/// The other end of a connection.
pub(crate) struct Caller {
    pub(crate) address: IpAddr,
    /// A node by its certificate, or the first user that has signed a request.
    principal: Principal,
    failures: u32,
}

impl Caller {
    pub(crate) fn new(address: IpAddr, is_node: bool) -> Self {
        Self { address, principal: if is_node { Principal::Node } else { Principal::Anonymous }, failures: 0 }
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.principal == Principal::Anonymous
    }

    pub(crate) fn has_failed_too_often(&self) -> bool {
        self.failures >= MAX_FAILURES_PER_CONNECTION
    }
}

/// What the sender of one request may do.
pub(crate) enum Rights {
    All,
    User(UserRights),
}

pub(crate) struct UserRights {
    name: Arc<str>,
    address: IpAddr,
    /// The tables that have authenticated the request. Another table may have another person under this name.
    tables: Vec<ClusterUsers>,
}

impl UserRights {
    fn is_allowed_by(&self, table: &UserTable, resource: Resource<'_>, actions: &[Action]) -> bool {
        table.get(&self.name).is_some_and(|user| user.allows_any(self.address, resource, actions))
    }

    fn allows(&self, resource: Resource<'_>, actions: &[Action]) -> bool {
        self.tables.iter().any(|users| self.is_allowed_by(&users.table, resource, actions))
    }

    fn allows_on_cluster(&self, action: Action) -> bool {
        self.tables.iter().any(|users| self.is_allowed_by(&users.table, Resource::cluster(&users.cluster), &[action]))
    }

    fn require_on_cluster(&self, action: Action) -> Result<(), AccessError> {
        if self.allows_on_cluster(action) {
            return Ok(());
        }
        let cluster = self.tables.first().map_or("*", |users| &*users.cluster);
        Err(self.denied(format!("{action} on {}", Resource::cluster(cluster))))
    }

    fn allows_route(&self, name: &str) -> bool {
        // Clients ask for these by themselves. TBW102 leads a producer to the brokers that create its topic.
        let is_shared = [topic::AUTO_CREATE, topic::TRACE].contains(&name)
            || self.tables.iter().any(|users| topic::is_named_after(name, &users.cluster, &users.cluster));
        // A pop retry topic is `%RETRY%group_topic`, and both names may have underscores.
        let retried = name.strip_prefix(topic::RETRY_PREFIX).filter(|_| name.len() <= topic::MAX_RETRY_TOPIC_BYTES);
        let retried = retried.unwrap_or_default();
        let mut groups = retried.match_indices('_').map(|(end, _)| Resource::group(&retried[..end]));
        is_shared
            || self.allows(Resource::topic(name), &ROUTE_ACTIONS)
            || groups.any(|group| self.allows(group, &ROUTE_ACTIONS))
    }

    fn denied(&self, needed: String) -> AccessError {
        AccessError::Denied { user: self.name.clone(), needed }
    }
}

impl Rights {
    /// The decision does not depend on whether the topic exists.
    pub(crate) fn require_route(&self, topic: &str) -> Result<(), AccessError> {
        match self {
            Self::User(user) if !user.allows_route(topic) => {
                let name = topic.get(..topic::MAX_RETRY_TOPIC_BYTES).unwrap_or(topic);
                Err(user.denied(format!("Pub, Sub or Get on {}", Resource::topic(name).to_string().escape_debug())))
            }
            _ => Ok(()),
        }
    }

    /// Without Get on the cluster, a user sees only the topics that it has a right on.
    pub(crate) fn visible_topics(&self, mut topics: Vec<String>) -> Vec<String> {
        if let Self::User(user) = self
            && !user.allows_on_cluster(Action::Get)
        {
            topics.retain(|name| user.allows(Resource::topic(name), &LIST_ACTIONS));
        }
        topics
    }
}

#[derive(Default)]
pub(crate) struct AccessControl {
    mode: AuthenticationMode,
    /// Whoever also locks the routes locks them first.
    pub(crate) users: Mutex<UserTables>,
    failures: FailureLimiter,
    /// The requests that only permissive mode has accepted.
    unauthenticated: AtomicU64,
    unauthenticated_log: LogThrottle,
    authentication_failure_log: LogThrottle,
    denial_log: LogThrottle,
}

impl AccessControl {
    pub(crate) fn new(mode: AuthenticationMode) -> Self {
        Self { mode, ..Self::default() }
    }

    pub(crate) fn is_enforcing(&self) -> bool {
        self.mode == AuthenticationMode::Enforcing
    }

    /// Returns `None` unless the mode is permissive.
    pub(crate) fn unauthenticated_requests(&self) -> Option<u64> {
        (self.mode == AuthenticationMode::Permissive).then(|| self.unauthenticated.load(Ordering::Relaxed))
    }

    /// Returns the caller's access to the catalog. It contains signing keys, so even permissive mode admits only nodes.
    pub(crate) fn catalog_access(&self, caller: &Caller) -> CatalogAccess {
        match (self.mode, &caller.principal) {
            (AuthenticationMode::Disabled, _) => CatalogAccess::Public,
            (_, Principal::Node) => CatalogAccess::Node,
            _ => CatalogAccess::Denied,
        }
    }

    /// Authenticates a request, and checks what its class needs. `None`: the request is admitted, but not served.
    pub(crate) fn admit(
        &self,
        caller: &mut Caller,
        command: &Command,
        controller: Option<&Controller>,
    ) -> Result<Option<Rights>, AccessError> {
        if self.mode == AuthenticationMode::Disabled || caller.principal == Principal::Node {
            return Ok(RequestClass::of(command).map(|_| Rights::All));
        }
        let user = match self.authenticate(caller, command, controller) {
            Ok(user) => user,
            // Brokers send their tables only once they connect with TLS, which is later in a migration.
            Err(AccessError::Authentication(AuthenticationError::Unsigned) | AccessError::NoUsers)
                if !self.is_enforcing() =>
            {
                return self.admit_unauthenticated(caller, command);
            }
            Err(error) => {
                caller.failures += 1;
                return Err(error);
            }
        };
        let Some(class) = RequestClass::of(command) else { return Ok(None) };
        match class {
            RequestClass::AnyUser | RequestClass::Route | RequestClass::TopicList => {}
            RequestClass::ClusterGet => user.require_on_cluster(Action::Get)?,
            RequestClass::ClusterUpdate => {
                user.require_on_cluster(Action::Update)?;
                info!(user = %user.name, peer = %caller.address, request = command.code, "a user changes the cluster");
            }
            RequestClass::Nodes | RequestClass::UserTable => return Err(AccessError::NodesOnly(command.code)),
        }
        Ok(Some(Rights::User(user)))
    }

    fn admit_unauthenticated(&self, caller: &Caller, command: &Command) -> Result<Option<Rights>, AccessError> {
        let class = RequestClass::of(command);
        if class == Some(RequestClass::UserTable) {
            return Err(AccessError::NodesOnly(command.code));
        }
        let total = self.unauthenticated.fetch_add(1, Ordering::Relaxed) + 1;
        if self.unauthenticated_log.count().is_some() {
            let peer = caller.address;
            warn!(%peer, request = command.code, total, "permissive mode accepts a request that is not authenticated");
        }
        Ok(class.map(|_| Rights::All))
    }

    fn authenticate(
        &self,
        caller: &mut Caller,
        command: &Command,
        controller: Option<&Controller>,
    ) -> Result<UserRights, AccessError> {
        let request = AuthenticationRequest::remoting(command)?;
        let name = request.user_name();
        let mut all = self.users.lock().distinct();
        if all.is_empty() {
            return Err(AccessError::NoUsers);
        }
        if all.len() > 1
            && let Some(controller) = controller
        {
            all = without_stale_tables(&all, name, controller);
        }
        let tables = match &caller.principal {
            Principal::User(bound) if **bound == *name => verify(&all, &request)?,
            Principal::User(_) => return Err(AccessError::OtherUser),
            _ => self.failures.attempt(caller.address, name, Instant::now(), || verify(&all, &request))?,
        };
        let name: Arc<str> = name.into();
        caller.principal = Principal::User(name.clone());
        Ok(UserRights { name, address: caller.address, tables })
    }

    /// Only the log says why an authentication has failed.
    pub(crate) fn log_rejection(&self, caller: &Caller, command: &Command, error: &AccessError) {
        let (throttle, cause) = match error {
            AccessError::Authentication(error) => (&self.authentication_failure_log, error.cause()),
            _ => (&self.denial_log, "denied"),
        };
        if let Some(suppressed) = throttle.count() {
            let Caller { address, principal, .. } = caller;
            warn!(peer = %address, %principal, request = command.code, cause, suppressed, "a request is rejected: {error}");
        }
    }
}

/// Leaves out the tables that lack the catalog's last change of a user, once another table of their cluster has it.
/// Otherwise a broker without a master would keep revoked rights valid here.
fn without_stale_tables(all: &[ClusterUsers], name: &str, controller: &Controller) -> Arc<[ClusterUsers]> {
    let is_current = |users: &ClusterUsers| {
        let held = match users.table.get(name) {
            Some(user) => Definition::new(DefinitionKind::User, name, user),
            None => Definition::deletion(DefinitionKind::User, name),
        };
        controller.catalog_user(&users.cluster, name) == Some(held)
    };
    let (current, mut others): (Vec<_>, Vec<_>) = all.iter().cloned().partition(is_current);
    others.retain(|other| current.iter().all(|users| users.cluster != other.cluster));
    current.into_iter().chain(others).collect()
}

/// Returns the tables that authenticate the request. Every table is tried, so that the time does not tell whether the
/// user exists.
fn verify(all: &[ClusterUsers], request: &AuthenticationRequest<'_>) -> Result<Vec<ClusterUsers>, AuthenticationError> {
    let now = UnixMillis(0).plus(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let mut verified = Vec::new();
    let mut failure = None;
    for users in all {
        match users.table.authenticate(request, || now) {
            Ok(_) => verified.push(users.clone()),
            // A table that has the user knows the cause best.
            Err(error) if failure.is_none() || users.table.get(request.user_name()).is_some() => failure = Some(error),
            Err(_) => {}
        }
    }
    match failure {
        Some(failure) if verified.is_empty() => Err(failure),
        _ => Ok(verified),
    }
}
