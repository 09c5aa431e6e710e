//! What must hold for flash sales: between their rows, their orders and the gate in front of them.

use std::collections::{BTreeMap, HashMap};

use flash_sale::gate::GatePhase;
use order_service::orders::tables::order;
use shop_platform::sales::{OrderState, sale};

use super::{InvariantResult, full_join};
use crate::soak::snapshot::ShopSnapshot;

/// The units of a sale by the state of their orders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StockCounts {
    /// The units of paid orders. A refunded unit returns to the product, and not to the sale.
    sold: i64,
    /// The units of unpaid orders.
    reserved: i64,
    left: i64,
}

fn units(snapshot: &ShopSnapshot, sale: &sale::Model) -> StockCounts {
    let sale_orders = || snapshot.orders.iter().filter(|order| order.sale_id.as_ref() == Some(&sale.id));
    let sum = |is_in: fn(OrderState) -> bool| sale_orders().filter(|it| is_in(it.state)).map(|it| it.units).sum();
    StockCounts {
        sold: sum(OrderState::was_paid),
        reserved: sum(|state| state == OrderState::Created),
        left: sale.left_units,
    }
}

/// No sale is oversold, and no unit is lost.
pub(super) fn have_all_their_units(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every flash sale has sold, reserved and left exactly the units that it had";
    InvariantResult::check_rows(invariant, &snapshot.sales, |sale| {
        let StockCounts { sold, reserved, left } = units(snapshot, sale);
        let (all, initial) = (sold + reserved + left, sale.initial_units);
        (all != initial || left < 0).then(|| {
            format!("sale {} had {initial} units: {sold} are sold, {reserved} reserved and {left} left", sale.id)
        })
    })
}

/// No sale is undersold: buyers have come for each unit that was left.
pub(super) fn have_sold_everything(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every unit that was left over could still be bought";
    InvariantResult::check_rows(invariant, &snapshot.sales, |sale| {
        let StockCounts { sold, .. } = units(snapshot, sale);
        let initial = sale.initial_units;
        (sold < initial).then(|| format!("sale {} has sold {sold} of {initial} units, and buyers came", sale.id))
    })
}

pub(super) fn give_each_user_one_unit(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "no user has more than one unit of a flash sale";
    let mut by_user: BTreeMap<_, Vec<&order::Model>> = BTreeMap::new();
    for order in &snapshot.orders {
        if let Some(sale) = &order.sale_id {
            by_user.entry((sale, &order.user_id)).or_default().push(order);
        }
    }
    InvariantResult::check_rows(invariant, by_user, |((sale, user), orders)| {
        let units: i64 = orders.iter().map(|order| order.units).sum();
        (units != 1).then(|| format!("{user} has {units} units of sale {sale}, in {} orders", orders.len()))
    })
}

pub(super) fn agree_with_their_gates(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "the gate of every flash sale is open, and counts what the database counts";
    let both = full_join(&snapshot.sales, |sale| &sale.id, &snapshot.gates, |(sale, _)| sale);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let ([sale], [(_, gate)]) = (both.left.as_slice(), both.right.as_slice()) else {
            return Some(format!("sale {id} has {} gates", both.right.len()));
        };
        let counted = StockCounts { sold: gate.sold, reserved: gate.reserved, left: gate.left };
        let rows = units(snapshot, sale);
        if counted != rows {
            return Some(format!("the gate of sale {id} counts {counted:?}, and the database {rows:?}"));
        }
        (gate.phase != GatePhase::Open).then(|| format!("the gate of sale {id} is closed"))
    })
}

/// A purchase that was in the queue while its gate was rebuilt is rejected, or rolled back by its checkback.
pub(super) fn have_an_order_for_each_admitted_buyer(snapshot: &ShopSnapshot) -> InvariantResult {
    let invariant = "every admitted buyer has an order, unless Redis has lost the gate";
    let rejections: HashMap<_, _> = snapshot.purchases.iter().map(|row| (&row.id, row.rejection.as_deref())).collect();
    InvariantResult::check_rows(invariant, &snapshot.admitted, |admitted| {
        let was_rebuilt = || snapshot.sales.iter().any(|sale| sale.id == admitted.sale_id && sale.epoch > 1);
        let why = match rejections.get(&admitted.purchase_id) {
            Some(None | Some("old_gate")) => return None,
            None if was_rebuilt() => return None,
            Some(Some(rejection)) => rejection,
            None => "it never arrived",
        };
        Some(format!("purchase {} was admitted, and has no order: {why}", admitted.purchase_id))
    })
}

/// Every purchase that the order service has decided has its order, unless it was rejected.
pub(super) fn have_an_order_for_each_purchase(snapshot: &ShopSnapshot) -> InvariantResult {
    let ordered: Vec<_> = snapshot.purchases.iter().filter(|purchase| purchase.rejection.is_none()).collect();
    let orders: Vec<_> = snapshot.orders.iter().filter(|order| order.sale_id.is_some()).collect();
    let invariant = "every accepted purchase has one order, and rejected ones have none";
    let both = full_join(&ordered, |purchase| &purchase.id, &orders, |order| &order.id);
    InvariantResult::check_rows(invariant, both, |(id, both)| {
        let (purchases, orders) = (both.left.len(), both.right.len());
        (purchases != 1 || orders != 1)
            .then(|| format!("purchase {id} was accepted {purchases} times, and has {orders} orders"))
    })
}
