//! Replays "the order is paid, but there is no red packet": kills real processes at every point where a packet can be
//! lost. `commit_order` replays "refunded before paid".

mod case;
pub mod command;
mod commit_order;
mod outcome;
mod points;
mod processes;
mod repair;
mod report;
pub mod rivals;
mod tables;
mod timeline;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use futures_util::FutureExt;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

pub use outcome::{CrashPointComparison, LostDiskRepair, RedPacketAudit, VariantResult};
pub use points::{CrashKind, CrashPoint, CrashTarget, POINTS, ShopVariant, select};
pub use report::CrashReplayReport;
pub use timeline::OrderStep;

/// Cases that run in parallel. Each has four processes, or seven with a replica group, which mostly wait.
const PARALLEL_CASES: usize = 4;

#[derive(Clone, Debug)]
pub struct CrashReplayOptions {
    /// Crash targets or parts of point names. Empty means all.
    pub points: Vec<String>,
    /// Paid orders in each case. The second one crashes.
    pub orders: usize,
    /// The directory for the files and log of each case.
    pub data: PathBuf,
}

/// The results of a replay so far.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReplayProgress {
    /// The steps of the order that has crashed between its commit and its verdict, once that point is replayed.
    pub story: Vec<OrderStep>,
    pub rows: Vec<CrashPointComparison>,
    /// `null` until the lost disk without replicas is replayed.
    pub repair: Option<LostDiskRepair>,
}

impl ReplayProgress {
    /// Returns the progress before the first case. `points` selects as [`CrashReplayOptions::points`] does.
    #[must_use]
    pub fn new(points: &[String]) -> Self {
        let rows = select(points).into_iter().map(CrashPointComparison::new).collect();
        Self { story: Vec::new(), rows, repair: None }
    }
}

/// Replays every selected point in each variant. `on_progress` is called at the start and after each case.
pub async fn paid_no_red_packet(
    options: CrashReplayOptions,
    on_progress: impl Fn(&ReplayProgress),
) -> Result<CrashReplayReport> {
    ensure!(options.orders >= 2, "--orders must be at least 2: the second order is the one that crashes");
    let points = select(&options.points);
    ensure!(!points.is_empty(), "no crash point is called that; see --help for their names");
    let mut progress = ReplayProgress::new(&options.points);
    let mut cases = JoinSet::new();
    let permits = Arc::new(Semaphore::new(PARALLEL_CASES));
    for (index, point) in points.into_iter().enumerate() {
        for (column, &VariantResult { variant, .. }) in progress.rows[index].results.iter().enumerate() {
            let permits = permits.clone();
            let orders = options.orders;
            let dir = options.data.join(format!("{index:02}-{variant:?}").to_lowercase());
            cases.spawn(
                async move {
                    let _permit = permits.acquire_owned().await?;
                    let outcome = case::run(point, variant, orders, &dir).await;
                    outcome.map(|outcome| (index, column, outcome))
                }
                .boxed(),
            );
        }
    }
    on_progress(&progress);
    while let Some(result) = cases.join_next().await {
        let (index, column, outcome) = result??;
        progress.rows[index].results[column].audit = Some(outcome.audit);
        progress.story.extend(outcome.story);
        if outcome.repair.is_some() {
            progress.repair = outcome.repair;
        }
        on_progress(&progress);
    }
    Ok(CrashReplayReport::new(options.orders, progress))
}
