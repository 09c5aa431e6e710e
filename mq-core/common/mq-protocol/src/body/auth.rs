//! Users and access lists: Apache's bodies of 3001 to 3010, and ours of 7012 to 7015. `mq-auth` interprets the texts.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::UnixMillis;

/// A password in a request. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// The body of AUTH_CREATE_USER (3001) and AUTH_UPDATE_USER (3002), and of the responses to 3004 and 3005.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UserInfo {
    pub username: String,
    /// A response never has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
    /// `Super` or `Normal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_type: Option<String>,
    /// `enable` or `disable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_status: Option<String>,
}

/// The body of AUTH_CREATE_ACL (3006) and AUTH_UPDATE_ACL (3007), and of the responses to 3009 and 3010.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct AclInfo {
    /// `User:NAME`.
    pub subject: String,
    pub policies: Vec<PolicyInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyInfo {
    /// `Custom` or `Default`. An absent type is `Custom`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_type: Option<String>,
    pub entries: Vec<PolicyEntryInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyEntryInfo {
    /// For example `Topic:orders`, `Group:shop-*` or `*`.
    pub resource: String,
    pub actions: Vec<String>,
    /// Addresses and CIDR ranges. An empty list matches every address.
    pub source_ips: Vec<String>,
    /// `Allow` or `Deny`.
    pub decision: String,
}

/// The limits of one user on one broker. An absent value is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Quotas {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
}

/// The body of CHANGE_USER (7012). Absent fields stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UserChange {
    pub username: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
    /// How long the old password stays valid beside the new one, in milliseconds.
    pub grace_period_ms: u64,
    /// A value of 0 removes that limit.
    pub quotas: Quotas,
}

/// The response to IMPORT_USERS (7013).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct ImportedUsers {
    pub added: Vec<String>,
    /// These users existed already, and were not changed.
    pub skipped: Vec<String>,
}

/// A row of the response to LIST_USER_DETAILS (7014).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UserDetails {
    pub username: String,
    pub user_type: String,
    pub user_status: String,
    /// The end of a rotation's grace period, while it lasts.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<i64>"))]
    pub previous_key_expires_at: Option<UnixMillis>,
    pub quotas: Quotas,
    pub policies: Vec<PolicyInfo>,
}

/// The response to EXPLAIN_ACCESS (7015).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct AccessExplanation {
    pub allowed: bool,
    /// The reason, as a sentence for people.
    pub reason: String,
    /// The type of the policy that has the deciding entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry: Option<PolicyEntryInfo>,
}
