//! `seckill-demo up --check`: walks the workflows of the shop over HTTP, as users and operators do, and says what it saw.

mod admission;
mod after_payment;
mod flash_sale;
mod identity;
mod orders;
mod outages;
mod pasted;
mod refunds;
mod report;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};
use tokio::task::JoinHandle;

use super::programs::Addresses;
use super::shop::{self, Shop};
use super::tour::Tour;
use crate::faults::{Fault, Faults, Outcome, Refusal};

/// The table is this wide on any terminal, so that logs of CI show it as well.
const WIDTH: u16 = 130;

/// The buyers of the demo's flash sale.
pub const BUYERS: usize = 2_000;

/// The time until a red packet expires. It is short enough to wait for, and long enough to open a packet on a busy machine.
pub const PACKET_SECONDS: u32 = 20;

/// A workflow, and what was seen of it.
#[derive(Debug)]
pub struct Walked {
    workflow: String,
    seen: Seen,
    took: Duration,
}

#[derive(Debug)]
enum Seen {
    Passed(String),
    /// The workflow needs another kind of shop.
    Skipped(Refusal),
    Failed(anyhow::Error),
}

impl Walked {
    #[must_use]
    pub fn holds(&self) -> bool {
        !matches!(self.seen, Seen::Failed(_))
    }
}

/// Walks all workflows, even after one has failed.
pub async fn all(tour: Tour, faults: Faults, buyers: usize) -> Result<Vec<Walked>> {
    // These come first, so that their unpaid orders are closed before the faults count messages.
    let mut walked = vec![
        walk("log in", identity::logged_in(Shop::new(tour.at))).await?,
        walk("flash sale: proof of work", admission::proved(Shop::new(tour.at))).await?,
        walk("flash sale: come too late", admission::answered_by_nginx(Shop::new(tour.at))).await?,
    ];
    walked.extend(over_http(tour.at, buyers).await?);
    let shop = Shop::new(tour.at);
    // The packet waits for its time while the carrier is down.
    let expiring = walk("let a red packet expire", after_payment::expired(shop.clone()));
    walked.push(walk("refund at the gateway", refunds::made_at_the_gateway(shop.clone())).await?);
    walked.push(walk("read the timeline of an order", after_payment::explained(shop.clone())).await?);
    walked.push(walk("open the carrier's circuit breaker", outages::held_back(shop.clone())).await?);
    walked.push(expiring.await?);
    walked.push(walk("send a dead letter again", outages::sent_again(shop, faults.clone())).await?);
    walked.push(walk("paste the commands of the home page", pasted::pasted(Shop::new(tour.at), tour)).await?);
    // A fault disturbs everybody, so each one has the shop alone.
    for fault in Fault::ALL {
        walked.push(switch_on(&faults, fault).await);
    }
    Ok(walked)
}

/// Walks the workflows that need only the addresses of the services. The shop has to be new, because one of them compares the daily
/// report with the orders of this walk.
pub async fn over_http(at: Addresses, buyers: usize) -> Result<Vec<Walked>> {
    let shop = Shop::new(at);
    // These take longest, because they wait until an order is closed.
    let forgotten = [
        walk("forget an order", orders::forgotten(shop.clone())),
        walk("flash sale: forget to pay", flash_sale::forgotten(shop.clone())),
    ];
    // The crowd pays alone, because the next walks let the gateway fail.
    let crowd =
        walk("flash sale: 20 buyers for each piece, who all press twice", flash_sale::crowd(shop.clone(), buyers));
    let mut walked = vec![crowd.await?];
    let beside_each_other = [
        walk("flash sale: wait in the queue", flash_sale::queued(shop.clone())),
        walk("order, pay, get the parcel, confirm it", after_payment::delivered(shop.clone())),
        walk("cancel an order", orders::cancelled(shop.clone())),
        walk("pay and cancel at the same time", orders::raced(shop.clone())),
        walk("let a coupon cover everything", orders::covered(shop.clone())),
        walk("get a refund from a gateway that fails", refunds::refunded(shop.clone())),
        walk("pay while the carrier is down", after_payment::delayed(shop.clone())),
        walk("read SMS and push messages", after_payment::told(shop.clone())),
        walk("let friends open a red packet", after_payment::opened(shop.clone())),
        walk("earn points, and lose them with a refund", after_payment::rewarded(shop.clone())),
    ];
    for walking in beside_each_other.into_iter().chain(forgotten) {
        walked.push(walking.await?);
    }
    walked.push(walk("read the daily report", report::agrees(shop)).await?);
    Ok(walked)
}

async fn switch_on(faults: &Faults, fault: Fault) -> Walked {
    let started = Instant::now();
    let seen = match faults.play(fault).await {
        Ok(Outcome { holds: true, expected, observed, .. }) => {
            Seen::Passed(format!("expected: {expected}\nobserved: {observed}"))
        }
        Ok(Outcome { expected, observed, .. }) => Seen::Failed(anyhow!("expected: {expected}; observed: {observed}")),
        Err(refusal @ Refusal::NoGroup) => Seen::Skipped(refusal),
        Err(refusal) => Seen::Failed(refusal.into()),
    };
    Walked { workflow: format!("fault {}", fault.name()), seen, took: started.elapsed() }
}

fn walk(workflow: &'static str, walking: impl Future<Output = Result<String>> + Send + 'static) -> JoinHandle<Walked> {
    tokio::spawn(async move {
        let started = Instant::now();
        let seen = walking.await.map_or_else(Seen::Failed, Seen::Passed);
        Walked { workflow: workflow.to_owned(), seen, took: started.elapsed() }
    })
}

/// One row per workflow. What a failed one says may be long, so it stands below the table.
#[must_use]
pub fn report(walked: &[Walked]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(WIDTH).set_header(["workflow", "result", "what was seen", "s"]);
    let mut failures = String::new();
    for Walked { workflow, seen, took } in walked {
        let (verdict, seen) = match seen {
            Seen::Passed(seen) => ("PASS", seen.clone()),
            Seen::Skipped(refusal) => ("SKIP", refusal.to_string()),
            Seen::Failed(error) => {
                failures += &format!("\n\nFAIL {workflow}: {error:#}");
                ("FAIL", "see below".to_owned())
            }
        };
        let seconds = Cell::new(format!("{:.1}", took.as_secs_f64())).set_alignment(CellAlignment::Right);
        table.add_row([Cell::new(workflow), Cell::new(verdict), Cell::new(seen), seconds]);
    }
    let passed = walked.iter().filter(|walked| matches!(walked.seen, Seen::Passed(_))).count();
    let failed = walked.iter().filter(|walked| !walked.holds()).count();
    format!("{table}{failures}\n{passed} of {} workflows passed", passed + failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_workflow_says_why_and_counts_neither_as_passed_nor_as_failed() {
        let all = [Seen::Passed("paid".into()), Seen::Skipped(Refusal::NoGroup), Seen::Failed(anyhow!("lost"))];
        let walked = all.map(|seen| Walked { workflow: "buy".into(), seen, took: Duration::ZERO });
        assert_eq!(walked.each_ref().map(Walked::holds), [true, true, false]);
        let report = report(&walked);
        assert!(report.contains("SKIP") && report.contains("NODES=3"), "{report}");
        assert!(report.ends_with("1 of 2 workflows passed"), "{report}");
    }
}
