//! The errors that clients see: problem details of [RFC 9457](https://www.rfc-editor.org/rfc/rfc9457). Services choose names
//! and statuses where they translate their own errors.

use std::fmt;

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation, SchemaObject};
use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const TYPE: &str = "urn:checkback:problem:";

/// `{"type": "urn:checkback:problem:sold_out", "title": "sold out", "status": 409, "detail": …}`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// Names the kind of the problem. A program decides by it.
    #[serde(rename = "type")]
    kind: String,
    title: String,
    status: u16,
    /// Says what happened this time, and what to change.
    detail: String,
    /// An internal error, which the log gets and the client does not.
    #[serde(skip)]
    cause: Option<String>,
}

impl Problem {
    pub const MEDIA_TYPE: &str = "application/problem+json";

    /// `name` is in snake case, for example `sold_out`.
    pub fn new(status: StatusCode, name: &str, detail: impl fmt::Display) -> Problem {
        let title = name.replace('_', " ");
        Problem {
            kind: format!("{TYPE}{name}"),
            title,
            status: status.as_u16(),
            detail: detail.to_string(),
            cause: None,
        }
    }

    /// Adds the internal error behind the problem, for the log.
    #[must_use]
    pub fn because(self, error: impl fmt::Display) -> Problem {
        Problem { cause: Some(error.to_string()), ..self }
    }

    pub fn name(&self) -> &str {
        self.kind.strip_prefix(TYPE).unwrap_or(&self.kind)
    }

    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub fn detail(&self) -> &str {
        &self.detail
    }

    pub fn cause(&self) -> Option<&str> {
        self.cause.as_deref()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.status, self.name(), self.detail)
    }
}

impl IntoResponse for Problem {
    /// The response to a server error (5xx) has the problem as an extension, so that a middleware can log it.
    fn into_response(self) -> Response {
        let mut response = (self.status(), [(CONTENT_TYPE, Self::MEDIA_TYPE)], Json(&self)).into_response();
        if self.status().is_server_error() {
            response.extensions_mut().insert(self);
        }
        response
    }
}

impl OperationOutput for Problem {
    type Inner = Self;

    fn operation_response(context: &mut GenContext, _: &mut Operation) -> Option<openapi::Response> {
        let json_schema = context.schema.subschema_for::<Self>();
        let schema = SchemaObject { json_schema, external_docs: None, example: None };
        let content = MediaType { schema: Some(schema), ..MediaType::default() };
        Some(openapi::Response {
            description: "The request was rejected, or failed. The detail says what to change.".to_owned(),
            content: [(Self::MEDIA_TYPE.to_owned(), content)].into(),
            ..openapi::Response::default()
        })
    }

    /// A response without a status describes all errors of the operation.
    fn inferred_responses(
        context: &mut GenContext,
        operation: &mut Operation,
    ) -> Vec<(Option<u16>, openapi::Response)> {
        Self::operation_response(context, operation).map(|response| (None, response)).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_carries_the_problem_when_the_server_failed() {
        let failure = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "down", "try again").because("no route");
        assert_eq!(failure.clone().into_response().extensions().get::<Problem>(), Some(&failure));
        let rejection = Problem::new(StatusCode::CONFLICT, "sold_out", "nothing is left");
        assert_eq!(rejection.into_response().extensions().get::<Problem>(), None);
    }
}
