//! Reads and changes users, their access lists and their quotas. No result has a password, and only the copy for a slave
//! has signing keys.

use std::sync::Arc;

use mq_auth::{AuthenticationMode, Principal, User, UserError, UserTable};
use mq_protocol::body::{AccessExplanation, AclInfo, ImportedUsers, UserChange, UserDetails, UserInfo};
use mq_protocol::header::{DeleteAcl, ExplainAccess, ListAcls};

use crate::broker::{Broker, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service, catalog};
use crate::tables::audit::AuditEntry;

impl Service {
    pub fn create_user(&self, from: &Connection, user: UserInfo) -> PendingResult<'_, ()> {
        let entry = AuditEntry::new("create user", &user.username).with_change(describe_user(&user));
        self.change_users(from, entry, user.username.clone(), move |users| users.create_user(&user))
    }

    /// Changes the password, the type or the status. Absent fields stay.
    pub fn update_user(&self, from: &Connection, user: UserInfo) -> PendingResult<'_, ()> {
        let entry = AuditEntry::new("update user", &user.username).with_change(describe_user(&user));
        self.change_users(from, entry, user.username.clone(), move |users| users.update_user(&user))
    }

    /// Rotates the password, or sets quotas.
    pub fn change_user(&self, from: &Connection, change: UserChange) -> PendingResult<'_, ()> {
        let entry = AuditEntry::new("change user", &change.username).with_change(describe_change(&change));
        let now = self.broker.clock.now();
        self.change_users(from, entry, change.username.clone(), move |users| users.change_user(&change, now))
    }

    pub fn delete_user(&self, from: &Connection, name: String) -> PendingResult<'_, ()> {
        self.change_users(from, AuditEntry::new("delete user", &name), name.clone(), move |users| {
            users.delete_user(&name)
        })
    }

    /// Adds the users of a table in its JSON form. Existing users stay as they are.
    pub fn import_users(&self, from: &Connection, json: Vec<u8>) -> PendingResult<'_, ImportedUsers> {
        let by = from.audit_name();
        self.run_blocking(from, Operation::ManageUsers, move |broker| {
            let others = UserTable::from_json(&json)?;
            let names: Vec<&str> = others.users().map(|user| &**user.name()).collect();
            let entry = AuditEntry::new("import users", &format!("({})", names.len())).with_change(names.join(","));
            let imported = catalog::change_users(broker, &by, &entry, None, |users| users.import(&others))?;
            Ok(once_name_servers_know(broker, imported))
        })
    }

    /// Adds entries to an access list. Each replaces the entry with its policy type and resource.
    pub fn put_acl(&self, from: &Connection, acl: AclInfo) -> PendingResult<'_, ()> {
        let entries = acl.policies.iter().flat_map(|policy| &policy.entries);
        let entries = entries.map(|entry| {
            format!("{} {} {} {}", entry.decision, entry.actions.join(","), entry.resource, entry.source_ips.join(","))
        });
        let entry = AuditEntry::new("put acl", &acl.subject).with_change(entries.collect::<Vec<_>>().join("; "));
        self.change_users(from, entry, user_of(&acl.subject), move |users| users.put_acl(&acl))
    }

    pub fn delete_acl(&self, from: &Connection, header: DeleteAcl) -> PendingResult<'_, ()> {
        let DeleteAcl { subject, policy_type, resource } = header;
        let entry = AuditEntry::new("delete acl", &subject).with_change(resource.as_deref().unwrap_or("all entries"));
        self.change_users(from, entry, user_of(&subject), move |users| {
            users.delete_acl(&subject, policy_type.as_deref(), resource.as_deref())
        })
    }

    pub fn user(&self, from: &Connection, name: &str) -> PendingResult<'_, Option<UserInfo>> {
        self.run(from, Operation::ReadUsers, |broker| ready(broker.metadata.users.load().get(name).map(User::info)))
    }

    /// Returns the users whose name contains `filter`.
    pub fn users(&self, from: &Connection, filter: Option<&str>) -> PendingResult<'_, Vec<UserInfo>> {
        self.run(from, Operation::ReadUsers, |broker| {
            ready(broker.metadata.users.load().list_users(filter).into_iter().map(User::info).collect())
        })
    }

    /// Like [`Service::users`], with access lists and quotas. A Normal user gets itself if `filter` is its name.
    pub fn user_details(&self, from: &Connection, filter: Option<&str>) -> PendingResult<'_, Vec<UserDetails>> {
        let operation = self.operation_to_read(from, filter.unwrap_or_default());
        self.run(from, operation, |broker| {
            let table = broker.metadata.users.load();
            let mut users = table.list_users(filter);
            users.retain(|user| operation == Operation::ReadUsers || Some(&**user.name()) == filter);
            ready(users.into_iter().map(|user| user.details(broker.clock.now())).collect())
        })
    }

    pub fn acl(&self, from: &Connection, subject: &str) -> PendingResult<'_, Option<AclInfo>> {
        self.run(from, Operation::ReadUsers, |broker| ready(broker.metadata.users.load().get_acl(subject)?))
    }

    pub fn acls(&self, from: &Connection, filters: &ListAcls) -> PendingResult<'_, Vec<AclInfo>> {
        self.run(from, Operation::ReadUsers, |broker| {
            let ListAcls { subject_filter, resource_filter } = filters;
            ready(broker.metadata.users.load().list_acls(subject_filter.as_deref(), resource_filter.as_deref()))
        })
    }

    /// Returns the entry that decides an access. A Normal user may ask about itself.
    pub fn explain_access(&self, from: &Connection, access: &ExplainAccess) -> PendingResult<'_, AccessExplanation> {
        self.run(from, self.operation_to_read(from, &access.username), |broker| {
            ready(broker.metadata.users.load().explain(access, from.peer().ip())?)
        })
    }

    /// Returns the table with its signing keys, for a plain slave.
    pub(crate) fn user_table(&self, from: &Connection) -> PendingResult<'_, Arc<UserTable>> {
        self.run(from, Operation::CopyUsers, |broker| {
            // Without authentication a slave cannot prove that it is one, so it has to be on this machine.
            let is_local = broker.settings.config.security.authentication == AuthenticationMode::Disabled
                && from.peer().ip().to_canonical().is_loopback();
            let reason = if broker.replication.role.replica().is_some() {
                "the replicas of a group get their users from its log"
            } else if is_local || matches!(from.principal(), Principal::Node) {
                return ready(broker.metadata.users.snapshot());
            } else {
                "signing keys go only to nodes: connect with TLS and a node certificate"
            };
            Err(BrokerError::new(ErrorKind::PermissionDenied, reason))
        })
    }

    /// Returns the broker if it is a plain slave, which passes a change of users on to its master. Fails if the caller may
    /// not make such a change.
    pub(crate) fn slave_for_user_change(&self, from: &Connection) -> Result<Option<Arc<Broker>>, BrokerError> {
        let replication = &self.broker.replication;
        if replication.role.replica().is_some() || !replication.is_slave() {
            return Ok(None);
        }
        self.broker.authorize(from, Operation::ManageUsers.requirement(), [Target::Cluster])?;
        Ok(Some(self.broker.clone()))
    }

    fn change_users(
        &self,
        from: &Connection,
        entry: AuditEntry,
        subject: String,
        edit: impl Fn(&mut UserTable) -> Result<(), UserError> + Send + 'static,
    ) -> PendingResult<'_, ()> {
        let by = from.audit_name();
        self.run_blocking(from, Operation::ManageUsers, move |broker| {
            catalog::change_users(broker, &by, &entry, Some(&subject), edit)?;
            Ok(once_name_servers_know(broker, ()))
        })
    }

    /// Returns the operation by which this caller reads the user `name`.
    fn operation_to_read(&self, from: &Connection, name: &str) -> Operation {
        let is_own = matches!(from.principal(), Principal::User(own) if **own == *name);
        let is_super = self.broker.metadata.users.load().get(name).is_some_and(User::is_super);
        if is_own && !is_super { Operation::ReadOwnUser } else { Operation::ReadUsers }
    }
}

/// Returns the name in `User:NAME`. The user table rejects any other form.
fn user_of(subject: &str) -> String {
    subject.split_once(':').unwrap_or_default().1.to_owned()
}

/// Holds a result back, because a new user may ask a name server for a route at once.
fn once_name_servers_know<T: Send + 'static>(broker: &Arc<Broker>, value: T) -> Completion<T> {
    let broker = broker.clone();
    Completion::from_future(async move {
        broker.wait_for_registered_users().await;
        ready(value)
    })
}

/// Says what a request sets, without the password.
fn describe_user(user: &UserInfo) -> String {
    let password = user.password.as_ref().map(|_| "new password");
    let parts = [password, user.user_type.as_deref(), user.user_status.as_deref()];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Says what a request changes, without the password.
fn describe_change(change: &UserChange) -> String {
    let quota = |limit: Option<u64>, unit: &str| {
        limit.map(|limit| if limit == 0 { format!("no limit of {unit}") } else { format!("at most {limit} {unit}") })
    };
    let parts = [
        change.password.as_ref().map(|_| format!("new password, grace {} ms", change.grace_period_ms)),
        quota(change.quotas.messages_per_second, "messages per second"),
        quota(change.quotas.bytes_per_second, "bytes per second"),
        quota(change.quotas.connections, "connections"),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
