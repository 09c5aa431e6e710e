//! Counts the points that users earn by paying, and lose by a refund. It runs as a process with a database of its own,
//! and never reads the tables of other services.

pub mod ledger;

use aide::axum::ApiRouter;
use aide::axum::routing::get;
use axum::Json;
use axum::extract::State;
use shop_platform::events::{self, tag};
use shop_platform::http::{self, AdminUser, ApiInfo, Reply, SessionUser};
use shop_platform::service::{Service, ServiceContext};

use self::ledger::{PointsAccount, PointsTotals};
use crate::schemas;

pub const GROUP: &str = "points";

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Points",
    description: "A paid order earns its buyer a point for each whole unit of the currency. A refund takes them back.",
};

pub async fn open(context: ServiceContext) -> anyhow::Result<Service> {
    let mut service = Service::open(&context, &schemas::POINTS).await?;
    let consumer = service
        .event_consumer(GROUP, ledger::describe)?
        .on_batch(events::tagged(&[tag::PAID]), ledger::credit)
        .on_batch(events::tagged(&[tag::REFUNDED]), ledger::debit);
    service.add_task(consumer.run_until(service.shutdown()));
    Ok(service.with_router(http::api_router(ABOUT, routes(), context)))
}

pub fn routes() -> ApiRouter<ServiceContext> {
    ApiRouter::new().api_route("/points", get(account)).api_route("/points/totals", get(totals))
}

async fn account(State(app): State<ServiceContext>, SessionUser(user): SessionUser) -> Reply<PointsAccount> {
    Ok(Json(ledger::account(&app.db, &user).await?))
}

async fn totals(State(app): State<ServiceContext>, _: AdminUser) -> Reply<PointsTotals> {
    Ok(Json(ledger::totals(&app.db).await?))
}
