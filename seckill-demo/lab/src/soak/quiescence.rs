//! Waits until the shop has settled after a soak. Meanwhile buyers come for what its flash sales have left, and an operator
//! retries the refunds that have failed.

use std::time::{Duration, Instant};

use anyhow::Result;
use mq_admin::{Admin, OffsetResetTarget};
use mq_client::{ClientOptions, UnixMillis};
use order_service::orders::tables::PaymentState;
use seckill_demo::stack::programs::{ADMIN_TOKEN, StackAddresses};
use seckill_demo::stack::storage::ShopDatabases;
use shop_platform::events::ORDER_EVENTS;
use shop_platform::http::{ADMIN_HEADER, http_client};
use shop_simulators::gateway::GatewayFaultPlan;

use super::checker::{InvariantResult, check};
use super::flash_sales;
use super::kills::{end_pending_refunds, set_gateway_faults};
use super::snapshot::{AcknowledgedOrder, AdmittedPurchase, ShopSnapshot};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the results once all invariants hold and all messages are consumed, or those at the end of the limit. Unfinished
/// work violates an invariant, so that the shop has settled when all hold.
pub(super) async fn settle(
    at: StackAddresses,
    databases: &ShopDatabases,
    receipts: &[AcknowledgedOrder],
    admitted: &[AdmittedPurchase],
    limit: Duration,
) -> Result<(Duration, Vec<InvariantResult>)> {
    let started = Instant::now();
    let http = http_client();
    let admin = Admin::new(ClientOptions::new(at.name_server.to_string()))?;
    let operate =
        |path: &str| http.post(format!("http://{}/{path}", at.orders)).header(ADMIN_HEADER, ADMIN_TOKEN).send();
    loop {
        // Services that were killed at last may still be starting, so each of these may fail and is tried again.
        let _ = set_gateway_faults(&http, at.gateway, &GatewayFaultPlan::default()).await;
        let _ = end_pending_refunds(&http, at.gateway, true).await;
        let _ = operate("reconciliation").await;
        // The messages are counted first. Their effects are in the tables that are read then.
        let consumed = consumed(&admin).await;
        let mut snapshot = ShopSnapshot::read(databases, receipts.to_vec()).await?;
        snapshot.admitted = admitted.to_vec();
        snapshot.gates = flash_sales::gates(at, &snapshot.sales).await;
        let mut results = check(&snapshot);
        results.push(consumed);
        let is_settled = results.iter().all(InvariantResult::holds);
        if is_settled || started.elapsed() > limit {
            return Ok((started.elapsed(), results));
        }
        for payment in snapshot.payments.iter().filter(|payment| payment.state == PaymentState::RefundFailed) {
            let _ = operate(&format!("orders/{}/retry-refund", payment.order_id)).await;
        }
        flash_sales::sell_out(at, &snapshot.sales).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Delivers each event of an order again. Kills alone repeat few messages, because a consumer acknowledges right after its commit.
pub(super) async fn repeat_events(at: StackAddresses) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(at.name_server.to_string()))?;
    for lag in admin.lags(&[]).await?.iter().filter(|lag| lag.topic == ORDER_EVENTS) {
        admin.reset(&lag.group, ORDER_EVENTS, OffsetResetTarget::Time(UnixMillis(0))).await?;
    }
    Ok(())
}

async fn consumed(admin: &Admin) -> InvariantResult {
    let invariant = "every group has consumed its topics";
    match admin.lags(&[]).await {
        Ok(lags) => InvariantResult::check_rows(invariant, lags, |lag| {
            let due = lag.messages - lag.delayed;
            (due > 0).then(|| format!("{due} messages of {} wait for {}", lag.topic, lag.group))
        }),
        Err(error) => {
            InvariantResult { invariant, rows: 0, violations: vec![format!("the broker does not respond: {error:#}")] }
        }
    }
}
