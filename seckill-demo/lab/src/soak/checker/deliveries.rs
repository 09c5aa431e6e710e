//! What must hold for what a buyer gets: parcels and texts. Third parties have both in tables of their own.

use std::collections::{BTreeMap, BTreeSet};

use order_service::logistics::shipments::ShipmentState;
use order_service::orders::tables::order;
use sea_orm::ActiveEnum;
use shop_simulators::partners::{Parcel, TextMessage};

use super::{InvariantResult, full_join};
use crate::soak::snapshot::ShopSnapshot;

/// The number of notification channels.
const CHANNELS: usize = 2;

/// No parcel stays in the warehouse, and none of a cancelled shipment leaves it.
pub(super) fn parcels_were_sent(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "the carrier has the parcel of every paid order, and none that was cancelled";
    let parcels: BTreeMap<_, _> = snapshot.parcels.iter().map(|parcel| (&parcel.order_id, parcel)).collect();
    let unshipped = snapshot.orders.iter().filter(|order| order.state.is_refund() && order.shipped_ms.is_none());
    let refunded_unshipped: BTreeSet<_> = unshipped.map(|order| &order.id).collect();
    let is_under_way = |parcel: &&&Parcel| parcel.taken_ms.is_some() && parcel.recalled_ms.is_none();
    InvariantResult::check_rows(invariant, &snapshot.shipments, |shipment| {
        let (order, state) = (&shipment.order_id, shipment.state);
        let tracking_id = parcels.get(order).filter(is_under_way).map(|parcel| &parcel.tracking_id);
        match state {
            ShipmentState::Due => Some(format!("the parcel of order {order} does not leave the warehouse")),
            ShipmentState::Sent if refunded_unshipped.contains(order) => {
                Some(format!("order {order} was refunded as not shipped, and its parcel is on its way"))
            }
            ShipmentState::Sent if tracking_id == shipment.tracking_id.as_ref() => None,
            ShipmentState::Cancelled if tracking_id.is_none() => None,
            _ => Some(format!("the shipment of order {order} is {state:?}, and the carrier has {tracking_id:?}")),
        }
    })
}

pub(super) fn buyers_were_notified(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every buyer was notified on each channel that his order was paid, shipped or refunded";
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for TextMessage { key, .. } in &snapshot.texts {
        let mut parts = key.split('/');
        *counts.entry((parts.next().unwrap_or_default(), parts.next().unwrap_or_default())).or_default() += 1;
    }
    InvariantResult::check_rows(invariant, &snapshot.orders, |order| {
        let wrong = |kind: &&str| {
            let texts = counts.get(&(order.id.as_str(), *kind)).copied().unwrap_or_default();
            texts != if is_due(order, kind) { CHANNELS } else { 0 }
        };
        let kind = ["paid", "shipped", "refunded"].into_iter().find(wrong)?;
        let state = order.state;
        Some(format!("order {} is {state:?}, and the texts that it was {kind} are wrong", order.id))
    })
}

fn is_due(order: &order::Model, kind: &str) -> bool {
    match kind {
        "paid" => order.state.was_paid(),
        "shipped" => order.shipped_ms.is_some(),
        _ => order.refunded_ms.is_some(),
    }
}

/// The analytics store follows the orders' database, so both have the same orders.
pub(super) fn analytics_agree(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "the analytics store has every order as the order service has it";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.analytics_orders, |stored| &stored.id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let ([order], [stored]) = (both.left.as_slice(), both.right.as_slice()) else {
            return Some(format!("order {id} has {} rows, and {} in the store", both.left.len(), both.right.len()));
        };
        let state = order.state.to_value();
        let agree = (&state, order.amount_minor, order.paid_ms, order.refunded_ms)
            == (&stored.state, stored.amount_minor, stored.paid_ms, stored.refunded_ms);
        (!agree).then(|| format!("order {id} is {state}, and {} in the store", stored.state))
    })
}
