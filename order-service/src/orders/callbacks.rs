//! Authenticates the gateway's callbacks: rejects forged, stale and replayed ones. Each attempt of the gateway has its
//! own nonce. So a repeated nonce is a replay, but a further attempt about the same charge is not. Knows no payments.

use std::time::Duration;

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::extract::{FromRef, FromRequest, Request};
use sea_orm::{ColumnTrait, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel, QueryFilter, QuerySelect};
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::gateway::ChargeReport;
use shop_platform::http::{self, Problem, RawBody, SignedJson};
use shop_platform::signature::{MAX_AGE_SECONDS, RequestSignature, Secret, SignatureError};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use super::tables::callback_nonce::{Column, Entity, Model};

/// How long nonces are kept: until their timestamp is stale for certain. A timestamp from the future can stay fresh for
/// twice the age, and only whole seconds are compared.
const NONCE_RETENTION_MS: i64 = (2 * MAX_AGE_SECONDS + 1) * 1000;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Nonces that one transaction deletes. It is small, because callbacks wait for it on SQLite.
const CLEANUP_BATCH_ROWS: u64 = 100;
const MAX_NONCE_BYTES: usize = 64;

#[derive(Debug, Error)]
pub enum CallbackError {
    #[error(transparent)]
    Signature(#[from] SignatureError),
    #[error("this callback was received before")]
    Replayed,
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub struct CallbackVerifier {
    db: DatabaseConnection,
    clock: Clock,
    secret: Secret,
}

impl CallbackVerifier {
    pub fn new(db: DatabaseConnection, clock: Clock, secret: Secret) -> CallbackVerifier {
        CallbackVerifier { db, clock, secret }
    }

    /// Accepts a callback at most once. A forged callback writes nothing.
    pub async fn authenticate(&self, signed: RequestSignature<'_>, body: &[u8]) -> Result<(), CallbackError> {
        let RequestSignature { nonce, .. } = signed;
        if !(1..=MAX_NONCE_BYTES).contains(&nonce.len()) {
            return Err(SignatureError::Forged.into());
        }
        let now_ms = self.clock.now_ms();
        self.secret.check(signed, body, now_ms)?;
        let row = Model { nonce: nonce.to_owned(), seen_ms: now_ms }.into_active_model();
        match Entity::insert(row).exec_without_returning(&self.db).await {
            Err(error) if database::is_duplicate(&error) => Err(CallbackError::Replayed),
            inserted => Ok(inserted.map(drop)?),
        }
    }

    /// Deletes old nonces at intervals. Callbacks do not do it themselves, because on MySQL they would wait for each other.
    pub async fn run(self, shutdown: CancellationToken) {
        while shutdown.run_until_cancelled(tokio::time::sleep(CLEANUP_INTERVAL)).await.is_some() {
            if let Err(error) = self.delete_expired_nonces().await {
                tracing::warn!(%error, "the nonces of old callbacks could not be deleted; retrying");
            }
        }
    }

    /// Deletes the nonces of callbacks that would be stale now.
    pub async fn delete_expired_nonces(&self) -> Result<(), DbErr> {
        let before_ms = self.clock.now_ms().saturating_sub(NONCE_RETENTION_MS);
        loop {
            let expired =
                Entity::find().filter(Column::SeenMs.lt(before_ms)).limit(CLEANUP_BATCH_ROWS).all(&self.db).await?;
            if expired.is_empty() {
                return Ok(());
            }
            let tx = database::begin(&self.db).await?;
            // Each statement names one key, because MySQL locks all rows that a DELETE scans.
            for row in expired {
                Entity::delete_by_id(row.nonce).exec(&tx).await?;
            }
            tx.commit().await?;
        }
    }
}

/// What an authentic callback reports.
#[derive(Debug)]
pub struct VerifiedCallback(pub ChargeReport);

impl<S: Send + Sync> FromRequest<S> for VerifiedCallback
where
    CallbackVerifier: FromRef<S>,
{
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let headers = request.headers().clone();
        let RawBody(body) = RawBody::from_request(request, state).await?;
        CallbackVerifier::from_ref(state).authenticate(http::signature_headers(&headers), &body).await?;
        http::parse(&body).map(VerifiedCallback)
    }
}

impl OperationInput for VerifiedCallback {
    fn operation_input(ctx: &mut GenContext, operation: &mut Operation) {
        SignedJson::<ChargeReport>::operation_input(ctx, operation);
    }
}
