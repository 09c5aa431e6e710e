//! The HTTP interface of analytics. Only operators may use it.

use std::sync::Arc;

use aide::OperationOutput;
use aide::axum::ApiRouter;
use aide::axum::routing::get;
use aide::generate::GenContext;
use aide::openapi::{MediaType, Operation, Response as ResponseSpec};
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRef, Query, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use sea_orm::{DatabaseConnection, EntityTrait};
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::{AdminUser, ApiInfo, Problem, Reply};

use super::feed::FeedTimeWatermark;
use super::report::{self, DailyReport, Day};
use super::store::only_row;
use super::tables::progress;

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Analytics",
    description: "Reports about sales. They read a store that follows the orders' database.",
};

#[derive(Clone, Debug)]
pub struct AppState {
    pub(super) db: DatabaseConnection,
    pub(super) clock: Clock,
    pub(super) access: Arc<AccessControl>,
    pub(super) watermark: FeedTimeWatermark,
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new().api_route("/reports/daily", get(daily)).api_route("/position", get(position))
}

#[derive(Deserialize, JsonSchema)]
struct DayQuery {
    /// A UTC day, for example `2026-12-23`. An order belongs to the day on which it was paid.
    day: String,
}

/// JSON, or CSV for `Accept: text/csv`.
enum ReportResponse {
    Json(DailyReport),
    Csv(DailyReport),
}

impl IntoResponse for ReportResponse {
    fn into_response(self) -> Response {
        match self {
            ReportResponse::Json(report) => Json(report).into_response(),
            ReportResponse::Csv(report) => ([(CONTENT_TYPE, "text/csv; charset=utf-8")], report.csv()).into_response(),
        }
    }
}

impl OperationOutput for ReportResponse {
    type Inner = DailyReport;

    fn operation_response(ctx: &mut GenContext, operation: &mut Operation) -> Option<ResponseSpec> {
        let mut described = Json::<DailyReport>::operation_response(ctx, operation)?;
        described.content.insert("text/csv".to_owned(), MediaType::default());
        Some(described)
    }

    fn inferred_responses(ctx: &mut GenContext, operation: &mut Operation) -> Vec<(Option<u16>, ResponseSpec)> {
        Self::operation_response(ctx, operation).map(|described| (Some(200), described)).into_iter().collect()
    }
}

async fn daily(
    State(app): State<AppState>,
    _: AdminUser,
    query: Result<Query<DayQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<ReportResponse, Problem> {
    let day = query.ok().and_then(|Query(query)| Day::parse(&query.day)).ok_or_else(|| {
        Problem::new(StatusCode::BAD_REQUEST, "invalid_day", "name a UTC day, for example ?day=2026-12-23")
    })?;
    let report = report::daily(&app.db, day).await?;
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    Ok(if accept.contains("text/csv") { ReportResponse::Csv(report) } else { ReportResponse::Json(report) })
}

/// How far the store has followed the orders' database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeFeedProgress {
    /// The position in the words of the orders' database. It is missing while a copy of all orders is due.
    pub position: Option<String>,
    /// The store has everything that was committed until this time.
    pub complete_ms: i64,
    /// How long ago that was.
    pub behind_ms: i64,
}

async fn position(State(app): State<AppState>, _: AdminUser) -> Reply<ChangeFeedProgress> {
    let saved = only_row(&app.db, progress::Entity::find()).await?;
    let complete_ms = app.watermark.ms().max(saved.complete_ms);
    let behind_ms = (app.clock.now_ms() - complete_ms).max(0);
    Ok(Json(ChangeFeedProgress { position: saved.position, complete_ms, behind_ms }))
}
