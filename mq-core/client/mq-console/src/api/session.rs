//! What the frame of the pages asks: which cluster this is and who the visitor is. Also the login and the logout.

use std::collections::BTreeMap;
use std::time::Duration;

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{Operation, Response as OpenApiResponse};
use axum::Json;
use axum::extract::{Extension, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use mq_admin::RuntimeStats;
use mq_protocol::body::Password;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::cookie;
use crate::guard::{Permission, Visitor};
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, is_denial};
use crate::sessions::{SESSION_LIFETIME, SessionUser};
use crate::state::AppState;
use crate::tables::ActionResponse;
use crate::verification::checks_signatures;

#[derive(Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ConsoleInfo {
    version: &'static str,
    name_servers: String,
    /// True if this caller may change something.
    may_change: bool,
    /// True if a master is Checkback's. It has no value while no master responds.
    checkback: Option<bool>,
    /// The brokers that have no master. All lists and statistics lack their share.
    brokers_without_master: Vec<String>,
    /// The cluster of each broker that has a master.
    clusters: BTreeMap<String, String>,
    login: LoginRequirement,
    /// True if the connection has TLS, or comes from the console's machine.
    may_log_in: bool,
    user: Option<SessionUser>,
}

/// A login is optional while the brokers' authentication is permissive, and unavailable while it is disabled.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum LoginRequirement {
    Unavailable,
    Optional,
    #[default]
    Required,
}

pub(crate) async fn current(
    Extension(console): Extension<Console>,
    Extension(visitor): Extension<Visitor>,
) -> ApiResult<ConsoleInfo> {
    let may_log_in = visitor.may_log_in();
    if visitor.permission == Permission::Login {
        // A stranger learns nothing about the cluster, and causes no request to it.
        return Ok(Json(ConsoleInfo { may_log_in, ..ConsoleInfo::default() }));
    }
    let admin = &console.fast_admin;
    let masters = admin.masters().await;
    let is_denied = masters.as_ref().is_err_and(is_denial);
    let masters = masters.unwrap_or_default();
    let responses = join_all(masters.iter().map(|master| admin.runtime(master))).await;
    let is_denied = is_denied || responses.iter().any(|response| response.as_ref().is_err_and(is_denial));
    let responding = masters.iter().zip(&responses).find(|(_, response)| response.is_ok()).map(|(master, _)| master);
    let login = match responding {
        _ if is_denied || visitor.user.is_some() => LoginRequirement::Required,
        Some(master) if checks_signatures(admin, master).await.unwrap_or(false) => LoginRequirement::Optional,
        _ => LoginRequirement::Unavailable,
    };
    let checkback = responses.iter().flatten().map(|stats| RuntimeStats(stats).is_checkback()).max();
    Ok(Json(ConsoleInfo {
        version: env!("CARGO_PKG_VERSION"),
        name_servers: console.lines.name_servers.clone(),
        may_change: visitor.permission == Permission::Change,
        // A user may lack the right to ask, but only Checkback's brokers allow a login.
        checkback: checkback.or(visitor.user.is_some().then_some(true)),
        brokers_without_master: admin.brokers_without_master().await.unwrap_or_default(),
        clusters: masters.iter().map(|master| (master.name.clone(), master.cluster.clone())).collect(),
        login,
        may_log_in,
        user: visitor.user,
    }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoginRequest {
    user: String,
    #[schemars(with = "String")]
    secret: Password,
}

pub(crate) async fn log_in(
    State(state): State<AppState>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
    JsonBody(LoginRequest { user, secret }): JsonBody<LoginRequest>,
) -> Result<CookieResponse, ApiError> {
    let id = state.log_in(&visitor, &user, secret.0.into()).await?;
    if let Some(replaced) = cookie::session_id(&headers) {
        state.log_out(replaced);
    }
    let cookie = cookie::set(&headers, id.expose(), SESSION_LIFETIME, visitor.is_tls);
    Ok(CookieResponse { cookie, done: format!("{user} is logged in") })
}

pub(crate) async fn log_out(
    State(state): State<AppState>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
) -> Result<CookieResponse, ApiError> {
    if let Some(id) = cookie::session_id(&headers) {
        state.log_out(id);
    }
    let cookie = cookie::set(&headers, "", Duration::ZERO, visitor.is_tls);
    Ok(CookieResponse { cookie, done: "the session has ended".to_owned() })
}

/// An [`ActionResponse`] that sets the cookie.
pub(crate) struct CookieResponse {
    cookie: HeaderValue,
    done: String,
}

impl IntoResponse for CookieResponse {
    fn into_response(self) -> Response {
        ([(SET_COOKIE, self.cookie)], Json(ActionResponse { done: self.done, command: None })).into_response()
    }
}

impl OperationOutput for CookieResponse {
    type Inner = ActionResponse;

    fn operation_response(context: &mut GenContext, operation: &mut Operation) -> Option<OpenApiResponse> {
        Json::<ActionResponse>::operation_response(context, operation)
    }

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Vec<(Option<u16>, OpenApiResponse)> {
        Json::<ActionResponse>::inferred_responses(context, operation)
    }
}
