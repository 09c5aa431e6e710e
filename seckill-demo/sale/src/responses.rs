//! The responses of the flash sale that have headers for caching or retrying.

use std::time::Duration;

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{Operation, Response as ResponseSpec};
use axum::Json;
use axum::http::header::{CACHE_CONTROL, RETRY_AFTER};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;
use shop_platform::http::Problem;

#[derive(Debug)]
pub enum ErrorResponse {
    /// True for everybody, so a proxy may cache it for this time.
    SoldOut(Duration),
    /// The client may try again after this time.
    RateLimited(Problem, Duration),
    Other(Problem),
}

impl<E: Into<Problem>> From<E> for ErrorResponse {
    fn from(error: E) -> ErrorResponse {
        ErrorResponse::Other(error.into())
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        match self {
            ErrorResponse::SoldOut(ttl) => {
                let problem = Problem::new(StatusCode::CONFLICT, "sold_out", "sold out; unpaid units may come back");
                (cache_for(ttl), problem).into_response()
            }
            ErrorResponse::RateLimited(problem, after) => {
                ([(RETRY_AFTER, after.as_secs().max(1).to_string())], problem).into_response()
            }
            ErrorResponse::Other(problem) => problem.into_response(),
        }
    }
}

impl OperationOutput for ErrorResponse {
    type Inner = Problem;

    fn operation_response(ctx: &mut GenContext, operation: &mut Operation) -> Option<ResponseSpec> {
        Problem::operation_response(ctx, operation)
    }

    fn inferred_responses(ctx: &mut GenContext, operation: &mut Operation) -> Vec<(Option<u16>, ResponseSpec)> {
        Problem::inferred_responses(ctx, operation)
    }
}

/// Returns the header that lets a proxy give a response to everybody for this time.
fn cache_for(ttl: Duration) -> [(HeaderName, String); 1] {
    [(CACHE_CONTROL, format!("max-age=0, s-maxage={}", ttl.as_secs()))]
}

/// A response that is the same for everybody, so a proxy may cache it for this time.
pub(crate) struct CacheableResponse<T>(pub(crate) Duration, pub(crate) T);

impl<T: Serialize> IntoResponse for CacheableResponse<T> {
    fn into_response(self) -> Response {
        (cache_for(self.0), Json(self.1)).into_response()
    }
}

impl<T: JsonSchema> OperationOutput for CacheableResponse<T> {
    type Inner = T;

    fn inferred_responses(ctx: &mut GenContext, operation: &mut Operation) -> Vec<(Option<u16>, ResponseSpec)> {
        Json::<T>::inferred_responses(ctx, operation)
    }
}

/// Adds `Cache-Control: no-store` to a response that has no such header.
pub(crate) async fn default_to_no_store(mut response: Response) -> Response {
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
