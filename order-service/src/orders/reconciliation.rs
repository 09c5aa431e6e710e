//! Compares the payments with the gateway's statement. It finds charges and refunds whose callbacks were lost, and handles them
//! as the callbacks would have been. It also finds refunds that were never requested from the gateway.

use schemars::JsonSchema;
use sea_orm::sea_query::OnConflict;
use sea_orm::{EntityTrait, IntoActiveModel};
use serde::{Deserialize, Serialize};
use shop_platform::gateway::{ChargeReport, StatementCursor};

use super::context::OrderContext;
use super::error::OrderError;
use super::payments::{self, SettlementResult};
use super::tables::reconciliation_cursor::{Column, Entity, Model};
use super::tables::{PaymentState, payment};
use super::{payment_rows, refunds};

/// The limit of problems that a result names.
const MAX_PROBLEMS: usize = 100;

/// What a run found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReconciliationReport {
    /// Charges that were compared.
    pub charges: u64,
    /// Charges whose callback was lost.
    pub settled: u64,
    /// Refunds whose callback was lost.
    pub refunded: u64,
    /// Refunds whose message was lost, and that are tried again.
    pub repeated: u64,
    /// Charges that do not agree with our payments. A person has to look at them.
    pub problems: Vec<String>,
}

/// Compares the charges that have changed since the stored cursor, or all of them. A page takes one query, and moves the cursor.
pub(super) async fn run(context: &OrderContext, from_start: bool) -> Result<ReconciliationReport, OrderError> {
    let began_ms = context.clock.now_ms();
    let mut report = ReconciliationReport { repeated: refunds::repeat_lost(context).await?, ..Default::default() };
    let stored = Entity::find().one(&context.db).await?.map_or(0, |row| row.since_ms);
    let mut next = Some(StatementCursor { after_ms: if from_start { 0 } else { stored }, after_id: String::new() });
    let mut complete_ms = i64::MAX;
    while let Some(cursor) = next {
        let page = context.gateway.statement(&cursor).await?;
        let order_ids = page.charges.iter().map(|charge| charge.order_id.clone()).collect();
        let known = payment_rows::for_orders(&context.db, order_ids).await?;
        for charge in &page.charges {
            report.charges += 1;
            match compare(context, charge, known.get(&charge.order_id).cloned(), began_ms).await {
                Ok(SettlementResult::AlreadyProcessed) => {}
                Ok(SettlementResult::Paid | SettlementResult::RefundDue) => report.settled += 1,
                Ok(SettlementResult::Refunded) => report.refunded += 1,
                Err(error @ (OrderError::Publish(_) | OrderError::Database(_))) => return Err(error),
                Err(error) => {
                    tracing::error!(%error, "a payment differs from the gateway's statement");
                    report.problems.push(error.to_string());
                    report.problems.truncate(MAX_PROBLEMS);
                }
            }
        }
        next = page.next;
        complete_ms = complete_ms.min(page.complete_ms);
        let since_ms = next.as_ref().map_or(complete_ms, |next| next.after_ms.min(complete_ms)).max(stored);
        let replace = OnConflict::column(Column::Id).update_column(Column::SinceMs).to_owned();
        let save = Entity::insert(Model { id: 1, since_ms }.into_active_model()).on_conflict(replace);
        save.exec_without_returning(&context.db).await?;
    }
    if report.settled + report.refunded + report.repeated > 0 {
        tracing::warn!(
            report.settled,
            report.refunded,
            report.repeated,
            "reconciliation found lost callbacks or messages"
        );
    }
    Ok(report)
}

/// Settles a charge of a statement that was read after `began_ms`, unless its payment agrees with it.
async fn compare(
    context: &OrderContext,
    charge: &ChargeReport,
    payment: Option<payment::Model>,
    began_ms: i64,
) -> Result<SettlementResult, OrderError> {
    let payment = payments::match_terms(payment, charge)?;
    let is_refunded = payment.state == PaymentState::Refunded;
    if is_refunded && !charge.refunded && payment.updated_ms < began_ms {
        return Err(OrderError::NotReturned(payment.id));
    }
    if is_refunded || (!charge.refunded && payment.charge_id.as_ref() == Some(&charge.charge_id)) {
        return Ok(SettlementResult::AlreadyProcessed);
    }
    payments::settle(context, charge, None).await
}
