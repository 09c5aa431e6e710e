//! The paths under `/v1`: Stripe's form requests, JSON responses, errors and idempotency keys. A parameter outside the subset is
//! rejected, and not ignored.

use std::time::Duration;

use axum::extract::{FromRequest, Request, State};
use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use sea_orm::{ColumnTrait, DatabaseTransaction, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect, QueryTrait};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shop_platform::access::is_valid_id;
use shop_platform::gateway::{charge_step_minor, minimum_charge_minor};
use shop_platform::http::{Path, RawBody};
use shop_platform::signature::constant_time_eq;
use shop_platform::{database, money};

use super::faults::GatewayFault;
use super::ledger::{self, LedgerError};
use super::process::AppState;
use super::tables::intent::{self, IntentStatus};
use super::tables::refund::RefundStatus;
use super::tables::{event, idempotency_key};
use super::{ALIPAY, CARD, DECLINED_CARD, PROCESSING_ACCOUNT, SECURE_CARD, objects};

/// Longer than any merchant waits for a response.
const HANG: Duration = Duration::from_secs(30);
/// Stripe's limits.
const MAX_KEY_BYTES: usize = 255;
const MAX_PAGE_SIZE: u64 = 100;

pub(super) fn routes() -> Router<AppState> {
    Router::new()
        .route("/v1/payment_intents", post(create))
        .route("/v1/payment_intents/{id}", get(read))
        .route("/v1/payment_intents/{id}/confirm", post(confirm))
        .route("/v1/payment_intents/{id}/cancel", post(cancel))
        .route("/v1/refunds", post(refund))
        .route("/v1/events", get(events))
}

#[derive(Debug)]
struct ApiResponse(StatusCode, Value);

/// An error ends a request before its work, so its idempotency key stays unused.
type ApiResult = Result<ApiResponse, ApiResponse>;

impl ApiResponse {
    fn ok(object: Value) -> ApiResponse {
        ApiResponse(StatusCode::OK, object)
    }

    fn error(status: StatusCode, kind: &str, message: impl std::fmt::Display) -> ApiResponse {
        ApiResponse(status, json!({"error": {"type": kind, "message": message.to_string()}}))
    }

    fn invalid(message: impl std::fmt::Display) -> ApiResponse {
        ApiResponse::error(StatusCode::BAD_REQUEST, "invalid_request_error", message)
    }

    fn internal_error() -> ApiResponse {
        ApiResponse::error(StatusCode::INTERNAL_SERVER_ERROR, "api_error", "An unknown error occurred.")
    }

    fn overloaded() -> ApiResponse {
        ApiResponse::error(StatusCode::SERVICE_UNAVAILABLE, "api_error", "Try again later.")
    }
}

impl IntoResponse for ApiResponse {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl From<DbErr> for ApiResponse {
    fn from(error: DbErr) -> ApiResponse {
        tracing::warn!(%error, "a request failed in the database");
        ApiResponse::overloaded()
    }
}

impl From<LedgerError> for ApiResponse {
    fn from(error: LedgerError) -> ApiResponse {
        match error {
            LedgerError::Database(error) => error.into(),
            LedgerError::Unknown => ApiResponse::error(StatusCode::NOT_FOUND, "invalid_request_error", error),
            _ => ApiResponse::invalid(error),
        }
    }
}

/// A request with the merchant's key. `form` is its body, or the query of a GET.
struct ApiRequest<T> {
    form: T,
    idempotency_key: Option<String>,
    /// The path and the parameters, which a repeated key must repeat.
    text: String,
}

impl<T: DeserializeOwned> FromRequest<AppState> for ApiRequest<T> {
    type Rejection = ApiResponse;

    async fn from_request(request: Request, app: &AppState) -> Result<Self, ApiResponse> {
        let headers = request.headers();
        let header = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let authorization = header(AUTHORIZATION.as_str()).unwrap_or_default();
        let api_key = authorization.strip_prefix("Bearer ").unwrap_or_default();
        if !constant_time_eq(api_key.as_bytes(), app.api_key.as_bytes()) {
            return Err(ApiResponse::error(StatusCode::UNAUTHORIZED, "invalid_request_error", "The API key is wrong."));
        }
        let idempotency_key = header("idempotency-key");
        if idempotency_key.as_ref().is_some_and(|key| key.len() > MAX_KEY_BYTES) {
            return Err(ApiResponse::invalid(format!("An idempotency key has at most {MAX_KEY_BYTES} bytes.")));
        }
        let uri = request.uri().clone();
        let RawBody(body) =
            RawBody::from_request(request, app).await.map_err(|problem| ApiResponse::invalid(problem.detail()))?;
        let parameters = uri.query().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        let text = format!("{}?{parameters}", uri.path());
        // PostgreSQL does not store this character.
        if text.contains("%00") || text.contains('\0') {
            return Err(ApiResponse::invalid("The request contains the character NUL."));
        }
        let form = serde_urlencoded::from_str(&parameters).map_err(ApiResponse::invalid)?;
        Ok(ApiRequest { form, idempotency_key, text })
    }
}

impl<T> ApiRequest<T> {
    /// Responds with 500 without doing the work. Like Stripe, it stores that response for the request's key.
    async fn fail(&self, app: &AppState) -> ApiResult {
        let tx = database::begin(&app.ledger.db).await?;
        self.commit(app, tx, Ok(ApiResponse::internal_error())).await
    }

    /// Commits work that has added an event, and wakes the sender of webhooks.
    async fn commit_with_event(
        &self,
        app: &AppState,
        tx: DatabaseTransaction,
        result: Result<ApiResponse, LedgerError>,
    ) -> ApiResult {
        let response = self.commit(app, tx, result).await;
        app.ledger.changed.notify_one();
        response
    }

    /// Commits the request's work together with its key. If the key was used before, undoes the work and returns that response.
    async fn commit(
        &self,
        app: &AppState,
        tx: DatabaseTransaction,
        result: Result<ApiResponse, LedgerError>,
    ) -> ApiResult {
        let response = match result {
            Err(LedgerError::Database(error)) => return Err(error.into()),
            result => result.unwrap_or_else(ApiResponse::from),
        };
        let Some(key) = &self.idempotency_key else {
            tx.commit().await?;
            return Ok(response);
        };
        let status = response.0.as_u16().into();
        let row = idempotency_key::Model {
            id: key.clone(),
            request: self.text.clone(),
            status,
            response: response.1.to_string(),
        };
        let Err(error) = database::insert_all::<idempotency_key::ActiveModel>(&tx, vec![row]).await else {
            tx.commit().await?;
            return Ok(response);
        };
        tx.rollback().await?;
        let first = idempotency_key::Entity::find_by_id(key).one(&app.ledger.db).await?.ok_or(error)?;
        if first.request != self.text {
            let message = "This idempotency key was used with other parameters.";
            return Err(ApiResponse::error(StatusCode::BAD_REQUEST, "idempotency_error", message));
        }
        let status = u16::try_from(first.status).ok().and_then(|status| StatusCode::from_u16(status).ok());
        Ok(ApiResponse(status.unwrap_or_default(), serde_json::from_str(&first.response).unwrap_or_default()))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CreateForm {
    amount: i64,
    currency: String,
    payment_method: Option<String>,
    #[serde(rename = "payment_method_data[type]")]
    wallet: Option<String>,
    #[serde(rename = "metadata[order_id]", default)]
    order_id: String,
}

async fn create(State(app): State<AppState>, request: ApiRequest<CreateForm>) -> ApiResult {
    let CreateForm { amount, currency, payment_method, wallet, order_id } = &request.form;
    money::check_range("amount", *amount, money::MAX_AMOUNT_MINOR).map_err(ApiResponse::invalid)?;
    let iso_code = currency.to_ascii_uppercase();
    money::currency(&iso_code).map_err(ApiResponse::invalid)?;
    let minimum_minor = minimum_charge_minor(&iso_code);
    if *amount < minimum_minor {
        let minimum = money::display(minimum_minor, &iso_code);
        return Err(ApiResponse::invalid(format!("The amount must be at least {minimum}.")));
    }
    let step_minor = charge_step_minor(&iso_code);
    if *amount % step_minor != 0 {
        return Err(ApiResponse::invalid(format!("The amount must be a multiple of {step_minor}.")));
    }
    if !order_id.is_empty() && !is_valid_id(order_id) {
        return Err(ApiResponse::invalid("metadata[order_id] must have at most 64 printable ASCII characters."));
    }
    let ((Some(method @ (CARD | DECLINED_CARD | SECURE_CARD | PROCESSING_ACCOUNT)), None)
    | (None, Some(method @ ALIPAY))) = (payment_method.as_deref(), wallet.as_deref())
    else {
        let known = format!(
            "The simulator knows the payment methods {CARD}, {DECLINED_CARD}, {SECURE_CARD}, {PROCESSING_ACCOUNT} and {ALIPAY}."
        );
        return Err(ApiResponse::invalid(known));
    };
    if app.ledger.faults.hits(GatewayFault::FailCreation) {
        return request.fail(&app).await;
    }
    let terms = intent::Model {
        order_id: order_id.clone(),
        amount_minor: *amount,
        currency: currency.to_ascii_lowercase(),
        method: method.to_owned(),
        ..intent::Model::default()
    };
    let tx = database::begin(&app.ledger.db).await?;
    let row = app.ledger.create(&tx, terms).await?;
    request.commit(&app, tx, Ok(intent_response(&app, &row))).await
}

fn intent_response(app: &AppState, row: &intent::Model) -> ApiResponse {
    let object = objects::intent(row, &app.ledger.public_url, None);
    if row.status != IntentStatus::RequiresPaymentMethod {
        return ApiResponse::ok(object);
    }
    let mut error = objects::decline();
    error["payment_intent"] = object;
    ApiResponse(StatusCode::PAYMENT_REQUIRED, json!({"error": error}))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadQuery {
    #[serde(rename = "expand[]", alias = "expand[0]")]
    expand: Option<Expansion>,
}

#[derive(Deserialize)]
enum Expansion {
    #[serde(rename = "latest_charge.refunds")]
    Refunds,
}

async fn read(State(app): State<AppState>, Path(id): Path<String>, request: ApiRequest<ReadQuery>) -> ApiResult {
    let row = ledger::find(&app.ledger.db, &id).await?;
    let refunds = match request.form.expand {
        Some(Expansion::Refunds) => Some(ledger::refunds(&app.ledger.db, &id).await?),
        None => None,
    };
    Ok(ApiResponse::ok(objects::intent(&row, &app.ledger.public_url, refunds.as_deref())))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfirmForm {
    return_url: Option<String>,
}

async fn confirm(State(app): State<AppState>, Path(id): Path<String>, request: ApiRequest<ConfirmForm>) -> ApiResult {
    let return_url = request.form.return_url.as_deref().map(parse_return_url).transpose()?;
    reject_if(&app, GatewayFault::RejectCharge)?;
    if app.ledger.faults.hits(GatewayFault::FailCharge) {
        return request.fail(&app).await;
    }
    let tx = database::begin(&app.ledger.db).await?;
    let result = app.ledger.confirm(&tx, &id, return_url).await.map(|row| {
        if app.ledger.faults.hits(GatewayFault::HideCharge) {
            ApiResponse::internal_error()
        } else {
            intent_response(&app, &row)
        }
    });
    let response = request.commit_with_event(&app, tx, result).await;
    hang_if(&app, GatewayFault::HangCharge).await;
    response
}

fn parse_return_url(text: &str) -> Result<String, ApiResponse> {
    let url = reqwest::Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(String::from).ok_or_else(|| ApiResponse::invalid("return_url must be an http or https URL."))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyForm {}

async fn cancel(State(app): State<AppState>, Path(id): Path<String>, request: ApiRequest<EmptyForm>) -> ApiResult {
    reject_if(&app, GatewayFault::RejectCancellation)?;
    let tx = database::begin(&app.ledger.db).await?;
    let result = app.ledger.cancel(&tx, &id).await.map(|row| intent_response(&app, &row));
    request.commit_with_event(&app, tx, result).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RefundForm {
    payment_intent: String,
    amount: Option<i64>,
}

async fn refund(State(app): State<AppState>, request: ApiRequest<RefundForm>) -> ApiResult {
    reject_if(&app, GatewayFault::RejectRefund)?;
    if app.ledger.faults.hits(GatewayFault::FailRefund) {
        return request.fail(&app).await;
    }
    let is_held = app.ledger.faults.hits(GatewayFault::HoldRefund);
    let status = if is_held { RefundStatus::Pending } else { RefundStatus::Succeeded };
    let tx = database::begin(&app.ledger.db).await?;
    let result = app.ledger.refund(&tx, &request.form.payment_intent, request.form.amount, status).await;
    let response = request.commit_with_event(&app, tx, result.map(|row| ApiResponse::ok(objects::refund(&row)))).await;
    hang_if(&app, GatewayFault::HangRefund).await;
    reject_if(&app, GatewayFault::HideRefund)?;
    response
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EventQuery {
    /// A type, or a prefix and `*`.
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(rename = "created[gte]", default)]
    since_s: i64,
    limit: Option<u64>,
    starting_after: Option<String>,
}

async fn events(State(app): State<AppState>, request: ApiRequest<EventQuery>) -> ApiResult {
    let EventQuery { kind, since_s, limit, starting_after } = request.form;
    let limit = limit.unwrap_or(10).clamp(1, MAX_PAGE_SIZE);
    let query = event::Entity::find()
        .filter(event::Column::CreatedMs.gte(since_s.saturating_mul(1000)))
        .apply_if(kind, |events, kind| events.filter(event::Column::Kind.like(kind.replace('*', "%"))))
        .apply_if(starting_after, |events, id| events.filter(event::Column::Id.lt(id)));
    let rows = query.order_by_desc(event::Column::Id).limit(limit + 1).all(&app.ledger.db).await?;
    let page = rows.iter().take(limit as usize).map(|row| serde_json::from_str(&row.body).unwrap_or_default());
    Ok(ApiResponse::ok(objects::list("/v1/events", page.collect(), rows.len() as u64 > limit)))
}

fn reject_if(app: &AppState, fault: GatewayFault) -> Result<(), ApiResponse> {
    if app.ledger.faults.hits(fault) { Err(ApiResponse::overloaded()) } else { Ok(()) }
}

async fn hang_if(app: &AppState, fault: GatewayFault) {
    if app.ledger.faults.hits(fault) {
        tokio::time::sleep(HANG).await;
    }
}
