//! Decides whether a connection's principal may touch a resource. Every decision reads the current users, so a change
//! applies at once. `service/operation.rs` has what each operation requires.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mq_auth::{
    Action, AuthenticationError, AuthenticationMode, FailureCause, FailureLimiter, Principal, QuotaLimiter, Resource,
    ResourceType, User,
};
use mq_net::LogThrottle;
use mq_protocol::rejections::RejectionCause;
use mq_protocol::topic;
use smallvec::SmallVec;
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::{Broker, MetadataTables};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;

/// What a caller needs. One action of a list suffices, unless a more specific entry denies another.
/// Nodes meet every requirement.
///
/// If a request names a topic or group besides the required one, it needs the same actions on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Any enabled user.
    Authenticated,
    Topic(&'static [Action]),
    Group(&'static [Action]),
    GroupAndTopic(&'static [Action]),
    /// A read of routes, names or offsets of the topics and groups that it names. Each action is decided by itself.
    Metadata(&'static [Action]),
    Cluster(&'static [Action]),
    /// A Super user, also in permissive mode.
    SuperUser,
    /// A node. Permissive mode also accepts an unsigned request.
    Node,
    /// A node, also in permissive mode, because the response can reveal signing keys.
    VerifiedNode,
}

/// What a request touches. A target that lacks a resource of the requirement is denied.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// No single topic or group.
    Cluster,
    Topic(&'a str),
    Group(&'a str),
    GroupAndTopic(&'a str, &'a str),
    /// The topic is that of a stored record, and is authorized when the record is read. The group is authorized now.
    Record {
        group: Option<&'a str>,
    },
}

/// The limiters and counters of authentication and authorization.
#[derive(Default)]
pub(crate) struct AccessControl {
    pub(crate) failure_limiter: FailureLimiter,
    pub(crate) quotas: QuotaLimiter,
    /// The number of requests that permissive mode has accepted without a signature.
    pub(crate) unsigned_requests: AtomicU64,
    pub(crate) authentication_failures: RejectionCounter,
    pub(crate) denials: RejectionCounter,
    pub(crate) quota_rejections: RejectionCounter,
    /// Has a token for each open connection in plain text. The node sets it, because connections outlive a broker.
    pub(crate) plain_connections: OnceLock<TaskTracker>,
}

#[derive(Default)]
pub(crate) struct RejectionCounter {
    total: AtomicU64,
    throttle: LogThrottle,
}

impl RejectionCounter {
    /// Counts a rejection. `Some`: it gets a log line, and this number of rejections before it got none.
    pub(crate) fn count(&self) -> Option<u64> {
        self.total.fetch_add(1, Relaxed);
        self.throttle.count()
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }
}

enum Denial<'a> {
    Unsigned,
    /// The user was disabled or deleted after it had authenticated.
    Revoked,
    NotSuperUser,
    NotNode,
    Cluster(Action),
    Resource(Resource<'a>, Action),
    Internal(Resource<'a>),
    /// The broker's own mistake: the target does not fit the requirement.
    WrongTarget,
}

impl Requirement {
    /// Returns true if the principal meets this requirement whatever the users are.
    pub(crate) fn is_open_to(self, mode: AuthenticationMode, principal: &Principal) -> bool {
        match (mode, principal) {
            (AuthenticationMode::Disabled, _) | (_, Principal::Node) => true,
            (AuthenticationMode::Permissive, Principal::Anonymous) => {
                !matches!(self, Self::SuperUser | Self::VerifiedNode)
            }
            _ => false,
        }
    }

    fn fits(self, target: Target<'_>) -> bool {
        match self {
            Self::Topic(_) => matches!(target, Target::Topic(_) | Target::GroupAndTopic(..) | Target::Record { .. }),
            Self::Group(_) => matches!(target, Target::Group(_) | Target::GroupAndTopic(..)),
            Self::GroupAndTopic(_) => matches!(target, Target::GroupAndTopic(..) | Target::Record { group: Some(_) }),
            Self::Metadata(_) => matches!(target, Target::Topic(_) | Target::Group(_) | Target::GroupAndTopic(..)),
            _ => matches!(target, Target::Cluster),
        }
    }
}

impl<'a> Target<'a> {
    fn resources(self, metadata: &MetadataTables) -> [Option<Resource<'a>>; 2] {
        match self {
            Self::Cluster => [None, None],
            Self::Topic(topic) => [Some(Resource::topic(topic)), None],
            Self::Group(group) => [Some(Resource::group(group)), None],
            Self::GroupAndTopic(group, topic) if metadata.is_retry_topic_of_other_group(topic, group) => {
                [Some(Resource::group(group)), Some(Resource::topic(topic))]
            }
            Self::GroupAndTopic(group, topic) => {
                [Some(Resource::group(group)), Some(Resource::popped_topic(topic, group))]
            }
            Self::Record { group } => [group.map(Resource::group), None],
        }
    }
}

impl Broker {
    pub(crate) fn authentication_mode(&self) -> AuthenticationMode {
        self.settings.config.security.authentication
    }

    /// Returns true if the caller meets the requirement for every target, without a look at the users.
    pub(crate) fn is_open_to(&self, from: &Connection, requirement: Requirement) -> bool {
        requirement.is_open_to(self.authentication_mode(), from.principal())
    }

    /// Fails unless the caller meets the requirement for all targets. It counts and logs a denial.
    pub(crate) fn authorize<'t>(
        &self,
        from: &Connection,
        requirement: Requirement,
        targets: impl IntoIterator<Item = Target<'t>>,
    ) -> Result<(), BrokerError> {
        self.decide(from, requirement, targets).map_err(|denial| {
            let error = denial.into_error(from.principal(), &self.settings.config.cluster_name);
            if let Some(suppressed) = self.access.denials.count() {
                warn!(client = %from.peer(), suppressed, "a request is denied: {error}");
            }
            error
        })
    }

    /// Like [`Broker::authorize`], for the topic of a message that the caller has named by its offset. Only the log names
    /// the topic, because a caller could otherwise list all topics by trying offsets.
    pub(crate) fn authorize_stored(
        &self,
        from: &Connection,
        requirement: Requirement,
        target: Target<'_>,
    ) -> Result<(), BrokerError> {
        self.authorize(from, requirement, [target]).map_err(|error| match (error.kind(), from.principal()) {
            (ErrorKind::PermissionDenied, Principal::User(user)) => BrokerError::new(
                ErrorKind::PermissionDenied,
                format!(
                    "user {user} may not use the topic of this message; the broker's log has the `mq acl allow` for it"
                ),
            ),
            _ => error,
        })
    }

    /// Like [`Broker::authorize`], for a filter. It neither counts nor logs.
    pub(crate) fn allows(&self, from: &Connection, requirement: Requirement, target: Target<'_>) -> bool {
        self.decide(from, requirement, [target]).is_ok()
    }

    fn decide<'t>(
        &self,
        from: &Connection,
        requirement: Requirement,
        targets: impl IntoIterator<Item = Target<'t>>,
    ) -> Result<(), Denial<'t>> {
        let mut targets = targets.into_iter();
        if self.is_open_to(from, requirement) {
            // So every test of an operation also checks its target, although it has no users.
            debug_assert!(targets.all(|target| requirement.fits(target)), "a target does not fit {requirement:?}");
            return Ok(());
        }
        let needs_node = matches!(requirement, Requirement::Node | Requirement::VerifiedNode);
        let Principal::User(name) = from.principal() else {
            return Err(if needs_node { Denial::NotNode } else { Denial::Unsigned });
        };
        let users = self.metadata.users.load();
        let user = users.get(name).filter(|user| user.is_enabled()).ok_or(Denial::Revoked)?;
        match requirement {
            Requirement::Node | Requirement::VerifiedNode => Err(Denial::NotNode),
            _ if user.is_super() => Ok(()),
            Requirement::Authenticated => Ok(()),
            Requirement::SuperUser => Err(Denial::NotSuperUser),
            Requirement::Cluster(actions) => {
                let cluster = Resource::cluster(&self.settings.config.cluster_name);
                let is_allowed = user.authorize(from.peer().ip(), cluster, actions).is_allowed();
                if is_allowed { Ok(()) } else { Err(Denial::Cluster(actions[0])) }
            }
            Requirement::Topic(actions)
            | Requirement::Group(actions)
            | Requirement::GroupAndTopic(actions)
            | Requirement::Metadata(actions) => {
                for target in targets {
                    if !requirement.fits(target) {
                        return Err(Denial::WrongTarget);
                    }
                    for resource in target.resources(&self.metadata).into_iter().flatten() {
                        check_resource(user, from, resource, requirement, actions)?;
                    }
                }
                Ok(())
            }
        }
    }
}

/// Checks the access list of a user that is not Super.
fn check_resource<'t>(
    user: &User,
    from: &Connection,
    resource: Resource<'t>,
    requirement: Requirement,
    actions: &[Action],
) -> Result<(), Denial<'t>> {
    let is_group = resource.kind == ResourceType::Group;
    // These topics contain the messages of all others, and these groups keep the broker's own progress.
    let is_internal = if is_group {
        resource.name.starts_with(topic::SYSTEM_GROUP_PREFIX)
    } else {
        !topic::is_writable_by_clients(resource.name)
    };
    if is_internal {
        return Err(Denial::Internal(resource));
    }
    // Consumers send to their group's retry topic.
    let is_retry_topic = is_group && !matches!(requirement, Requirement::Group(_));
    let for_resource = |action: &Action| if is_retry_topic && *action == Action::Pub { Action::Sub } else { *action };
    let actions: SmallVec<[Action; 4]> = actions.iter().map(for_resource).collect();
    let is_allowed = match requirement {
        Requirement::Metadata(_) => user.allows_any(from.peer().ip(), resource, &actions),
        _ => user.authorize(from.peer().ip(), resource, &actions).is_allowed(),
    };
    if is_allowed { Ok(()) } else { Err(Denial::Resource(resource, actions[0])) }
}

impl Denial<'_> {
    fn into_error(self, principal: &Principal, cluster: &str) -> BrokerError {
        let user = if let Principal::User(name) = principal { &**name } else { "" };
        let may_not = |resource: Resource<'_>, action: Action| {
            let resource = printable(resource);
            format!("user {user} may not {action} {resource}; run `mq acl allow {user} {action} {resource}`")
        };
        let message = match self {
            Self::Unsigned => return AuthenticationError::Unsigned.into(),
            Self::Revoked => return AuthenticationError::Failed(FailureCause::DisabledUser).into(),
            Self::WrongTarget => return BrokerError::internal(),
            Self::NotSuperUser => format!("user {user} may not send this request; that needs a Super user"),
            Self::NotNode => return BrokerError::not_a_node(),
            Self::Cluster(action) => may_not(Resource::cluster(cluster), action),
            Self::Resource(resource, action) => may_not(resource, action),
            Self::Internal(resource) => {
                format!(
                    "user {user} may not use {}; it belongs to the broker and needs a Super user",
                    printable(resource)
                )
            }
        };
        BrokerError::new(ErrorKind::PermissionDenied, message)
    }
}

/// A name comes from the caller and is not validated yet, and the error goes into the log.
fn printable(resource: Resource<'_>) -> String {
    let name: String =
        resource.name.chars().filter(char::is_ascii_graphic).take(topic::MAX_RETRY_TOPIC_BYTES).collect();
    format!("{}:{name}", resource.kind)
}

impl From<AuthenticationError> for BrokerError {
    fn from(error: AuthenticationError) -> Self {
        let cause = (error == AuthenticationError::Unsigned).then_some(RejectionCause::Unsigned);
        Self { cause, ..Self::new(ErrorKind::Unauthenticated, error.to_string()) }
    }
}
