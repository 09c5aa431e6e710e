//! The results of a load: the responses with their times, and the database's counts.

use std::collections::BTreeMap;

use mq_bench::histogram::LatencyHistogram;
use serde::Serialize;

use super::buyers::PurchaseResponseKind;
use super::open_loop::CompletedCall;
use super::sale::DatabaseStock;
use super::summary::LatencySummary;

/// The responses so far.
#[derive(Debug, Default)]
pub(super) struct ResponseStats {
    by_kind: BTreeMap<PurchaseResponseKind, LatencyHistogram>,
}

#[derive(Clone, Debug, Serialize)]
pub struct LoadReport {
    pub all: LatencySummary,
    pub responses: BTreeMap<PurchaseResponseKind, LatencySummary>,
    pub database: DatabaseStock,
    /// Purchases that were accepted and have no order.
    pub lost: u64,
    /// Units that were sold and did not exist.
    pub oversold: u64,
}

impl ResponseStats {
    pub(super) fn add(&mut self, call: &CompletedCall<PurchaseResponseKind>) {
        self.by_kind.entry(call.outcome).or_default().record(call.took);
    }

    pub(super) fn count(&self, kind: PurchaseResponseKind) -> u64 {
        self.by_kind.get(&kind).map_or(0, LatencyHistogram::count)
    }

    pub(super) fn report(self, database: DatabaseStock) -> LoadReport {
        let lost = self.count(PurchaseResponseKind::Accepted).saturating_sub(database.orders);
        let mut all = LatencyHistogram::default();
        self.by_kind.values().for_each(|times| all.merge(times));
        LoadReport {
            all: LatencySummary::from(&all),
            responses: self.by_kind.iter().map(|(kind, times)| (*kind, LatencySummary::from(times))).collect(),
            database,
            lost,
            oversold: (database.sold + database.reserved).saturating_sub(database.units),
        }
    }
}

impl LoadReport {
    #[must_use]
    pub fn holds(&self) -> bool {
        self.lost == 0 && self.oversold == 0
    }

    /// Says in one sentence what the database has.
    #[must_use]
    pub fn outcome(&self) -> String {
        let DatabaseStock { units, sold, reserved, orders } = self.database;
        let counts = format!("{orders} orders; of {units} units, {reserved} are reserved and {sold} are sold");
        match (self.lost, self.oversold) {
            (0, 0) => format!("The database agrees: {counts}."),
            (lost, 0) => format!("The shop lost {lost} accepted purchases: {counts}."),
            (_, oversold) => format!("The shop sold {oversold} units that do not exist: {counts}."),
        }
    }
}
