//! The process order-service: tables, transactional producer, HTTP interface, and the consumers that move orders on.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use mq_process::BoxFuture;
use sea_orm::DatabaseConnection;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::consumer::EventConsumer;
use shop_platform::events::{self, CloseDue, OrderPaid, ParcelSent, Purchase, RefundDue};
use shop_platform::gateway::GatewayClient;
use shop_platform::http::{self, MerchantKey};
use shop_platform::publisher::CheckbackOptions;
use shop_platform::sales::PURCHASES_GROUP;
use shop_platform::signature::Secret;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, DedupeKey, Inbox, Msg, ReceivedMessage, TxnProducer};

use super::callbacks::CallbackVerifier;
use super::catalogue::Catalogue;
use super::closer::OrderCloser;
use super::coupons;
use super::payments::PaymentProcessor;
use super::placement::OrderPlacer;
use super::purchases::PurchaseHandler;
use super::reader::OrderReader;
use super::reconciliation::PaymentReconciler;
use super::refunds::RefundProcessor;
use super::removal::OrderRemover;
use super::routes::{self, AppState, AppStateInner};
use super::sales::SaleStore;
use super::shipping::ShipmentTracker;
use super::users::{PresetUser, UserStore};
use crate::schemas;

/// The producer group. Every instance of the service can handle the checkbacks of the others.
pub const GROUP: &str = "order-service";
/// The group that closes unpaid orders and records sent parcels. Its handlers may safely run twice.
const WORKFLOW_GROUP: &str = "order-service-workflow";
/// The group that requests refunds from the gateway. A gateway that hangs holds up nothing else.
const REFUNDS_GROUP: &str = "order-service-refunds";
/// The group that issues coupons for paid orders.
pub const COUPONS_GROUP: &str = "order-service-coupons";

#[derive(Clone, Debug)]
pub struct OrderServiceOptions {
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub name_servers: String,
    pub gateway_url: String,
    /// The key that the service shares with the gateway.
    pub gateway_secret: Secret,
    /// The URL for the gateway's callbacks to this service.
    pub callback_url: String,
    pub access: Arc<AccessControl>,
    pub preset_users: Vec<PresetUser>,
    /// The delay after which an unpaid order is closed.
    pub close_after: Duration,
    pub checks: CheckbackOptions,
}

pub struct OrderService {
    app: AppState,
    purchases: PurchaseHandler,
    name_servers: String,
}

impl OrderService {
    pub fn open(options: OrderServiceOptions) -> BoxFuture<'static, anyhow::Result<OrderService>> {
        Box::pin(async move {
            let OrderServiceOptions { db, clock, name_servers, access, .. } = options;
            schemas::ORDERS.migrate(&db).await?;
            let users = UserStore::new(db.clone(), clock.clone(), access.clone());
            users.preset(options.preset_users).await?;
            let txn = TxnProducer::builder(&name_servers)
                .group(GROUP)
                .topics([
                    events::ORDER_PAID,
                    events::ORDER_CLOSE_DUE,
                    events::ORDER_CLOSED,
                    events::ORDER_SHIPPED,
                    events::ORDER_REFUNDED,
                    events::REFUND_DUE,
                ])
                .check_interval(options.checks.interval)
                .database(db.clone())
                .deadline(options.checks.deadline)
                .build()
                .await?;
            let merchant = MerchantKey { secret: options.gateway_secret.clone(), clock: clock.clone() };
            let gateway = GatewayClient::new(options.gateway_url, merchant);
            let catalogue = Catalogue::new(db.clone());
            let closer = OrderCloser::new(db.clone(), clock.clone(), txn.clone(), options.close_after);
            let refunds = RefundProcessor::new(db.clone(), clock.clone(), gateway.clone(), txn.clone());
            let payments = PaymentProcessor::new(
                db.clone(),
                clock.clone(),
                gateway.clone(),
                txn.clone(),
                refunds.clone(),
                options.callback_url,
            );
            let purchases = PurchaseHandler::new(db.clone(), clock.clone(), txn.clone(), closer.clone());
            let shared = AppStateInner {
                access,
                users,
                placer: OrderPlacer::new(db.clone(), clock.clone(), txn.clone(), catalogue.clone(), closer.clone()),
                catalogue,
                reader: OrderReader::new(db.clone()),
                reconciliation: PaymentReconciler::new(clock.clone(), gateway, payments.clone(), refunds.clone()),
                payments,
                refunds,
                remover: OrderRemover::new(db.clone()),
                callbacks: CallbackVerifier::new(db.clone(), clock.clone(), options.gateway_secret),
                closer,
                shipping: ShipmentTracker::new(db.clone(), clock.clone(), txn.clone()),
                sales: SaleStore::new(db.clone(), clock.clone()),
                admin: mq_admin::Admin::with_client(txn.producer().client().clone()),
                txn,
                db,
                clock,
            };
            Ok(OrderService { app: AppState(shared.into()), purchases, name_servers })
        })
    }

    /// Serves until shutdown. Then finishes running work, sends the pending verdicts, and handles checkbacks until the end.
    pub fn run(
        self,
        listener: mq_net::Listener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let OrderService { app, purchases, name_servers } = self;
            let txn = app.txn.clone();
            let buying = EventConsumer::new(&name_servers, PURCHASES_GROUP)
                .wait_for_database(app.db.clone(), &schemas::ORDERS)
                .on(events::SALE_PURCHASE, move |purchase: Purchase| {
                    let purchases = purchases.clone();
                    async move { purchases.accept(&purchase).await.map(drop) }
                });
            let workflow = workflow(&app, &name_servers);
            let refunds = app.refunds.clone();
            let refunding = EventConsumer::new(&name_servers, REFUNDS_GROUP)
                .wait_for_database(app.db.clone(), &schemas::ORDERS)
                .on(events::REFUND_DUE, move |due: RefundDue| {
                    let refunds = refunds.clone();
                    async move { refunds.execute(&due).await }
                });
            let coupons =
                Consumer::builder(&name_servers)
                    .group(COUPONS_GROUP)
                    .inbox(Inbox::new(app.db.clone()).dedupe_by(DedupeKey::Business).described_by(
                        async |paid: ReceivedMessage| paid.json().ok().map(|paid| coupons::describe(&paid)),
                    ))
                    .on(events::ORDER_PAID, {
                        let clock = app.clock.clone();
                        async move |tx, paid: Msg<OrderPaid>| coupons::issue(tx, &paid.body, clock.now_ms()).await
                    });
            let (reconciliation, callbacks) = (app.reconciliation.clone(), app.callbacks.clone());
            let router = routes::routes().layer(Extension(coupons.counters()));
            // If one of them fails, all end, because a service that cannot consume must not look ready.
            let result = tokio::try_join!(
                async {
                    http::serve_api(listener, (routes::ABOUT, router), app, shutdown.clone()).await;
                    Ok(())
                },
                async {
                    tokio::join!(reconciliation.run(shutdown.clone()), callbacks.run(shutdown.clone()));
                    Ok(())
                },
                buying.run_until(shutdown.clone()),
                workflow.run_until(shutdown.clone()),
                refunding.run_until(shutdown.clone()),
                async { Ok(coupons.run_until(shutdown.clone().cancelled_owned()).await?) },
            );
            txn.shutdown().await;
            result.map(drop)
        })
    }
}

fn workflow(app: &AppState, name_servers: &str) -> EventConsumer {
    let (closer, shipping) = (app.closer.clone(), app.shipping.clone());
    EventConsumer::new(name_servers, WORKFLOW_GROUP)
        .wait_for_database(app.db.clone(), &schemas::ORDERS)
        .on(events::ORDER_CLOSE_DUE, move |due: CloseDue| {
            let closer = closer.clone();
            async move { closer.close_unpaid(&due).await }
        })
        .on(events::PARCEL_SENT, move |parcel: ParcelSent| {
            let shipping = shipping.clone();
            async move { shipping.sent(&parcel).await }
        })
}
