//! Authenticates the gateway's webhooks. A webhook only names a payment, whose state the shop then reads from the gateway. So a
//! webhook that is repeated, replayed or late does no harm.

use aide::OperationInput;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use shop_platform::gateway::{WEBHOOK_SIGNATURE_HEADER, WebhookError};
use shop_platform::http::{Problem, RawBody};
use shop_platform::signature::SignatureError;

use super::routes::AppState;

/// An event contains a whole object, whose metadata alone can have 27 KB. `docker/nginx/nginx.conf` has the same limit.
pub(super) const MAX_WEBHOOK_BYTES: usize = 256 * 1024;

/// The gateway's id of the payment that has changed. `None` if the webhook is about something else.
#[derive(Debug)]
pub(super) struct VerifiedWebhook(pub(super) Option<String>);

impl FromRequest<AppState> for VerifiedWebhook {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &AppState) -> Result<Self, Problem> {
        let signature = request.headers().get(WEBHOOK_SIGNATURE_HEADER).and_then(|value| value.to_str().ok());
        let signature = signature.unwrap_or_default().to_owned();
        let RawBody(body) = RawBody::from_request(request, app).await?;
        app.orders.gateway.read_webhook(&signature, &body).map(VerifiedWebhook).map_err(|error| {
            let (status, name) = match error {
                WebhookError::Signature(SignatureError::Forged) => (StatusCode::UNAUTHORIZED, "forged_webhook"),
                WebhookError::Signature(SignatureError::Stale) => (StatusCode::UNAUTHORIZED, "stale_webhook"),
                WebhookError::Body(_) => (StatusCode::BAD_REQUEST, "invalid_body"),
            };
            Problem::new(status, name, error)
        })
    }
}

/// The gateway documents this request.
impl OperationInput for VerifiedWebhook {}
