//! Sends the same crowd to the flash sale, and then to a sale without a queue. They run one after the other, so that neither takes
//! the other's processors.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Result, ensure};
use mq_net::Listener;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::http;
use shop_platform::signature::Secret;
use tokio_util::sync::CancellationToken;

use super::DemoSite;
use super::job::BackgroundJob;
use crate::load::report::LoadReport;
use crate::load::sale::DatabaseStock;
use crate::load::sampling::{self, LoadSample};
use crate::load::summary::LatencySummary;
use crate::load::{LoadOptions, PurchaseResponseKind, direct};
use crate::stack::programs::{ADMIN_TOKEN, SESSION_KEY, loopback};

/// These limits keep a comparison within a few minutes.
const MAX_USERS: u32 = 20_000;
const MAX_RATE: u32 = 5_000;
const MAX_UNITS: u32 = 5_000;
const MAX_SECONDS: u32 = 60;
/// With this many addresses, none of them meets the limit of requests.
const ADDRESSES: u16 = 200;
/// Buyers a second for each core. The load generator, the shop and the broker are unoptimised builds on one machine, so
/// a higher rate would only measure the wait for a processor.
const ARRIVALS_PER_CORE: u32 = 60;

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LoadRequest {
    /// Each user tries to buy one unit, once.
    users: u32,
    /// How many users come per second.
    rate: u32,
    units: u32,
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(super) struct LoadComparison {
    /// Through gate and queue.
    queued: LoadRun,
    /// Straight to the database.
    direct: LoadRun,
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
struct LoadRun {
    samples: Vec<LoadSample>,
    /// `null` until the run is over.
    totals: Option<LoadTotals>,
}

/// The responses to the buyers, compared with the tables.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
struct LoadTotals {
    responses: LatencySummary,
    accepted: u64,
    sold_out: u64,
    database: DatabaseStock,
    /// Purchases that were accepted and have no order.
    lost: u64,
    /// Units that were sold and did not exist.
    oversold: u64,
}

impl From<LoadReport> for LoadTotals {
    fn from(report: LoadReport) -> Self {
        let LoadReport { all, responses, database, lost, oversold, .. } = report;
        let count = |kind| responses.get(&kind).map_or(0, |summary| summary.count);
        Self {
            responses: all,
            accepted: count(PurchaseResponseKind::Accepted),
            sold_out: count(PurchaseResponseKind::SoldOut),
            database,
            lost,
            oversold,
        }
    }
}

impl LoadRequest {
    /// Returns a crowd that arrives for eight seconds. Half of it gets a unit.
    pub(super) fn for_this_machine() -> Self {
        let rate =
            ARRIVALS_PER_CORE * std::thread::available_parallelism().map_or(1, |cores| cores.get().min(8) as u32);
        Self { users: 8 * rate, rate, units: 4 * rate }
    }

    pub(super) fn check(self) -> Result<()> {
        let Self { users, rate, units } = self;
        for (name, value, max) in [("users", users, MAX_USERS), ("rate", rate, MAX_RATE), ("units", units, MAX_UNITS)] {
            ensure!((1..=max).contains(&value), "{name} must be 1 to {max}, not {value}");
        }
        let min_rate = users.div_ceil(MAX_SECONDS);
        ensure!(rate >= min_rate, "all users must come within {MAX_SECONDS} s: choose a rate of at least {min_rate}");
        Ok(())
    }

    pub(super) async fn compare(self, site: &DemoSite) -> Result<()> {
        self.send(site.at.sale, None, &site.load, |comparison| &mut comparison.queued).await?;
        let directory = tempfile::tempdir_in(&site.data)?;
        let begun_purchases = Arc::<AtomicU64>::default();
        let file = directory.path().join("direct.db");
        let routes = Box::pin(direct::routes(&file, site.access.clone(), begun_purchases.clone())).await?;
        let listener = Listener::bind(loopback(0)).await?;
        let service = listener.local_addr()?;
        let stop = CancellationToken::new();
        mq_process::spawn(http::serve(listener, routes, stop.clone()));
        let _stop_at_the_end = stop.drop_guard();
        self.send(service, Some(&begun_purchases), &site.load, |comparison| &mut comparison.direct).await
    }

    async fn send(
        self,
        service: SocketAddr,
        begun_purchases: Option<&AtomicU64>,
        job: &BackgroundJob<LoadComparison>,
        run: fn(&mut LoadComparison) -> &mut LoadRun,
    ) -> Result<()> {
        let options = LoadOptions {
            service_url: format!("http://{service}"),
            session_key: Secret::new(SESSION_KEY),
            admin_token: Secret::new(ADMIN_TOKEN),
            product: "tea".to_owned(),
            units: self.units,
            rate: self.rate,
            buyers: self.users as usize,
            addresses: ADDRESSES,
        };
        let report =
            sampling::run(options, begun_purchases, |sample| job.update(|both| run(both).samples.push(sample))).await?;
        job.update(|both| run(both).totals = Some(report.into()));
        Ok(())
    }
}
