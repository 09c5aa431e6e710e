//! The HTTP interface of the order service. Each handler translates one request and its reply.

use std::ops::Deref;
use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::{get, post};
use axum::Json;
use axum::extract::{DefaultBodyLimit, FromRef, State};
use axum::http::StatusCode;
use axum::response::NoContent;
use mq_admin::explain::Explanation;
use schemars::JsonSchema;
use sea_orm::DbErr;
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::http::{
    AcceptedResponse, AdminUser, ApiInfo, CreatedResponse, IdempotencyKey, JsonBody, LongPoll, Path, Problem, Query,
    Reply, SessionUser,
};
use shop_platform::sales::{
    GateStockSnapshot, GateStockSnapshotRequest, NewSale, PurchaseOutcome, PurchaseQuery, SaleListQuery, SaleWithStats,
    StockReleaseRequest, StockTopUpRequest,
};

use super::campaigns::CampaignStore;
use super::context::OrderContext;
use super::pagination::{self, OrderFilter, Page, PageCursor, RefundFilter};
use super::payments::{self, PaymentRequest, PaymentResponse};
use super::placement::{self, NewOrder};
use super::products::{NewProduct, Products};
use super::reader::{self, Order};
use super::reconciliation::{self, ReconciliationReport};
use super::sales::SaleStore;
use super::settlement::{self, SettlementResult};
use super::stock::{self, ProductStock};
use super::tables::{OrderState, coupon, order, payment, product, sale};
use super::users::{LoginRequest, UserStore};
use super::webhooks::{MAX_WEBHOOK_BYTES, VerifiedWebhook};
use super::{closer, coupons, payment_rows, refunds, removal, shipping};

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Order service",
    description: "Products, logins, orders and their payments, coupons, and the orders of flash sales.",
};

/// The state of the handlers. axum clones it several times for each request, so it is one pointer.
#[derive(Clone)]
pub struct AppState(pub Arc<AppStateInner>);

impl Deref for AppState {
    type Target = AppStateInner;

    fn deref(&self) -> &AppStateInner {
        &self.0
    }
}

pub struct AppStateInner {
    pub(super) orders: OrderContext,
    pub(super) access: Arc<AccessControl>,
    pub(super) users: UserStore,
    pub(super) products: Products,
    pub(super) sales: SaleStore,
    pub(super) campaigns: CampaignStore,
    /// Queries the brokers about messages.
    pub(super) admin: mq_admin::Admin,
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/sessions", post(log_in))
        .api_route("/products", get(products))
        .api_route("/products/{id}", get(read_product).put(put_product))
        .api_route("/coupons", get(coupons))
        .api_route("/orders", post(place).get(list))
        .api_route("/orders/{id}", get(read).delete(remove))
        .api_route("/orders/{id}/timeline", get(timeline))
        .api_route("/orders/{id}/pay", post(pay))
        .api_route("/orders/{id}/payments", get(read_payments))
        .api_route("/orders/{id}/cancel", post(cancel))
        .api_route("/orders/{id}/complete", post(complete))
        .api_route("/orders/{id}/refund", post(refund))
        .api_route("/orders/{id}/retry-refund", post(retry_refund))
        .api_route("/orders/{id}/repayment", post(record_repayment))
        .api_route("/orders/{id}/return-request", post(request_return))
        .api_route("/orders/{id}/return", post(accept_return))
        .api_route("/admin/orders", get(all_orders))
        .api_route("/admin/payments", get(all_payments))
        .api_route("/admin/refunds", get(all_refunds))
        .api_route("/admin/stock", get(all_stock))
        .api_route("/gateway/webhook", post(webhook).layer(DefaultBodyLimit::max(MAX_WEBHOOK_BYTES)))
        .api_route("/reconciliation", post(reconcile))
        .api_route("/sales", post(create_sale).get(recent_sales))
        .api_route("/sales/{id}", get(sale_stats))
        .api_route("/sales/{id}/warm-up", post(warm_up_sale))
        .api_route("/sales/{id}/start", post(start_sale))
        .api_route("/sales/{id}/stop", post(stop_sale))
        .api_route("/sales/{id}/top-up", post(top_up_sale))
        .api_route("/sales/{id}/release", post(release_sale))
        .api_route("/sales/{id}/gate-plan", post(gate_plan))
        .api_route("/purchases", get(purchase))
}

/// A user's session.
#[derive(Serialize, JsonSchema)]
struct SessionResponse {
    /// For the header `Authorization: Bearer …`.
    token: String,
    expires_ms: i64,
}

async fn log_in(
    State(app): State<AppState>,
    JsonBody(login): JsonBody<LoginRequest>,
) -> Result<CreatedResponse<SessionResponse>, Problem> {
    let session = app.users.log_in(login).await?;
    Ok(CreatedResponse(SessionResponse { token: session.token, expires_ms: session.expires_s * 1000 }))
}

async fn products(State(app): State<AppState>) -> Reply<Vec<product::Model>> {
    Ok(Json(app.products.list().await?))
}

async fn read_product(State(app): State<AppState>, Path(id): Path<String>) -> Reply<product::Model> {
    Ok(Json(app.products.get(&id).await?))
}

async fn put_product(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
    JsonBody(new): JsonBody<NewProduct>,
) -> Reply<product::Model> {
    Ok(Json(app.products.put(&id, new).await?))
}

async fn coupons(State(app): State<AppState>, SessionUser(user): SessionUser) -> Reply<Vec<coupon::Model>> {
    Ok(Json(coupons::usable(&app.orders.db, &user, app.orders.clock.now_ms()).await?))
}

async fn place(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    IdempotencyKey(key): IdempotencyKey,
    JsonBody(new): JsonBody<NewOrder>,
) -> Result<CreatedResponse<Order>, Problem> {
    Ok(CreatedResponse(placement::place(&app.orders, &user, &key, &new).await?))
}

async fn list(State(app): State<AppState>, SessionUser(user): SessionUser) -> Reply<Vec<Order>> {
    Ok(Json(reader::list(&app.orders.db, &user).await?))
}

/// With `?wait`, responds once the order is paid or closed.
async fn read(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
    wait: LongPoll,
) -> Reply<Order> {
    let is_decided = |order: &Order| order.row.state != OrderState::Created;
    Ok(Json(wait.until(is_decided, || reader::read_own(&app.orders.db, &user, &id)).await?))
}

/// What became of the order's messages, as `mq explain` shows it: the requests, the transactions, and each service's effect.
/// The last eight digits of the id are enough.
async fn timeline(State(app): State<AppState>, _: AdminUser, Path(id): Path<String>) -> Reply<Explanation> {
    let id = reader::expand_id(&app.orders.db, id).await?;
    let unavailable = |error| Problem::new(StatusCode::SERVICE_UNAVAILABLE, "queue_unavailable", error);
    Ok(Json(app.admin.explain(&id, None).await.map_err(unavailable)?))
}

async fn all_orders(
    State(app): State<AppState>,
    _: AdminUser,
    Query(filter): Query<OrderFilter>,
    Query(cursor): Query<PageCursor>,
) -> Reply<Page<order::Model>> {
    Ok(Json(pagination::orders(&app.orders.db, filter, cursor).await?))
}

async fn all_payments(
    State(app): State<AppState>,
    _: AdminUser,
    Query(cursor): Query<PageCursor>,
) -> Reply<Page<payment::Model>> {
    Ok(Json(pagination::payments(&app.orders.db, cursor).await?))
}

async fn all_refunds(
    State(app): State<AppState>,
    _: AdminUser,
    Query(filter): Query<RefundFilter>,
    Query(cursor): Query<PageCursor>,
) -> Reply<Page<payment::Model>> {
    Ok(Json(pagination::refunds(&app.orders.db, filter, cursor).await?))
}

async fn all_stock(State(app): State<AppState>, _: AdminUser) -> Reply<Vec<ProductStock>> {
    Ok(Json(stock::count(&app.orders.db).await?))
}

/// Removes a closed order.
async fn remove(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
) -> Result<NoContent, Problem> {
    removal::remove(&app.orders.db, &user, &id).await?;
    Ok(NoContent)
}

/// Responds with 402 `payment_declined` if the bank declines. The buyer can then try again.
async fn pay(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
    JsonBody(request): JsonBody<PaymentRequest>,
) -> Result<AcceptedResponse<PaymentResponse>, Problem> {
    // In a task of its own, a rejected card counts as an attempt also if the client hangs up.
    let paying = tokio::spawn(async move { Box::pin(payments::start(&app.orders, &user, &id, request)).await });
    let response =
        paying.await.unwrap_or_else(|error| Err(DbErr::Custom(format!("the payment's task failed: {error}")).into()));
    Ok(AcceptedResponse(response?))
}

/// All attempts to pay an order, oldest first.
async fn read_payments(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
) -> Reply<Vec<payment::Model>> {
    let (_, payments) = reader::read_own_with_payments(&app.orders.db, &user, &id).await?;
    Ok(Json(payments))
}

async fn cancel(State(app): State<AppState>, SessionUser(user): SessionUser, Path(id): Path<String>) -> Reply<Order> {
    Ok(Json(closer::cancel(&app.orders, &user, &id).await?))
}

async fn complete(State(app): State<AppState>, SessionUser(user): SessionUser, Path(id): Path<String>) -> Reply<Order> {
    Ok(Json(shipping::complete(&app.orders, &user, &id).await?))
}

async fn refund(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
) -> Result<AcceptedResponse<Order>, Problem> {
    Ok(AcceptedResponse(refunds::request(&app.orders, &user, &id).await?))
}

/// Asks the gateway again for the order's refunds that have failed. Returns the order's payments.
async fn retry_refund(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
) -> Result<AcceptedResponse<Vec<payment::Model>>, Problem> {
    refunds::repeat_failed(&app.orders, &id).await?;
    Ok(AcceptedResponse(payment_rows::for_order(&app.orders.db, &id).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RepaymentRequest {
    /// The `id` of the payment whose refund has failed.
    payment_id: String,
}

/// Records that the money of a failed refund was returned outside the gateway. Returns the order's payments.
async fn record_repayment(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
    JsonBody(request): JsonBody<RepaymentRequest>,
) -> Reply<Vec<payment::Model>> {
    refunds::record_repayment(&app.orders, &id, &request.payment_id).await?;
    Ok(Json(payment_rows::for_order(&app.orders.db, &id).await?))
}

async fn request_return(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
) -> Reply<Order> {
    Ok(Json(refunds::request_return(&app.orders, &user, &id).await?))
}

/// The warehouse has the goods of a paid order. They are for sale again, and the money goes back.
async fn accept_return(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
) -> Result<AcceptedResponse<Order>, Problem> {
    Ok(AcceptedResponse(refunds::accept_return(&app.orders, &id).await?))
}

/// What became of a webhook.
#[derive(Serialize, JsonSchema)]
struct WebhookResponse {
    result: SettlementResult,
}

/// The payment gateway reports that a payment has changed.
async fn webhook(State(app): State<AppState>, VerifiedWebhook(payment_id): VerifiedWebhook) -> Reply<WebhookResponse> {
    let result = match payment_id {
        Some(id) => settlement::refresh(&app.orders, &id).await?,
        None => SettlementResult::Ignored,
    };
    Ok(Json(WebhookResponse { result }))
}

#[derive(Deserialize, JsonSchema)]
struct ReconciliationQuery {
    /// Also compares the charges that earlier runs have compared.
    #[serde(default)]
    all: bool,
}

/// Compares the payments with the gateway's charges and refunds now.
async fn reconcile(
    State(app): State<AppState>,
    _: AdminUser,
    Query(query): Query<ReconciliationQuery>,
) -> Reply<ReconciliationReport> {
    Ok(Json(reconciliation::run(&app.orders, query.all).await?))
}

async fn create_sale(
    State(app): State<AppState>,
    _: AdminUser,
    JsonBody(new): JsonBody<NewSale>,
) -> Reply<sale::Model> {
    Ok(Json(app.sales.create(&new).await?))
}

/// The sales that are not over, or ended within the last day.
async fn recent_sales(
    State(app): State<AppState>,
    _: AdminUser,
    Query(query): Query<SaleListQuery>,
) -> Reply<Vec<sale::Model>> {
    Ok(Json(app.campaigns.list_recent(query).await?))
}

async fn sale_stats(State(app): State<AppState>, Path(id): Path<String>) -> Reply<SaleWithStats> {
    Ok(Json(app.sales.with_stats(&id).await?))
}

/// Lets the sale open when it was planned to. One without a planned start opens now.
async fn warm_up_sale(State(app): State<AppState>, _: AdminUser, Path(id): Path<String>) -> Reply<sale::Model> {
    Ok(Json(app.campaigns.warm_up(&id).await?))
}

async fn start_sale(State(app): State<AppState>, _: AdminUser, Path(id): Path<String>) -> Reply<sale::Model> {
    Ok(Json(app.campaigns.start(&id).await?))
}

async fn stop_sale(State(app): State<AppState>, _: AdminUser, Path(id): Path<String>) -> Reply<sale::Model> {
    Ok(Json(app.campaigns.stop(&id).await?))
}

async fn top_up_sale(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
    IdempotencyKey(key): IdempotencyKey,
    JsonBody(added): JsonBody<StockTopUpRequest>,
) -> Reply<sale::Model> {
    Ok(Json(app.campaigns.top_up(&id, &key, added.units).await?))
}

/// Gives the units of a sale that is over back to its product, unless an admitted purchase still needs one.
async fn release_sale(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
    JsonBody(gate): JsonBody<StockReleaseRequest>,
) -> Reply<sale::Model> {
    Ok(Json(app.campaigns.release(&id, gate).await?))
}

async fn gate_plan(
    State(app): State<AppState>,
    _: AdminUser,
    Path(id): Path<String>,
    JsonBody(lost): JsonBody<GateStockSnapshotRequest>,
) -> Reply<GateStockSnapshot> {
    Ok(Json(app.campaigns.plan_gate(&id, lost).await?))
}

async fn purchase(
    State(app): State<AppState>,
    _: AdminUser,
    Query(wanted): Query<PurchaseQuery>,
) -> Reply<PurchaseOutcome> {
    Ok(Json(app.sales.outcome(&wanted).await?))
}
