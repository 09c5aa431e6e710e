//! Converts `plain_acl.yml` of ACL 1.0 to users.

use mq_protocol::body::PolicyEntryInfo;
use serde::Deserialize;

use super::error::UserError;
use super::keywords::{PolicyType, UserType};
use super::policy::PolicyEntry;
use super::resource::Resource;
use super::table::{UserTable, Users};
use super::user::User;
use crate::signature::SigningKey;

#[derive(Debug)]
pub struct PlainAclImport {
    pub users: UserTable,
    /// What behaves differently than under ACL 1.0.
    pub warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PlainAclFile {
    global_white_remote_addresses: Option<Vec<String>>,
    accounts: Option<Vec<Account>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Account {
    access_key: String,
    secret_key: String,
    white_remote_address: Option<String>,
    admin: Option<bool>,
    default_topic_perm: Option<String>,
    default_group_perm: Option<String>,
    topic_perms: Option<Vec<String>>,
    group_perms: Option<Vec<String>>,
}

/// Reads the text of a `plain_acl.yml`. A permission that it does not understand is an error, and no error quotes a secret.
pub fn import_plain_acl(yaml: &str) -> Result<PlainAclImport, UserError> {
    let file: PlainAclFile = serde_saphyr::from_str(yaml).map_err(|error| {
        let (line, column) = error.location().map_or((1, 1), |location| (location.line(), location.column()));
        UserError::Unreadable { what: "a plain_acl.yml", line, column }
    })?;
    let mut warnings = Vec::new();
    for address in file.global_white_remote_addresses.iter().flatten() {
        warnings.push(format!("the global white address {address} is not imported: its clients need credentials"));
    }
    let mut users = Users::new();
    for account in file.accounts.iter().flatten() {
        let name = &account.access_key;
        if users.contains_key(name) {
            warnings.push(format!("account {name:?} occurs twice: only the first is imported"));
            continue;
        }
        let user = account.to_user().map_err(|error| UserError::Invalid(format!("account {name:?}: {error}")))?;
        users.insert(name.clone(), user);
        warnings.extend(account.warnings());
    }
    Ok(PlainAclImport { users: UserTable::new(users)?, warnings })
}

impl Account {
    fn to_user(&self) -> Result<User, UserError> {
        if self.secret_key.trim().is_empty() {
            return Err(UserError::Invalid("secretKey is empty".into()));
        }
        let user_type = if self.admin == Some(true) { UserType::Super } else { UserType::Normal };
        let mut user = User::new(user_type, SigningKey::new(&self.secret_key));
        for (kind, lines, default) in self.permissions() {
            for line in lines {
                // ACL 1.0 has no patterns, so a name with * would gain rights.
                let parts = line.split_once('=').filter(|(name, _)| !name.contains('*'));
                let (name, permission) =
                    parts.ok_or_else(|| UserError::invalid("permission", line, "write NAME=PUB, without *"))?;
                let resource = Resource::parse(&format!("{kind}:{}", name.trim()))?.to_string();
                user.put_entry(entry(PolicyType::Custom, resource, permission)?)?;
            }
            if let Some(permission) = default {
                user.put_entry(entry(PolicyType::Default, format!("{kind}:*"), permission)?)?;
            }
        }
        Ok(user)
    }

    /// The resource type, its lines and its default, for topics and for groups.
    fn permissions(&self) -> [(&'static str, &[String], Option<&str>); 2] {
        [
            ("Topic", self.topic_perms.as_deref().unwrap_or_default(), self.default_topic_perm.as_deref()),
            ("Group", self.group_perms.as_deref().unwrap_or_default(), self.default_group_perm.as_deref()),
        ]
    }

    fn warnings(&self) -> Vec<String> {
        let name = &self.access_key;
        let mut warnings = Vec::new();
        if let Some(address) = self.white_remote_address.as_ref().filter(|address| !address.trim().is_empty()) {
            warnings.push(format!(
                "account {name:?}: the white address {address} is not imported: its clients need the secret"
            ));
        }
        if name.contains(['/', ',', '=', ' ']) {
            warnings.push(format!("account {name:?} cannot use gRPC, because its name has a space or one of / , ="));
        }
        for (kind, lines, default) in self.permissions() {
            for (resource, permission) in lines.iter().filter_map(|line| line.split_once('=')) {
                let is_gained = |action: &str| {
                    default.is_some_and(|default| default.contains(action)) && !permission.contains(action)
                };
                if permission.trim() != "DENY" && (is_gained("PUB") || is_gained("SUB")) {
                    warnings.push(format!(
                        "account {name:?}: the default permission now also applies to {kind}:{}",
                        resource.trim()
                    ));
                }
            }
        }
        warnings
    }
}

fn entry(policy_type: PolicyType, resource: String, permission: &str) -> Result<PolicyEntry, UserError> {
    let (decision, actions) = match permission.trim() {
        "PUB" => ("Allow", "Pub"),
        "SUB" => ("Allow", "Sub"),
        "PUB|SUB" | "SUB|PUB" => ("Allow", "Pub,Sub"),
        "DENY" | "" => ("Deny", "All"),
        other => return Err(UserError::invalid("permission", other, "use PUB, SUB, PUB|SUB or DENY")),
    };
    let actions = actions.split(',').map(str::to_owned).collect();
    PolicyEntry::parse(
        policy_type,
        &PolicyEntryInfo { resource, actions, source_ips: Vec::new(), decision: decision.into() },
    )
}
