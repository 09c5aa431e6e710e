//! Proves to a partner, such as the carrier, that a request comes from a merchant. The two share a key, and
//! each request is signed with its path:
//!
//! ```text
//! signed body = path and query + "\n" + raw body
//! ```
//!
//! Requests change nothing when they are repeated, so their nonces need not be kept.

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::operation::{ParamLocation, add_parameters, parameters_from_schema};
use axum::extract::{FromRef, FromRequest, Request};
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use reqwest::RequestBuilder;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{JsonBody, Problem, RawBody, parse};
use crate::clock::Clock;
use crate::signature::{NONCE_HEADER, RequestSignature, SIGNATURE_HEADER, Secret, SignatureError, TIMESTAMP_HEADER};

/// The key that merchants share with a third party, and the clock that determines the age of a request.
#[derive(Clone, Debug)]
pub struct MerchantKey {
    pub secret: Secret,
    pub clock: Clock,
}

impl MerchantKey {
    pub(crate) fn sign(&self, request: RequestBuilder, target: &str, body: &[u8]) -> RequestBuilder {
        let timestamp = (self.clock.now_ms() / 1000).to_string();
        let nonce = Uuid::now_v7().to_string();
        let signature = self.secret.sign(&timestamp, &nonce, &signed_text(target, body));
        let request = request.header(TIMESTAMP_HEADER, timestamp).header(NONCE_HEADER, nonce);
        request.header(SIGNATURE_HEADER, signature)
    }
}

fn signed_text(target: &str, body: &[u8]) -> Vec<u8> {
    [target.as_bytes(), b"\n", body].concat()
}

/// The JSON body of a merchant's request.
#[derive(Debug)]
pub struct SignedJson<T>(pub T);

/// A merchant's request without a body.
#[derive(Clone, Copy, Debug)]
pub struct SignedRequest;

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for SignedJson<T>
where
    MerchantKey: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        parse(&verified_body(request, state).await?).map(SignedJson)
    }
}

impl<S: Send + Sync> FromRequest<S> for SignedRequest
where
    MerchantKey: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        verified_body(request, state).await.map(|_| SignedRequest)
    }
}

async fn verified_body<S: Send + Sync>(request: Request, state: &S) -> Result<Bytes, Problem>
where
    MerchantKey: FromRef<S>,
{
    let MerchantKey { secret, clock } = MerchantKey::from_ref(state);
    let headers = request.headers().clone();
    let target = request.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
    let RawBody(body) = RawBody::from_request(request, state).await?;
    let checked = secret.check(signature_headers(&headers), &signed_text(&target, &body), clock.now_ms());
    checked.map_err(|error| {
        let name = match error {
            SignatureError::Forged => "not_a_merchant",
            SignatureError::Stale => "stale_request",
        };
        Problem::new(StatusCode::UNAUTHORIZED, name, error)
    })?;
    Ok(body)
}

/// Returns the headers that prove who sent a request. A missing one is empty, which no signature fits.
fn signature_headers(headers: &HeaderMap) -> RequestSignature<'_> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    RequestSignature { timestamp: text(TIMESTAMP_HEADER), nonce: text(NONCE_HEADER), signature: text(SIGNATURE_HEADER) }
}

/// Describes the headers of a signed request.
#[derive(JsonSchema)]
#[schemars(rename_all = "kebab-case")]
#[allow(dead_code, reason = "it only describes the headers")]
struct SignatureHeaders {
    /// Unix seconds, at most 300 from the receiver's clock.
    x_merchant_timestamp: String,
    /// A new one for each request.
    x_merchant_nonce: String,
    /// `v1=` and the HMAC-SHA256 of timestamp, nonce and text in hexadecimal digits.
    x_merchant_signature: String,
}

impl OperationInput for SignedRequest {
    fn operation_input(ctx: &mut GenContext, operation: &mut Operation) {
        let schema = ctx.schema.subschema_for::<SignatureHeaders>();
        let parameters = parameters_from_schema(ctx, schema, ParamLocation::Header);
        add_parameters(ctx, operation, parameters);
    }
}

impl<T: JsonSchema> OperationInput for SignedJson<T> {
    fn operation_input(ctx: &mut GenContext, operation: &mut Operation) {
        SignedRequest::operation_input(ctx, operation);
        JsonBody::<T>::operation_input(ctx, operation);
    }
}
