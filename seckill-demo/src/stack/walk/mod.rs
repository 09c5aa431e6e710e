//! `seckill-demo up --check`: walks the workflows of the shop over HTTP, as users and operators do, and says what it saw.

mod admission;
mod after_payment;
mod flash_sale;
mod home_commands;
mod identity;
mod orders;
mod outages;
mod refunds;
mod report;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};
use tokio::task::JoinHandle;

use super::programs::StackAddresses;
use super::shell_commands::ExampleCommandContext;
use super::shop::{self, ShopDriver};
use crate::faults::{Fault, FaultError, FaultInjector, FaultOutcome};

/// The table is this wide on any terminal, so that logs of CI show it as well.
const WIDTH: u16 = 130;

/// The buyers of the demo's flash sale.
pub const BUYERS: usize = 2_000;

/// The time until a red packet expires. It is short enough to wait for, and long enough to open a packet on a busy machine.
pub const PACKET_SECONDS: u32 = 20;

/// A workflow, and what was seen of it.
#[derive(Debug)]
pub struct WorkflowReportRow {
    workflow: String,
    seen: WorkflowOutcome,
    took: Duration,
}

#[derive(Debug)]
enum WorkflowOutcome {
    Passed(String),
    /// The workflow needs another kind of shop.
    Skipped(FaultError),
    Failed(anyhow::Error),
}

impl WorkflowReportRow {
    #[must_use]
    pub fn holds(&self) -> bool {
        !matches!(self.seen, WorkflowOutcome::Failed(_))
    }
}

/// Walks all workflows, even after one has failed.
pub async fn all(
    commands: ExampleCommandContext,
    faults: FaultInjector,
    buyers: usize,
) -> Result<Vec<WorkflowReportRow>> {
    // These come first, so that their unpaid orders are closed before the faults count messages.
    let mut results = vec![
        walk("log in", identity::login(ShopDriver::new(commands.at))).await?,
        walk("flash sale: proof of work", admission::proof_of_work(ShopDriver::new(commands.at))).await?,
        walk("flash sale: sold out at nginx", admission::nginx_cache(ShopDriver::new(commands.at))).await?,
    ];
    results.extend(over_http(commands.at, buyers).await?);
    let shop = ShopDriver::new(commands.at);
    // The packet expires while the carrier is down.
    let expiring = walk("let a red packet expire", after_payment::red_packet_expiry(shop.clone()));
    results.push(walk("refund at the gateway", refunds::gateway_initiated(shop.clone())).await?);
    results.push(walk("read the timeline of an order", after_payment::order_timeline(shop.clone())).await?);
    results.push(walk("open the carrier's circuit breaker", outages::circuit_breaker(shop.clone())).await?);
    results.push(expiring.await?);
    results.push(walk("send a dead letter again", outages::dead_letter_resend(shop, faults.clone())).await?);
    results.push(
        walk("paste the commands of the home page", home_commands::run(ShopDriver::new(commands.at), commands)).await?,
    );
    // A fault disturbs everybody, so each one has the shop alone.
    for fault in Fault::ALL {
        results.push(switch_on(&faults, fault).await);
    }
    Ok(results)
}

/// Walks the workflows that need only the addresses of the services. The shop has to be new, because one of them compares the daily
/// report with the orders of this walk.
pub async fn over_http(at: StackAddresses, buyers: usize) -> Result<Vec<WorkflowReportRow>> {
    let shop = ShopDriver::new(at);
    // These take longest, because they wait until an order is closed.
    let forgotten = [
        walk("forget an order", orders::payment_timeout(shop.clone())),
        walk("flash sale: forget to pay", flash_sale::unpaid_purchase(shop.clone())),
    ];
    // The crowd pays alone, because the next walks let the gateway fail.
    let crowd = walk(
        "flash sale: 20 buyers for each unit, who all submit twice",
        flash_sale::oversubscription(shop.clone(), buyers),
    );
    let mut results = vec![crowd.await?];
    let concurrent = [
        walk("flash sale: wait in the queue", flash_sale::queue_position(shop.clone())),
        walk("order, pay, get the parcel, confirm it", after_payment::delivery(shop.clone())),
        walk("cancel an order", orders::cancellation(shop.clone())),
        walk("pay on the gateway's page after a declined card", orders::decline_and_redirect(shop.clone())),
        walk("pay and cancel at the same time", orders::pay_cancel_race(shop.clone())),
        walk("let a coupon cover everything", orders::full_coupon(shop.clone())),
        walk("get a refund from a gateway that fails", refunds::gateway_failures(shop.clone())),
        walk("pay while the carrier is down", after_payment::carrier_outage(shop.clone())),
        walk("read SMS and push messages", after_payment::notifications(shop.clone())),
        walk("let friends open a red packet", after_payment::red_packet_shares(shop.clone())),
        walk("earn points, and lose them with a refund", after_payment::loyalty_points(shop.clone())),
    ];
    for walking in concurrent.into_iter().chain(forgotten) {
        results.push(walking.await?);
    }
    results.push(walk("read the daily report", report::daily_report(shop)).await?);
    Ok(results)
}

async fn switch_on(faults: &FaultInjector, fault: Fault) -> WorkflowReportRow {
    let started = Instant::now();
    let seen = match faults.inject(fault).await {
        Ok(FaultOutcome { holds: true, expected, observed, .. }) => {
            WorkflowOutcome::Passed(format!("expected: {expected}\nobserved: {observed}"))
        }
        Ok(FaultOutcome { expected, observed, .. }) => {
            WorkflowOutcome::Failed(anyhow!("expected: {expected}; observed: {observed}"))
        }
        Err(rejection @ FaultError::NoGroup) => WorkflowOutcome::Skipped(rejection),
        Err(rejection) => WorkflowOutcome::Failed(rejection.into()),
    };
    WorkflowReportRow { workflow: format!("fault {}", fault.name()), seen, took: started.elapsed() }
}

fn walk(
    workflow: &'static str,
    walking: impl Future<Output = Result<String>> + Send + 'static,
) -> JoinHandle<WorkflowReportRow> {
    mq_process::spawn(async move {
        let started = Instant::now();
        let seen = walking.await.map_or_else(WorkflowOutcome::Failed, WorkflowOutcome::Passed);
        WorkflowReportRow { workflow: workflow.to_owned(), seen, took: started.elapsed() }
    })
}

/// One row per workflow. What a failed one says may be long, so it stands below the table.
#[must_use]
pub fn report(results: &[WorkflowReportRow]) -> String {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(WIDTH).set_header(["workflow", "result", "what was seen", "s"]);
    let mut failures = String::new();
    for WorkflowReportRow { workflow, seen, took } in results {
        let (verdict, seen) = match seen {
            WorkflowOutcome::Passed(seen) => ("PASS", seen.clone()),
            WorkflowOutcome::Skipped(rejection) => ("SKIP", rejection.to_string()),
            WorkflowOutcome::Failed(error) => {
                failures += &format!("\n\nFAIL {workflow}: {error:#}");
                ("FAIL", "see below".to_owned())
            }
        };
        let seconds = Cell::new(format!("{:.1}", took.as_secs_f64())).set_alignment(CellAlignment::Right);
        table.add_row([Cell::new(workflow), Cell::new(verdict), Cell::new(seen), seconds]);
    }
    let passed = results.iter().filter(|result| matches!(result.seen, WorkflowOutcome::Passed(_))).count();
    let failed = results.iter().filter(|result| !result.holds()).count();
    format!("{table}{failures}\n{passed} of {} workflows passed", passed + failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_workflow_says_why_and_counts_neither_as_passed_nor_as_failed() {
        let all = [
            WorkflowOutcome::Passed("paid".into()),
            WorkflowOutcome::Skipped(FaultError::NoGroup),
            WorkflowOutcome::Failed(anyhow!("lost")),
        ];
        let results = all.map(|seen| WorkflowReportRow { workflow: "buy".into(), seen, took: Duration::ZERO });
        assert_eq!(results.each_ref().map(WorkflowReportRow::holds), [true, true, false]);
        let report = report(&results);
        assert!(report.contains("SKIP") && report.contains("NODES=3"), "{report}");
        assert!(report.ends_with("1 of 2 workflows passed"), "{report}");
    }
}
