//! The gateway's process: runs its API, its page and its webhooks until shutdown. It also has the paths with which an operator
//! plays the gateway's staff and the banks.

use std::sync::Arc;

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
use shop_platform::database;
use shop_platform::http::{self, AdminUser, ApiInfo, JsonBody, Path, Problem, Reply, http_client};
use shop_platform::signature::Secret;
use tokio_util::sync::CancellationToken;

use super::faults::{FaultInjector, GatewayFaultPlan};
use super::ledger::{self, Ledger, LedgerError};
use super::tables::intent;
use super::tables::refund::RefundStatus;
use super::webhooks::WebhookSender;
use super::{api, checkout};

#[derive(Clone, Debug)]
pub struct GatewaySimulatorOptions {
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub api_key: Secret,
    pub webhook_secret: Secret,
    /// Where the merchant receives webhooks.
    pub webhook_url: String,
    /// Where the browsers of buyers reach the gateway.
    pub public_url: String,
    /// The token for the staff's paths and the faults.
    pub admin_token: Option<Secret>,
}

#[derive(Debug)]
pub struct GatewaySimulator {
    app: AppState,
    sender: WebhookSender,
}

#[derive(Clone, Debug)]
pub struct AppState {
    pub(super) ledger: Ledger,
    pub(super) api_key: Secret,
    access: Arc<AccessControl>,
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

impl GatewaySimulator {
    pub async fn open(options: GatewaySimulatorOptions) -> anyhow::Result<GatewaySimulator> {
        let GatewaySimulatorOptions { db, clock, api_key, webhook_secret, webhook_url, public_url, admin_token } =
            options;
        let access = AccessControl::without_users(clock.clone(), admin_token);
        let ledger = Ledger {
            db,
            clock,
            faults: FaultInjector::default(),
            public_url: public_url.into(),
            changed: Arc::default(),
        };
        Box::pin(ledger.create_tables()).await?;
        let sender =
            WebhookSender { ledger: ledger.clone(), url: webhook_url, secret: webhook_secret, http: http_client() };
        Ok(GatewaySimulator { app: AppState { ledger, api_key, access }, sender })
    }

    pub async fn run(self, listener: Listener, shutdown: CancellationToken) -> anyhow::Result<()> {
        let calling = tokio::spawn(self.sender.run(shutdown.clone()));
        let routes = routes().merge(api::routes()).merge(checkout::routes());
        http::serve(listener, http::api_router(ABOUT, routes, self.app), shutdown).await;
        Ok(calling.await?)
    }
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Payment gateway",
    description: "The controls of the simulated payment gateway. Its paths under /v1 are a subset of Stripe's API, which Stripe documents.",
};

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/payments/{id}", get(read))
        .api_route("/payments/{id}/refund", post(refund))
        .api_route("/pending-refunds", post(end_pending_refunds))
        .api_route("/faults", put(plan_faults).get(planned_faults))
        .route("/readyz", axum::routing::get(http::alive))
}

async fn read(State(app): State<AppState>, _: AdminUser, Path(id): Path<String>) -> Reply<intent::Model> {
    Ok(Json(ledger::find(&app.ledger.db, &id).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StaffRefundRequest {
    /// Default: all that is not refunded yet.
    amount_minor: Option<i64>,
}

/// The gateway's own staff refunds a charge, for example after a complaint. The merchant learns it by a webhook.
async fn refund(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
    JsonBody(request): JsonBody<StaffRefundRequest>,
) -> Reply<intent::Model> {
    let tx = database::begin(&app.ledger.db).await?;
    app.ledger.refund(&tx, &id, request.amount_minor, RefundStatus::Succeeded).await?;
    app.ledger.commit(tx).await?;
    Ok(Json(ledger::find(&app.ledger.db, &id).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PendingRefundsRequest {
    succeed: bool,
}

/// Lets all pending refunds succeed or fail. Returns their number.
async fn end_pending_refunds(
    State(app): State<AppState>,
    _: AdminUser,
    JsonBody(request): JsonBody<PendingRefundsRequest>,
) -> Reply<u64> {
    Ok(Json(app.ledger.end_pending_refunds(request.succeed).await?))
}

async fn plan_faults(
    State(app): State<AppState>,
    _: AdminUser,
    JsonBody(plan): JsonBody<GatewayFaultPlan>,
) -> Reply<GatewayFaultPlan> {
    app.ledger.faults.plan(plan);
    Ok(Json(plan))
}

/// The faults that have not hit anybody yet.
async fn planned_faults(State(app): State<AppState>, _: AdminUser) -> Reply<GatewayFaultPlan> {
    Ok(Json(app.ledger.faults.left()))
}

impl From<LedgerError> for Problem {
    fn from(error: LedgerError) -> Problem {
        let (status, name) = match error {
            LedgerError::Database(error) => return error.into(),
            LedgerError::Unknown => (StatusCode::NOT_FOUND, "unknown_payment"),
            LedgerError::Status(_) | LedgerError::NoReturnUrl => (StatusCode::CONFLICT, "wrong_status"),
            LedgerError::RefundAmount(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
        };
        Problem::new(status, name, error)
    }
}
