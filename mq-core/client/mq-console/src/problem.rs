//! The errors that pages see, and which errors of the client lead to them.

use std::fmt::Display;

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{Operation, Response as OpenApiResponse};
use axum::Json;
use axum::body::to_bytes;
use axum::http::StatusCode;
use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use mq_client::{CallError, ClientError, RouteError, SendError, SendFailure};
use mq_http::Problem;
use mq_protocol::codes::response;

use crate::error_text::sentence;

/// The text of a rejection is one sentence, which may quote a part of the request.
const MAX_REJECTION_BYTES: usize = 4096;

pub(crate) type ApiResult<T> = Result<Json<T>, ApiError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemKind {
    Invalid,
    NotConfirmed,
    ReadOnly,
    ForeignSite,
    LoginRequired,
    LoginFailed,
    /// The connection is not encrypted, or the brokers would not check a secret.
    LoginUnavailable,
    TooManyAttempts,
    /// The user's access list, or a setting of the broker, forbids the request.
    Denied,
    NotFound,
    /// The name of something new is taken.
    Exists,
    /// A broker or a consumer rejected the request.
    Rejected,
    /// The broker is Apache's, and does not know the request.
    NeedsCheckback,
    Unreachable,
    Busy,
}

impl ProblemKind {
    fn name_and_status(self) -> (&'static str, StatusCode) {
        match self {
            Self::Invalid => ("invalid", StatusCode::BAD_REQUEST),
            Self::NotConfirmed => ("not_confirmed", StatusCode::BAD_REQUEST),
            Self::ReadOnly => ("read_only", StatusCode::FORBIDDEN),
            Self::ForeignSite => ("foreign_site", StatusCode::FORBIDDEN),
            Self::LoginRequired => ("login_required", StatusCode::UNAUTHORIZED),
            Self::LoginFailed => ("login_failed", StatusCode::UNAUTHORIZED),
            Self::LoginUnavailable => ("login_unavailable", StatusCode::FORBIDDEN),
            Self::TooManyAttempts => ("too_many_attempts", StatusCode::TOO_MANY_REQUESTS),
            Self::Denied => ("denied", StatusCode::FORBIDDEN),
            Self::NotFound => ("not_found", StatusCode::NOT_FOUND),
            Self::Exists => ("exists", StatusCode::CONFLICT),
            Self::Rejected => ("rejected", StatusCode::CONFLICT),
            Self::NeedsCheckback => ("needs_checkback", StatusCode::NOT_IMPLEMENTED),
            Self::Unreachable => ("unreachable", StatusCode::BAD_GATEWAY),
            Self::Busy => ("busy", StatusCode::SERVICE_UNAVAILABLE),
        }
    }

    fn from_call_error(error: &CallError) -> Self {
        match error.code() {
            None => Self::Unreachable,
            Some(response::REQUEST_CODE_NOT_SUPPORTED) => Self::NeedsCheckback,
            Some(response::TOPIC_NOT_EXIST | response::SUBSCRIPTION_GROUP_NOT_EXIST | response::QUERY_NOT_FOUND) => {
                Self::NotFound
            }
            Some(response::NO_PERMISSION) if error.is_unsigned() => Self::LoginRequired,
            Some(response::NO_PERMISSION) => Self::Denied,
            Some(response::SYSTEM_BUSY) => Self::Busy,
            Some(_) => Self::Rejected,
        }
    }

    fn from_route_error(error: &RouteError) -> Self {
        match error {
            RouteError::NoTopic { .. } => Self::NotFound,
            RouteError::Denied { cause, .. } => Self::from_call_error(cause),
            RouteError::NoNameServer { .. } | RouteError::EmptyCluster { .. } => Self::Unreachable,
            _ => Self::Rejected,
        }
    }
}

/// A [`Problem`] of the console's API. It is a type of this crate, so that the errors of the client convert into it.
#[derive(Clone, Debug)]
pub(crate) struct ApiError(Problem);

impl ApiError {
    pub(crate) fn new(kind: ProblemKind, detail: impl Display) -> Self {
        let (name, status) = kind.name_and_status();
        Self(Problem::new(status, name, detail))
    }

    /// Says what was done before the problem came.
    pub(crate) fn after(self, done: &str) -> Self {
        let detail = format!("{done}, and then a request failed: {}", self.0.detail());
        Self(Problem::new(self.0.status(), self.0.name(), detail))
    }

    pub(crate) fn invalid(detail: impl Display) -> Self {
        Self::new(ProblemKind::Invalid, detail)
    }

    pub(crate) fn not_found(detail: impl Display) -> Self {
        Self::new(ProblemKind::NotFound, detail)
    }

    pub(crate) fn exists(name: &str) -> Self {
        Self::new(ProblemKind::Exists, format!("nothing was done: {name} exists already"))
    }
}

/// Returns true if a server has rejected the caller, or its right to the request. A failure of TLS is no denial here.
pub(crate) fn is_denial(error: &ClientError) -> bool {
    matches!(error, ClientError::Call(error) if error.code() == Some(response::NO_PERMISSION))
}

/// Turns a denial into `None`, for a part of a page that the user may lack the right to.
pub(crate) fn none_if_denied<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Err(error) if is_denial(&error) => Ok(None),
        response => response.map(Some),
    }
}

/// Rejects a span that ends before it begins, because its empty result would look like an answer.
pub(crate) fn check_span(since: Option<i64>, until: Option<i64>) -> Result<(), ApiError> {
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(ApiError::invalid("`since` is after `until`"));
    }
    Ok(())
}

/// Rejects an action unless the operator has typed the name of its target.
pub(crate) fn confirmed(typed: &str, name: &str) -> Result<(), ApiError> {
    if typed == name {
        return Ok(());
    }
    Err(ApiError::new(ProblemKind::NotConfirmed, format!("nothing was done: type {name} to confirm")))
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        let kind = match &error {
            ClientError::Call(error) => ProblemKind::from_call_error(error),
            ClientError::Route(error) => ProblemKind::from_route_error(error),
            _ => ProblemKind::Rejected,
        };
        match (kind, &error) {
            (ProblemKind::NeedsCheckback, ClientError::Call(CallError::Rejected(rejection))) => {
                Self::new(kind, format!("only Checkback's broker supports this, and {} is not one", rejection.address))
            }
            _ => Self::new(kind, sentence(&error)),
        }
    }
}

impl From<SendError> for ApiError {
    fn from(error: SendError) -> Self {
        let kind = match &*error.reason {
            SendFailure::Invalid(_) => ProblemKind::Invalid,
            SendFailure::Route(error) => ProblemKind::from_route_error(error),
            SendFailure::Call(error) => ProblemKind::from_call_error(error),
            _ => ProblemKind::Rejected,
        };
        Self::new(kind, error)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

/// Turns the plain text with which axum rejects an unreadable request into a problem.
pub(crate) async fn from_rejection(response: Response) -> Response {
    let status = response.status();
    if !status.is_client_error() || response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == Problem::MEDIA_TYPE)
    {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let text = to_bytes(body, MAX_REJECTION_BYTES).await.unwrap_or_default();
    let detail = if text.is_empty() { status.to_string().into() } else { String::from_utf8_lossy(&text) };
    let (name, _) = ProblemKind::Invalid.name_and_status();
    let mut response = Problem::new(status, name, detail).into_response();
    response.headers_mut().extend(head.headers.remove(ALLOW).map(|allow| (ALLOW, allow)));
    response
}

impl OperationOutput for ApiError {
    type Inner = Problem;

    fn operation_response(context: &mut GenContext, operation: &mut Operation) -> Option<OpenApiResponse> {
        Problem::operation_response(context, operation)
    }

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Vec<(Option<u16>, OpenApiResponse)> {
        Problem::inferred_responses(context, operation)
    }
}
