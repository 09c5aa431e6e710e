//! Injects the faults that real gateways have. Tests and the demo's switches configure them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many of the next requests each fault hits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct GatewayFaultPlan {
    /// New payments that get a 500, which their idempotency key repeats.
    pub fail_creations: u32,
    /// Charges that have no effect and get a 500, which their idempotency key repeats.
    pub fail_charges: u32,
    /// Charges that succeed, but get a 500, which their idempotency key repeats.
    pub hide_charges: u32,
    /// Charges that are rejected with 503.
    pub reject_charges: u32,
    /// Charges that succeed, but get no response in time.
    pub hang_charges: u32,
    /// Charges of cards that the bank declines.
    pub decline_charges: u32,
    /// Charges that collect one minor unit too little.
    pub short_charges: u32,
    /// Refunds that stay pending until `POST /pending-refunds`.
    pub hold_refunds: u32,
    /// Refunds that have no effect and get a 500, which their idempotency key repeats.
    pub fail_refunds: u32,
    /// Refunds that are rejected with 503.
    pub reject_refunds: u32,
    /// Refunds that succeed, but get no response in time.
    pub hang_refunds: u32,
    /// Refunds that succeed, but get a 503.
    pub hide_refunds: u32,
    /// Cancellations that are rejected with 503.
    pub reject_cancellations: u32,
    /// Webhooks that are never sent. Only the list of events has them.
    pub lose_webhooks: u32,
    /// Webhooks that are sent twice.
    pub repeat_webhooks: u32,
    /// Webhooks that the merchant never gets. The gateway gets no response, so it calls again.
    pub drop_webhooks: u32,
    /// Webhooks that come two seconds late, so that later ones overtake them.
    pub delay_webhooks: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum GatewayFault {
    FailCreation,
    FailCharge,
    HideCharge,
    RejectCharge,
    HangCharge,
    DeclineCharge,
    ShortCharge,
    HoldRefund,
    FailRefund,
    RejectRefund,
    HangRefund,
    HideRefund,
    RejectCancellation,
    LoseWebhook,
    RepeatWebhook,
    DropWebhook,
    DelayWebhook,
}

#[derive(Clone, Debug, Default)]
pub(super) struct FaultInjector(Arc<Mutex<GatewayFaultPlan>>);

impl FaultInjector {
    pub(super) fn plan(&self, plan: GatewayFaultPlan) {
        *self.lock() = plan;
    }

    /// Returns what has not hit yet.
    pub(super) fn left(&self) -> GatewayFaultPlan {
        *self.lock()
    }

    /// Returns true if the fault hits this request.
    pub(super) fn hits(&self, fault: GatewayFault) -> bool {
        let mut plan = self.lock();
        let left = match fault {
            GatewayFault::FailCreation => &mut plan.fail_creations,
            GatewayFault::FailCharge => &mut plan.fail_charges,
            GatewayFault::HideCharge => &mut plan.hide_charges,
            GatewayFault::RejectCharge => &mut plan.reject_charges,
            GatewayFault::HangCharge => &mut plan.hang_charges,
            GatewayFault::DeclineCharge => &mut plan.decline_charges,
            GatewayFault::ShortCharge => &mut plan.short_charges,
            GatewayFault::HoldRefund => &mut plan.hold_refunds,
            GatewayFault::FailRefund => &mut plan.fail_refunds,
            GatewayFault::RejectRefund => &mut plan.reject_refunds,
            GatewayFault::HangRefund => &mut plan.hang_refunds,
            GatewayFault::HideRefund => &mut plan.hide_refunds,
            GatewayFault::RejectCancellation => &mut plan.reject_cancellations,
            GatewayFault::LoseWebhook => &mut plan.lose_webhooks,
            GatewayFault::RepeatWebhook => &mut plan.repeat_webhooks,
            GatewayFault::DropWebhook => &mut plan.drop_webhooks,
            GatewayFault::DelayWebhook => &mut plan.delay_webhooks,
        };
        let hits = *left > 0;
        *left = left.saturating_sub(1);
        hits
    }

    fn lock(&self) -> MutexGuard<'_, GatewayFaultPlan> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
