//! Authenticates the gateway's callbacks: rejects forged, stale and replayed ones. Each attempt of the gateway has its
//! own nonce. So a repeated nonce is a replay, but a further attempt about the same charge is not. Knows no payments.

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::extract::{FromRef, FromRequest, Request};
use sea_orm::ConnectionTrait;
use shop_platform::database;
use shop_platform::gateway::ChargeReport;
use shop_platform::http::{self, MerchantKey, Problem, RawBody, SignedJson};
use shop_platform::signature::{RequestSignature, SignatureError};

use super::error::OrderError;
use super::tables::callback_nonce::{ActiveModel, Model};

const MAX_NONCE_BYTES: usize = 64;

/// Fails if the callback is forged or stale.
pub fn verify(key: &MerchantKey, signed: RequestSignature<'_>, body: &[u8]) -> Result<(), OrderError> {
    if !(1..=MAX_NONCE_BYTES).contains(&signed.nonce.len()) {
        return Err(SignatureError::Forged.into());
    }
    Ok(key.secret.check(signed, body, key.clock.now_ms())?)
}

/// Records a callback's nonce. Fails if it was recorded before, which means that the callback is a replay.
pub async fn spend_nonce(db: &impl ConnectionTrait, nonce: &str, now_ms: i64) -> Result<(), OrderError> {
    match database::insert_all::<ActiveModel>(db, vec![Model { nonce: nonce.to_owned(), seen_ms: now_ms }]).await {
        Err(error) if database::is_duplicate(&error) => Err(OrderError::ReplayedCallback),
        inserted => Ok(inserted?),
    }
}

/// An authentic callback, whose nonce is not spent yet.
#[derive(Debug)]
pub(super) struct VerifiedCallback {
    pub(super) charge: ChargeReport,
    pub(super) nonce: String,
}

impl<S: Send + Sync> FromRequest<S> for VerifiedCallback
where
    MerchantKey: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let headers = request.headers().clone();
        let signed = http::signature_headers(&headers);
        let RawBody(body) = RawBody::from_request(request, state).await?;
        verify(&MerchantKey::from_ref(state), signed, &body)?;
        Ok(VerifiedCallback { charge: http::parse(&body)?, nonce: signed.nonce.to_owned() })
    }
}

impl OperationInput for VerifiedCallback {
    fn operation_input(ctx: &mut GenContext, operation: &mut Operation) {
        SignedJson::<ChargeReport>::operation_input(ctx, operation);
    }
}
