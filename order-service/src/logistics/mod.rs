//! Warehouse and shipping: packs paid orders and hands their parcels to a carrier. A slow or dead carrier delays nothing but
//! parcels. Knows no tables of order-service.

pub mod dispatcher;
pub mod shipments;

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::get;
use axum::Extension;
use axum::Json;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use mq_process::BoxFuture;
use schemars::JsonSchema;
use sea_orm::DatabaseConnection;
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::breaker::BreakerReport;
use shop_platform::clock::Clock;
use shop_platform::consumer::EventConsumer;
use shop_platform::events::{self, OrderPaid, OrderRefunded, ParcelDue, RefundDue};
use shop_platform::http::{self, AdminUser, ApiInfo, LongPoll, Path, Problem, Reply, SessionUser};
use shop_platform::partners::CarrierClient;
use shop_platform::publisher::{CheckbackOptions, PublishError};
use shop_platform::readiness::{check_database, check_inbox};
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, DedupeKey, Inbox, Msg, ReceivedMessage, Transaction, TxnProducer};

use self::dispatcher::ParcelDispatcher;
use self::shipments::{Shipment, ShipmentState};
use crate::schemas;

/// The group that packs and cancels. It never waits for the carrier.
pub const GROUP: &str = "logistics";
/// The group that calls the carrier. Its dead letters are parcels that the carrier did not take.
pub const CARRIER_GROUP: &str = "logistics-carrier";

#[derive(Clone, Debug)]
pub struct LogisticsOptions {
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub name_servers: String,
    pub access: Arc<AccessControl>,
    pub carrier: CarrierClient,
    pub checks: CheckbackOptions,
}

pub struct LogisticsService {
    dispatcher: ParcelDispatcher,
    name_servers: String,
    access: Arc<AccessControl>,
}

impl LogisticsService {
    pub async fn open(options: LogisticsOptions) -> anyhow::Result<LogisticsService> {
        let LogisticsOptions { db, clock, name_servers, access, carrier, checks } = options;
        schemas::LOGISTICS.migrate(&db).await?;
        let txn = TxnProducer::builder(&name_servers)
            .group(GROUP)
            .topics([events::PARCEL_DUE, events::PARCEL_SENT])
            .check_interval(checks.interval)
            .database(db.clone())
            .deadline(checks.deadline)
            .build()
            .await?;
        Ok(LogisticsService { dispatcher: ParcelDispatcher { db, clock, txn, carrier }, name_servers, access })
    }

    pub fn run(
        self,
        listener: mq_net::Listener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let LogisticsService { dispatcher, name_servers, access } = self;
            let ParcelDispatcher { db, clock, txn, carrier } = dispatcher.clone();
            let (paid_at, due_at, refunded_at) = (clock.clone(), clock.clone(), clock);
            let packing = Consumer::builder(&name_servers)
                .group(GROUP)
                .inbox(Inbox::for_producer(&txn).dedupe_by(DedupeKey::Business).described_by({
                    let db = db.clone();
                    move |message: ReceivedMessage| {
                        let db = db.clone();
                        async move { shipments::describe(&db, message.keys().next()?).await }
                    }
                }))
                .on(events::ORDER_PAID, async move |tx, paid: Msg<OrderPaid>| {
                    on_order_paid(tx, &paid.body, paid_at.now_ms()).await
                })
                .on(events::REFUND_DUE, async move |tx, due: Msg<RefundDue>| {
                    on_refund_due(tx, &due.body, due_at.now_ms()).await
                })
                .on(events::ORDER_REFUNDED, async move |tx, refunded: Msg<OrderRefunded>| {
                    on_order_refunded(tx, &refunded.body, refunded_at.now_ms()).await
                });
            let carrying = EventConsumer::new(&name_servers, CARRIER_GROUP)
                .wait_for_database(db.clone(), &schemas::LOGISTICS)
                .on(events::PARCEL_DUE, move |due: ParcelDue| {
                    let dispatcher = dispatcher.clone();
                    async move { dispatcher.settle(&due).await }
                });
            let router = routes().layer(Extension(packing.counters()));
            // If one of them fails, all end, because a service that cannot consume must not look ready.
            let result = tokio::try_join!(
                async {
                    http::serve_api(listener, (ABOUT, router), AppState { db, access, carrier }, shutdown.clone())
                        .await;
                    Ok(())
                },
                async { Ok(packing.run_until(shutdown.clone().cancelled_owned()).await?) },
                carrying.run_until(shutdown.clone()),
            );
            txn.shutdown().await;
            result.map(drop)
        })
    }
}

/// Packs the parcel, unless a refund came first.
async fn on_order_paid(
    tx: &mut Transaction<DatabaseConnection>,
    paid: &OrderPaid,
    now_ms: i64,
) -> Result<(), PublishError> {
    if shipments::pack(tx, paid, now_ms).await? {
        tx.publish(dispatcher::due(&paid.order_id))?;
    }
    Ok(())
}

/// Cancels the parcel at once, because the gateway may take hours to refund.
async fn on_refund_due(
    tx: &mut Transaction<DatabaseConnection>,
    due: &RefundDue,
    now_ms: i64,
) -> Result<(), PublishError> {
    let RefundDue { order_id, paid_by: Some(user_id), .. } = due else { return Ok(()) };
    if shipments::cancel(tx, order_id, user_id, now_ms).await? {
        tx.publish(dispatcher::due(order_id))?;
    }
    Ok(())
}

/// Cancels the parcel, too, because the gateway's own staff may refund without a REFUND_DUE.
async fn on_order_refunded(
    tx: &mut Transaction<DatabaseConnection>,
    refunded: &OrderRefunded,
    now_ms: i64,
) -> Result<(), PublishError> {
    let OrderRefunded { order_id, user_id, was_shipped, .. } = refunded;
    let was_due = shipments::cancel(tx, order_id, user_id, now_ms).await?;
    let has_just_left = !was_shipped && shipments::cancel_sent(tx, order_id, now_ms).await?;
    if was_due || has_just_left {
        tx.publish(dispatcher::due(order_id))?;
    }
    Ok(())
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Logistics",
    description: "The warehouse packs every paid order, and a carrier takes the parcel to its buyer.",
};

#[derive(Clone, Debug)]
pub struct AppState {
    db: DatabaseConnection,
    access: Arc<AccessControl>,
    carrier: CarrierClient,
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/shipments", get(totals))
        .api_route("/shipments/{order}", get(read))
        .route("/readyz", axum::routing::get(ready))
}

async fn ready(
    State(app): State<AppState>,
    Extension(consumer): Extension<txn_sdk::ConsumerCounters>,
) -> Result<&'static str, Problem> {
    check_database(&app.db, &schemas::LOGISTICS).await?;
    check_inbox(&consumer)?;
    Ok("ok\n")
}

/// The number of shipments in each state, and how the carrier does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShipmentTotals {
    pub due: u64,
    pub sent: u64,
    pub cancelled: u64,
    pub carrier: BreakerReport,
}

async fn totals(State(app): State<AppState>, _: AdminUser) -> Reply<ShipmentTotals> {
    Ok(Json(ShipmentTotals {
        due: shipments::count(&app.db, ShipmentState::Due).await?,
        sent: shipments::count(&app.db, ShipmentState::Sent).await?,
        cancelled: shipments::count(&app.db, ShipmentState::Cancelled).await?,
        carrier: app.carrier.report(),
    }))
}

/// With `?wait`, responds once the parcel is sent or the shipment is cancelled.
async fn read(
    State(app): State<AppState>,
    SessionUser(user): SessionUser,
    Path(order): Path<String>,
    wait: LongPoll,
) -> Reply<Shipment> {
    let is_settled = |found: &Option<Shipment>| found.as_ref().is_some_and(|it| it.state != ShipmentState::Due);
    let shipment = wait.until(is_settled, || shipments::find(&app.db, &order)).await?;
    let none = || Problem::new(StatusCode::NOT_FOUND, "no_shipment", "you have no shipment of this order");
    shipment.filter(|shipment| shipment.user_id == user).map(Json).ok_or_else(none)
}
