//! Evaluates the tables after a case. Pure: takes amounts and returns the harm.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

use super::points::{CrashKind, CrashPoint, CrashTarget, ShopVariant};

/// The price of each order.
pub(super) const PRICE_MINOR: i64 = 8_800;
pub(super) const PACKET_MINOR: i64 = PRICE_MINOR / 100;

/// Compares the money in red packets with the gateway's charges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RedPacketAudit {
    /// The money that paid orders lack.
    pub lost_minor: i64,
    /// The money that paid orders have in excess.
    pub doubled_minor: i64,
    /// The money of unpaid orders.
    pub invented_minor: i64,
}

impl RedPacketAudit {
    /// `issued` maps each order to the money in its red packets.
    pub(super) fn new(paid: &[String], issued: &BTreeMap<String, i64>) -> Self {
        let excess = || paid.iter().map(|order| issued.get(order).copied().unwrap_or(0) - PACKET_MINOR);
        Self {
            lost_minor: excess().map(|minor| (-minor).max(0)).sum(),
            doubled_minor: excess().map(|minor| minor.max(0)).sum(),
            invented_minor: issued.iter().filter(|(order, _)| !paid.contains(order)).map(|(_, minor)| minor).sum(),
        }
    }

    pub(super) fn harms(self) -> impl Iterator<Item = (&'static str, i64)> {
        let all = [("lost", self.lost_minor), ("doubled", self.doubled_minor), ("invented", self.invented_minor)];
        all.into_iter().filter(|(_, minor)| *minor != 0)
    }

    pub(super) fn is_harmful(self) -> bool {
        self.harms().next().is_some()
    }

    pub(super) fn cell(self) -> String {
        let harms: Vec<_> = self.harms().map(|(harm, minor)| format!("{harm} {minor}")).collect();
        if harms.is_empty() { "ok".to_owned() } else { harms.join("\n") }
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VariantResult {
    pub variant: ShopVariant,
    /// `null` until the variant has been replayed.
    pub audit: Option<RedPacketAudit>,
}

/// One crash point with the results of the variants that have it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct CrashPointComparison {
    pub target: CrashTarget,
    pub point: &'static str,
    pub crash: CrashKind,
    pub results: Vec<VariantResult>,
}

impl CrashPointComparison {
    #[must_use]
    pub fn new(point: &CrashPoint) -> Self {
        let variants = ShopVariant::ALL.into_iter().filter(|variant| point.applies_to(*variant));
        let results = variants.map(|variant| VariantResult { variant, audit: None }).collect();
        Self { target: point.target, point: point.name, crash: point.crash, results }
    }

    pub(super) fn audit(&self, variant: ShopVariant) -> Option<RedPacketAudit> {
        self.results.iter().find(|result| result.variant == variant)?.audit
    }

    pub(super) fn title(&self) -> String {
        let how = match self.crash {
            CrashKind::Kill | CrashKind::LostDisk => "",
            CrashKind::PowerCut => ", power cut",
        };
        format!("{}: {}{how}", self.target, self.point)
    }
}

/// The repair of Checkback's shop after its only broker has lost its disk.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LostDiskRepair {
    /// The orders that were paid before the disk was lost, sorted.
    pub paid_orders: Vec<String>,
    /// The orders whose events `mq outbox compare` has listed as lost, sorted.
    pub listed_orders: Vec<String>,
    /// The red packets after `order-service republish`.
    pub audit: RedPacketAudit,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Claim {
    pub(super) holds: bool,
    pub(super) text: String,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.holds { "yes" } else { " NO" }, self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_of_one_order_does_not_hide_the_loss_of_another() {
        let issued = [("a", 88), ("c", 176), ("unpaid", 88)].map(|(order, minor)| (order.to_owned(), minor));
        let expected = RedPacketAudit { lost_minor: 88, doubled_minor: 88, invented_minor: 88 };
        assert_eq!(RedPacketAudit::new(&["a", "b", "c"].map(String::from), &issued.into()), expected);
    }
}
