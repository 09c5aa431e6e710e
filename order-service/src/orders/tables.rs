//! The rows of order-service's database, one module per table, without business rules. The gateway and the red packets
//! have their own databases in their own modules.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use serde::{Deserialize, Serialize};
// The API of flash sales has these two as well.
pub use shop_platform::sales::{OrderState, sale};

/// `started -> paid -> refund_due -> refunded`, or `started -> declined -> cancelled`, where `declined` is optional.
/// A charge that does not pay its order is never `paid`.
/// `refund_failed` waits for an operator. It becomes `repaid` if they return the money outside the gateway.
/// `rejected` is an attempt for which the gateway has created no payment, for example because of an unknown card.
/// `unmatched` is a charge that had no row, and could not pay its order. It waits for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))")]
#[serde(rename_all = "snake_case")]
pub enum PaymentState {
    #[sea_orm(string_value = "started")]
    Started,
    #[sea_orm(string_value = "declined")]
    Declined,
    #[sea_orm(string_value = "cancelled")]
    Cancelled,
    #[sea_orm(string_value = "rejected")]
    Rejected,
    #[sea_orm(string_value = "unmatched")]
    Unmatched,
    #[sea_orm(string_value = "paid")]
    Paid,
    #[sea_orm(string_value = "refund_due")]
    RefundDue,
    #[sea_orm(string_value = "refund_failed")]
    RefundFailed,
    #[sea_orm(string_value = "refunded")]
    Refunded,
    #[sea_orm(string_value = "repaid")]
    Repaid,
}

impl PaymentState {
    pub const UNCHARGED: [PaymentState; 4] =
        [PaymentState::Started, PaymentState::Declined, PaymentState::Cancelled, PaymentState::Rejected];
    /// The gateway can still charge these payments. Stripe lets a buyer confirm a declined one again.
    pub const CHARGEABLE: [PaymentState; 2] = [PaymentState::Started, PaymentState::Declined];

    /// Returns true once the buyer was charged, also if the money went back later.
    pub fn is_charged(self) -> bool {
        !PaymentState::UNCHARGED.contains(&self)
    }
}

pub mod order {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::OrderState;

    #[derive(Clone, Debug, Default, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
    #[schemars(rename = "OrderRow")]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub user_id: String,
        /// The flash sale of the order. A user has at most one order per sale.
        pub sale_id: Option<String>,
        pub coupon_id: Option<String>,
        /// The number of units of all its items.
        pub units: i64,
        /// What the buyer has to pay, after the coupon.
        pub amount_minor: i64,
        /// What the coupon covers.
        pub discount_minor: i64,
        pub currency: String,
        pub state: OrderState,
        /// The carrier's id of the parcel.
        pub tracking_id: Option<String>,
        pub created_ms: i64,
        /// Unix milliseconds at which the order got into each state.
        pub paid_ms: Option<i64>,
        pub shipped_ms: Option<i64>,
        pub completed_ms: Option<i64>,
        pub closed_ms: Option<i64>,
        pub refunding_ms: Option<i64>,
        pub refunded_ms: Option<i64>,
        /// When the buyer announced that the goods come back.
        pub returning_ms: Option<i64>,
        /// When the warehouse received the goods of a shipped order.
        pub returned_ms: Option<i64>,
        /// `unpaid` or `cancelled`.
        pub close_reason: Option<String>,
    }

    impl Model {
        /// An order without items, which costs nothing yet.
        pub fn created(id: String, user_id: String, created_ms: i64) -> Model {
            Model { id, user_id, created_ms, ..Model::default() }
        }
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// The products of each order, with the price at which they were sold.
pub mod order_item {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "order_items")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: String,
        #[sea_orm(primary_key, auto_increment = false)]
        pub product: String,
        pub quantity: i64,
        pub unit_price_minor: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod product {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
    #[schemars(rename = "Product")]
    #[sea_orm(table_name = "products")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub name: String,
        pub price_minor: i64,
        pub currency: String,
        /// All units that the shop has ever stocked, including the sold ones.
        pub total_units: i64,
        /// The units that orders and flash sales have taken, and not given back.
        pub ordered_units: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod user {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "users")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        /// Argon2id, with its salt and settings.
        pub password_hash: String,
        pub created_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// Coupons of users. `order_id` has the order that uses the coupon.
pub mod coupon {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
    #[schemars(rename = "Coupon")]
    #[sea_orm(table_name = "coupons")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub user_id: String,
        /// The most that the coupon covers.
        pub amount_minor: i64,
        pub currency: String,
        pub expires_ms: i64,
        pub order_id: Option<String>,
        /// The order that earned the coupon.
        pub earned_by: String,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// The request and the reply of each used Idempotency-Key.
pub mod idempotency_key {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "idempotency_keys")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub user_id: String,
        #[sea_orm(primary_key, auto_increment = false)]
        pub idempotency_key: String,
        pub request_sha256: String,
        #[sea_orm(column_type = "Text")]
        pub reply: String,
        pub created_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// Each attempt to pay an order.
pub mod payment {
    use schemars::JsonSchema;
    use sea_orm::entity::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::{PaymentState, order};

    /// The `failure` of a payment whose creation or confirmation got status 500, and which has charged nobody.
    pub const INTERNAL_ERROR: &str = "The payment gateway had an internal error.";

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
    #[schemars(rename = "Payment")]
    #[sea_orm(table_name = "payments")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub order_id: String,
        /// The gateway's id of the payment. A rejected payment has none, and repeats `id` here.
        pub gateway_id: String,
        /// How the buyer pays. It is empty for a charge that had no row.
        pub method: String,
        /// What the buyer was charged, or is going to be.
        pub amount_minor: i64,
        pub currency: String,
        pub state: PaymentState,
        /// Whether this charge has paid the order. All other charges are refunded, unless they are unmatched.
        pub pays_order: bool,
        /// Why the payment was rejected, declined or unmatched, or why its refund has failed.
        #[sea_orm(column_type = "Text")]
        pub failure: Option<String>,
        /// What the buyer has got back through the gateway.
        pub refunded_minor: i64,
        /// The version of the newest report of refunds. Older reports are ignored.
        pub refund_version: i64,
        /// The failed refunds in that report.
        pub refund_failures: i64,
        /// How often a buyer or an operator has asked for the refund.
        pub refund_attempts: i64,
        pub created_ms: i64,
        pub updated_ms: i64,
    }

    impl Model {
        pub fn started(order: &order::Model, gateway_id: String, method: String, now_ms: i64) -> Model {
            Model {
                id: uuid::Uuid::now_v7().to_string(),
                order_id: order.id.clone(),
                gateway_id,
                method,
                amount_minor: order.amount_minor,
                currency: order.currency.clone(),
                state: PaymentState::Started,
                pays_order: false,
                failure: None,
                refunded_minor: 0,
                refund_version: 0,
                refund_failures: 0,
                refund_attempts: 0,
                created_ms: now_ms,
                updated_ms: now_ms,
            }
        }

        pub fn rejected(order: &order::Model, method: String, reason: String, now_ms: i64) -> Model {
            let payment = Model::started(order, String::new(), method, now_ms);
            Model { gateway_id: payment.id.clone(), state: PaymentState::Rejected, failure: Some(reason), ..payment }
        }

        pub fn has_internal_error(&self) -> bool {
            self.failure.as_deref() == Some(INTERNAL_ERROR)
        }
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// Units that were added to a sale, once per key.
pub mod top_up {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "top_ups")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub sale_id: String,
        #[sea_orm(primary_key, auto_increment = false)]
        pub idempotency_key: String,
        pub units: i64,
        pub created_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// The outcome of a purchase that passed a sale's gate: an order with the same id, or a rejection.
pub mod purchase {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "purchases")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: String,
        pub sale_id: String,
        pub user_id: String,
        pub rejection: Option<String>,
        pub created_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// One row: reconciliation has compared all changes of the gateway before `since_ms`.
pub mod reconciliation_cursor {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "reconciliation_cursor")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i64,
        pub since_ms: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}
