//! Checks the results of a whole replay, and writes them for a terminal. Pure.

use std::fmt;

use comfy_table::{ContentArrangement, Table, presets};
use mq_admin::explain::{Stage, StepDetail};
use serde::Serialize;

use super::ReplayProgress;
use super::outcome::{Claim, CrashPointComparison, LostDiskRepair, PACKET_MINOR, RedPacketAudit};
use super::points::{AFTER_COMMIT, ASYNC_FLUSH, BEFORE_ACK, CrashKind, NEVER_PAID, NO_REPLICAS, ShopVariant};
use super::timeline::OrderStep;

const MAX_COLUMNS: u16 = 100;

/// The harm that a variant must show at a point. Otherwise the crash or the audit does not work, and a clean result proves nothing.
const CONTROLS: [(&str, ShopVariant, &str); 5] = [
    (NEVER_PAID, ShopVariant::SendInTransaction, "invented"),
    (AFTER_COMMIT, ShopVariant::CommitThenSend, "lost"),
    (ASYNC_FLUSH, ShopVariant::SendInTransaction, "lost"),
    (BEFORE_ACK, ShopVariant::CommitThenSend, "doubled"),
    (NO_REPLICAS, ShopVariant::Transactional, "lost"),
];

#[derive(Clone, Debug, Serialize)]
pub struct CrashReplayReport {
    orders_per_point: usize,
    /// The steps of the order that has crashed between its commit and its verdict, if that point was replayed.
    story: Vec<OrderStep>,
    rows: Vec<CrashPointComparison>,
    repair: Option<LostDiskRepair>,
    pub(super) claims: Vec<Claim>,
}

impl CrashReplayReport {
    pub(super) fn new(orders_per_point: usize, ReplayProgress { story, rows, repair }: ReplayProgress) -> Self {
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
        if let Some(LostDiskRepair { paid_orders, listed_orders, audit }) = &repair {
            let text = "compare listed exactly the orders of the lost disk".to_owned();
            claims.push(Claim { holds: listed_orders == paid_orders, text });
            let text = "republish gave each of those orders one red packet".to_owned();
            claims.push(Claim { holds: !audit.is_harmful(), text });
        }
        Self { orders_per_point, story, rows, repair, claims }
    }

    /// Follows one order through the crash that gives the replay its name, with the usual code and with Checkback.
    fn write_story(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = self.rows.iter().find(|row| row.point == AFTER_COMMIT);
        let Some(usual) = row.and_then(|row| row.audit(ShopVariant::CommitThenSend)) else { return Ok(()) };
        writeln!(f, "\nThe usual code commits the payment, and then sends the event PAID:")?;
        write_step(f, "", "commit", "the database commits the payment")?;
        write_step(f, "", "crash", "the order service dies before it sends the event")?;
        let harm = usual.cell().replace('\n', ", ");
        writeln!(f, "The order is paid, and the red packet service never hears of it: {harm}.")?;

        writeln!(f, "\nWith Checkback, the same crash only delays the packet:")?;
        for step in &self.story {
            let time = format!("{} ms", step.after_ms);
            match (step.stage, step.detail) {
                (Stage::Half, _) => {
                    write_step(f, &time, "half message", "the broker stores the event PAID, and no consumer sees it")?;
                    // The crash point lies after the commit. Neither the database nor the broker has the time of these steps.
                    write_step(f, "", "commit", "the database commits the payment with a marker row")?;
                    write_step(f, "", "crash", "the order service dies before it sends the verdict, and restarts")?;
                }
                (_, Some(StepDetail::CheckSent)) => {
                    write_step(f, &time, "checkback", "the broker asks the order service, which reads the marker")?;
                }
                (_, Some(StepDetail::Committed)) => {
                    let what = "the broker records the commit, and publishes the event";
                    write_step(f, &time, "verdict (OP record)", what)?;
                }
                (Stage::Inbox, _) => write_step(f, &time, "red packet", "the red packet service issues the packet")?,
                _ => {}
            }
        }
        writeln!(f, "The replay shortens the wait for the checkback to 1 s. The default is 6 s.")
    }

    fn write_repair(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(LostDiskRepair { listed_orders, audit, .. }) = &self.repair else { return Ok(()) };
        writeln!(f, "Without replicas, every design loses the events. Checkback's markers allow a repair:")?;
        writeln!(f, "1. `mq outbox compare` names the {} orders whose events are lost:", listed_orders.len())?;
        for order in listed_orders {
            writeln!(f, "     {order}")?;
        }
        writeln!(f, "2. `order-service republish` publishes the time span of those orders again. The result:")?;
        writeln!(f, "     the red packets of all paid orders: {}", audit.cell().replace('\n', ", "))?;
        writeln!(f, "A rival with a unique key could publish a time span again, too. But it has no markers, so it")?;
        writeln!(f, "cannot tell that messages are lost, or which.")
    }

    /// Names only the claims that do not hold. The JSON document has all of them.
    fn write_checks(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.claims.iter().all(|claim| claim.holds) {
            return writeln!(f, "\nAll {} checks of the replay passed. --json lists them.", self.claims.len());
        }
        writeln!(f, "\nThe replay FAILED, because these claims do not hold:")?;
        self.claims.iter().filter(|claim| !claim.holds).try_for_each(|claim| writeln!(f, "{claim}"))
    }
}

impl fmt::Display for CrashReplayReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (lost_disks, crashes): (Vec<_>, Vec<_>) =
            self.rows.iter().partition(|row| row.crash == CrashKind::LostDisk);
        let orders = self.orders_per_point;
        writeln!(
            f,
            "Paid, but no red packet: {orders} orders earn {PACKET_MINOR} cents each. A process dies during the second."
        )?;
        self.write_story(f)?;
        if !crashes.is_empty() {
            writeln!(f, "\nThe rivals retry each send until the broker acknowledges it. A dash means that a design")?;
            writeln!(f, "has no such step, such as a half message or an inbox row. The numbers are cents.")?;
            writeln!(f, "{}", results_table("crash point", &crashes))?;
        }
        if !lost_disks.is_empty() {
            writeln!(f, "\nA broker loses its disk before the red packet service has read the {orders} events.")?;
            writeln!(f, "{}", results_table("lost disk", &lost_disks))?;
            self.write_repair(f)?;
        }
        if !crashes.is_empty() {
            write_summary(f, &crashes)?;
        }
        self.write_checks(f)
    }
}

fn write_step(f: &mut fmt::Formatter<'_>, time: &str, step: &str, what: &str) -> fmt::Result {
    writeln!(f, "{time:>9}  {step:<19}  {what}")
}

fn write_summary(f: &mut fmt::Formatter<'_>, crashes: &[&CrashPointComparison]) -> fmt::Result {
    writeln!(f, "\nCrashes that lost, doubled or invented money (the lost disk is not counted):")?;
    for variant in ShopVariant::ALL {
        let audits: Vec<_> = crashes.iter().filter_map(|row| row.audit(variant)).collect();
        let harmful = audits.iter().filter(|audit| audit.is_harmful()).count();
        if !audits.is_empty() {
            writeln!(f, "  {:<18}  {harmful} of {}", variant.title(), audits.len())?;
        }
    }
    Ok(())
}

fn results_table(heading: &str, rows: &[&CrashPointComparison]) -> Table {
    let titles = ShopVariant::ALL.map(|variant| variant.title().replace(", ", ",\n"));
    let mut table = new_table();
    table.set_header([heading.to_owned()].into_iter().chain(titles));
    for row in rows {
        let cells = ShopVariant::ALL.map(|variant| row.audit(variant).map_or("-".to_owned(), RedPacketAudit::cell));
        table.add_row([row.title()].into_iter().chain(cells));
    }
    table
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

    const CLEAN: RedPacketAudit = RedPacketAudit { lost_minor: 0, doubled_minor: 0, invented_minor: 0 };
    const HARMFUL: RedPacketAudit = RedPacketAudit { lost_minor: 88, doubled_minor: 88, invented_minor: 88 };

    /// `controls` is the result wherever harm is expected: that of the rivals, and ours after a lost disk without replicas.
    fn report(controls: RedPacketAudit, ours: RedPacketAudit) -> CrashReplayReport {
        let mut progress = ReplayProgress::new(&[]);
        for row in &mut progress.rows {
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
        let steps = [
            (Stage::Half, None),
            (Stage::Check, Some(StepDetail::CheckSent)),
            (Stage::Verdict, Some(StepDetail::Committed)),
            (Stage::Inbox, None),
        ];
        for (stage, detail) in steps {
            progress.story.push(OrderStep { after_ms: 1002, stage, detail, event: String::new(), what: String::new() });
        }
        let paid_orders = vec!["order-1".to_owned()];
        let listed_orders = if ours.is_harmful() { Vec::new() } else { paid_orders.clone() };
        progress.repair = Some(LostDiskRepair { paid_orders, listed_orders, audit: ours });
        CrashReplayReport::new(3, progress)
    }

    fn successful_report() -> String {
        report(HARMFUL, CLEAN).to_string()
    }

    #[test]
    fn every_claim_can_fail() {
        let verdicts = |report: CrashReplayReport| report.claims.iter().map(|claim| claim.holds).collect::<Vec<_>>();
        assert_eq!(verdicts(report(HARMFUL, CLEAN)), [true; 10]);
        assert_eq!(verdicts(report(CLEAN, HARMFUL)), [false; 10]);
    }

    #[test]
    fn report_of_all_points_fits_100_columns() {
        let text = report(HARMFUL, HARMFUL).to_string();
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    }

    #[test]
    fn summary_does_not_count_the_lost_disk_as_a_crash() {
        let text = successful_report();
        assert!(text.contains("\n  Checkback           0 of 19\n"), "{text}");
    }

    #[test]
    fn report_prints_only_the_claims_that_do_not_hold() {
        for report in [report(HARMFUL, CLEAN), report(HARMFUL, HARMFUL)] {
            let text = report.to_string();
            for claim in &report.claims {
                assert_eq!(text.contains(&claim.text), !claim.holds, "{claim}\n{text}");
            }
        }
    }

    #[test]
    fn timeline_of_the_usual_code_ends_at_the_crash() {
        let text = successful_report();
        let lines = text.lines().skip_while(|line| !line.starts_with("The usual code")).skip(1);
        let steps = lines.take_while(|line| line.starts_with(' ')).filter_map(|line| line.split_whitespace().next());
        assert_eq!(steps.collect::<Vec<_>>(), ["commit", "crash"], "{text}");
    }
}
