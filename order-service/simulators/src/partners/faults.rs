//! Injects the faults that real partners have. Tests and the demo's switches configure them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::http::{Problem, Reply};

/// The limit of a delay. Longer than any client waits for a response.
const MAX_DELAY_MS: u64 = 30_000;

/// The faults of both partners. A new plan replaces the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PartnerFaultPlans {
    pub carrier: PartnerFaultPlan,
    pub texts: PartnerFaultPlan,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PartnerFaultPlan {
    /// Every request waits for this long, at most 30 seconds.
    pub delay_ms: u64,
    /// No request is processed.
    pub down: bool,
    /// Every request gets status 500.
    pub internal_error: bool,
    /// The number of the next requests that are rejected with 503.
    pub reject: u32,
    /// The number of the next requests that are processed, but whose responses are lost.
    pub lose_responses: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartnerFaultOutcome {
    Processed,
    ResponseLost,
    Rejected,
    Down,
    InternalError,
}

impl PartnerFaultPlan {
    /// Decides about one request, and counts it.
    fn decide(&mut self) -> PartnerFaultOutcome {
        if self.down {
            PartnerFaultOutcome::Down
        } else if self.internal_error {
            PartnerFaultOutcome::InternalError
        } else if let Some(left) = self.reject.checked_sub(1) {
            self.reject = left;
            PartnerFaultOutcome::Rejected
        } else if let Some(left) = self.lose_responses.checked_sub(1) {
            self.lose_responses = left;
            PartnerFaultOutcome::ResponseLost
        } else {
            PartnerFaultOutcome::Processed
        }
    }
}

/// The plan of one partner, and the number of its requests since the start.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultInjector(Arc<Mutex<(PartnerFaultPlan, u64)>>);

impl FaultInjector {
    pub(super) fn plan(&self, plan: PartnerFaultPlan) {
        self.0.lock().expect("nobody panics with this lock").0 = plan;
    }

    pub(super) fn requests(&self) -> u64 {
        self.0.lock().expect("nobody panics with this lock").1
    }

    /// Handles a request as the plan says.
    pub(super) async fn inject<T>(&self, handling: impl Future<Output = Reply<T>>) -> Reply<T> {
        let (outcome, delay_ms) = {
            let (plan, requests) = &mut *self.0.lock().expect("nobody panics with this lock");
            *requests += 1;
            (plan.decide(), plan.delay_ms.min(MAX_DELAY_MS))
        };
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        match outcome {
            PartnerFaultOutcome::Processed => handling.await,
            PartnerFaultOutcome::ResponseLost => {
                let _lost = handling.await?;
                let lost = "the response timed out; the request may have been processed";
                Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "response_lost", lost))
            }
            PartnerFaultOutcome::Rejected => {
                Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", "try again later"))
            }
            PartnerFaultOutcome::InternalError => {
                Err(Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_error", "the service has a bug"))
            }
            PartnerFaultOutcome::Down => {
                Err(Problem::new(StatusCode::BAD_GATEWAY, "down", "the service is down; try again later"))
            }
        }
    }
}
