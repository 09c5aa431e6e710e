//! The HTTP interface of the flash sale. Each handler translates one request and its reply.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use aide::axum::ApiRouter;
use aide::axum::routing::{get, post};
use altcha::Challenge;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use axum::middleware::map_response;
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::http::{
    AcceptedResponse, AdminUser, ApiInfo, EventStream, IdempotencyKey, JsonBody, LongPoll, Path, Problem, Reply,
    ShutdownSignal,
};
use shop_platform::sales::{NewSale, StockTopUpRequest, sale};

use crate::admission::limits::RequestRateLimiters;
use crate::admission::proofs::{ProofError, ProofOfWorkVerifier};
use crate::admission::tickets::{Ticket, TicketError, TicketIssuer};
use crate::extractors::{AnonymousUser, RateCheckedUser};
use crate::gate::{GateBuildError, GateError, GateRejection, GateStatus, RedisStockGate};
use crate::order_client::OrderClientError;
use crate::overview::{OverviewCache, SaleOverview};
use crate::progress_stream::{PurchaseWatchContext, StreamLimiter};
use crate::purchases::{
    BuyError, ProgressError, PurchaseProcessor, PurchaseProgress, PurchaseRequest, PurchaseResponse,
};
use crate::queue_position::QueueTracker;
use crate::reconciler::ReconcileError;
use crate::responses::{CacheableResponse, ErrorResponse, default_to_no_store};
use crate::sales::SaleOperations;

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Flash sale",
    description: "Many buyers, few units: a gate in Redis admits as many buyers as there are units, and order-service sells them.",
};

/// The state of the handlers. axum clones it several times for each request, so it is one pointer.
#[derive(Clone)]
pub struct AppStateHandle(pub Arc<AppState>);

impl Deref for AppStateHandle {
    type Target = AppState;

    fn deref(&self) -> &AppState {
        &self.0
    }
}

pub struct AppState {
    pub sales: SaleOperations,
    pub overviews: OverviewCache,
    pub purchases: PurchaseProcessor,
    pub gate: RedisStockGate,
    pub access: Arc<AccessControl>,
    pub proofs: ProofOfWorkVerifier,
    pub tickets: TicketIssuer,
    /// How long a proxy may cache the state of a sale, and that it is sold out.
    pub cache_ttl: Duration,
    pub limits: RequestRateLimiters,
    pub queue_tracker: QueueTracker,
    pub(crate) stream_limiter: StreamLimiter,
    /// The proxies that may name the address of a client.
    pub proxies: Arc<[IpAddr]>,
}

impl FromRef<AppStateHandle> for Arc<AccessControl> {
    fn from_ref(app: &AppStateHandle) -> Arc<AccessControl> {
        app.access.clone()
    }
}

pub fn routes() -> ApiRouter<AppStateHandle> {
    ApiRouter::new()
        .api_route("/sales", post(create).get(list))
        .api_route("/sales/{sale}", get(overview))
        .api_route("/sales/{sale}/warm-up", post(warm_up))
        .api_route("/sales/{sale}/start", post(start))
        .api_route("/sales/{sale}/stop", post(stop))
        .api_route("/sales/{sale}/top-up", post(top_up))
        .api_route("/sales/{sale}/challenge", get(challenge))
        .api_route("/sales/{sale}/tickets", post(ticket))
        // The ticket of a purchase begins with the purchase's id.
        .api_route("/sales/{sale}/purchases/{id}", get(progress).post(buy))
        .api_route("/sales/{sale}/purchases/{id}/events", get(events))
        .route("/readyz", axum::routing::get(ready))
        .layer(map_response(default_to_no_store))
}

/// A challenge for the ALTCHA widget.
#[derive(Serialize, JsonSchema)]
struct ChallengeResponse(#[schemars(with = "serde_json::Value")] Challenge);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TicketProofRequest {
    /// What the ALTCHA widget posts for a solved challenge. Each one counts once.
    proof: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BuyRequest {
    #[serde(default = "one")]
    quantity: i64,
}

fn one() -> i64 {
    1
}

async fn create(
    State(app): State<AppStateHandle>,
    _: AdminUser,
    JsonBody(new): JsonBody<NewSale>,
) -> Reply<sale::Model> {
    Ok(Json(app.sales.create(&new).await?))
}

async fn overview(
    State(app): State<AppStateHandle>,
    _: AnonymousUser,
    Path(sale): Path<String>,
) -> Result<CacheableResponse<SaleOverview>, Problem> {
    Ok(CacheableResponse(app.cache_ttl, app.overviews.get(&sale).await.map_err(|error| order_client_problem(&error))?))
}

async fn list(
    State(app): State<AppStateHandle>,
    _: AnonymousUser,
) -> Result<CacheableResponse<Vec<SaleOverview>>, Problem> {
    Ok(CacheableResponse(app.cache_ttl, app.overviews.list().await.map_err(|error| order_client_problem(&error))?))
}

/// Builds the sale's gate ahead of its start. A sale without a planned start opens at once. Returns `null` if the
/// gate follows a little later.
async fn warm_up(
    State(app): State<AppStateHandle>,
    _: AdminUser,
    Path(sale): Path<String>,
) -> Reply<Option<GateStatus>> {
    Ok(Json(app.sales.warm_up(&sale).await?))
}

/// Opens the sale now. Returns `null` if the gate follows a little later.
async fn start(State(app): State<AppStateHandle>, _: AdminUser, Path(sale): Path<String>) -> Reply<Option<GateStatus>> {
    Ok(Json(app.sales.start(&sale).await?))
}

/// Admits nobody any more. Returns `null` if the gate follows a little later.
async fn stop(State(app): State<AppStateHandle>, _: AdminUser, Path(sale): Path<String>) -> Reply<Option<GateStatus>> {
    Ok(Json(app.sales.stop(&sale).await?))
}

/// Adds units, once for each key. Returns `null` if the gate follows a little later.
async fn top_up(
    State(app): State<AppStateHandle>,
    _: AdminUser,
    Path(sale): Path<String>,
    IdempotencyKey(key): IdempotencyKey,
    JsonBody(added): JsonBody<StockTopUpRequest>,
) -> Reply<Option<GateStatus>> {
    Ok(Json(app.sales.top_up(&sale, &key, added.units).await?))
}

async fn challenge(
    State(app): State<AppStateHandle>,
    _: AnonymousUser,
    Path(sale): Path<String>,
) -> Result<Json<ChallengeResponse>, ErrorResponse> {
    reject_if_sold_out(&app, &sale).await?;
    Ok(Json(ChallengeResponse(app.proofs.challenge())))
}

/// Turns late buyers away before they have a ticket, with a response that a proxy may cache. The response to a purchase is
/// never cached, because its sender may be a winner who repeats the request.
async fn reject_if_sold_out(app: &AppState, sale_id: &str) -> Result<(), ErrorResponse> {
    let gate = app.gate.status(sale_id).await?;
    if gate.is_some_and(|gate| gate.left == 0) {
        return Err(ErrorResponse::SoldOut(app.cache_ttl));
    }
    Ok(())
}

async fn ticket(
    State(app): State<AppStateHandle>,
    RateCheckedUser(user): RateCheckedUser,
    Path(sale): Path<String>,
    JsonBody(TicketProofRequest { proof }): JsonBody<TicketProofRequest>,
) -> Result<Json<Ticket>, ErrorResponse> {
    reject_if_sold_out(&app, &sale).await?;
    app.proofs.spend(proof.as_deref()).await?;
    Ok(Json(app.tickets.issue(&sale, &user)))
}

/// The last part of the path is a ticket. The same ticket makes the same purchase, however often it is posted.
async fn buy(
    State(app): State<AppStateHandle>,
    RateCheckedUser(user_id): RateCheckedUser,
    Path((sale_id, ticket)): Path<(String, String)>,
    JsonBody(BuyRequest { quantity }): JsonBody<BuyRequest>,
) -> Result<AcceptedResponse<PurchaseResponse>, ErrorResponse> {
    let purchase_id = app.tickets.purchase_id(&ticket, &sale_id, &user_id)?;
    let request = PurchaseRequest { purchase_id, sale_id, user_id, quantity };
    Ok(AcceptedResponse(Box::pin(app.purchases.buy(request)).await?))
}

/// With `?wait`, responds once the purchase has an order or is rejected.
async fn progress(
    State(app): State<AppStateHandle>,
    RateCheckedUser(user): RateCheckedUser,
    Path((sale, id)): Path<(String, String)>,
    wait: LongPoll,
) -> Result<Json<PurchaseProgress>, ErrorResponse> {
    let is_decided = |progress: &PurchaseProgress| !matches!(progress, PurchaseProgress::Queued(_));
    let progress = wait.until(is_decided, || app.purchases.progress(&sale, &user, &id)).await?;
    if !is_decided(&progress)
        && let Some(location) = app.queue_tracker.find(&id).await
    {
        return Ok(Json(PurchaseProgress::Queued(app.queue_tracker.estimate(&location).await)));
    }
    Ok(Json(progress))
}

/// Server-sent events with the progress of the purchase, until it has an order or is rejected.
async fn events(
    State(app): State<AppStateHandle>,
    RateCheckedUser(user_id): RateCheckedUser,
    Path((sale_id, purchase_id)): Path<(String, String)>,
    Extension(ShutdownSignal(stopping)): Extension<ShutdownSignal>,
) -> Result<EventStream<PurchaseProgress>, ErrorResponse> {
    let purchases = app.purchases.clone();
    let queue_tracker = app.queue_tracker.clone();
    PurchaseWatchContext { purchases, queue_tracker, sale_id, user_id, purchase_id, stopping }
        .events(&app.stream_limiter)
}

/// Returns success once the service is registered for checkbacks and can use the gate's Redis.
async fn ready(State(app): State<AppStateHandle>) -> Result<&'static str, Problem> {
    if !app.purchases.is_registered() {
        let detail = "not registered for checkback at the broker";
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not_registered", detail));
    }
    app.gate.probe().await?;
    Ok("ok: registered for checkback, gate reachable\n")
}

impl From<GateError> for Problem {
    fn from(error: GateError) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "gate_unavailable", error)
    }
}

impl From<OrderClientError> for Problem {
    fn from(error: OrderClientError) -> Problem {
        order_client_problem(&error)
    }
}

fn order_client_problem(error: &OrderClientError) -> Problem {
    match error {
        OrderClientError::Rejected(problem) => problem.clone(),
        OrderClientError::Unreachable(_) => Problem::new(StatusCode::BAD_GATEWAY, "order_service_unavailable", error),
    }
}

impl From<ReconcileError> for Problem {
    fn from(error: ReconcileError) -> Problem {
        let (status, name) = match error {
            ReconcileError::OrderClient(error) => return error.into(),
            ReconcileError::Build(GateBuildError::Gate(error)) => return error.into(),
            ReconcileError::Queue(_) => (StatusCode::SERVICE_UNAVAILABLE, "queue_unavailable"),
            ReconcileError::Open => (StatusCode::CONFLICT, "already_open"),
            ReconcileError::NotDrained(_) => (StatusCode::CONFLICT, "not_drained"),
            ReconcileError::Build(GateBuildError::Evicts) => (StatusCode::CONFLICT, "redis_evicts"),
            ReconcileError::Build(GateBuildError::Busy | GateBuildError::Superseded) => {
                (StatusCode::CONFLICT, "superseded")
            }
        };
        Problem::new(status, name, error)
    }
}

impl From<BuyError> for Problem {
    fn from(error: BuyError) -> Problem {
        let (status, name) = match &error {
            BuyError::Gate(_) => (StatusCode::SERVICE_UNAVAILABLE, "gate_unavailable"),
            BuyError::Queue(_) => (StatusCode::SERVICE_UNAVAILABLE, "queue_unavailable"),
            BuyError::Rejected(GateRejection::NotStarted) => (StatusCode::CONFLICT, "not_started"),
            BuyError::Rejected(GateRejection::Closed) => (StatusCode::CONFLICT, "closed"),
            BuyError::Rejected(GateRejection::Limited { .. }) => (StatusCode::CONFLICT, "limited"),
            BuyError::Rejected(GateRejection::SoldOut) => (StatusCode::CONFLICT, "sold_out"),
            BuyError::Rejected(GateRejection::Fenced) => (StatusCode::CONFLICT, "timed_out"),
        };
        Problem::new(status, name, error)
    }
}

impl From<ProofError> for Problem {
    fn from(error: ProofError) -> Problem {
        let name = match &error {
            ProofError::Missing | ProofError::Invalid => "invalid_proof",
            ProofError::Expired => "expired_proof",
            ProofError::Used => "used_proof",
            ProofError::Redis(_) => return Problem::new(StatusCode::SERVICE_UNAVAILABLE, "gate_unavailable", error),
        };
        Problem::new(StatusCode::FORBIDDEN, name, error)
    }
}

impl From<TicketError> for Problem {
    fn from(error: TicketError) -> Problem {
        let name = match error {
            TicketError::Invalid => "invalid_ticket",
            TicketError::Expired => "expired_ticket",
        };
        Problem::new(StatusCode::FORBIDDEN, name, error)
    }
}

impl From<ProgressError> for Problem {
    fn from(error: ProgressError) -> Problem {
        match error {
            ProgressError::Gate(error) => error.into(),
            ProgressError::OrderClient(error) => order_client_problem(&error),
            ProgressError::Rebuilding => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "gate_unavailable", error),
        }
    }
}
