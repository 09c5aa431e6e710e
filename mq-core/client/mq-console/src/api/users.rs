//! The pages of users and their access lists. A change goes to every master, and a page shows the first master's table.

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::{BrokerResults, UserAdmin};
use mq_auth::{Effect, PolicyType, Secret, UserStatus, UserType};
use mq_client::ClientError;
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, Quotas, UserChange, UserDetails, UserInfo};
use mq_protocol::header::ExplainAccess;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfirmationBody;
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, confirmed};
use crate::tables::{ActionResponse, Page, PageQuery, non_empty};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct UserPath {
    user: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct UserFilter {
    /// A part of the name.
    search: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct User {
    name: String,
    is_super: bool,
    is_enabled: bool,
    /// The end of a rotation's grace period, while it lasts.
    previous_secret_expires_at: Option<i64>,
    quotas: Quotas,
    entries: Vec<AccessEntry>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AccessEntry {
    /// For example `Topic:orders`, `Group:shop-*` or `*`.
    resource: String,
    actions: Vec<String>,
    /// Addresses and CIDR ranges. An empty list matches every address.
    source_ips: Vec<String>,
    /// False if the entry denies.
    allows: bool,
    /// True if it belongs to the Default policy, which applies where no Custom entry matches.
    is_default: bool,
}

impl From<UserDetails> for User {
    fn from(user: UserDetails) -> Self {
        let mut entries = Vec::new();
        for policy in user.policies {
            let is_default = policy.policy_type.as_deref() == Some(PolicyType::Default.as_str());
            entries.extend(policy.entries.into_iter().map(|entry| AccessEntry {
                allows: entry.decision == Effect::Allow.as_str(),
                resource: entry.resource,
                actions: entry.actions,
                source_ips: entry.source_ips,
                is_default,
            }));
        }
        Self {
            name: user.username,
            is_super: user.user_type == UserType::Super.as_str(),
            is_enabled: user.user_status == UserStatus::Enabled.as_str(),
            previous_secret_expires_at: user.previous_key_expires_at.map(|at| at.0),
            quotas: user.quotas,
            entries,
        }
    }
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(UserFilter { search }): Query<UserFilter>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<User>> {
    let users = console.admin.users(None).await?.list_user_details(search.as_deref()).await.first()?;
    Ok(Json(paging.cut(users, console.lines.mq("user list").end())?.map(User::from)))
}

async fn find(users: &UserAdmin, name: &str) -> Result<Option<User>, ClientError> {
    let similar = users.list_user_details(Some(name)).await.first()?;
    Ok(similar.into_iter().find(|user| user.username == name).map(User::from))
}

pub(crate) async fn details(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
) -> ApiResult<User> {
    let found = find(&console.admin.users(None).await?, &user).await?;
    found.map(Json).ok_or_else(|| ApiError::not_found(format!("there is no user {user}")))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct NewUser {
    name: String,
    is_super: bool,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NewSecretResponse {
    done: String,
    /// True if only some brokers have the secret.
    is_partial: bool,
    /// No other response has it, and neither the console nor a broker keeps it.
    secret: String,
}

/// Returns the secret also if only some brokers have taken it, because it is valid there.
fn with_secret(results: BrokerResults<()>, done: String, secret: &Secret) -> ApiResult<NewSecretResponse> {
    let (done, is_partial) = match results.all() {
        Ok(_) => (done, false),
        Err(error @ ClientError::PartialFailure { .. }) => {
            (format!("only some brokers have the secret: {error}"), true)
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Json(NewSecretResponse { done, is_partial, secret: secret.expose().to_owned() }))
}

fn on_every_broker(results: BrokerResults<()>, done: String, command: Option<String>) -> ApiResult<ActionResponse> {
    results.all()?;
    Ok(Json(ActionResponse { done, command }))
}

pub(crate) async fn add(
    Extension(console): Extension<Console>,
    JsonBody(NewUser { name, is_super }): JsonBody<NewUser>,
) -> ApiResult<NewSecretResponse> {
    let users = console.admin.users(None).await?;
    if find(&users, &name).await?.is_some() {
        return Err(ApiError::exists(&name));
    }
    let secret = Secret::generate();
    let user_type = if is_super { UserType::Super } else { UserType::Normal };
    let done = format!("user {name} is added");
    let user = UserInfo {
        username: name,
        password: Some(secret.clone().into()),
        user_type: Some(user_type.to_string()),
        user_status: None,
    };
    with_secret(users.create_user(&user).await, done, &secret)
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct RotateSecretRequest {
    /// How long the old secret stays valid beside the new one.
    grace_period_seconds: u32,
    /// The user's name.
    confirm: String,
}

pub(crate) async fn rotate(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    JsonBody(RotateSecretRequest { grace_period_seconds, confirm }): JsonBody<RotateSecretRequest>,
) -> ApiResult<NewSecretResponse> {
    confirmed(&confirm, &user)?;
    let secret = Secret::generate();
    let done = format!("user {user} has a new secret");
    let change = UserChange {
        username: user,
        password: Some(secret.clone().into()),
        grace_period_ms: u64::from(grace_period_seconds) * 1_000,
        quotas: Quotas::default(),
    };
    with_secret(console.admin.users(None).await?.change_user(&change).await, done, &secret)
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct UserStatusRequest {
    is_enabled: bool,
}

pub(crate) async fn set_status(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    JsonBody(UserStatusRequest { is_enabled }): JsonBody<UserStatusRequest>,
) -> ApiResult<ActionResponse> {
    let (status, verb) = if is_enabled { (UserStatus::Enabled, "enable") } else { (UserStatus::Disabled, "disable") };
    let command = console.lines.mq(&format!("user {verb}")).argument(&user).end();
    let done = format!("user {user} is {verb}d");
    let change = UserInfo { username: user, user_status: Some(status.to_string()), ..UserInfo::default() };
    on_every_broker(console.admin.users(None).await?.update_user(&change).await, done, Some(command))
}

/// An absent quota stays as it is, and 0 removes it.
pub(crate) async fn set_quotas(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    JsonBody(quotas): JsonBody<Quotas>,
) -> ApiResult<ActionResponse> {
    let done = format!("the quotas of {user} are set");
    let change = UserChange { username: user, quotas, ..UserChange::default() };
    on_every_broker(console.admin.users(None).await?.change_user(&change).await, done, None)
}

pub(crate) async fn delete(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    JsonBody(ConfirmationBody { confirm }): JsonBody<ConfirmationBody>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &user)?;
    let results = console.admin.users(None).await?.delete_user(&user).await;
    on_every_broker(results, format!("user {user} and its access list are deleted"), None)
}

fn policy_type(is_default: bool) -> &'static str {
    if is_default { PolicyType::Default.as_str() } else { PolicyType::Custom.as_str() }
}

/// Adds an entry, or replaces the one with the same policy and resource.
pub(crate) async fn put_entry(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    JsonBody(AccessEntry { resource, actions, source_ips, allows, is_default }): JsonBody<AccessEntry>,
) -> ApiResult<ActionResponse> {
    let done = format!("the entry of {user} for {resource} is set");
    let effect = if allows { Effect::Allow } else { Effect::Deny };
    let entry = PolicyEntryInfo { resource, actions, source_ips, decision: effect.to_string() };
    let policy = PolicyInfo { policy_type: Some(policy_type(is_default).to_owned()), entries: vec![entry] };
    let acl = AclInfo { subject: format!("User:{user}"), policies: vec![policy] };
    on_every_broker(console.admin.users(None).await?.create_acl(&acl).await, done, None)
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct DeleteEntryRequest {
    resource: String,
    is_default: bool,
}

pub(crate) async fn delete_entry(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    JsonBody(DeleteEntryRequest { resource, is_default }): JsonBody<DeleteEntryRequest>,
) -> ApiResult<ActionResponse> {
    // A broker would delete the whole list.
    if resource.trim().is_empty() {
        return Err(ApiError::invalid("name the resource of the entry"));
    }
    let users = console.admin.users(None).await?;
    let results = users.delete_acl(&format!("User:{user}"), Some(policy_type(is_default)), Some(&resource)).await;
    on_every_broker(results, format!("the entry of {user} for {resource} is removed"), None)
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccessQuery {
    resource: String,
    action: String,
    /// The client's IP address. Without it, the console's address is used.
    #[serde(default, deserialize_with = "non_empty")]
    source_ip: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccessDecision {
    is_allowed: bool,
    /// The broker's sentence, which names the entry that decides.
    reason: String,
    command: String,
}

pub(crate) async fn explain(
    Extension(console): Extension<Console>,
    Path(UserPath { user }): Path<UserPath>,
    Query(AccessQuery { resource, action, source_ip }): Query<AccessQuery>,
) -> ApiResult<AccessDecision> {
    let line = console.lines.mq("acl explain").argument(&user).argument(&action).argument(&resource);
    let command = line.optional("source-ip", source_ip.as_ref()).end();
    let query = ExplainAccess {
        username: user.into(),
        resource: resource.into(),
        actions: action.into(),
        source_ip: source_ip.map(Into::into),
    };
    let explanation = console.admin.users(None).await?.explain_access(&query).await.first()?;
    Ok(Json(AccessDecision { is_allowed: explanation.allowed, reason: explanation.reason, command }))
}
