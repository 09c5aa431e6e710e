//! What must hold for the effects that a payment has beside the money: red packets, wallets, shipments,
//! points and coupons.

use std::collections::BTreeMap;

use order_service::red_packets::packets::PacketState;
use shop_platform::sales::OrderState;

use super::orders::{by_id, is_revenue};
use super::{InvariantResult, full_join};
use crate::soak::snapshot::ShopSnapshot;

/// The minor units of a price that earn a point.
const POINT_MINOR: i64 = 100;
/// A coupon is worth this part of the order that earned it.
const COUPON_PARTS: i64 = 20;

pub(super) fn one_packet_per_paid_order(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every order that was paid with money has one red packet, and others have none";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.packets, |packet| &packet.order_id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let [order] = both.left.as_slice() else {
            return Some(format!("the order {id} of a red packet does not exist"));
        };
        let due = usize::from(order.state.was_paid() && order.amount_minor > 0);
        let (packets, state) = (both.right.len(), order.state);
        if packets != due {
            return Some(format!("order {id} is {state:?} and has {packets} red packets, not {due}"));
        }
        let is_open = both.right.iter().any(|packet| packet.state == PacketState::Open);
        (is_open && state == OrderState::Refunded).then(|| format!("the red packet of the refunded order {id} is open"))
    })
}

pub(super) fn wallets_have_what_was_opened(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant =
        "every red packet adds up, and the wallets have what was opened, less what buyers paid back after a refund";
    let both = full_join(&snapshot.packets, |packet| &packet.id, &snapshot.wallets, |entry| &entry.packet_id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let [packet] = both.left.as_slice() else {
            return Some(format!("a wallet has money of {id}, which is no packet"));
        };
        let got: i64 = both.right.iter().map(|entry| entry.amount_minor).sum();
        let parts = [packet.opened_minor, packet.left_minor, packet.returned_minor];
        let due = if packet.state == PacketState::Refunded { 0 } else { packet.opened_minor };
        let adds_up = got == due && parts.iter().sum::<i64>() == packet.amount_minor;
        (!adds_up).then(|| format!("packet {id} over {} has {parts:?}, and the wallets {got}", packet.amount_minor))
    })
}

pub(super) fn paid_units_are_packed(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "the warehouse has packed the units of every paid order, and of no other";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.shipments, |shipment| &shipment.order_id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let due: i64 = both.left.iter().filter(|order| order.state.was_paid()).map(|order| order.units).sum();
        let packed: i64 = both.right.iter().flat_map(|it| &it.packing_list.0).map(|item| item.quantity).sum();
        (packed != due).then(|| format!("order {id} has {packed} packed units, not {due}"))
    })
}

/// A refund takes the points back, in an entry of its own.
pub(super) fn points_follow_the_price(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every paid order has earned its points once, and a refund has taken them back";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.points, |entry| &entry.order_id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let [order] = both.left.as_slice() else { return Some(format!("the order {id} of points does not exist")) };
        let mut entries: Vec<_> = both.right.iter().map(|entry| entry.points).collect();
        entries.sort_unstable_by_key(|points| -points);
        let earned = order.amount_minor / POINT_MINOR;
        let due = match order.state {
            OrderState::Refunded => vec![earned, -earned],
            state if state.was_paid() => vec![earned],
            _ => vec![],
        };
        let state = order.state;
        (entries != due).then(|| format!("order {id} is {state:?} and has the points {entries:?}, not {due:?}"))
    })
}

/// An order that was closed or refunded has given its coupon back.
pub(super) fn coupons_are_used_once(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant =
        "every coupon belongs to the one order that uses it, and closed and refunded orders have given theirs back";
    let orders = by_id(snapshot);
    let users = snapshot
        .orders
        .iter()
        .filter(|order| order.coupon_id.is_some() && !matches!(order.state, OrderState::Closed | OrderState::Refunded));
    let mut used_by: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for order in users {
        used_by.entry(order.coupon_id.as_deref().unwrap_or_default()).or_default().push(&order.id);
    }
    InvariantResult::check_rows(invariant, &snapshot.coupons, |coupon| {
        let users = used_by.get(coupon.id.as_str()).map_or(&[][..], Vec::as_slice);
        let noted: Vec<_> = coupon.order_id.as_deref().into_iter().collect();
        if users != noted {
            return Some(format!("coupon {} is used by {users:?}, and its row says {noted:?}", coupon.id));
        }
        let order = noted.first().and_then(|id| orders.get(id))?;
        let covered = order.discount_minor;
        (covered > coupon.amount_minor || order.user_id != coupon.user_id)
            .then(|| format!("coupon {} of {} covers {covered} of order {}", coupon.id, coupon.user_id, order.id))
    })
}

/// A refund ends the coupon that the order has earned. If it comes first, there is none.
pub(super) fn coupons_follow_the_price(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every paid order has earned a coupon for its price, which a refund has ended";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.coupons, |coupon| &coupon.earned_by);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let [order] = both.left.as_slice() else {
            return Some(format!("order {id} has earned a coupon and does not exist"));
        };
        let worth: Vec<_> = both.right.iter().map(|coupon| coupon.amount_minor).collect();
        let state = order.state;
        if let Some(refunded_ms) = order.refunded_ms {
            let is_over = both.right.iter().all(|coupon| coupon.expires_ms <= refunded_ms);
            return (!is_over)
                .then(|| format!("order {id} is refunded, and has earned coupons over {worth:?} that go on"));
        }
        let due: Vec<_> =
            [order.amount_minor / COUPON_PARTS].into_iter().filter(|it| *it > 0 && is_revenue(order)).collect();
        (worth != due).then(|| format!("order {id} is {state:?} and has earned coupons over {worth:?}, not {due:?}"))
    })
}
