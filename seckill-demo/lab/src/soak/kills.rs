//! The fault injection of a soak: kills parts of the shop with SIGKILL, and lets the payment gateway fail. The seed decides what is
//! hit and the pauses in between.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use fastrand::Rng;
use reqwest::Client;
use rustix::process::{Pid, Signal, kill_process};
use seckill_demo::stack::programs::ADMIN_TOKEN;
use seckill_demo::stack::storage::flush_redis;
use serde_json::json;
use shop_platform::http::{ADMIN_HEADER, http_client};
use shop_simulators::gateway::GatewayFaultPlan;
use tokio_util::sync::CancellationToken;

/// The pause between two kills, in milliseconds. A part that is killed again while it starts makes no progress.
const PAUSE_MS: std::ops::Range<u64> = 500..5_000;
/// The maximum number of requests that each fault of the gateway hits at a time.
const MAX_FAULTS: u32 = 3;
/// Each kind of status 500 is planned before one in this many kills. It takes a request away from the other faults, which the
/// mutants need to do harm.
const KILLS_PER_INTERNAL_ERROR: u32 = 3;
/// Beside the parts that are killed, somebody empties Redis now and then.
const FLUSH: &str = "redis flushed";

/// Kills parts until `stop`. Returns how often each part was killed, by name.
pub(super) async fn kill(
    data: &Path,
    redis_url: &str,
    gateway: SocketAddr,
    seed: u64,
    stop: &CancellationToken,
) -> Result<Vec<(String, usize)>> {
    let mut rng = Rng::with_seed(seed);
    // Status 500 has its own generator, so that its frequency does not change which parts a seed kills.
    let mut error_rng = Rng::with_seed(!seed);
    let mut rarely = || u32::from(error_rng.u32(..KILLS_PER_INTERNAL_ERROR) == 0);
    let mut kills: Vec<_> = parts(data)?.into_iter().chain([FLUSH.to_owned()]).map(|part| (part, 0)).collect();
    let http = http_client();
    loop {
        let pause = Duration::from_millis(rng.u64(PAUSE_MS));
        if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return Ok(kills);
        }
        // A gateway that is down forgets its faults, and plays the next ones.
        let mut some = || rng.u32(..=MAX_FAULTS);
        let faults = GatewayFaultPlan {
            fail_creations: rarely(),
            fail_charges: rarely(),
            hide_charges: rarely(),
            fail_refunds: rarely(),
            reject_refunds: some(),
            reject_cancellations: some(),
            hang_refunds: some().min(1),
            hide_refunds: 1,
            hold_refunds: some(),
            decline_charges: some(),
            short_charges: some().min(1),
            delay_webhooks: some(),
            lose_webhooks: some(),
            repeat_webhooks: some(),
            drop_webhooks: some(),
            ..GatewayFaultPlan::default()
        };
        let _ = set_gateway_faults(&http, gateway, &faults).await;
        let _ = end_pending_refunds(&http, gateway, rng.bool()).await;
        let victim = rng.usize(..kills.len());
        let (part, times) = &mut kills[victim];
        let is_hit = if part == FLUSH { flush_redis(redis_url).await.is_ok() } else { kill_part(data, part)? };
        if is_hit {
            *times += 1;
        }
    }
}

/// Tells the gateway which of its next requests fail.
pub(super) async fn set_gateway_faults(
    http: &Client,
    gateway: SocketAddr,
    faults: &GatewayFaultPlan,
) -> reqwest::Result<()> {
    let request = http.put(format!("http://{gateway}/faults")).header(ADMIN_HEADER, ADMIN_TOKEN);
    request.timeout(Duration::from_secs(1)).json(faults).send().await?.error_for_status().map(drop)
}

/// Lets the pending refunds succeed or fail.
pub(super) async fn end_pending_refunds(http: &Client, gateway: SocketAddr, succeed: bool) -> reqwest::Result<()> {
    let request = http.post(format!("http://{gateway}/pending-refunds")).header(ADMIN_HEADER, ADMIN_TOKEN);
    request
        .timeout(Duration::from_secs(1))
        .json(&json!({"succeed": succeed}))
        .send()
        .await?
        .error_for_status()
        .map(drop)
}

/// The names of all running parts, from the files in which a stack notes their process ids.
fn parts(data: &Path) -> Result<Vec<String>> {
    let mut parts = Vec::new();
    for file in std::fs::read_dir(data).with_context(|| format!("cannot read {}", data.display()))? {
        let path = file?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if path.extension().is_some_and(|extension| extension == "pid") {
            parts.push(name);
        }
    }
    parts.sort();
    Ok(parts)
}

/// Returns false if the part is down already.
fn kill_part(data: &Path, part: &str) -> Result<bool> {
    let file = data.join(format!("{part}.pid"));
    let text = std::fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let pid =
        text.parse().ok().and_then(Pid::from_raw).with_context(|| format!("{} has no process id", file.display()))?;
    Ok(kill_process(pid, Signal::KILL).is_ok())
}
