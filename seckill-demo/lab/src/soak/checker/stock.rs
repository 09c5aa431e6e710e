//! What must hold for the stock of ordinary products.

use std::collections::BTreeSet;

use shop_platform::sales::OrderState;

use super::InvariantResult;
use crate::soak::snapshot::ShopSnapshot;

/// No product is oversold, and no unit is lost.
pub(super) fn agrees_with_orders(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every product counts exactly the units of its unpaid and paid orders, and is not oversold";
    let with_units: BTreeSet<&String> = snapshot
        .orders
        .iter()
        .filter(|order| order.sale_id.is_none() && !matches!(order.state, OrderState::Closed | OrderState::Refunded))
        .map(|order| &order.id)
        .collect();
    InvariantResult::check_rows(invariant, &snapshot.products, |product| {
        let items = snapshot.items.iter().filter(|it| it.product == product.id && with_units.contains(&it.order_id));
        let units: i64 = items.map(|item| item.quantity).sum();
        (units != product.ordered_units || units > product.total_units).then(|| {
            format!(
                "product {} counts {} of {} units as ordered, and its orders have {units}",
                product.id, product.ordered_units, product.total_units
            )
        })
    })
}
