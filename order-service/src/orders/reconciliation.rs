//! Compares the payments with the gateway's statement. It finds charges and refunds whose callbacks were lost, and handles them
//! as the callbacks would have been. It also finds refunds that were never requested from the gateway.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::clock::Clock;
use shop_platform::gateway::{GatewayClient, StatementCursor};
use shop_platform::third_party::CallError;
use tokio_util::sync::CancellationToken;

use super::payments::{PaymentProcessor, SettlePaymentError, SettlementResult};
use super::refunds::RefundProcessor;

const INTERVAL: Duration = Duration::from_secs(60);
/// Each run looks back this far behind the last one. A charge appears in the statement some time after it was made.
const OVERLAP_MS: i64 = 10 * 60 * 1000;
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
    /// Charges and refunds that could not be handled now, because the queue or the database did not respond. The next run compares them again.
    pub failed: u64,
    /// Charges that do not agree with our payments. A person has to look at them.
    pub problems: Vec<String>,
}

#[derive(Clone)]
pub struct PaymentReconciler {
    clock: Clock,
    gateway: GatewayClient,
    payments: PaymentProcessor,
    refunds: RefundProcessor,
}

impl PaymentReconciler {
    pub fn new(
        clock: Clock,
        gateway: GatewayClient,
        payments: PaymentProcessor,
        refunds: RefundProcessor,
    ) -> PaymentReconciler {
        PaymentReconciler { clock, gateway, payments, refunds }
    }

    /// Compares at the start everything, and from then on what has changed.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut since_ms = 0;
        while shutdown.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
            let began_ms = self.clock.now_ms();
            match self.compare(since_ms).await {
                Ok(report) => {
                    if report.failed == 0 {
                        since_ms = began_ms - OVERLAP_MS;
                    }
                    if report != (ReconciliationReport { charges: report.charges, ..ReconciliationReport::default() }) {
                        tracing::warn!(
                            charges = report.charges,
                            settled = report.settled,
                            refunded = report.refunded,
                            repeated = report.repeated,
                            failed = report.failed,
                            problems = report.problems.join("; "),
                            "reconciliation found differences from the gateway's statement"
                        );
                    }
                }
                Err(error) => tracing::warn!(%error, "payments could not be compared with the gateway; retrying"),
            }
        }
    }

    /// Compares all charges that changed after this time, in Unix milliseconds.
    pub async fn compare(&self, since_ms: i64) -> Result<ReconciliationReport, CallError> {
        let began_ms = self.clock.now_ms();
        let mut report = ReconciliationReport::default();
        match self.refunds.repeat_lost().await {
            Ok(repeated) => report.repeated = repeated,
            Err(_) => report.failed += 1,
        }
        let mut next = Some(StatementCursor { after_ms: since_ms, after_id: String::new() });
        while let Some(cursor) = next {
            let page = self.gateway.statement(&cursor).await?;
            for charge in &page.charges {
                report.charges += 1;
                match self.payments.compare(charge, began_ms).await {
                    Ok(SettlementResult::AlreadyProcessed) => {}
                    Ok(SettlementResult::Paid | SettlementResult::RefundDue) => report.settled += 1,
                    Ok(SettlementResult::Refunded) => report.refunded += 1,
                    Err(SettlePaymentError::Publish(_) | SettlePaymentError::Database(_)) => report.failed += 1,
                    Err(error) if report.problems.len() < MAX_PROBLEMS => report.problems.push(error.to_string()),
                    Err(_) => {}
                }
            }
            next = page.next;
        }
        Ok(report)
    }
}
