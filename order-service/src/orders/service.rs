//! The process order-service: tables, transactional producer, HTTP interface, and the consumers that move orders on.

use std::time::Duration;

use shop_platform::events::{self, bodies, tag};
use shop_platform::gateway::{GatewayClient, GatewayOptions};
use shop_platform::http;
use shop_platform::keyed_lock::KeyedLock;
use shop_platform::sales::PURCHASES_GROUP;
use shop_platform::service::{Service, ServiceContext};

use super::campaigns::CampaignStore;
use super::context::OrderContext;
use super::products::Products;
use super::routes::{self, AppState, AppStateInner};
use super::sales::SaleStore;
use super::users::{PresetUser, UserStore};
use super::{closer, coupons, expiry, purchases, reconciliation, refunds, shipping};
use crate::schemas;

/// The producer group. Every instance of the service can handle the checkbacks of the others.
pub const GROUP: &str = "order-service";
pub const PUBLISHED_TOPICS: &[&str] =
    &[events::ORDER_EVENTS, events::ORDER_CLOSE_DUE, events::REFUND_DUE, events::RESERVATION_ENDED];
/// The group that records sent parcels.
const SHIPPING_GROUP: &str = "order-service-shipping";
/// The group that closes unpaid orders and requests refunds. A gateway that hangs holds up nothing else.
const PAYMENTS_GROUP: &str = "order-service-payments";
/// The group that issues coupons for paid orders.
pub const COUPONS_GROUP: &str = "order-service-coupons";
/// How long a purchase waits for its batch to fill. It is short, because the buyer is waiting for the order.
const PURCHASE_LINGER: Duration = Duration::from_millis(20);
/// The batches of a sale run one at a time, and each waits for two syncs to disk. So their size limits the rate.
const PURCHASE_BATCH: usize = 256;
const RECONCILIATION_INTERVAL: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct OrderServiceOptions {
    pub gateway: GatewayOptions,
    pub preset_users: Vec<PresetUser>,
    /// The delay after which an unpaid order is closed.
    pub close_after: Duration,
    /// The hosts that a payment's `return_url` may name. `*` allows all.
    pub return_hosts: Vec<String>,
}

pub async fn open(context: ServiceContext, options: OrderServiceOptions) -> anyhow::Result<Service> {
    let mut service = Service::open(&context, &schemas::ORDERS).await?;
    let ServiceContext { db, clock, access, .. } = context;
    let OrderServiceOptions { gateway, preset_users, close_after, return_hosts } = options;
    let users = UserStore::new(db.clone(), clock.clone(), access.clone());
    users.preset(preset_users).await?;
    let txn = service.producer(GROUP, PUBLISHED_TOPICS).await?;
    let gateway = GatewayClient::new(gateway, clock.clone())?;
    let shared = AppStateInner {
        access,
        users,
        products: Products::new(db.clone()),
        sales: SaleStore::new(db.clone(), clock.clone()),
        campaigns: CampaignStore { db: db.clone(), txn: txn.clone(), clock: clock.clone() },
        admin: mq_admin::Admin::with_client(txn.producer().client().clone()),
        orders: OrderContext {
            db,
            clock,
            txn,
            gateway,
            close_after,
            return_hosts,
            payment_locks: KeyedLock::default(),
        },
    };
    let app = AppState(shared.into());
    add_consumers(&mut service, &app)?;
    service.add_job("reconciliation", RECONCILIATION_INTERVAL, app.clone(), |app| async move {
        Ok(reconciliation::run(&app.orders, false).await.map(drop)?)
    });
    service.add_job("the expiry of sales and rows", EXPIRY_INTERVAL, app.clone(), |app| async move {
        app.campaigns.release_expired().await?;
        Ok(expiry::delete_expired_rows(&app.orders.db, app.orders.clock.now_ms()).await?)
    });
    Ok(service.with_router(http::api_router(routes::ABOUT, routes::routes(), app)))
}

fn add_consumers(service: &mut Service, app: &AppState) -> anyhow::Result<()> {
    let consumer = service
        .idempotent_consumer(PURCHASES_GROUP, None)?
        .linger(PURCHASE_LINGER)
        .max_batch(PURCHASE_BATCH)
        .with_state(app.0.clone())
        .on_batch(events::SALE_PURCHASE, async |app, batch| Ok(purchases::accept(&app.orders, bodies(batch)).await?));
    service.add_task(consumer.run_until(service.shutdown()));

    let consumer = service
        .idempotent_consumer(SHIPPING_GROUP, None)?
        .with_state(app.0.clone())
        .on_batch(events::PARCEL_SENT, async |app, batch| Ok(shipping::ship(&app.orders, bodies(batch)).await?));
    service.add_task(consumer.run_until(service.shutdown()));

    let consumer = service
        .idempotent_consumer(PAYMENTS_GROUP, None)?
        .with_state(app.0.clone())
        .on_batch(events::ORDER_CLOSE_DUE, async |app, batch| {
            Ok(closer::close_unpaid(&app.orders, bodies(batch)).await?)
        })
        .on_batch(events::REFUND_DUE, async |app, batch| Ok(refunds::execute(&app.orders, bodies(batch)).await?));
    service.add_task(consumer.run_until(service.shutdown()));

    let consumer = service
        .event_consumer(COUPONS_GROUP, coupons::describe)?
        .with_state(app.0.clone())
        .on_batch(events::tagged(&[tag::PAID]), async |app, tx, batch| {
            Ok(coupons::issue(tx, bodies(batch), app.orders.clock.now_ms()).await?)
        });
    service.add_task(consumer.run_until(service.shutdown()));
    Ok(())
}
