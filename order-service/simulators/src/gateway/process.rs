//! The gateway's process: runs its HTTP interface and its callbacks until shutdown.

use std::sync::Arc;
use std::time::Duration;

use aide::axum::ApiRouter;
use aide::axum::routing::{get, post, put};
use axum::Json;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use mq_net::Listener;
use schemars::JsonSchema;
use sea_orm::DatabaseConnection;
use serde::Deserialize;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::gateway::{ChargeReport, ChargeRequest, StatementCursor, StatementPage};
use shop_platform::http::{
    self, AdminUser, ApiInfo, JsonBody, MerchantKey, Path, Problem, Query, Reply, SignedJson, SignedRequest,
};
use shop_platform::signature::Secret;
use tokio_util::sync::CancellationToken;

use super::callback::CallbackSender;
use super::charges::{Charge, ChargeError, ChargeStore, ChargeTotals};
use super::faults::{FaultInjector, GatewayFault, GatewayFaultPlan};

/// Longer than any merchant waits for a response.
const HANG: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct GatewaySimulatorOptions {
    pub db: DatabaseConnection,
    pub clock: Clock,
    /// The key that merchants share with the gateway.
    pub secret: Secret,
    /// The token for the totals and the faults.
    pub admin_token: Option<Secret>,
}

#[derive(Debug)]
pub struct GatewaySimulator {
    app: AppState,
    sender: CallbackSender,
}

#[derive(Clone, Debug)]
pub struct AppState {
    charges: ChargeStore,
    merchant_key: MerchantKey,
    access: Arc<AccessControl>,
    faults: FaultInjector,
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

impl GatewaySimulator {
    pub async fn open(options: GatewaySimulatorOptions) -> anyhow::Result<GatewaySimulator> {
        let GatewaySimulatorOptions { db, clock, secret, admin_token } = options;
        let charges = ChargeStore::open(db, clock.clone()).await?;
        let faults = FaultInjector::default();
        let sender = CallbackSender::new(charges.clone(), clock.clone(), secret.clone(), faults.clone());
        let access = AccessControl::without_users(clock.clone(), admin_token);
        let app = AppState { charges, merchant_key: MerchantKey { secret, clock }, access, faults };
        Ok(GatewaySimulator { app, sender })
    }

    pub async fn run(self, listener: Listener, shutdown: CancellationToken) -> anyhow::Result<()> {
        let calling = tokio::spawn(self.sender.run(shutdown.clone()));
        http::serve(listener, http::api_router(ABOUT, routes(), self.app), shutdown).await;
        Ok(calling.await?)
    }
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Payment gateway",
    description: "A simulated third party that charges buyers. Merchants sign their requests.",
};

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/charge", post(charge))
        .api_route("/refund", post(refund))
        .api_route("/cancel", post(cancel))
        .api_route("/statement", get(statement))
        .api_route("/charges", get(totals))
        .api_route("/charges/{pay_id}", get(read))
        .api_route("/charges/{pay_id}/refund", post(refund_manually))
        .api_route("/faults", put(plan_faults).get(planned_faults))
        .route("/readyz", axum::routing::get(http::alive))
}

#[derive(Deserialize, JsonSchema)]
struct PaymentReference {
    pay_id: String,
}

async fn charge(State(app): State<AppState>, SignedJson(request): SignedJson<ChargeRequest>) -> Reply<Charge> {
    with_faults(&app.faults, [GatewayFault::RejectCharge, GatewayFault::HangCharge], app.charges.charge(&request)).await
}

async fn refund(State(app): State<AppState>, SignedJson(refund): SignedJson<PaymentReference>) -> Reply<Charge> {
    if app.faults.hits(GatewayFault::HideRefund) {
        app.charges.refund_without_callback(&refund.pay_id).await?;
        return Err(overloaded());
    }
    with_faults(&app.faults, [GatewayFault::RejectRefund, GatewayFault::HangRefund], app.charges.refund(&refund.pay_id))
        .await
}

async fn cancel(
    State(app): State<AppState>,
    SignedJson(payment): SignedJson<PaymentReference>,
) -> Reply<Option<ChargeReport>> {
    if app.faults.hits(GatewayFault::RejectCancellation) {
        return Err(overloaded());
    }
    Ok(Json(app.charges.cancel(&payment.pay_id).await?))
}

fn overloaded() -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", "try again later")
}

/// An injected rejection happens before the money moves, and an injected hang after it.
async fn with_faults(
    faults: &FaultInjector,
    [reject, hang]: [GatewayFault; 2],
    moving: impl Future<Output = Result<Charge, ChargeError>>,
) -> Reply<Charge> {
    if faults.hits(reject) {
        return Err(overloaded());
    }
    let charge = moving.await?;
    if faults.hits(hang) {
        tokio::time::sleep(HANG).await;
    }
    Ok(Json(charge))
}

async fn statement(
    State(app): State<AppState>,
    Query(after): Query<StatementCursor>,
    _: SignedRequest,
) -> Reply<StatementPage> {
    Ok(Json(app.charges.statement(&after).await?))
}

async fn totals(State(app): State<AppState>, _: AdminUser) -> Reply<ChargeTotals> {
    Ok(Json(app.charges.totals().await?))
}

async fn read(State(app): State<AppState>, _: AdminUser, Path(pay_id): Path<String>) -> Reply<Charge> {
    Ok(Json(app.charges.for_payment(&pay_id).await?))
}

/// The gateway's own staff refunds a charge, for example after a complaint. The merchant learns it by the callback.
async fn refund_manually(State(app): State<AppState>, _: AdminUser, Path(pay_id): Path<String>) -> Reply<Charge> {
    Ok(Json(app.charges.refund(&pay_id).await?))
}

async fn plan_faults(
    State(app): State<AppState>,
    _: AdminUser,
    JsonBody(plan): JsonBody<GatewayFaultPlan>,
) -> Reply<GatewayFaultPlan> {
    app.faults.plan(plan);
    Ok(Json(plan))
}

/// The faults that have not hit anybody yet.
async fn planned_faults(State(app): State<AppState>, _: AdminUser) -> Reply<GatewayFaultPlan> {
    Ok(Json(app.faults.left()))
}

impl From<ChargeError> for Problem {
    fn from(error: ChargeError) -> Problem {
        let (status, name) = match error {
            ChargeError::Database(error) => return error.into(),
            ChargeError::Amount(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
            ChargeError::Id(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_id"),
            ChargeError::CallbackUrl => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_callback_url"),
            ChargeError::OtherTerms(_) => (StatusCode::CONFLICT, "charged_with_other_terms"),
            ChargeError::Cancelled(_) => (StatusCode::CONFLICT, "cancelled_payment"),
            ChargeError::Unknown(_) => (StatusCode::NOT_FOUND, "unknown_payment"),
        };
        Problem::new(status, name, error)
    }
}
