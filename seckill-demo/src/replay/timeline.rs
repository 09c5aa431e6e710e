//! Reads what has happened to the events of one order, from the broker and the consumers' inboxes.

use anyhow::Result;
use mq_admin::Admin;
use mq_admin::explain::{Explanation, Stage, StepDetail};
use schemars::JsonSchema;
use serde::Serialize;
use shop_platform::events::ORDER_EVENTS;

/// Services describe their effects as `name: value`. The red packet service uses this name.
const PACKET_EFFECT: &str = "red packet:";

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OrderStep {
    pub(super) after_ms: i64,
    pub(super) stage: Stage,
    pub(super) detail: Option<StepDetail>,
    /// The event's tag, such as `PAID`.
    pub(super) event: String,
    pub(super) what: String,
}

pub(super) async fn read_steps(admin: &Admin, order: &str) -> Result<Vec<OrderStep>> {
    let Explanation { mut timeline, tags, .. } = admin.explain(order, Some(ORDER_EVENTS)).await?;
    timeline.retain(|step| matches!(step.stage, Stage::Half | Stage::Check | Stage::Verdict | Stage::Inbox));
    let start_ms = timeline.first().map_or(0, |step| step.at.0);
    let steps = timeline.into_iter().map(|step| {
        let event = tags.get(&step.message).cloned().unwrap_or_default();
        let what = match step.stage {
            Stage::Half => "stored as a half message, which no consumer sees".to_owned(),
            _ => step.effect.unwrap_or(step.what),
        };
        OrderStep { after_ms: step.at.0 - start_ms, stage: step.stage, detail: step.detail, event, what }
    });
    Ok(steps.collect())
}

/// Reads the steps that lead to the order's red packet. It leaves out the effects of other consumers, such as the coupon.
pub(super) async fn read_story(admin: &Admin, order: &str) -> Result<Vec<OrderStep>> {
    let mut steps = read_steps(admin, order).await?;
    steps.retain(|step| step.stage != Stage::Inbox || step.what.starts_with(PACKET_EFFECT));
    Ok(steps)
}
