//! The HTTP interface of the red packets.

use aide::axum::ApiRouter;
use aide::axum::routing::{get, post};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use sea_orm::DatabaseConnection;
use shop_platform::http::{AdminUser, ApiInfo, LongPoll, Path, Problem, Reply, SessionUser};
use shop_platform::service::ServiceContext;
use txn_sdk::TxnProducer;

use super::claims::{self, OpenRedPacketError};
use super::packets;
use super::totals::{self, RedPacketTotals};
use super::wallet::{self, Wallet};

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Red packets",
    description: "Every paid order earns its buyer a red packet: a gift of money in several shares, which friends open.",
};

pub fn routes() -> ApiRouter<ServiceContext> {
    ApiRouter::new()
        .api_route("/packets", get(list))
        .api_route("/packets/totals", get(totals))
        .api_route("/packets/{order}", get(read))
        .api_route("/packets/{id}/open", post(open))
        .api_route("/wallet", get(wallet))
}

async fn list(State(app): State<ServiceContext>, SessionUser(user): SessionUser) -> Reply<Vec<packets::Model>> {
    Ok(Json(packets::for_user(&app.db, &user).await?))
}

async fn totals(State(app): State<ServiceContext>, _: AdminUser) -> Reply<RedPacketTotals> {
    Ok(Json(totals::count(&app.db).await?))
}

/// With `?wait`, responds once the packet is issued.
async fn read(
    State(app): State<ServiceContext>,
    SessionUser(user): SessionUser,
    Path(order): Path<String>,
    wait: LongPoll,
) -> Reply<packets::Model> {
    let packet = wait.until(Option::is_some, || packets::for_order(&app.db, &user, &order)).await?;
    let none = || Problem::new(StatusCode::NOT_FOUND, "no_packet", "you have no red packet for this order");
    packet.map(Json).ok_or_else(none)
}

async fn open(
    State(app): State<ServiceContext>,
    SessionUser(user): SessionUser,
    Path(id): Path<String>,
    Extension(txn): Extension<TxnProducer<DatabaseConnection>>,
) -> Reply<wallet::Model> {
    Ok(Json(claims::open(&txn, &id, &user, app.clock.now_ms()).await?))
}

async fn wallet(State(app): State<ServiceContext>, SessionUser(user): SessionUser) -> Reply<Wallet> {
    Ok(Json(wallet::for_user(&app.db, &user).await?))
}

impl From<OpenRedPacketError> for Problem {
    fn from(error: OpenRedPacketError) -> Problem {
        let (status, name) = match error {
            OpenRedPacketError::Database(error) => return error.into(),
            OpenRedPacketError::Publish(error) => return error.into(),
            OpenRedPacketError::Unknown(_) => (StatusCode::NOT_FOUND, "no_packet"),
            OpenRedPacketError::Empty => (StatusCode::CONFLICT, "packet_empty"),
            OpenRedPacketError::Expired => (StatusCode::CONFLICT, "packet_expired"),
            OpenRedPacketError::Refunded => (StatusCode::CONFLICT, "packet_refunded"),
        };
        Problem::new(status, name, error)
    }
}
