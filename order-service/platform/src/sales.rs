//! The API between the order service and the flash sale: the bodies of its requests and responses, and the stages of a sale.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use serde::{Deserialize, Serialize};

/// The order service's group that turns purchases into orders. Messages that it has not consumed will still become orders.
pub const PURCHASES_GROUP: &str = "order-service-purchases";
/// How long before its start a sale gets its gate.
const WARM_UP_MS: i64 = 60_000;

/// The state of an order. `workflow` has the steps between the states.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema,
)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))")]
#[serde(rename_all = "snake_case")]
pub enum OrderState {
    #[sea_orm(string_value = "created")]
    #[default]
    Created,
    #[sea_orm(string_value = "paid")]
    Paid,
    #[sea_orm(string_value = "shipped")]
    Shipped,
    #[sea_orm(string_value = "completed")]
    Completed,
    #[sea_orm(string_value = "closed")]
    Closed,
    #[sea_orm(string_value = "refunding")]
    Refunding,
    #[sea_orm(string_value = "refunded")]
    Refunded,
}

/// Writes the name that the API and the database use.
impl std::fmt::Display for OrderState {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&sea_orm::ActiveEnum::to_value(self))
    }
}

impl OrderState {
    /// Returns true once the order was paid, also if the money went back later.
    pub fn was_paid(self) -> bool {
        !matches!(self, OrderState::Created | OrderState::Closed)
    }

    /// Returns true if the money goes back, or is back.
    pub fn is_refund(self) -> bool {
        matches!(self, OrderState::Refunding | OrderState::Refunded)
    }
}

/// Flash sales.
pub mod sale {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, Default, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
    #[schemars(rename = "Sale")]
    #[sea_orm(table_name = "sales")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub product: String,
        pub unit_price_minor: i64,
        pub currency: String,
        /// The limit of units in one order of a user.
        pub per_user: i64,
        /// All units that were ever for sale.
        pub initial_units: i64,
        /// The part of them that was added after the sale was created.
        pub added_units: i64,
        #[sea_orm(extra = "CHECK (left_units >= 0)")]
        pub left_units: i64,
        /// Whether the product has set `left_units` aside. A sale that is over gives them back once its queue is empty.
        pub holds_stock: bool,
        /// The number of the newest gate. Purchases of older gates are rejected.
        pub epoch: i64,
        /// Counts what operators changed, so that an old command does not undo a newer one.
        pub revision: i64,
        pub created_ms: i64,
        /// When the sale opens by itself, in Unix milliseconds.
        pub starts_ms: Option<i64>,
        /// When the sale ends by itself, in Unix milliseconds.
        pub ends_ms: Option<i64>,
        /// When an operator opened the sale.
        pub started_ms: Option<i64>,
        /// When an operator stopped the sale.
        pub stopped_ms: Option<i64>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSale {
    pub id: String,
    /// The product's id. The sale has a price of its own.
    pub product: String,
    pub unit_price_minor: i64,
    /// Default: the product's currency.
    pub currency: Option<String>,
    pub units: i64,
    /// The limit of units in one purchase of a user.
    #[serde(default = "one")]
    pub per_user: i64,
    /// When the sale opens by itself, in Unix milliseconds. Without it, an operator opens the sale.
    pub starts_ms: Option<i64>,
    /// When the sale ends by itself, in Unix milliseconds. Without it, an operator stops the sale.
    pub ends_ms: Option<i64>,
}

fn one() -> i64 {
    1
}

/// What the clock and the operators want of a sale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaleStage {
    Planned,
    /// The gate should be ready, and admit nobody yet.
    Warm,
    Open,
    Stopped,
    Ended,
}

impl SaleStage {
    pub fn is_over(self) -> bool {
        matches!(self, SaleStage::Stopped | SaleStage::Ended)
    }

    pub fn at(sale: &sale::Model, now_ms: i64) -> SaleStage {
        let is_past = |time_ms: i64| time_ms <= now_ms;
        let is_near = |time_ms: i64| time_ms - now_ms <= WARM_UP_MS;
        if sale.ends_ms.is_some_and(is_past) {
            SaleStage::Ended
        } else if sale.stopped_ms.is_some() {
            SaleStage::Stopped
        } else if sale.started_ms.is_some() || sale.starts_ms.is_some_and(is_past) {
            SaleStage::Open
        } else if sale.epoch > 0 || sale.starts_ms.is_some_and(is_near) {
            SaleStage::Warm
        } else {
            SaleStage::Planned
        }
    }
}

/// Units that an operator adds to a sale.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StockTopUpRequest {
    pub units: i64,
}

/// The flash sale's report that a closed gate has no purchases in the queue.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StockReleaseRequest {
    /// The revision of the sale at which the gate closed.
    pub revision: i64,
    /// The units that the gate has given to nobody. If the sale has more left, a purchase is still in the queue.
    pub left_units: i64,
}

impl StockReleaseRequest {
    /// Returns true if each purchase that this gate has admitted has reached the sale's row.
    pub fn is_drained(self, sale: &sale::Model) -> bool {
        self.revision == sale.revision && self.left_units >= sale.left_units
    }
}

/// Counted from the rows, so that `sold + reserved + left = initial`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SaleStats {
    pub initial: i64,
    /// Units of paid orders, including the returned ones.
    pub sold: i64,
    /// The part of `sold` that a refund has given back to the product. It does not return to the sale.
    #[serde(default)]
    pub returned: i64,
    /// Units of unpaid orders.
    pub reserved: i64,
    pub left: i64,
    /// The number of all orders, including closed ones.
    pub orders: i64,
    pub epoch: i64,
}

/// A sale with its statistics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SaleWithStats {
    #[serde(flatten)]
    pub stats: SaleStats,
    pub sale: sale::Model,
}

/// Which gate of a sale was lost: 0 if there was none.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GateStockSnapshotRequest {
    pub epoch: i64,
}

/// The data for a new gate: what it may sell, and what is already taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GateStockSnapshot {
    pub sale: sale::Model,
    pub orders: Vec<SaleOrder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SaleOrder {
    pub order_id: String,
    pub user_id: String,
    pub quantity: i64,
    pub state: OrderState,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SaleListQuery {
    /// Responds only once no failover can undo the list. So it fails while a synchronous standby is away.
    #[serde(default)]
    pub confirmed: bool,
}

/// Names a purchase by everything that its buyer knows about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurchaseQuery {
    pub purchase_id: String,
    pub sale_id: String,
    pub user_id: String,
}

/// The outcome of a purchase that passed the gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum PurchaseOutcome {
    /// No outcome yet. The purchase may still arrive, or was never sent.
    Pending,
    Ordered {
        order_id: String,
        order_state: OrderState,
    },
    Rejected {
        reason: String,
    },
}
