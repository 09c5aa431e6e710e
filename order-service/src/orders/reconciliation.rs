//! Finds charges and refunds whose webhooks were lost in the gateway's list of changes, and settles them. It also finds refunds
//! that were never requested from the gateway.

use schemars::JsonSchema;
use sea_orm::sea_query::OnConflict;
use sea_orm::{EntityTrait, IntoActiveModel};
use serde::{Deserialize, Serialize};
use shop_platform::gateway::ChangeKind;

use super::context::OrderContext;
use super::error::OrderError;
use super::settlement::{self, SettlementResult};
use super::tables::reconciliation_cursor::{Column, Entity, Model};
use super::{payment_rows, refunds};

/// The limit of problems that a result names.
const MAX_PROBLEMS: usize = 100;
/// A change appears in the gateway's list within this time, so each run reads this much of the previous one again.
const OVERLAP_MS: i64 = 60_000;

/// What a run found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReconciliationReport {
    /// Charges that were compared.
    pub charges: u64,
    /// Charges whose webhook was lost.
    pub settled: u64,
    /// Changes of refunds whose webhook was lost.
    pub refunded: u64,
    /// Refunds that have been due for hours, and that are checked again.
    pub repeated: u64,
    /// Charges that do not agree with our payments. A person has to look at them.
    pub problems: Vec<String>,
}

/// Compares what has changed since the stored cursor, or everything that the gateway still lists.
pub(super) async fn run(context: &OrderContext, from_start: bool) -> Result<ReconciliationReport, OrderError> {
    let mut report = ReconciliationReport { repeated: refunds::repeat_lost(context).await?, ..Default::default() };
    let stored = Entity::find().one(&context.db).await?.map_or(0, |row| row.since_ms);
    let since_ms = if from_start { 0 } else { stored };
    let mut began_ms = i64::MAX;
    for kind in [ChangeKind::Charge, ChangeKind::Refund] {
        let mut cursor = None;
        loop {
            let page = context.gateway.changes(kind, since_ms, cursor.as_deref()).await?;
            began_ms = began_ms.min(page.now_ms);
            compare(context, kind, page.payment_ids, &mut report).await?;
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
    }
    // The gateway lists the newest change first, so the cursor can move only after the last page.
    let replace = OnConflict::column(Column::Id).update_column(Column::SinceMs).to_owned();
    let save = Entity::insert(Model { id: 1, since_ms: began_ms - OVERLAP_MS }.into_active_model());
    save.on_conflict(replace).exec_without_returning(&context.db).await?;
    if report.settled + report.refunded + report.repeated > 0 {
        tracing::warn!(
            report.settled,
            report.refunded,
            report.repeated,
            "reconciliation found lost webhooks or messages"
        );
    }
    Ok(report)
}

/// Settles the payments of one page. Those that need no request to the gateway cost one query together.
async fn compare(
    context: &OrderContext,
    kind: ChangeKind,
    mut ids: Vec<String>,
    report: &mut ReconciliationReport,
) -> Result<(), OrderError> {
    ids.sort();
    ids.dedup();
    let known = payment_rows::by_gateway_ids(&ids).all(&context.db).await?;
    let is_charged = |id: &str| known.iter().any(|payment| payment.gateway_id == id && payment.state.is_charged());
    if kind == ChangeKind::Charge {
        report.charges += ids.len() as u64;
        ids.retain(|id| !is_charged(id));
    } else {
        // All charges of this shop are known by now, so the other refunds belong to other applications.
        ids.retain(|id| is_charged(id));
    }
    for id in ids {
        match settlement::refresh(context, &id).await? {
            SettlementResult::Unchanged | SettlementResult::Ignored => {}
            SettlementResult::UnknownOrder => {
                report
                    .problems
                    .push(format!("the gateway has charged payment {id} for an order that this shop does not know"));
            }
            SettlementResult::Unmatched => {
                report.problems.push(format!("payment {id} was unknown, and cannot pay its order"));
            }
            _ if kind == ChangeKind::Charge => report.settled += 1,
            _ => report.refunded += 1,
        }
    }
    report.problems.truncate(MAX_PROBLEMS);
    Ok(())
}
