//! What must hold between the gateway's charges and the order service's payments and orders.

use order_service::orders::tables::PaymentState;
use shop_simulators::gateway::Charge;

use super::orders::{by_id, is_revenue};
use super::{InvariantResult, full_join};
use crate::soak::SECONDS_TO_PAY;
use crate::soak::snapshot::ShopSnapshot;

pub(super) fn payments_agree_with_charges(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every charge and every refund of the gateway is recorded in one payment of the same amount";
    let both = full_join(&snapshot.payments, |payment| &payment.id, &snapshot.charges, |charge| &charge.pay_id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let (payment, charge) = match (both.left.as_slice(), both.right.as_slice()) {
            ([payment], [charge]) => (payment, charge),
            // The gateway was never reached, or the closer cancelled the payment.
            ([payment], []) if payment.state == PaymentState::Started => return None,
            (payments, charges) => {
                return Some(format!("payment {id} has {} rows and {} charges", payments.len(), charges.len()));
            }
        };
        let noted = if charge.refunded_ms.is_some() { PaymentState::Refunded } else { PaymentState::Paid };
        if payment.state != noted {
            let state = payment.state;
            return Some(format!("payment {id} of order {} is {state:?}, and not {noted:?}", payment.order_id));
        }
        let agree = (&payment.order_id, payment.amount_minor, &payment.currency)
            == (&charge.order_id, charge.amount_minor, &charge.currency);
        (!agree).then(|| format!("payment {id} does not match its charge: {payment:?}, {charge:?}"))
    })
}

pub(super) fn timely_charges_prevent_closing(snapshot: &ShopSnapshot) -> InvariantResult {
    let orders = by_id(snapshot);
    InvariantResult::check_rows("no order that was charged in time is closed as unpaid", &snapshot.charges, |charge| {
        let order = orders.get(charge.order_id.as_str())?;
        let after_ms = charge.charged_ms - order.created_ms;
        (after_ms < i64::from(SECONDS_TO_PAY) * 1000 && order.close_reason.as_deref() == Some("unpaid"))
            .then(|| format!("order {} was charged after {after_ms} ms, and closed as unpaid", order.id))
    })
}

/// Charged = refunded + the price of the paid orders. This is checked for each order, so it holds for their sum.
pub(super) fn charges_match_orders(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "the gateway has charged what it refunded, plus the price of the paid orders";
    let both = full_join(&snapshot.orders, |order| &order.id, &snapshot.charges, |charge| &charge.order_id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let [order] = both.left.as_slice() else { return Some(format!("order {id} was charged and does not exist")) };
        let kept = |charge: &&&Charge| charge.refunded_ms.is_none();
        let kept: i64 = both.right.iter().filter(kept).map(|charge| charge.amount_minor).sum();
        let price = if is_revenue(order) { order.amount_minor } else { 0 };
        let state = order.state;
        (kept != price)
            .then(|| format!("{kept} was charged and not refunded for order {id}, which is {state:?}, not {price}"))
    })
}
