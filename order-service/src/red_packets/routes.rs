//! The HTTP interface of the red packets.

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::{get, post};
use axum::Extension;
use axum::Json;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use sea_orm::DatabaseConnection;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::{AdminUser, ApiInfo, LongPoll, Path, Problem, Reply, SessionUser};
use shop_platform::readiness::{check_database, check_inbox};

use super::claims::{self, OpenRedPacketError};
use super::packets;
use super::totals::{self, RedPacketTotals};
use super::wallet::{self, Wallet};
use crate::schemas;

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Red packets",
    description: "Every paid order earns its buyer a red packet: a gift of money in several shares, which friends open.",
};

#[derive(Clone, Debug)]
pub struct AppState {
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub access: Arc<AccessControl>,
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/packets", get(list))
        .api_route("/packets/totals", get(totals))
        .api_route("/packets/{order}", get(read))
        .api_route("/packets/{id}/open", post(open))
        .api_route("/wallet", get(wallet))
        .route("/readyz", axum::routing::get(ready))
}

async fn ready(
    State(app): State<AppState>,
    Extension(consumer): Extension<txn_sdk::ConsumerCounters>,
) -> Result<&'static str, Problem> {
    check_database(&app.db, &schemas::RED_PACKETS).await?;
    check_inbox(&consumer)?;
    Ok("ok\n")
}

async fn list(State(app): State<AppState>, SessionUser(user): SessionUser) -> Reply<Vec<packets::Model>> {
    Ok(Json(packets::for_user(&app.db, &user).await?))
}

async fn totals(State(app): State<AppState>, _: AdminUser) -> Reply<RedPacketTotals> {
    Ok(Json(totals::count(&app.db).await?))
}

/// With `?wait`, responds once the packet is issued.
async fn read(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(order): Path<String>,
    wait: LongPoll,
) -> Reply<packets::Model> {
    let packet = wait.until(Option::is_some, || packets::for_order(&app.db, &user, &order)).await?;
    let none = || Problem::new(StatusCode::NOT_FOUND, "no_packet", "you have no red packet for this order");
    packet.map(Json).ok_or_else(none)
}

async fn open(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
) -> Reply<wallet::Model> {
    Ok(Json(claims::open(&app.db, &id, &user, app.clock.now_ms()).await?))
}

async fn wallet(State(app): State<AppState>, SessionUser(user): SessionUser) -> Reply<Wallet> {
    Ok(Json(wallet::for_user(&app.db, &user).await?))
}

impl From<OpenRedPacketError> for Problem {
    fn from(error: OpenRedPacketError) -> Problem {
        let (status, name) = match error {
            OpenRedPacketError::Database(error) => return error.into(),
            OpenRedPacketError::Unknown(_) => (StatusCode::NOT_FOUND, "no_packet"),
            OpenRedPacketError::Empty => (StatusCode::CONFLICT, "packet_empty"),
            OpenRedPacketError::Expired => (StatusCode::CONFLICT, "packet_expired"),
            OpenRedPacketError::Refunded => (StatusCode::CONFLICT, "packet_refunded"),
        };
        Problem::new(status, name, error)
    }
}
