//! The partners' process: one HTTP interface for carrier and provider, until shutdown.

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::{delete, get, post, put};
use axum::Json;
use axum::extract::{DefaultBodyLimit, FromRef, State};
use axum::http::StatusCode;
use mq_net::Listener;
use schemars::JsonSchema;
use sea_orm::DatabaseConnection;
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::{
    self, AdminUser, ApiInfo, JsonBody, MerchantKey, Path, Problem, Reply, SignedJson, SignedRequest,
};
use shop_platform::partners::{BatchRequest, ParcelHandoverRequest, TextMessageRequest};
use shop_platform::signature::Secret;
use tokio_util::sync::CancellationToken;

use super::carrier::{CarrierError, Parcel, ParcelStore};
use super::faults::{FaultInjector, PartnerFaultPlans};
use super::texts::{TextMessage, TextMessageError, TextMessageStore};

/// Enough for a few hundred texts.
const MAX_BATCH_BYTES: usize = 64 * 1024;

#[derive(Clone, Debug)]
pub struct PartnersOptions {
    pub db: DatabaseConnection,
    pub clock: Clock,
    /// The key that merchants share with the partners.
    pub secret: Secret,
    /// The token for reading parcels and texts, and for fault injection.
    pub admin_token: Option<Secret>,
}

#[derive(Debug)]
pub struct PartnerSimulator {
    app: AppState,
}

#[derive(Clone, Debug)]
pub struct AppState {
    parcels: ParcelStore,
    texts: TextMessageStore,
    merchant_key: MerchantKey,
    access: Arc<AccessControl>,
    carrier_faults: FaultInjector,
    text_faults: FaultInjector,
}

impl FromRef<AppState> for MerchantKey {
    fn from_ref(app: &AppState) -> MerchantKey {
        app.merchant_key.clone()
    }
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

impl PartnerSimulator {
    pub async fn open(options: PartnersOptions) -> anyhow::Result<PartnerSimulator> {
        let PartnersOptions { db, clock, secret, admin_token } = options;
        let app = AppState {
            parcels: ParcelStore::open(db.clone(), clock.clone()).await?,
            texts: TextMessageStore::open(db, clock.clone()).await?,
            access: AccessControl::without_users(clock.clone(), admin_token),
            merchant_key: MerchantKey { secret, clock },
            carrier_faults: FaultInjector::default(),
            text_faults: FaultInjector::default(),
        };
        Ok(PartnerSimulator { app })
    }

    pub async fn run(self, listener: Listener, shutdown: CancellationToken) -> anyhow::Result<()> {
        http::serve(listener, http::api_router(ABOUT, routes(), self.app), shutdown).await;
        Ok(())
    }
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Partners",
    description: "Simulated third parties: a carrier of parcels, and a provider of SMS and push messages. Merchants sign their \
                  requests.",
};

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/parcels", post(take))
        .api_route("/parcels/{order}", delete(recall).get(parcel))
        .api_route("/texts", post(send))
        .api_route("/texts/{recipient}", get(texts))
        .api_route("/totals", get(totals))
        .api_route("/faults", put(plan_faults))
        .route("/readyz", axum::routing::get(http::alive))
        .layer(DefaultBodyLimit::max(MAX_BATCH_BYTES))
}

async fn take(
    State(app): State<AppState>,
    SignedJson(batch): SignedJson<BatchRequest<ParcelHandoverRequest>>,
) -> Reply<Vec<Parcel>> {
    app.carrier_faults.inject(async { Ok(Json(app.parcels.take(batch.items).await?)) }).await
}

async fn recall(State(app): State<AppState>, Path(order): Path<String>, _: SignedRequest) -> Reply<Parcel> {
    app.carrier_faults.inject(async { Ok(Json(app.parcels.recall(&order).await?)) }).await
}

async fn parcel(State(app): State<AppState>, _: AdminUser, Path(order): Path<String>) -> Reply<Parcel> {
    Ok(Json(app.parcels.for_order(&order).await?))
}

async fn send(
    State(app): State<AppState>,
    SignedJson(batch): SignedJson<BatchRequest<TextMessageRequest>>,
) -> Reply<Vec<TextMessage>> {
    app.text_faults.inject(async { Ok(Json(app.texts.send(batch.items).await?)) }).await
}

/// The last texts of a user, newest first, as the user's phone has them.
async fn texts(State(app): State<AppState>, _: AdminUser, Path(recipient): Path<String>) -> Reply<Vec<TextMessage>> {
    Ok(Json(app.texts.for_recipient(&recipient).await?))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartnerTotals {
    /// Parcels that were taken and not recalled.
    pub parcels: u64,
    /// Requests to the carrier since the start, whatever became of them.
    pub carrier_requests: u64,
    pub texts: u64,
    /// Requests for texts since the start, whatever became of them.
    pub text_requests: u64,
}

async fn totals(State(app): State<AppState>, _: AdminUser) -> Reply<PartnerTotals> {
    Ok(Json(PartnerTotals {
        parcels: app.parcels.count().await?,
        carrier_requests: app.carrier_faults.requests(),
        texts: app.texts.count().await?,
        text_requests: app.text_faults.requests(),
    }))
}

async fn plan_faults(
    State(app): State<AppState>,
    _: AdminUser,
    JsonBody(plans): JsonBody<PartnerFaultPlans>,
) -> Reply<PartnerFaultPlans> {
    app.carrier_faults.plan(plans.carrier);
    app.text_faults.plan(plans.texts);
    Ok(Json(plans))
}

impl From<CarrierError> for Problem {
    fn from(error: CarrierError) -> Problem {
        let (status, name) = match error {
            CarrierError::Database(error) => return error.into(),
            CarrierError::Id(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_order"),
            CarrierError::Unknown(_) => (StatusCode::NOT_FOUND, "unknown_parcel"),
        };
        Problem::new(status, name, error)
    }
}

impl From<TextMessageError> for Problem {
    fn from(error: TextMessageError) -> Problem {
        let (status, name) = match error {
            TextMessageError::Database(error) => return error.into(),
            TextMessageError::Recipient(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_recipient"),
            TextMessageError::Key => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_key"),
            TextMessageError::Length(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_text"),
            TextMessageError::KeyReused(_) => (StatusCode::CONFLICT, "reused_key"),
        };
        Problem::new(status, name, error)
    }
}
