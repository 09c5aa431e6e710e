//! The public view of a sale. It is cached briefly, so that the buyers who wait for a sale do not reach the
//! database.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use moka::future::Cache;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::clock::Clock;
use shop_platform::sales::{SaleListQuery, SaleStage, SaleStats, SaleWithStats, sale};

use crate::gate::{GateStatus, RedisStockGate};
use crate::order_client::{OrderClient, OrderClientError};

/// How long an overview is cached.
const CACHE_TTL: Duration = Duration::from_millis(250);
/// Only sales that exist are cached.
const MAX_CACHED_SALES: u64 = 1_000;
/// The database counts the orders of each listed sale.
const MAX_LISTED_SALES: usize = 24;

/// The stage of a sale, and whether it has the gate that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SaleState {
    /// The sale has no gate yet.
    Planned,
    /// The gate is ready, and admits nobody yet.
    Warm,
    Open,
    /// An operator closed the sale.
    Stopped,
    Ended,
    /// Redis lost the gate. The sale goes on once a new one is built.
    Rebuilding,
}

/// A sale as everybody sees it. The counts of gate and database agree once everything is settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SaleOverview {
    pub id: String,
    /// The product's id.
    pub product: String,
    pub unit_price_minor: i64,
    pub currency: String,
    pub state: SaleState,
    /// The server's clock, in Unix milliseconds. Countdowns should use it.
    pub now_ms: i64,
    pub starts_ms: Option<i64>,
    pub ends_ms: Option<i64>,
    /// The units that buyers can get now.
    pub left: i64,
    pub gate: Option<GateStatus>,
    pub database: SaleStats,
}

#[derive(Clone)]
pub struct OverviewCache {
    gate: RedisStockGate,
    order_client: OrderClient,
    clock: Clock,
    recent: Cache<String, (SaleWithStats, Option<GateStatus>)>,
    /// The ids of the listed sales.
    listed: Cache<(), Vec<String>>,
}

impl OverviewCache {
    pub fn new(gate: RedisStockGate, order_client: OrderClient, clock: Clock) -> OverviewCache {
        let recent = Cache::builder().time_to_live(CACHE_TTL).max_capacity(MAX_CACHED_SALES).build();
        let listed = Cache::builder().time_to_live(CACHE_TTL).build();
        OverviewCache { gate, order_client, clock, recent, listed }
    }

    /// Lists the newest sales. Those that are over come last.
    pub async fn list(&self) -> Result<Vec<SaleOverview>, Arc<OrderClientError>> {
        let ids = self.listed.try_get_with((), self.newest()).await?;
        try_join_all(ids.iter().map(|id| self.get(id))).await
    }

    async fn newest(&self) -> Result<Vec<String>, OrderClientError> {
        let mut sales = self.order_client.recent_sales(SaleListQuery { confirmed: false }).await?;
        let now_ms = self.clock.now_ms();
        sales.sort_by_key(|sale| (SaleStage::at(sale, now_ms).is_over(), Reverse(sale.created_ms)));
        Ok(sales.into_iter().take(MAX_LISTED_SALES).map(|sale| sale.id).collect())
    }

    pub async fn get(&self, sale_id: &str) -> Result<SaleOverview, Arc<OrderClientError>> {
        let (counted, gate) = self.recent.try_get_with_by_ref(sale_id, self.load(sale_id)).await?;
        let now_ms = self.clock.now_ms();
        Ok(SaleOverview {
            state: state(&counted.sale, gate.as_ref(), now_ms),
            id: counted.sale.id,
            product: counted.sale.product,
            unit_price_minor: counted.sale.unit_price_minor,
            currency: counted.sale.currency,
            now_ms,
            starts_ms: counted.sale.starts_ms,
            ends_ms: counted.sale.ends_ms,
            left: gate.map_or(0, |gate| gate.left),
            gate,
            database: counted.stats,
        })
    }

    async fn load(&self, sale_id: &str) -> Result<(SaleWithStats, Option<GateStatus>), OrderClientError> {
        let counted = self.order_client.counted(sale_id).await?;
        // An unreachable Redis counts as a missing gate.
        Ok((counted, self.gate.status(sale_id).await.unwrap_or_default()))
    }

    /// Drops the cached overview, so that an operator sees a change at once.
    pub async fn invalidate(&self, sale_id: &str) {
        self.recent.invalidate(sale_id).await;
    }
}

fn state(sale: &sale::Model, gate: Option<&GateStatus>, now_ms: i64) -> SaleState {
    let has_gate = gate.is_some_and(|gate| gate.epoch >= sale.epoch);
    match SaleStage::at(sale, now_ms) {
        SaleStage::Stopped | SaleStage::Ended if !has_gate && sale.epoch > 0 && sale.holds_stock => {
            SaleState::Rebuilding
        }
        SaleStage::Stopped => SaleState::Stopped,
        SaleStage::Ended => SaleState::Ended,
        SaleStage::Planned => SaleState::Planned,
        SaleStage::Warm | SaleStage::Open if !has_gate && sale.epoch == 0 => SaleState::Planned,
        SaleStage::Warm | SaleStage::Open if !has_gate => SaleState::Rebuilding,
        SaleStage::Warm => SaleState::Warm,
        SaleStage::Open => SaleState::Open,
    }
}
