//! What must hold between the gateway's charges and the order service's payments and orders.

use std::collections::HashMap;

use order_service::orders::tables::PaymentState;

use super::orders::{by_id, is_revenue};
use super::{InvariantResult, full_join};
use crate::soak::SECONDS_TO_PAY;
use crate::soak::snapshot::ShopSnapshot;

pub(super) fn payments_agree_with_charges(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every charge and every refund of the gateway is recorded in one payment of the same amount";
    let both = full_join(&snapshot.payments, |payment| &payment.gateway_id, &snapshot.charges, |charge| &charge.id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let (payment, charge) = match (both.left.as_slice(), both.right.as_slice()) {
            ([payment], [charge]) => (payment, charge),
            ([payment], []) if matches!(payment.state, PaymentState::Declined | PaymentState::Cancelled) => {
                return None;
            }
            // The soak's buyers send only valid payments, so any other rejection is a bug.
            ([payment], []) if payment.state == PaymentState::Rejected && payment.has_internal_error() => return None,
            (payments, charges) => {
                return Some(format!("payment {id} has {} rows and {} charges", payments.len(), charges.len()));
            }
        };
        let noted = if charge.kept_minor() == 0 { PaymentState::Refunded } else { PaymentState::Paid };
        if payment.state != noted {
            let state = payment.state;
            return Some(format!("payment {id} of order {} is {state:?}, and not {noted:?}", payment.order_id));
        }
        let agree = (&payment.order_id, payment.amount_minor, payment.refunded_minor)
            == (&charge.order_id, charge.received_minor, charge.refunded_minor)
            && payment.currency.eq_ignore_ascii_case(&charge.currency);
        (!agree).then(|| format!("payment {id} does not match its charge: {payment:?}, {charge:?}"))
    })
}

pub(super) fn timely_charges_prevent_closing(snapshot: &ShopSnapshot) -> InvariantResult {
    let orders = by_id(snapshot);
    InvariantResult::check_rows("no order that was charged in time is closed as unpaid", &snapshot.charges, |charge| {
        let order = orders.get(charge.order_id.as_str())?;
        let after_ms = charge.charged_ms? - order.created_ms;
        let is_valid = charge.received_minor == order.amount_minor && after_ms < i64::from(SECONDS_TO_PAY) * 1000;
        (is_valid && order.close_reason.as_deref() == Some("unpaid"))
            .then(|| format!("order {} was charged after {after_ms} ms, and closed as unpaid", order.id))
    })
}

/// This is checked for each order, so it holds for their sum.
pub(super) fn balance_equals_books(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "the gateway's balance is the price of the paid orders, less their partial refunds";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.charges, |charge| &charge.order_id);
    let paying = snapshot.payments.iter().filter(|payment| payment.pays_order);
    let refunded: HashMap<_, _> = paying.map(|payment| (payment.order_id.as_str(), payment.refunded_minor)).collect();
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let [order] = both.left.as_slice() else { return Some(format!("order {id} was charged and does not exist")) };
        let kept: i64 = both.right.iter().map(|charge| charge.kept_minor()).sum();
        let booked = if is_revenue(order) { order.amount_minor - refunded.get(id).unwrap_or(&0) } else { 0 };
        let state = order.state;
        (kept != booked)
            .then(|| format!("{kept} was charged and not refunded for order {id}, which is {state:?}, not {booked}"))
    })
}
