//! The HTTP request that the running task serves, so that messages can name it as their cause, and the log of failed requests.

use std::sync::LazyLock;

use axum::extract;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use mq_client::UnixMillis;
use mq_net::LogThrottle;
use tokio::task_local;

use super::Problem;
use crate::clock::Clock;

/// Readiness checks get these problems while a service starts, so they are not logged as failures.
const NOT_READY: [&str; 3] = ["not_consuming", "not_following", "not_registered"];

task_local! {
    static CURRENT: RequestContext;
}

#[derive(Clone, Debug)]
pub struct RequestContext {
    pub at: UnixMillis,
    /// Method and path, for example `POST /orders`.
    pub description: String,
}

impl RequestContext {
    /// Returns `None` outside of a request.
    pub fn current() -> Option<RequestContext> {
        CURRENT.try_with(Clone::clone).ok()
    }
}

pub(super) async fn with_context(request: extract::Request, next: Next) -> Response {
    // PostgreSQL stores no such text, so no path with it leads anywhere.
    if request.uri().path().contains("%00") {
        return super::not_found().await.into_response();
    }
    let description = format!("{} {}", request.method(), request.uri().path());
    let at = UnixMillis(Clock::system().now_ms());
    let response = CURRENT.scope(RequestContext { at, description }, next.run(request)).await;
    if let Some(problem) = response.extensions().get::<Problem>() {
        log_server_error(problem);
    }
    response
}

fn log_server_error(problem: &Problem) {
    // The log is throttled, because a broker outage fails every request with the same error.
    static QUEUE_FAILURES: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
    if problem.name() == "queue_unavailable" && QUEUE_FAILURES.count().is_none() {
        return;
    }
    if problem.cause().is_some() || !NOT_READY.contains(&problem.name()) {
        tracing::warn!(
            problem = problem.name(),
            detail = problem.detail(),
            cause = problem.cause(),
            "a request failed"
        );
    }
}
