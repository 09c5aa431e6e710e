//! The sale that a load buys from, as its operator sees it: created for the load, opened, and read at the end.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use reqwest::{Client, RequestBuilder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shop_platform::http::{ADMIN_HEADER, Problem, http_client};
use shop_platform::signature::Secret;
use uuid::Uuid;

/// The queue of purchases counts as stuck after this time without a new order.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PRICE_MINOR: i64 = 9_900;

/// The database's counts of a sale.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseStock {
    #[serde(alias = "initial")]
    pub units: u64,
    pub sold: u64,
    pub reserved: u64,
    /// All orders, including those that were closed because nobody paid them.
    pub orders: u64,
}

#[derive(Deserialize)]
struct SaleOverview {
    database: DatabaseStock,
}

#[derive(Clone, Debug)]
pub struct LoadTestSaleClient {
    http: Client,
    admin_token: Secret,
    pub id: String,
    pub url: String,
}

impl LoadTestSaleClient {
    pub async fn open(service_url: &str, admin_token: Secret, product: &str, units: u32) -> Result<Self> {
        let id = format!("load-{}", Uuid::now_v7());
        let sales = format!("{}/sales", service_url.trim_end_matches('/'));
        let sale = Self { http: http_client(), admin_token, url: format!("{sales}/{id}"), id };
        let terms = json!({"id": sale.id, "product": product, "unit_price_minor": PRICE_MINOR, "units": units});
        sale.send(sale.http.post(sales).json(&terms)).await.context("the sale was not created")?;
        sale.send(sale.http.post(format!("{}/warm-up", sale.url))).await.context("the sale was not opened")?;
        Ok(sale)
    }

    /// Waits until this many purchases have become orders, and returns the counts. A queue that is stuck ends the wait.
    pub async fn settled(&self, purchases: u64) -> Result<DatabaseStock> {
        let mut last = self.stock().await?;
        let mut moved = Instant::now();
        while last.orders < purchases && moved.elapsed() < STALL_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            let stock = self.stock().await?;
            if stock.orders > last.orders {
                moved = Instant::now();
            }
            last = stock;
        }
        Ok(last)
    }

    pub(super) async fn stop(&self) -> Result<()> {
        self.send(self.http.post(format!("{}/stop", self.url))).await.context("the sale was not stopped").map(drop)
    }

    pub(super) async fn stock(&self) -> Result<DatabaseStock> {
        let overview: SaleOverview = serde_json::from_value(self.send(self.http.get(&self.url)).await?)?;
        Ok(overview.database)
    }

    async fn send(&self, request: RequestBuilder) -> Result<Value> {
        let response = request.header(ADMIN_HEADER, self.admin_token.as_bytes()).send().await?;
        if response.status().is_success() {
            return Ok(response.json().await?);
        }
        let problem: Problem = response.json().await?;
        bail!("{problem}")
    }
}
