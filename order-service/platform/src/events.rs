//! The topics of the shop and their JSON messages. Services import these names, and never the tables of another service.

use mq_client::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::RequestContext;

/// An order was paid. Published if and only if the payment committed.
pub const ORDER_PAID: &str = "ORDER_PAID";
/// An order was closed unpaid, or a purchase was rejected. Its reservation is free again.
pub const ORDER_CLOSED: &str = "ORDER_CLOSED";
/// A carrier has a paid order's parcel.
pub const ORDER_SHIPPED: &str = "ORDER_SHIPPED";
/// The buyer of a paid order has the money back.
pub const ORDER_REFUNDED: &str = "ORDER_REFUNDED";
/// A delayed message from the transaction that placed the order: close this order if it is still unpaid.
pub const ORDER_CLOSE_DUE: &str = "ORDER_CLOSE_DUE";
/// A charge has to go back to the buyer.
pub const REFUND_DUE: &str = "REFUND_DUE";
/// A message of logistics to itself: the carrier has to take the parcel of an order, or to return it after a refund.
pub const PARCEL_DUE: &str = "PARCEL_DUE";
/// Logistics reports that the carrier has the parcel. The order service then publishes `ORDER_SHIPPED`, unless the order is
/// being refunded.
pub const PARCEL_SENT: &str = "PARCEL_SENT";
/// A plain delayed message with the order that was paid: its red packet expires.
pub const PACKET_DUE: &str = "PACKET_DUE";
/// A reservation at the flash sale's gate that has to become an order.
pub const SALE_PURCHASE: &str = "SALE_PURCHASE";

/// Every topic of the shop.
pub const TOPICS: [&str; 10] = [
    ORDER_PAID,
    ORDER_CLOSED,
    ORDER_SHIPPED,
    ORDER_REFUNDED,
    ORDER_CLOSE_DUE,
    REFUND_DUE,
    PARCEL_DUE,
    PARCEL_SENT,
    PACKET_DUE,
    SALE_PURCHASE,
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderPaid {
    pub order_id: String,
    pub user_id: String,
    pub sale_id: Option<String>,
    pub items: Vec<OrderItem>,
    /// What the buyer paid, after the coupon. It is 0 if a coupon covered everything.
    pub amount_minor: i64,
    pub currency: String,
    pub paid_ms: i64,
}

/// Units of one product in an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderItem {
    pub product: String,
    pub quantity: i64,
    pub unit_price_minor: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderClosed {
    /// The purchase's id if no order was created.
    pub order_id: String,
    pub user_id: String,
    pub sale_id: Option<String>,
    pub reason: String,
    /// The purchase of a flash sale was rejected, and there never was an order.
    #[serde(default)]
    pub is_rejection: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderShipped {
    pub order_id: String,
    pub user_id: String,
    pub tracking_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderRefunded {
    pub order_id: String,
    pub user_id: String,
    pub sale_id: Option<String>,
    pub amount_minor: i64,
    pub currency: String,
    pub refunded_ms: i64,
    /// Whether the order was shipped before its refund began. If not, a parcel that has just left is recalled.
    pub was_shipped: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CloseDue {
    pub order_id: String,
    /// A delay that the broker could not apply. The consumer sends the message again with this delay.
    pub pending_delay_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefundDue {
    pub order_id: String,
    pub pay_id: String,
    /// The buyer, if the order was paid. Then other services have begun to work on it. The charge of a closed order concerns nobody
    /// else.
    pub paid_by: Option<String>,
    pub amount_minor: i64,
    pub currency: String,
    /// How often the gateway has failed to refund it.
    #[serde(default)]
    pub attempt: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ParcelDue {
    pub order_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ParcelSent {
    pub order_id: String,
    pub tracking_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Purchase {
    /// The order gets the same id.
    pub purchase_id: String,
    pub sale_id: String,
    pub user_id: String,
    pub quantity: i64,
    /// The epoch of the gate that made the reservation.
    pub epoch: i64,
}

/// The JSON message of an event, with the order's id as its key. If a request sends it, it names the request.
pub fn message<T: Serialize>(topic: &'static str, order_id: &str, event: &T) -> Message {
    let message = Message::json(topic, event).key(order_id.to_owned());
    match RequestContext::current() {
        Some(RequestContext { at, description }) => message.caused_by(at, &description),
        None => message,
    }
}
