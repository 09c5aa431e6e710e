//! Faults that the shop does not recover from by itself. Each one leaves a paid order with a missing step, which an operator repairs.

use anyhow::{Context, Result};
use mq_admin::explain::Remedy;
use order_service::logistics::CARRIER_GROUP;
use order_service::red_packets;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use shop_platform::events::{ORDER_EVENTS, PARCEL_DUE};

use super::context::FaultContext;
use crate::stack::shop::until;

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum IncidentKind {
    /// The red-packet service dies, and nobody starts it.
    ConsumerDown,
    /// The carrier rejects a parcel whose message has no retries left.
    DeadLetter,
}

impl IncidentKind {
    /// The user whose order an incident hits.
    pub(crate) const BUYER: &str = "olga";

    /// Returns the id of the order.
    pub(super) async fn cause(self, ctx: &FaultContext) -> Result<String> {
        ctx.restore().await?;
        match self {
            Self::ConsumerDown => {
                wait_for_first_commit(ctx).await?;
                ctx.control.stop("red-packets").await?;
                buy(ctx).await
            }
            Self::DeadLetter => without_retries(ctx, rejected_parcel(ctx)).await,
        }
    }
}

/// The broker forgets a group that dies before its first offset commit, and an explanation would then not miss it.
/// The service is ready before its consumer gets a queue and commits the start offset.
async fn wait_for_first_commit(ctx: &FaultContext) -> Result<()> {
    let has_committed = || async {
        let progress = ctx.admin.progress(red_packets::GROUP, None).await.ok()?;
        progress.queues.iter().any(|row| row.queue.topic == ORDER_EVENTS).then_some(())
    };
    until("the red-packet service to commit an offset", has_committed).await
}

async fn buy(FaultContext { shop, .. }: &FaultContext) -> Result<String> {
    let (order, _) = shop.buy_now(&shop.user(IncidentKind::BUYER), "tea").await?;
    Ok(order)
}

/// The carrier's group dead-letters a message at its first failure while `action` runs. Its usual 16 retries take hours.
async fn without_retries(ctx: &FaultContext, action: impl Future<Output = Result<String>>) -> Result<String> {
    let (_, usual) = ctx.admin.group(CARRIER_GROUP).await?.pop().context("no broker knows the carrier's group")?;
    let mut no_retry_group = usual.clone();
    no_retry_group.retry_max_times = 0;
    ctx.admin.put_group(&no_retry_group).await?;
    let done = action.await;
    until("the broker", || async { ctx.admin.put_group(&usual).await.ok() }).await?;
    done
}

async fn rejected_parcel(ctx: &FaultContext) -> Result<String> {
    let operator = ctx.shop.operator();
    operator.put(ctx.shop.at.partners, "/faults", &json!({"carrier": {"reject": u32::MAX}})).await?;
    let order = buy_until_dead_letter(ctx).await;
    operator.put(ctx.shop.at.partners, "/faults", &json!({})).await?;
    order
}

async fn buy_until_dead_letter(ctx: &FaultContext) -> Result<String> {
    let order = buy(ctx).await?;
    let is_dead_letter = || async {
        let missing = ctx.admin.explain(&order, Some(PARCEL_DUE)).await.ok()?.missing;
        missing.iter().any(|step| matches!(step.remedy, Some(Remedy::Resend { .. }))).then_some(())
    };
    until("the parcel's message to become a dead letter", is_dead_letter).await?;
    Ok(order)
}
