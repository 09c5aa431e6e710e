//! What the services' HTTP interfaces share: authentication, JSON bodies, problem details, OpenAPI documents, and
//! serving until shutdown.

mod callers;
mod client;
mod document;
mod idempotency;
mod merchants;
mod replies;
mod request;
mod sse;
mod target;
mod wait;

use std::time::Duration;

use aide::OperationInput;
use aide::axum::ApiRouter;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::extract::{self, FromRequest};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Json, Router, extract::DefaultBodyLimit, middleware::from_fn};
use bytes::Bytes;
use mq_http::HttpServer;
use mq_net::{Listener, max_connections};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use callers::{ADMIN_HEADER, AdminUser, SessionUser};
pub use client::{http_client, http_client_builder};
pub use document::{ApiInfo, documented};
pub use idempotency::IdempotencyKey;
pub use merchants::{MerchantKey, SignedJson, SignedRequest};
pub use mq_http::Problem;
pub use replies::{AcceptedResponse, CreatedResponse, Reply};
pub use request::RequestContext;
pub use sse::EventStream;
pub use target::{Path, Query};
pub use wait::{LongPoll, ShutdownSignal};

/// Larger than any request of a user. A route may set its own limit.
const MAX_BODY_BYTES: usize = 16 * 1024;
/// The limit of connections. Further ones wait in the listener's backlog.
const MAX_CONNECTIONS: usize = 10_000;
/// Eighths of the process's file descriptors for these connections. The rest is for databases, brokers and services.
const CONNECTIONS_SHARE: u64 = 4;

/// Returns a service's routes with its document and `GET /livez`.
pub fn api_router<S: Clone + Send + Sync + 'static>(about: ApiInfo, routes: ApiRouter<S>, state: S) -> Router {
    let (router, _) = documented(about, routes);
    router.route("/livez", get(alive)).with_state(state)
}

/// Serves until shutdown, then finishes running requests.
pub async fn serve(listener: Listener, router: Router, shutdown: CancellationToken) {
    let router = router
        .fallback(not_found)
        .method_not_allowed_fallback(wrong_method)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES));
    let router = router.layer(from_fn(request::with_context));
    let router = router.layer(Extension(wait::ShutdownSignal(shutdown.clone())));
    let server = HttpServer::keep_alive("service", max_connections(MAX_CONNECTIONS, CONNECTIONS_SHARE));
    server.serve(listener, move || router.clone(), shutdown).await;
}

async fn not_found() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "no_such_path", "nothing is served here")
}

async fn wrong_method() -> Problem {
    let detail = "this path does not have this method: the Allow header names those that it has";
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", detail)
}

pub async fn alive() -> &'static str {
    "ok\n"
}

/// The time that a client has to send a request's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes of a request's body, for checking a signature before parsing them.
#[derive(Debug)]
pub struct RawBody(pub Bytes);

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = Problem;

    async fn from_request(request: extract::Request, state: &S) -> Result<Self, Problem> {
        let Ok(body) = timeout(BODY_TIMEOUT, Bytes::from_request(request, state)).await else {
            let late = format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs());
            return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "late_body", late));
        };
        body.map(RawBody).map_err(|e| {
            let status = e.status();
            Problem::new(status, "unreadable_body", e)
        })
    }
}

/// A JSON body. If it is invalid, the client gets a named error.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: extract::Request, state: &S) -> Result<Self, Problem> {
        let RawBody(body) = RawBody::from_request(request, state).await?;
        parse(&body).map(JsonBody)
    }
}

/// Parses a JSON body. If it is invalid, the client gets a named error.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let invalid = |why: &dyn std::fmt::Display| Problem::new(StatusCode::BAD_REQUEST, "invalid_body", why);
    if has_nul(body) {
        return Err(invalid(&"a text contains the character \\u0000: leave it out"));
    }
    serde_json::from_slice(body).map_err(|e| invalid(&e))
}

/// Returns true if a string in the JSON has the character NUL, which PostgreSQL does not store.
fn has_nul(json: &[u8]) -> bool {
    const NUL: &[u8] = b"\\u0000";
    let found = json.windows(NUL.len()).enumerate().filter(|(_, part)| *part == NUL);
    // After an odd number of backslashes, this one is itself escaped.
    found
        .map(|(at, _)| json[..at].iter().rev().take_while(|byte| **byte == b'\\').count())
        .any(|before| before % 2 == 0)
}

impl<T: JsonSchema> OperationInput for JsonBody<T> {
    fn operation_input(ctx: &mut GenContext, operation: &mut Operation) {
        Json::<T>::operation_input(ctx, operation);
    }
}
