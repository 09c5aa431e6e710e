//! Warehouse and shipping: packs paid orders and hands their parcels to a carrier. A slow or dead carrier delays nothing but
//! parcels. It never reads order-service's tables.

mod dispatcher;
pub mod shipments;

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::get;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::breaker::{BreakerReport, CircuitBreaker};
use shop_platform::events::{self, OrderPaid, OrderRefund, tag};
use shop_platform::http::{self, AdminUser, ApiInfo, LongPoll, Path, Problem, Reply, SessionUser};
use shop_platform::partners::CarrierClient;
use shop_platform::refund_flags;
use shop_platform::service::{Service, ServiceContext, Transaction};
use txn_sdk::Msg;

use self::dispatcher::ParcelDispatcher;
use self::shipments::{Shipment, ShipmentState};
use crate::schemas;

/// The group that packs and cancels. It never waits for the carrier.
pub const GROUP: &str = "logistics";
/// The group that calls the carrier. Its dead letters are parcels that the carrier did not take.
pub const CARRIER_GROUP: &str = "logistics-carrier";

pub const PUBLISHED_TOPICS: &[&str] = &[events::PARCEL_DUE, events::PARCEL_SENT];

pub async fn open(context: ServiceContext, carrier: CarrierClient) -> anyhow::Result<Service> {
    let mut service = Service::open(&context, &schemas::LOGISTICS).await?;
    let txn = service.producer(GROUP, PUBLISHED_TOPICS).await?;

    let warehouse = service
        .event_consumer(GROUP, shipments::describe)?
        .with_state(Arc::new(context.clock.clone()))
        .on_batch(events::tagged(&[tag::PAID]), async |clock, tx, batch| pack(tx, batch, clock.now_ms()).await)
        .on_batch(events::tagged(&[tag::REFUNDING, tag::REFUNDED]), async |clock, tx, batch| {
            cancel(tx, batch, clock.now_ms()).await
        });
    service.add_task(warehouse.run_until(service.shutdown()));

    let breaker = carrier.breaker();
    let dispatcher = Arc::new(ParcelDispatcher { clock: context.clock.clone(), txn, carrier });
    let dispatching = service
        .idempotent_consumer(CARRIER_GROUP, Some(breaker.clone()))?
        .on_batch(events::PARCEL_DUE, async move |batch| dispatcher.dispatch(events::bodies(batch)).await);
    service.add_task(dispatching.run_until(service.shutdown()));

    Ok(service.with_router(http::api_router(ABOUT, routes(), context).layer(Extension(breaker))))
}

async fn pack(tx: &mut Transaction, batch: Vec<Msg<OrderPaid>>, now_ms: i64) -> anyhow::Result<()> {
    let payments = refund_flags::exclude_refunded(tx, batch).await?;
    for paid in &payments {
        tx.publish(events::task(events::PARCEL_DUE, &paid.order_id))?;
    }
    Ok(shipments::pack(tx, payments, now_ms).await?)
}

/// Cancels the parcels of orders that were not shipped. The carrier may have just taken one, so it is told.
async fn cancel(tx: &mut Transaction, batch: Vec<Msg<OrderRefund>>, now_ms: i64) -> anyhow::Result<()> {
    for refund in refund_flags::record(tx, batch).await? {
        if !refund.was_shipped && shipments::cancel(tx, &refund.order_id, now_ms).await? {
            tx.publish(events::task(events::PARCEL_DUE, &refund.order_id))?;
        }
    }
    Ok(())
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Logistics",
    description: "The warehouse packs every paid order, and a carrier takes the parcel to its buyer.",
};

pub fn routes() -> ApiRouter<ServiceContext> {
    ApiRouter::new().api_route("/shipments", get(totals)).api_route("/shipments/{order}", get(read))
}

/// The number of shipments in each state, and how the carrier does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShipmentTotals {
    pub due: u64,
    pub sent: u64,
    pub cancelled: u64,
    pub carrier: BreakerReport,
}

async fn totals(
    State(app): State<ServiceContext>,
    _: AdminUser,
    breaker: Extension<Arc<CircuitBreaker>>,
) -> Reply<ShipmentTotals> {
    Ok(Json(ShipmentTotals {
        due: shipments::count(&app.db, ShipmentState::Due).await?,
        sent: shipments::count(&app.db, ShipmentState::Sent).await?,
        cancelled: shipments::count(&app.db, ShipmentState::Cancelled).await?,
        carrier: breaker.report(),
    }))
}

/// With `?wait`, responds once the parcel is sent or the shipment is cancelled.
async fn read(
    State(app): State<ServiceContext>,
    SessionUser(user): SessionUser,
    Path(order): Path<String>,
    wait: LongPoll,
) -> Reply<Shipment> {
    let is_settled = |found: &Option<Shipment>| found.as_ref().is_some_and(|it| it.state != ShipmentState::Due);
    let shipment = wait.until(is_settled, || shipments::find(&app.db, &order)).await?;
    let none = || Problem::new(StatusCode::NOT_FOUND, "no_shipment", "you have no shipment of this order");
    shipment.filter(|shipment| shipment.user_id == user).map(Json).ok_or_else(none)
}
