//! The topics of the shop and their JSON messages. Services import these names, and never the tables of another service.

use std::time::Duration;

use mq_client::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use txn_sdk::{Msg, Subscription};

use crate::http::RequestContext;

/// The events of each order, in the order of their commits. The [tag] names the event.
pub const ORDER_EVENTS: &str = "ORDER_EVENTS";
/// A timer: close this order if it is still unpaid.
pub const ORDER_CLOSE_DUE: &str = "ORDER_CLOSE_DUE";
/// A timer: the red packet of this order expires.
pub const PACKET_DUE: &str = "PACKET_DUE";
/// A command: the gateway has to refund the charge of this order.
pub const REFUND_DUE: &str = "REFUND_DUE";
/// A command: the carrier has to take the parcel of this order, or to return it after a refund.
pub const PARCEL_DUE: &str = "PARCEL_DUE";
/// Logistics reports that the carrier has the parcel.
pub const PARCEL_SENT: &str = "PARCEL_SENT";
/// A reservation at the flash sale's gate that has to become an order.
pub const SALE_PURCHASE: &str = "SALE_PURCHASE";
/// The order service tells the gate what became of a reservation.
pub const RESERVATION_ENDED: &str = "RESERVATION_ENDED";
/// The changed rows of the orders' database. The crate `shop-analytics` has its message.
pub const ORDER_CHANGES: &str = "ORDER_CHANGES";

/// Every topic of the shop.
pub const TOPICS: [&str; 9] = [
    ORDER_EVENTS,
    ORDER_CLOSE_DUE,
    PACKET_DUE,
    REFUND_DUE,
    PARCEL_DUE,
    PARCEL_SENT,
    SALE_PURCHASE,
    RESERVATION_ENDED,
    ORDER_CHANGES,
];

/// The tags of [`ORDER_EVENTS`].
pub mod tag {
    pub const PAID: &str = "PAID";
    pub const CLOSED: &str = "CLOSED";
    pub const SHIPPED: &str = "SHIPPED";
    /// The shop has begun a refund, which may take hours. A refund by the gateway's own staff skips this event.
    pub const REFUNDING: &str = "REFUNDING";
    /// The buyer has the money back.
    pub const REFUNDED: &str = "REFUNDED";
}

const MAX_BACKOFF: Duration = Duration::from_secs(600);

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
    pub order_id: String,
    pub user_id: String,
    /// `unpaid` or `cancelled`.
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderShipped {
    pub order_id: String,
    pub user_id: String,
    pub tracking_id: String,
}

/// The body of both `REFUNDING` and `REFUNDED`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderRefund {
    pub order_id: String,
    pub user_id: String,
    pub amount_minor: i64,
    pub currency: String,
    /// The time of the event, in Unix milliseconds.
    pub at_ms: i64,
    /// Whether the order was shipped before its refund began. If not, a parcel that has just left is recalled.
    pub was_shipped: bool,
}

/// The body of all timers and commands. Their handlers read the rest from their own tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderTask {
    pub order_id: String,
    /// How often the gateway has failed this task.
    pub attempt: u32,
}

impl OrderTask {
    /// Returns the next attempt. Its delay doubles from a second up to ten minutes, and attempts have no limit.
    pub fn retry(&self, topic: &'static str) -> Message {
        let delay = Duration::from_secs(2_u64.saturating_pow(self.attempt)).min(MAX_BACKOFF);
        let next = OrderTask { order_id: self.order_id.clone(), attempt: self.attempt.saturating_add(1) };
        message(topic, &self.order_id, &next).delay_from_commit(delay)
    }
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReservationEnd {
    pub sale_id: String,
    pub purchase_id: String,
    pub outcome: ReservationOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReservationOutcome {
    Sold,
    /// The order was closed.
    Released,
    /// There never was an order, so the user may try again.
    Rejected,
}

/// Returns an event for [`ORDER_EVENTS`]. Only a transaction can publish it.
pub fn order_event<T: Serialize>(tag: &'static str, order_id: &str, event: &T) -> Message {
    message(ORDER_EVENTS, order_id, event).tags(tag).in_commit_order(order_id.to_owned())
}

/// Subscribes to the events with these tags. The broker filters out the others.
pub fn tagged(tags: &[&str]) -> Subscription {
    Subscription::tags(ORDER_EVENTS, tags.iter().copied())
}

/// Returns a command. With [`Message::delay_from_commit`] it is a timer.
pub fn task(topic: &'static str, order_id: &str) -> Message {
    message(topic, order_id, &OrderTask { order_id: order_id.to_owned(), attempt: 0 })
}

pub fn bodies<T>(batch: Vec<Msg<T>>) -> Vec<T> {
    batch.into_iter().map(|message| message.body).collect()
}

/// The JSON message of an event, with the order's id as its key. If a request sends it, it names the request.
pub fn message<T: Serialize>(topic: &'static str, order_id: &str, event: &T) -> Message {
    let message = Message::json(topic, event).key(order_id.to_owned());
    match RequestContext::current() {
        Some(RequestContext { at, description }) => message.caused_by(at, &description),
        None => message,
    }
}
