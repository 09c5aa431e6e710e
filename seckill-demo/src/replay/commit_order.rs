//! Replays "refunded before paid": the order service dies between a payment's commit and its verdict, and the buyer gets a
//! refund before any checkback.

use std::fmt;
use std::path::Path;

use anyhow::{Result, ensure};
use futures_util::FutureExt;
use mq_client::ReceivedMessage;
use order_service::{points, red_packets};
use serde::Serialize;
use serde_json::Value;
use shop_platform::events::{ORDER_EVENTS, tag};

use super::case::CrashScenarioRunner;
use super::outcome::{Claim, PACKET_MINOR, PRICE_MINOR};
use super::points::{CrashTarget, ShopVariant};
use super::processes::PlannedCrash;
use super::report::new_table;
use super::tables;
use super::timeline::{OrderStep, read_steps};
use crate::stack::ready::ReadinessProbe;
use crate::stack::shop::{retry, until};

/// The refund must come before the payment's checkback, however slow the machine is.
const NO_CHECKS: &str = "transactionTimeOut=3600000\n";
/// Crashes before the payment's verdict. `1*off` skips the transaction that places the order.
const LOST_VERDICT: &str = "txn-between-commit-and-end=1*off->return";
const EARNED_POINTS: i64 = PRICE_MINOR / 100;

#[derive(Debug, Serialize)]
pub(super) struct CommitOrderReport {
    pub(super) claims: Vec<Claim>,
    steps: Vec<OrderStep>,
}

impl fmt::Display for CommitOrderReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "Refunded before paid: the order service commits a payment, and dies before it sends the verdict."
        )?;
        writeln!(f, "After its restart, and before any checkback, the buyer gets a refund.")?;
        self.claims.iter().try_for_each(|claim| writeln!(f, "{claim}"))?;
        let mut table = new_table();
        table.set_header(["ms", "event", "this order, step by step"]);
        for OrderStep { after_ms, event, what, .. } in &self.steps {
            table.add_row([&after_ms.to_string(), event, what]);
        }
        write!(f, "{table}")
    }
}

pub(super) async fn refunded_before_paid(data: &Path) -> Result<CommitOrderReport> {
    let case = CrashScenarioRunner::new(CrashTarget::Producer, ShopVariant::Transactional, &data.join("refund"))?;
    let while_down = async { anyhow::Ok(()) }.boxed();
    let crash = PlannedCrash { victim: "orders", failpoints: LOST_VERDICT.to_owned(), while_down };
    let mut processes = Box::pin(case.start(Some(crash), NO_CHECKS)).await?;
    case.start_consumer(&mut processes).await?;
    processes.start(case.programs.points(), ReadinessProbe::Http(case.at.points)).await?;
    let order = case.pay_shop().await?;
    processes.wait_for_restart().await?;

    let admin = case.admin()?;
    let ends = retry("the topic", || async { anyhow::Ok(admin.client().ends(ORDER_EVENTS).await?) }).await?;
    ensure!(ends.iter().all(|(_, end)| end.0 == 0), "the payment was published although its verdict was to be lost");
    let path = format!("/orders/{order}/refund");
    retry("the refund", || case.buyer.post(case.at.orders, &path, &Value::Null)).await?;
    let refunded = || async {
        let events = admin.messages_by_key(ORDER_EVENTS, &order, false).await.ok()?;
        events.iter().any(|event| event.tags() == Some(tag::REFUNDED)).then_some(events)
    };
    let events = until("the event of the refund", refunded).await?;
    case.wait_until_drained(points::GROUP).await?;
    case.wait_until_drained(red_packets::GROUP).await?;

    let claims = check(&case, &events).await?;
    let steps = retry("the order's timeline", || read_steps(&admin, &order)).await?;
    admin.client().close();
    processes.stop().await?;
    Ok(CommitOrderReport { claims, steps })
}

/// A service that got the refund first would skip the payment, and so have neither its points nor its packet.
async fn check(case: &CrashScenarioRunner, events: &[ReceivedMessage]) -> Result<Vec<Claim>> {
    let points = tables::numbers(&case.programs, "points", "SELECT points FROM points_entries ORDER BY rowid").await?;
    let returned = tables::numbers(&case.programs, "red-packets", "SELECT returned_minor FROM red_packets").await?;
    let tags: Vec<_> = events.iter().filter_map(ReceivedMessage::tags).collect();
    Ok(vec![
        Claim {
            holds: tags == [tag::PAID, tag::REFUNDING, tag::REFUNDED],
            text: format!("the events were published in commit order: {}", tags.join(", ")),
        },
        Claim {
            holds: points == [EARNED_POINTS, -EARNED_POINTS],
            text: format!("the points were given and then taken back: {points:?}"),
        },
        Claim {
            holds: returned == [PACKET_MINOR],
            text: format!("one red packet was issued, and its cents returned to the shop: {returned:?}"),
        },
    ])
}
