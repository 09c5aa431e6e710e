//! Compares the rows of all services once the shop has settled. Pure: takes the rows and returns the results.

mod deliveries;
mod money;
mod orders;
mod rewards;
mod sales;
mod stock;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::snapshot::ShopSnapshot;

/// The violations that a report names. More of the same kind explain nothing further.
const MAX_REPORTED_VIOLATIONS: usize = 20;

/// An invariant, and what the rows say about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvariantResult {
    pub invariant: &'static str,
    /// The number of rows that were compared.
    pub rows: usize,
    /// One sentence for each row that is wrong.
    pub violations: Vec<String>,
}

impl InvariantResult {
    /// Checks each row. `wrong` says what is wrong with it.
    pub(super) fn check_rows<T>(
        invariant: &'static str,
        rows: impl IntoIterator<Item = T>,
        wrong: impl Fn(T) -> Option<String>,
    ) -> Self {
        let mut result = Self { invariant, rows: 0, violations: Vec::new() };
        for row in rows {
            result.rows += 1;
            result.violations.extend(wrong(row));
        }
        result
    }

    #[must_use]
    pub fn holds(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Checks all invariants.
#[must_use]
pub fn check(snapshot: &ShopSnapshot) -> Vec<InvariantResult> {
    vec![
        orders::are_decided(snapshot),
        orders::are_known_to_their_buyers(snapshot),
        orders::have_one_key(snapshot),
        orders::cost_what_their_items_cost(snapshot),
        money::payments_agree_with_charges(snapshot),
        money::balance_equals_books(snapshot),
        money::timely_charges_prevent_closing(snapshot),
        rewards::one_packet_per_paid_order(snapshot),
        rewards::wallets_have_what_was_opened(snapshot),
        rewards::paid_units_are_packed(snapshot),
        rewards::points_follow_the_price(snapshot),
        rewards::coupons_are_used_once(snapshot),
        rewards::coupons_follow_the_price(snapshot),
        deliveries::parcels_were_sent(snapshot),
        deliveries::buyers_were_notified(snapshot),
        deliveries::analytics_agree(snapshot),
        stock::agrees_with_orders(snapshot),
        stock::covers_all_parcels(snapshot),
        sales::have_all_their_units(snapshot),
        sales::have_sold_everything(snapshot),
        sales::give_each_user_one_unit(snapshot),
        sales::have_an_order_for_each_purchase(snapshot),
        sales::have_an_order_for_each_admitted_buyer(snapshot),
        sales::agree_with_their_gates(snapshot),
    ]
}

/// Prints the findings for people, with the rows that are wrong.
#[must_use]
pub fn report(results: &[InvariantResult]) -> String {
    let lines = results.iter().map(|InvariantResult { invariant, rows, violations }| {
        let verdict = if violations.is_empty() { "PASS" } else { "FAIL" };
        let mut lines = format!("{verdict}  {invariant}: {rows} rows compared");
        for violation in violations.iter().take(MAX_REPORTED_VIOLATIONS) {
            lines += &format!("\n      {violation}");
        }
        if let Some(more @ 1..) = violations.len().checked_sub(MAX_REPORTED_VIOLATIONS) {
            lines += &format!("\n      and {more} more");
        }
        lines
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The rows of two tables that belong together.
#[derive(Debug)]
struct JoinedRows<'b, L, R> {
    left: Vec<&'b L>,
    right: Vec<&'b R>,
}

/// Joins the rows of two tables by their key, so that a row without a partner is seen from either side.
fn full_join<'b, L, R>(
    left: &'b [L],
    left_key: impl Fn(&'b L) -> &'b str,
    right: &'b [R],
    right_key: impl Fn(&'b R) -> &'b str,
) -> BTreeMap<&'b str, JoinedRows<'b, L, R>> {
    let mut groups = BTreeMap::new();
    let empty = || JoinedRows { left: Vec::new(), right: Vec::new() };
    for row in left {
        groups.entry(left_key(row)).or_insert_with(empty).left.push(row);
    }
    for row in right {
        groups.entry(right_key(row)).or_insert_with(empty).right.push(row);
    }
    groups
}
