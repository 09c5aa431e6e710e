//! What the requests 3001 to 3010 and 7012 to 7015 do to a user table. The caller checks who may send them.

use std::net::IpAddr;

use mq_protocol::body::{
    AccessExplanation, AclInfo, ImportedUsers, Password, PolicyEntryInfo, PolicyInfo, UserChange, UserInfo,
};
use mq_protocol::header::ExplainAccess;
use mq_protocol::ids::UnixMillis;

use super::error::UserError;
use super::keywords::{Action, PolicyType, UserType};
use super::policy::{Decision, PolicyEntry};
use super::resource::{Resource, ResourcePattern};
use super::table::UserTable;
use super::user::User;
use crate::credentials::Secret;
use crate::signature::SigningKey;

impl UserTable {
    /// AUTH_CREATE_USER (3001). The user is Normal and enabled, unless `info` says otherwise. A repeated request succeeds
    /// and changes nothing, because mqadmin sends it to every replica.
    pub fn create_user(&mut self, info: &UserInfo) -> Result<(), UserError> {
        let name = &info.username;
        // These characters separate the parts of gRPC's authorization header and of HTTP Basic.
        if name.contains(|letter: char| letter.is_whitespace() || "/,=:".contains(letter)) {
            return Err(UserError::invalid("user name", name, "it must not have spaces or any of / , = :"));
        }
        let key =
            key_of(info.password.as_ref()).ok_or_else(|| UserError::Invalid("a new user needs a password".into()))?;
        let mut user = User::new(UserType::Normal, key);
        set_type_and_status(&mut user, info)?;
        if let Some(known) = self.get(name) {
            let is_same =
                known.key == user.key && known.user_type == user.user_type && known.user_status == user.user_status;
            return if is_same { Ok(()) } else { Err(UserError::UserExists(name.clone())) };
        }
        self.edit(|users| {
            users.insert(name.clone(), user);
            Ok(())
        })
    }

    /// AUTH_UPDATE_USER (3002). Absent and blank fields stay. A new password ends the validity of all earlier ones.
    pub fn update_user(&mut self, info: &UserInfo) -> Result<(), UserError> {
        self.edit_user(&info.username, |user| {
            if let Some(key) = key_of(info.password.as_ref()) {
                user.replace_key(key, None);
            }
            set_type_and_status(user, info)
        })
    }

    /// AUTH_DELETE_USER (3003). An unknown user is no error.
    pub fn delete_user(&mut self, name: &str) -> Result<(), UserError> {
        self.edit(|users| {
            users.remove(name);
            Ok(())
        })
    }

    /// AUTH_LIST_USER (3005) and LIST_USER_DETAILS (7014): the users whose name contains `filter`.
    #[must_use]
    pub fn list_users(&self, filter: Option<&str>) -> Vec<&User> {
        let filter = non_blank(filter).unwrap_or_default();
        self.users().filter(|user| user.name.contains(filter)).collect()
    }

    /// AUTH_CREATE_ACL (3006) and AUTH_UPDATE_ACL (3007). An entry replaces the one with its policy type and resource.
    pub fn put_acl(&mut self, acl: &AclInfo) -> Result<(), UserError> {
        if acl.policies.iter().all(|policy| policy.entries.is_empty()) {
            return Err(UserError::Invalid("the access list has no entries".into()));
        }
        self.edit_user(user_of(&acl.subject)?, |user| {
            for policy in &acl.policies {
                let policy_type = policy_type_of(policy.policy_type.as_deref())?;
                for entry in &policy.entries {
                    user.put_entry(PolicyEntry::parse(policy_type, entry)?)?;
                }
            }
            Ok(())
        })
    }

    /// AUTH_DELETE_ACL (3008). Without a resource it deletes the whole list. A missing entry or list is no error,
    /// because mqadmin sends the request to every replica.
    pub fn delete_acl(
        &mut self,
        subject: &str,
        policy_type: Option<&str>,
        resource: Option<&str>,
    ) -> Result<(), UserError> {
        let policy_type = policy_type_of(policy_type)?;
        let resource = non_blank(resource).map(ResourcePattern::parse).transpose()?;
        self.edit_user(user_of(subject)?, |user| {
            match &resource {
                Some(resource) => {
                    user.entries.retain(|entry| entry.policy_type != policy_type || entry.resource != *resource)
                }
                None => user.entries.clear(),
            }
            Ok(())
        })
    }

    /// AUTH_GET_ACL (3009). `None`: the user has no entries.
    pub fn get_acl(&self, subject: &str) -> Result<Option<AclInfo>, UserError> {
        Ok(acl_of(self.existing(user_of(subject)?)?, ""))
    }

    /// AUTH_LIST_ACL (3010). Each filter is a part of the text.
    #[must_use]
    pub fn list_acls(&self, subject_filter: Option<&str>, resource_filter: Option<&str>) -> Vec<AclInfo> {
        let acls = self.users().filter_map(|user| acl_of(user, non_blank(resource_filter).unwrap_or_default()));
        acls.filter(|acl| acl.subject.contains(non_blank(subject_filter).unwrap_or_default())).collect()
    }

    /// CHANGE_USER (7012).
    pub fn change_user(&mut self, change: &UserChange, now: UnixMillis) -> Result<(), UserError> {
        self.edit_user(&change.username, |user| {
            if let Some(key) = key_of(change.password.as_ref()) {
                let grace_end = UnixMillis(now.0.saturating_add_unsigned(change.grace_period_ms));
                user.replace_key(key, (change.grace_period_ms > 0).then_some(grace_end));
            }
            let merge = |old: &mut Option<u64>, new: Option<u64>| *old = new.or(*old).filter(|limit| *limit > 0);
            merge(&mut user.quotas.messages_per_second, change.quotas.messages_per_second);
            merge(&mut user.quotas.bytes_per_second, change.quotas.bytes_per_second);
            merge(&mut user.quotas.connections, change.quotas.connections);
            Ok(())
        })
    }

    /// IMPORT_USERS (7013). Existing users stay as they are.
    pub fn import(&mut self, other: &Self) -> Result<ImportedUsers, UserError> {
        self.edit(|users| {
            let mut imported = ImportedUsers::default();
            for user in other.users() {
                let names = if users.contains_key(&*user.name) { &mut imported.skipped } else { &mut imported.added };
                names.push(user.name.to_string());
                users.entry(user.name.to_string()).or_insert_with(|| user.clone());
            }
            Ok(imported)
        })
    }

    /// EXPLAIN_ACCESS (7015). `caller` is the address to use if the request names none.
    pub fn explain(&self, request: &ExplainAccess, caller: IpAddr) -> Result<AccessExplanation, UserError> {
        let actions = request.actions.split(',').map(str::parse).collect::<Result<Vec<Action>, _>>()?;
        let address = match non_blank(request.source_ip.as_deref()) {
            Some(text) => {
                text.parse().map_err(|_| UserError::invalid("source address", text, "write an IP address"))?
            }
            None => caller,
        };
        let decision =
            self.existing(&request.username)?.authorize(address, Resource::parse(&request.resource)?, &actions);
        let entry = if let Decision::Entry(entry) = decision { Some(entry) } else { None };
        Ok(AccessExplanation {
            allowed: decision.is_allowed(),
            reason: decision.to_string(),
            policy_type: entry.map(|entry| entry.policy_type.to_string()),
            entry: entry.map(PolicyEntry::info),
        })
    }

    /// A short form of `create_user`.
    pub fn add_user(&mut self, name: &str, secret: impl Into<Secret>, user_type: UserType) -> Result<(), UserError> {
        let secret: Secret = secret.into();
        self.create_user(&UserInfo {
            username: name.to_owned(),
            password: Some(secret.into()),
            user_type: Some(user_type.to_string()),
            user_status: None,
        })
    }

    /// A short form of `put_acl`: one Custom entry that allows `actions` from every address.
    pub fn allow(&mut self, name: &str, resource: &str, actions: &[Action]) -> Result<(), UserError> {
        let entry = PolicyEntryInfo {
            resource: resource.to_owned(),
            actions: actions.iter().map(Action::to_string).collect(),
            source_ips: Vec::new(),
            decision: "Allow".into(),
        };
        let policies = vec![PolicyInfo { policy_type: None, entries: vec![entry] }];
        self.put_acl(&AclInfo { subject: format!("User:{name}"), policies })
    }

    fn existing(&self, name: &str) -> Result<&User, UserError> {
        self.get(name).ok_or_else(|| UserError::unknown_user(name))
    }
}

fn non_blank(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.trim().is_empty())
}

fn key_of(password: Option<&Password>) -> Option<SigningKey> {
    non_blank(password.map(|password| password.0.as_str())).map(SigningKey::new)
}

fn policy_type_of(text: Option<&str>) -> Result<PolicyType, UserError> {
    non_blank(text).map_or(Ok(PolicyType::Custom), str::parse)
}

fn set_type_and_status(user: &mut User, info: &UserInfo) -> Result<(), UserError> {
    user.user_type = non_blank(info.user_type.as_deref()).map_or(Ok(user.user_type), str::parse)?;
    user.user_status = non_blank(info.user_status.as_deref()).map_or(Ok(user.user_status), str::parse)?;
    Ok(())
}

fn user_of(subject: &str) -> Result<&str, UserError> {
    match subject.split_once(':') {
        Some((kind, name)) if kind.eq_ignore_ascii_case("User") => Ok(name),
        _ => Err(UserError::invalid("subject", subject, "write User:NAME")),
    }
}

fn acl_of(user: &User, resource_filter: &str) -> Option<AclInfo> {
    let policies = user.policies(resource_filter);
    (!policies.is_empty()).then(|| AclInfo { subject: format!("User:{}", user.name), policies })
}
