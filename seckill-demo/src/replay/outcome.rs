//! Evaluates the tables after a run, and the whole replay. Pure: takes amounts and returns a verdict and text.

use std::collections::BTreeMap;
use std::fmt;

use comfy_table::{ContentArrangement, Table, presets};
use mq_admin::explain::Stage;
use schemars::JsonSchema;
use serde::Serialize;

use super::points::{
    AFTER_COMMIT, ASYNC_FLUSH, BEFORE_ACK, CrashKind, CrashPoint, CrashTarget, NEVER_PAID, NO_REPLICAS, ShopVariant,
};
use super::timeline::OrderStep;

/// The price of each order.
pub(super) const PRICE_MINOR: i64 = 8_800;
pub(super) const PACKET_MINOR: i64 = PRICE_MINOR / 100;
const MAX_COLUMNS: u16 = 100;

/// The harm that a variant must show at a point. Otherwise the crash or the audit does not work, and a clean result proves nothing.
const CONTROLS: [(&str, ShopVariant, &str); 5] = [
    (NEVER_PAID, ShopVariant::SendInTransaction, "invented"),
    (AFTER_COMMIT, ShopVariant::CommitThenSend, "lost"),
    (ASYNC_FLUSH, ShopVariant::SendInTransaction, "lost"),
    (BEFORE_ACK, ShopVariant::CommitThenSend, "doubled"),
    (NO_REPLICAS, ShopVariant::Transactional, "lost"),
];

/// Compares the money in red packets with the gateway's charges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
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

    fn harms(self) -> impl Iterator<Item = (&'static str, i64)> {
        let all = [("lost", self.lost_minor), ("doubled", self.doubled_minor), ("invented", self.invented_minor)];
        all.into_iter().filter(|(_, minor)| *minor != 0)
    }

    fn cell(self) -> String {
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

    fn audit(&self, variant: ShopVariant) -> Option<RedPacketAudit> {
        self.results.iter().find(|result| result.variant == variant)?.audit
    }

    fn title(&self) -> String {
        let how = match self.crash {
            CrashKind::Kill => "",
            CrashKind::PowerCut => ", power cut",
            CrashKind::LostDisk => ", lost disk",
        };
        format!("{}: {}{how}", self.target, self.point)
    }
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

#[derive(Clone, Debug, Serialize)]
pub struct CrashReplayReport {
    orders_per_point: usize,
    /// The steps of the order that has crashed between its commit and its verdict, if that point was replayed.
    story: Vec<OrderStep>,
    rows: Vec<CrashPointComparison>,
    pub(super) claims: Vec<Claim>,
}

impl CrashReplayReport {
    pub(super) fn new(orders_per_point: usize, story: Vec<OrderStep>, rows: Vec<CrashPointComparison>) -> Self {
        let shows = |row: &CrashPointComparison, variant: ShopVariant, harm: &str| {
            row.audit(variant).is_some_and(|audit| audit.harms().any(|(name, _)| name == harm))
        };
        let mut claims = Vec::new();
        for (point, variant, harm) in CONTROLS {
            if let Some(row) = rows.iter().find(|row| row.point == point) {
                let text = format!("{:?} {harm} money ({})", variant.title(), row.title());
                claims.push(Claim { holds: shows(row, variant, harm), text });
            }
        }
        for harm in ["lost", "doubled", "invented"] {
            let is_expected = |row: &CrashPointComparison| harm == "lost" && row.point == NO_REPLICAS;
            let holds = rows.iter().all(|row| is_expected(row) || !shows(row, ShopVariant::Transactional, harm));
            let other = if rows.iter().any(is_expected) { " else" } else { "" };
            claims.push(Claim { holds, text: format!("Checkback {harm} nothing{other}") });
        }
        Self { orders_per_point, story, rows, claims }
    }

    /// Follows one order through the crash that gives the replay its name.
    fn write_story(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = self.rows.iter().find(|row| row.point == AFTER_COMMIT);
        let Some(usual) = row.and_then(|row| row.audit(ShopVariant::CommitThenSend)) else { return Ok(()) };
        writeln!(f, "\nThe usual code commits the payment, and dies before it sends the event PAID.")?;
        writeln!(
            f,
            "The order is paid, and the red packet service never hears of it: {}.",
            usual.cell().replace('\n', ", ")
        )?;
        let mut table = new_table();
        table.load_style(presets::NOTHING);
        for OrderStep { after_ms, stage, what, .. } in &self.story {
            let time = format!("{after_ms} ms");
            match stage {
                Stage::Half => {
                    table.add_row([time.as_str(), "half message", what]);
                    // The crash point lies after the commit. Neither the database nor the broker has the time of these steps.
                    table.add_row(["", "commit", "the database commits the payment with a marker row"]);
                    table.add_row(["", "crash", "the order service dies before it sends the verdict, and restarts"]);
                }
                Stage::Check => _ = table.add_row([time.as_str(), "checkback", what]),
                Stage::Verdict => _ = table.add_row([time.as_str(), "OP record", what]),
                _ => _ = table.add_row([time.as_str(), "delivery", what]),
            }
        }
        writeln!(f, "\nWith Checkback, the same crash only delays the packet:\n{}", table.trim_fmt())
    }

    /// Counts the crash points at which a variant has no wrong cent, and those that it has.
    fn score(&self, variant: ShopVariant) -> (usize, usize) {
        let audits: Vec<_> = self.rows.iter().filter_map(|row| row.audit(variant)).collect();
        (audits.iter().filter(|audit| audit.harms().next().is_none()).count(), audits.len())
    }
}

impl fmt::Display for CrashReplayReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let titles = ShopVariant::ALL.map(|variant| variant.title().replace(", ", ",\n"));
        let mut table = new_table();
        table.set_header(["crash point".to_owned()].into_iter().chain(titles));
        for row in &self.rows {
            let cells = ShopVariant::ALL.map(|variant| row.audit(variant).map_or("-".to_owned(), RedPacketAudit::cell));
            table.add_row([row.title()].into_iter().chain(cells));
        }
        let scores =
            ShopVariant::ALL.map(|variant| self.score(variant)).map(|(right, all)| format!("{right} of {all}"));
        table.add_row(["right".to_owned()].into_iter().chain(scores));
        let orders = self.orders_per_point;
        writeln!(
            f,
            "Paid, but no red packet: {orders} orders earn {PACKET_MINOR} cents each. A process dies during the second."
        )?;
        self.write_story(f)?;
        writeln!(
            f,
            "\nThe rivals retry each send until the broker acknowledges it. A dash means that a design has no such"
        )?;
        writeln!(f, "step, such as a half message or an inbox row. The numbers are cents.\n{table}")?;
        self.claims.iter().try_for_each(|claim| writeln!(f, "{claim}"))
    }
}

/// Returns a table that wraps its cells to fit a terminal.
pub(super) fn new_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(MAX_COLUMNS);
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replay::POINTS;

    const HARMFUL: RedPacketAudit = RedPacketAudit { lost_minor: 88, doubled_minor: 88, invented_minor: 88 };

    /// `controls` is the result wherever harm is expected: that of the rivals, and ours after a lost disk without replicas.
    fn report(controls: RedPacketAudit, ours: RedPacketAudit) -> CrashReplayReport {
        let mut rows: Vec<_> = POINTS.iter().map(CrashPointComparison::new).collect();
        for row in &mut rows {
            for result in &mut row.results {
                result.audit = Some(match result.variant {
                    ShopVariant::Transactional if row.point == NO_REPLICAS => {
                        RedPacketAudit { lost_minor: controls.lost_minor, ..ours }
                    }
                    ShopVariant::Transactional => ours,
                    _ => controls,
                });
            }
        }
        CrashReplayReport::new(3, Vec::new(), rows)
    }

    #[test]
    fn excess_of_one_order_does_not_hide_the_loss_of_another() {
        let issued = [("a", 88), ("c", 176), ("unpaid", 88)].map(|(order, minor)| (order.to_owned(), minor));
        assert_eq!(RedPacketAudit::new(&["a", "b", "c"].map(String::from), &issued.into()), HARMFUL);
    }

    #[test]
    fn every_claim_can_fail() {
        let verdicts = |report: CrashReplayReport| report.claims.iter().map(|claim| claim.holds).collect::<Vec<_>>();
        assert_eq!(verdicts(report(HARMFUL, RedPacketAudit::default())), [true; 8]);
        assert_eq!(verdicts(report(RedPacketAudit::default(), HARMFUL)), [false; 8]);
    }

    #[test]
    fn report_of_all_points_fits_100_columns() {
        let text = report(HARMFUL, HARMFUL).to_string();
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    }
}
