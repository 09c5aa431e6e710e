//! Reads the tables of all services of a shop. The checker sees nothing else, but for the receipts of the buyers.

use anyhow::Result;
use flash_sale::gate::GateStatus;
use order_service::logistics::shipments::Shipment;
use order_service::orders::tables::{coupon, idempotency_key, order, order_item, payment, product, purchase};
use order_service::points::ledger;
use order_service::red_packets::{packets, wallet};
use seckill_demo::stack::storage::{ShopDatabases, all_rows};
use shop_analytics::tables::order as analytics_order;
use shop_platform::sales::sale;
use shop_simulators::gateway::tables::intent;
use shop_simulators::partners::{Parcel, TextMessage};

/// An acknowledgement that a buyer got: this order was placed with this key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcknowledgedOrder {
    pub user_id: String,
    pub key: String,
    pub order_id: String,
}

/// A purchase for which a buyer was told that a unit is reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmittedPurchase {
    pub purchase_id: String,
    pub sale_id: String,
}

/// Every row that matters, from every service.
#[derive(Clone, Debug, Default)]
pub struct ShopSnapshot {
    pub receipts: Vec<AcknowledgedOrder>,
    pub admitted: Vec<AdmittedPurchase>,
    pub orders: Vec<order::Model>,
    pub items: Vec<order_item::Model>,
    pub products: Vec<product::Model>,
    pub keys: Vec<idempotency_key::Model>,
    pub payments: Vec<payment::Model>,
    pub coupons: Vec<coupon::Model>,
    pub charges: Vec<intent::Model>,
    pub packets: Vec<packets::Model>,
    /// The shares of red packets that somebody opened.
    pub wallets: Vec<wallet::Model>,
    pub points: Vec<ledger::Model>,
    pub shipments: Vec<Shipment>,
    /// What the carrier has.
    pub parcels: Vec<Parcel>,
    /// What the provider of texts has sent.
    pub texts: Vec<TextMessage>,
    pub sales: Vec<sale::Model>,
    pub purchases: Vec<purchase::Model>,
    /// The counters of each sale's gate, by the sale's id. They are not in a table.
    pub gates: Vec<(String, GateStatus)>,
    /// The orders in the analytics store.
    pub analytics_orders: Vec<analytics_order::Model>,
}

impl ShopSnapshot {
    /// The services that act on an order are read before the order service. So a new order looks unfinished, and never wrong.
    pub async fn read(databases: &ShopDatabases, receipts: Vec<AcknowledgedOrder>) -> Result<Self> {
        let analytics_orders = all_rows(&databases.analytics).await?;
        let (parcels, texts) = (all_rows(&databases.partners).await?, all_rows(&databases.partners).await?);
        let (wallets, packets) = (all_rows(&databases.red_packets).await?, all_rows(&databases.red_packets).await?);
        let points = all_rows(&databases.points).await?;
        let shipments = all_rows(&databases.logistics).await?;
        let mut charges: Vec<intent::Model> = all_rows(&databases.gateway).await?;
        charges.retain(|charge| charge.charged_ms.is_some());
        let orders = &databases.orders;
        Ok(Self {
            receipts,
            admitted: Vec::new(),
            orders: all_rows(orders).await?,
            items: all_rows(orders).await?,
            products: all_rows(orders).await?,
            keys: all_rows(orders).await?,
            payments: all_rows(orders).await?,
            coupons: all_rows(orders).await?,
            charges,
            packets,
            wallets,
            points,
            shipments,
            parcels,
            texts,
            sales: all_rows(orders).await?,
            purchases: all_rows(orders).await?,
            gates: Vec::new(),
            analytics_orders,
        })
    }
}
