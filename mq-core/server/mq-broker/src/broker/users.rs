//! Changes the user table with a line in the audit, and creates the user of `initAuthenticationUser`.

use mq_auth::{AuthenticationMode, UserError, UserTable, UserType};
use mq_protocol::body::UserInfo;
use tokio::time::timeout;
use tracing::warn;

use super::Broker;
use crate::config::{ConfigError, SecurityError};
use crate::error::{BrokerError, ErrorKind};
use crate::tables::audit::AuditEntry;

impl Broker {
    /// Applies a valid change after its audit line is on disk. It waits for the disk.
    pub(crate) fn change_users<T>(
        &self,
        by: &str,
        entry: &AuditEntry,
        edit: impl FnOnce(&mut UserTable) -> Result<T, UserError>,
    ) -> Result<T, BrokerError> {
        self.metadata.users.change(|users| {
            let outcome = edit(users)?;
            self.admit_users(by, entry, users)?;
            Ok(outcome)
        })
    }

    /// Checks that this broker can keep the keys of `users` secret, and audits the change that leads to them.
    pub(crate) fn admit_users(&self, by: &str, entry: &AuditEntry, users: &UserTable) -> Result<(), BrokerError> {
        let config = &self.settings.config;
        if config.users_would_stop_replication(self.authentication_mode(), config.security.tls_mode()) {
            return Err(BrokerError::new(ErrorKind::PermissionDenied, SecurityError::UsersBeforeTls.to_string()));
        }
        if !users.is_empty() && config.tier.is_unencrypted() {
            return Err(BrokerError::new(ErrorKind::PermissionDenied, ConfigError::UsersWithoutTierKey.to_string()));
        }
        self.protect_log(users);
        self.audit(by, entry).map_err(|error| BrokerError::not_audited(&error))
    }

    /// Restricts the port for slaves to nodes if there is a user, because control records have the signing keys. Call
    /// it before `users` are written to the log.
    pub(super) fn protect_log(&self, users: &UserTable) {
        if !users.is_empty()
            && self.authentication_mode() != AuthenticationMode::Disabled
            && let Some(port) = self.replication.role.port()
        {
            port.restrict_to_nodes();
        }
    }

    /// Creates a missing initial user on this broker. Only a master may call it.
    pub(super) fn create_initial_user(&self) -> Result<(), BrokerError> {
        let Some((user, entry)) = self.missing_initial_user() else { return Ok(()) };
        self.change_users("initAuthenticationUser", &entry, |users| users.create_user(&user))
    }

    /// Returns the user of `initAuthenticationUser` unless there is a Super user, so that a replaced one stays deleted.
    pub(crate) fn missing_initial_user(&self) -> Option<(UserInfo, AuditEntry)> {
        let user = self.settings.config.security_settings.initial_user.as_ref()?;
        if self.metadata.users.load().users().any(|known| known.is_super() || **known.name() == *user.username) {
            return None;
        }
        let user = UserInfo { user_type: Some(UserType::Super.to_string()), user_status: None, ..user.clone() };
        let entry = AuditEntry::new("create user", &user.username).with_change(UserType::Super.as_str());
        Some((user, entry))
    }

    /// Completes once the name servers that know this broker were offered its present users, or after a timeout.
    pub(crate) async fn wait_for_registered_users(&self) {
        let revision = *self.metadata.users.changes().borrow();
        let offered = self.peers.name_servers.registrations.all_were_offered_users(revision);
        if timeout(self.settings.config.route_timeout, offered).await.is_err() {
            warn!("a name server has not confirmed a change of users in time; the client gets its response now");
        }
    }
}
