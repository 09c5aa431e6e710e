//! One user: its signing keys, access list and quotas.

use std::net::IpAddr;
use std::sync::Arc;

use mq_protocol::body::{PolicyInfo, Quotas, UserDetails, UserInfo};
use mq_protocol::ids::UnixMillis;
use serde::{Deserialize, Serialize};

use super::error::{UserError, check_limit};
use super::keywords::{Action, PolicyType, UserStatus, UserType};
use super::policy::{Decision, PolicyEntry};
use super::resource::Resource;
use crate::signature::SigningKey;

/// Names appear in logs and in the audit file.
pub(super) const MAX_NAME_BYTES: usize = 128;
/// Every request searches its user's entries linearly.
const MAX_ENTRIES: usize = 1_000;
/// The end of a key that gets no grace period. The present time would keep it valid on a server whose clock is behind.
const ALREADY_EXPIRED: UnixMillis = UnixMillis(0);

/// A user. Its serialized form has the signing keys, and `Debug` hides them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct User {
    /// The table sets it from the user's key in the map.
    #[serde(skip)]
    pub(super) name: Arc<str>,
    pub(super) user_type: UserType,
    pub(super) user_status: UserStatus,
    pub(super) key: SigningKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) previous_key: Option<PreviousKey>,
    pub(super) entries: Vec<PolicyEntry>,
    #[serde(default)]
    pub(super) quotas: Quotas,
}

/// The key that a rotation has replaced. It stays after its end, so that its use can be told from a guess.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct PreviousKey {
    pub(super) key: SigningKey,
    pub(super) expires_at: UnixMillis,
}

impl User {
    pub(super) fn new(user_type: UserType, key: SigningKey) -> Self {
        Self {
            name: Arc::default(),
            user_type,
            user_status: UserStatus::Enabled,
            key,
            previous_key: None,
            entries: Vec::new(),
            quotas: Quotas::default(),
        }
    }

    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    #[must_use]
    pub fn is_super(&self) -> bool {
        self.user_type == UserType::Super
    }

    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.user_status == UserStatus::Enabled
    }

    #[must_use]
    pub fn quotas(&self) -> Quotas {
        self.quotas
    }

    /// Decides whether this user, at `address`, may do one of `actions` on `resource`. It allocates nothing.
    pub fn authorize(&self, address: IpAddr, resource: Resource<'_>, actions: &[Action]) -> Decision<'_> {
        if !self.is_enabled() {
            Decision::DisabledUser
        } else if self.is_super() {
            Decision::SuperUser
        } else {
            Decision::of(&self.entries, address, resource, actions)
        }
    }

    /// Checks each action separately, and returns true if one is allowed. This is weaker than [`User::authorize`],
    /// where a more specific Deny of Pub overrides an Allow of Sub. Use it only for routes, lists and reads of offsets.
    #[must_use]
    pub fn allows_any(&self, address: IpAddr, resource: Resource<'_>, actions: &[Action]) -> bool {
        actions.iter().any(|action| self.authorize(address, resource, &[*action]).is_allowed())
    }

    /// Apache's description of a user, without a password.
    #[must_use]
    pub fn info(&self) -> UserInfo {
        UserInfo {
            username: self.name.to_string(),
            password: None,
            user_type: Some(self.user_type.to_string()),
            user_status: Some(self.user_status.to_string()),
        }
    }

    /// Everything but the keys.
    #[must_use]
    pub fn details(&self, now: UnixMillis) -> UserDetails {
        UserDetails {
            username: self.name.to_string(),
            user_type: self.user_type.to_string(),
            user_status: self.user_status.to_string(),
            previous_key_expires_at: self.valid_previous_key(now).map(|previous| previous.expires_at),
            quotas: self.quotas,
            policies: self.policies(""),
        }
    }

    /// Without `grace_end`, all earlier keys end at once. A repeated call keeps the key that the first one replaced.
    pub(super) fn replace_key(&mut self, key: SigningKey, grace_end: Option<UnixMillis>) {
        let replaced = std::mem::replace(&mut self.key, key);
        if replaced != self.key {
            self.previous_key = Some(PreviousKey { key: replaced, expires_at: grace_end.unwrap_or(ALREADY_EXPIRED) });
        } else if grace_end.is_none()
            && let Some(previous) = &mut self.previous_key
        {
            previous.expires_at = ALREADY_EXPIRED;
        }
    }

    fn valid_previous_key(&self, now: UnixMillis) -> Option<&PreviousKey> {
        self.previous_key.as_ref().filter(|previous| now < previous.expires_at)
    }

    /// Groups the entries whose resource contains `resource_filter` by policy type.
    pub(super) fn policies(&self, resource_filter: &str) -> Vec<PolicyInfo> {
        let policy = |policy_type: PolicyType| {
            let entries = self.entries.iter().filter(|entry| entry.policy_type == policy_type).map(PolicyEntry::info);
            let entries = entries.filter(|entry| entry.resource.contains(resource_filter)).collect();
            PolicyInfo { policy_type: Some(policy_type.to_string()), entries }
        };
        [PolicyType::Custom, PolicyType::Default]
            .into_iter()
            .map(policy)
            .filter(|policy| !policy.entries.is_empty())
            .collect()
    }

    /// Adds an entry. As at Apache, it replaces the entry with the same policy type and resource.
    pub(super) fn put_entry(&mut self, entry: PolicyEntry) -> Result<(), UserError> {
        match self.entries.iter_mut().find(|old| old.policy_type == entry.policy_type && old.resource == entry.resource)
        {
            Some(old) => *old = entry,
            None => self.entries.push(entry),
        }
        check_limit(self.entries.len(), MAX_ENTRIES, "entries in an access list")
    }

    pub(super) fn validate(&self) -> Result<(), UserError> {
        if self.name.trim().is_empty() || self.name.contains(char::is_control) {
            return Err(UserError::invalid("user name", &self.name, "it must not be blank or have control characters"));
        }
        check_limit(self.name.len(), MAX_NAME_BYTES, "bytes in a user name")?;
        if [self.quotas.messages_per_second, self.quotas.bytes_per_second, self.quotas.connections].contains(&Some(0)) {
            return Err(UserError::Invalid(format!("a quota of user {:?} is 0: omit it for no limit", self.name)));
        }
        check_limit(self.entries.len(), MAX_ENTRIES, "entries in an access list")?;
        self.entries.iter().try_for_each(PolicyEntry::validate)
    }
}
