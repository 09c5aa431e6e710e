//! A user in the file, and the requests that make the brokers' users match it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_auth::{Effect, PolicyType, Secret, UserStatus, UserTable, UserType};
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, Quotas, UserChange, UserDetails, UserInfo};
use mq_protocol::ids::UnixMillis;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::definition::Tables;
use super::settings::{Settings, flatten};
use crate::commands::users::{UserEdit, UserTarget, entries, read_secret, update_saved_credentials};

pub(super) const KIND: &str = "user";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an object with a user's settings")]
pub(super) struct DeclaredUser {
    /// A relative path begins at the file's directory. `None`: the user exists, and keeps its secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_file: Option<PathBuf>,
    #[serde(default, rename = "super", skip_serializing_if = "is_default")]
    is_super: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    disabled: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    quotas: Quotas,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    acl: Vec<DeclaredEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an object with actions and resources")]
struct DeclaredEntry {
    actions: Vec<String>,
    resources: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decision: Option<Effect>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    source_ips: Vec<String>,
    #[serde(default, rename = "default", skip_serializing_if = "is_default")]
    in_default_policy: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A user of the file in the form in which brokers list it.
pub(super) struct WantedUser {
    pub(super) details: UserDetails,
    /// Its secret, and a table from which a broker that lacks the user imports it.
    secret: Option<(Secret, UserTable)>,
}

impl DeclaredUser {
    pub(super) fn from_details(user: &UserDetails) -> Self {
        let mut acl: Vec<DeclaredEntry> = Vec::new();
        for (policy, info) in entries(user) {
            let entry = DeclaredEntry {
                actions: info.actions.clone(),
                resources: vec![info.resource.clone()],
                decision: (info.decision == Effect::Deny.as_str()).then_some(Effect::Deny),
                source_ips: info.source_ips.clone(),
                in_default_policy: policy == PolicyType::Default.as_str(),
            };
            match acl.iter_mut().find(|other| other.has_rule_of(&entry)) {
                Some(same) => same.resources.extend(entry.resources),
                None => acl.push(entry),
            }
        }
        Self { secret_file: None, is_super: is_super(user), disabled: is_disabled(user), quotas: user.quotas, acl }
    }

    pub(super) fn load(&self, name: &str, directory: &Path) -> Result<WantedUser> {
        let description = format!("the secretFile of user {name}");
        let secret =
            self.secret_file.as_ref().map(|file| read_secret(&directory.join(file), &description)).transpose()?;
        let key = secret.clone().unwrap_or_else(Secret::generate);
        let (table, details) = self.normalize(name, key).with_context(|| format!("user {name} is invalid"))?;
        Ok(WantedUser { details, secret: secret.map(|secret| (secret, table)) })
    }

    /// Building a table checks the user as a broker would, and normalizes its entries.
    fn normalize(&self, name: &str, secret: Secret) -> Result<(UserTable, UserDetails)> {
        let user_type = if self.is_super { UserType::Super } else { UserType::Normal };
        let status = if self.disabled { UserStatus::Disabled } else { UserStatus::Enabled };
        let mut table = UserTable::default();
        table.create_user(&UserInfo {
            username: name.to_owned(),
            password: Some(secret.into()),
            user_type: Some(user_type.to_string()),
            user_status: Some(status.to_string()),
        })?;
        let change = UserChange { username: name.to_owned(), quotas: self.quotas, ..UserChange::default() };
        table.change_user(&change, UnixMillis(0))?;
        let policies: Vec<PolicyInfo> = self.acl.iter().map(DeclaredEntry::to_policy).collect();
        let count: usize = policies.iter().map(|policy| policy.entries.len()).sum();
        if count > 0 {
            table.put_acl(&AclInfo { subject: format!("User:{name}"), policies })?;
        }
        // The user has no previous key, so the time does not matter.
        let details = table.get(name).map(|user| user.details(UnixMillis(0))).unwrap_or_default();
        let stored = entries(&details).count();
        ensure!(stored == count, "its acl names a resource twice: put all actions on a resource into one entry");
        Ok((table, details))
    }
}

impl DeclaredEntry {
    fn has_rule_of(&self, other: &Self) -> bool {
        self.actions == other.actions
            && self.decision == other.decision
            && self.source_ips == other.source_ips
            && self.in_default_policy == other.in_default_policy
    }

    fn to_policy(&self) -> PolicyInfo {
        let entry = |resource: &String| PolicyEntryInfo {
            resource: resource.clone(),
            actions: self.actions.clone(),
            source_ips: self.source_ips.clone(),
            decision: self.decision.unwrap_or(Effect::Allow).to_string(),
        };
        let policy_type = if self.in_default_policy { PolicyType::Default } else { PolicyType::Custom };
        PolicyInfo { policy_type: Some(policy_type.to_string()), entries: self.resources.iter().map(entry).collect() }
    }
}

fn is_super(user: &UserDetails) -> bool {
    user.user_type == UserType::Super.as_str()
}

fn is_disabled(user: &UserDetails) -> bool {
    user.user_status == UserStatus::Disabled.as_str()
}

fn is_administrator(user: &UserDetails) -> bool {
    is_super(user) && !is_disabled(user)
}

/// Each entry of the access list is one setting, so their order makes no difference.
pub(super) fn settings(user: &UserDetails) -> Settings {
    let mut settings = flatten([json!({
        "super": is_super(user).then_some(true),
        "disabled": is_disabled(user).then_some(true),
        "quotas": user.quotas,
    })]);
    for (policy, entry) in entries(user) {
        let list = if policy == PolicyType::Default.as_str() { "default acl" } else { "acl" };
        let mut rule = format!("{} {}", entry.decision, entry.actions.join(","));
        if !entry.source_ips.is_empty() {
            rule = format!("{rule} from {}", entry.source_ips.join(","));
        }
        settings.insert(format!("{list} {}", entry.resource), Value::String(rule));
    }
    settings
}

/// The requests for all users of a file, in the order of the fields.
#[derive(Default)]
pub(super) struct UserRequests {
    created: UserTable,
    edits: Vec<UserEdit>,
    /// Brokers do not reveal secrets, so each one is set. That comes last, because one of them may sign these requests.
    secrets: Vec<(String, Secret)>,
}

impl UserRequests {
    pub(super) fn new(wanted: &BTreeMap<String, WantedUser>, tables: &Tables<UserDetails>) -> Result<Self> {
        for table in tables.values() {
            let unlisted = table.values().filter(|user| !wanted.contains_key(&user.username));
            let mut after = unlisted.chain(wanted.values().map(|user| &user.details));
            let has_administrator = table.values().any(is_administrator);
            ensure!(!has_administrator || after.any(is_administrator), "the file leaves no enabled Super user");
        }
        let mut users: Vec<&WantedUser> = wanted.values().collect();
        // Brokers reject a change that leaves no enabled Super user, so promotions go first.
        users.sort_by_key(|user| !is_administrator(&user.details));
        let mut requests = Self::default();
        for WantedUser { details, secret } in users {
            let name = &details.username;
            let copies: Vec<&UserDetails> = tables.values().filter_map(|table| table.get(name)).collect();
            if copies.len() < tables.len() {
                let (_, table) = secret
                    .as_ref()
                    .with_context(|| format!("user {name} needs a secretFile, because a broker lacks it"))?;
                requests.created.import(table)?;
            }
            if copies.iter().any(|copy| settings(copy) != settings(details)) {
                requests.edits.extend(edits(details, &copies));
            }
            requests.secrets.extend(secret.as_ref().map(|(secret, _)| (name.clone(), secret.clone())));
        }
        Ok(requests)
    }

    pub(super) fn sets_secrets(&self) -> bool {
        !self.secrets.is_empty()
    }

    /// `keep` is how long a replaced secret stays valid.
    pub(super) async fn send(&self, target: &UserTarget, keep: Duration) -> Result<()> {
        if !self.created.is_empty() {
            target.import(&self.created).await?;
        }
        for edit in &self.edits {
            target.apply(edit).await?;
        }
        for (name, secret) in &self.secrets {
            let change = UserChange {
                username: name.clone(),
                password: Some(secret.clone().into()),
                grace_period_ms: u64::try_from(keep.as_millis()).unwrap_or(u64::MAX),
                quotas: Quotas::default(),
            };
            target.edit(&UserEdit::Change(change), &format!("user {name} has the file's secret key")).await?;
            update_saved_credentials(target, Some((name.as_str(), secret)), |saved| saved == Some(name.as_str()));
        }
        Ok(())
    }
}

/// Returns the changes that make each broker's copy of a user equal to `wanted`, except for the secret. Entries are
/// added before others are removed, so that a right which both lists give is never missing.
fn edits(wanted: &UserDetails, copies: &[&UserDetails]) -> Vec<UserEdit> {
    let username = &wanted.username;
    let subject = format!("User:{username}");
    let mut edits = Vec::new();
    if !wanted.policies.is_empty() && copies.iter().any(|copy| copy.policies != wanted.policies) {
        edits.push(UserEdit::PutAcl(AclInfo { subject: subject.clone(), policies: wanted.policies.clone() }));
    }
    if copies.iter().any(|copy| copy.user_type != wanted.user_type || copy.user_status != wanted.user_status) {
        edits.push(UserEdit::Update(UserInfo {
            username: username.clone(),
            password: None,
            user_type: Some(wanted.user_type.clone()),
            user_status: Some(wanted.user_status.clone()),
        }));
    }
    let present: BTreeSet<_> = copies.iter().copied().flat_map(entry_keys).collect();
    for (policy, resource) in present.difference(&entry_keys(wanted)) {
        edits.push(UserEdit::DeleteAcl {
            subject: subject.clone(),
            policy_type: Some(policy.as_str()),
            resource: Some(resource.clone()),
        });
    }
    if copies.iter().any(|copy| copy.quotas != wanted.quotas) {
        // An absent limit would stay, and 0 removes it.
        let quotas = Quotas {
            messages_per_second: wanted.quotas.messages_per_second.or(Some(0)),
            bytes_per_second: wanted.quotas.bytes_per_second.or(Some(0)),
            connections: wanted.quotas.connections.or(Some(0)),
        };
        edits.push(UserEdit::Change(UserChange { username: username.clone(), quotas, ..UserChange::default() }));
    }
    edits
}

/// Returns what identifies each entry of a user: its policy and its resource.
fn entry_keys(user: &UserDetails) -> BTreeSet<(PolicyType, String)> {
    entries(user)
        .map(|(policy, entry)| (policy.parse().unwrap_or(PolicyType::Custom), entry.resource.clone()))
        .collect()
}
