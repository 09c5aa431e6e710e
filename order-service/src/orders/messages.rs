//! Builds the messages of the order service from its rows. Pure.

use std::time::Duration;

use shop_platform::events::{
    self, OrderClosed, OrderPaid, OrderRefund, OrderShipped, ReservationEnd, ReservationOutcome, tag,
};
use txn_sdk::Message;

use super::reader::Order;
use super::tables::order;

pub fn paid(order: &Order, paid_ms: i64) -> Message {
    let order::Model { id: order_id, user_id, sale_id, amount_minor, currency, .. } = order.row.clone();
    let paid = OrderPaid { order_id, user_id, sale_id, items: order.items.clone(), amount_minor, currency, paid_ms };
    events::order_event(tag::PAID, &paid.order_id, &paid)
}

pub fn closed(order: &order::Model, reason: &str) -> Message {
    let closed = OrderClosed { order_id: order.id.clone(), user_id: order.user_id.clone(), reason: reason.to_owned() };
    events::order_event(tag::CLOSED, &order.id, &closed)
}

pub fn shipped(order: &order::Model, tracking_id: String) -> Message {
    let shipped = OrderShipped { order_id: order.id.clone(), user_id: order.user_id.clone(), tracking_id };
    events::order_event(tag::SHIPPED, &order.id, &shipped)
}

/// `tag` is `REFUNDING` or `REFUNDED`.
pub fn refund(tag: &'static str, order: &order::Model, at_ms: i64) -> Message {
    let order::Model { id: order_id, user_id, amount_minor, currency, shipped_ms, .. } = order.clone();
    let refund = OrderRefund { order_id, user_id, amount_minor, currency, at_ms, was_shipped: shipped_ms.is_some() };
    events::order_event(tag, &order.id, &refund)
}

pub fn close_timer(order_id: &str, delay: Duration) -> Message {
    events::task(events::ORDER_CLOSE_DUE, order_id).delay_from_commit(delay)
}

pub fn reservation_end(sale_id: &str, purchase_id: &str, outcome: ReservationOutcome) -> Message {
    let end = ReservationEnd { sale_id: sale_id.to_owned(), purchase_id: purchase_id.to_owned(), outcome };
    events::message(events::RESERVATION_ENDED, purchase_id, &end)
}
