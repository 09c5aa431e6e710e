//! What must hold for the stock of products.

use std::collections::{HashMap, HashSet};

use order_service::orders::tables::order;
use shop_platform::sales::OrderState;

use super::InvariantResult;
use crate::soak::snapshot::ShopSnapshot;

/// No product is oversold, and no unit is lost.
pub(super) fn agrees_with_orders(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every product counts exactly the units of its orders and flash sales, and is not oversold";
    let ordered = unreturned_units(snapshot, |order| {
        order.shipped_ms.is_some() || !matches!(order.state, OrderState::Closed | OrderState::Refunded)
    });
    InvariantResult::check_rows(invariant, &snapshot.products, |product| {
        let units = ordered.get(&product.id).copied().unwrap_or_default();
        let sales = snapshot.sales.iter().filter(|sale| sale.holds_stock && sale.product == product.id);
        let in_sales: i64 = sales.map(|sale| sale.left_units).sum();
        (units + in_sales != product.ordered_units || product.ordered_units > product.total_units).then(|| {
            format!(
                "product {} counts {} of {} units as ordered, and its orders have {units}, and its sales {in_sales}",
                product.id, product.ordered_units, product.total_units
            )
        })
    })
}

/// No product ships more units than were stocked. This counts the carrier's parcels, not the product's own counter.
pub(super) fn covers_all_parcels(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "no more units are shipped, and not returned, than exist";
    let parcels = snapshot.parcels.iter().filter(|parcel| parcel.taken_ms.is_some() && parcel.recalled_ms.is_none());
    let with_parcel: HashSet<_> = parcels.map(|parcel| &parcel.order_id).collect();
    let shipped = unreturned_units(snapshot, |order| with_parcel.contains(&order.id));
    InvariantResult::check_rows(invariant, &snapshot.products, |product| {
        let units = shipped.get(&product.id).filter(|units| **units > product.total_units)?;
        Some(format!("{units} units of product {} are shipped, and only {} exist", product.id, product.total_units))
    })
}

/// Sums by product the units of the matching orders whose goods have not come back.
fn unreturned_units(snapshot: &ShopSnapshot, matches: impl Fn(&order::Model) -> bool) -> HashMap<&String, i64> {
    let orders = snapshot.orders.iter().filter(|order| order.returned_ms.is_none() && matches(order));
    let ids: HashSet<_> = orders.map(|order| &order.id).collect();
    let mut units = HashMap::new();
    for item in snapshot.items.iter().filter(|item| ids.contains(&item.order_id)) {
        *units.entry(&item.product).or_default() += item.quantity;
    }
    units
}
