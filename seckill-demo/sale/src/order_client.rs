//! The flash sale's client of order-service, whose database decides what was really sold.

use std::time::Duration;

use reqwest::{Client, RequestBuilder, Url};
use serde::de::DeserializeOwned;
use shop_platform::http::{ADMIN_HEADER, Problem, http_client};
use shop_platform::sales::{
    GateStockSnapshot, GateStockSnapshotRequest, NewSale, PurchaseOutcome, PurchaseQuery, SaleListQuery, SaleWithStats,
    StockReleaseRequest, StockTopUpRequest, sale,
};
use shop_platform::signature::Secret;
use thiserror::Error;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A plan has every order of its sale.
const PLAN_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Error)]
pub enum OrderClientError {
    #[error("order-service does not respond: {0}")]
    Unreachable(#[from] reqwest::Error),
    /// Order-service's own response, which is forwarded.
    #[error("order-service rejected the request: {0}")]
    Rejected(Problem),
}

#[derive(Clone, Debug)]
pub struct OrderClient {
    http: Client,
    url: Url,
    admin_token: Secret,
}

impl OrderClient {
    /// `url` has a host, for example `http://127.0.0.1:8091`.
    pub fn new(url: Url, admin_token: Secret) -> OrderClient {
        OrderClient { http: http_client(), url, admin_token }
    }

    pub async fn create_sale(&self, new: &NewSale) -> Result<sale::Model, OrderClientError> {
        self.send(self.http.post(self.path(&["sales"])).json(new)).await
    }

    /// Returns the sales that are not over, or ended within the last day.
    pub async fn recent_sales(
        &self,
        SaleListQuery { confirmed }: SaleListQuery,
    ) -> Result<Vec<sale::Model>, OrderClientError> {
        let mut url = self.path(&["sales"]);
        url.query_pairs_mut().append_pair("confirmed", &confirmed.to_string());
        self.send(self.http.get(url)).await
    }

    pub async fn counted(&self, sale_id: &str) -> Result<SaleWithStats, OrderClientError> {
        self.send(self.http.get(self.path(&["sales", sale_id]))).await
    }

    pub async fn warm_up(&self, sale_id: &str) -> Result<sale::Model, OrderClientError> {
        self.send(self.http.post(self.path(&["sales", sale_id, "warm-up"]))).await
    }

    pub async fn start(&self, sale_id: &str) -> Result<sale::Model, OrderClientError> {
        self.send(self.http.post(self.path(&["sales", sale_id, "start"]))).await
    }

    pub async fn stop(&self, sale_id: &str) -> Result<sale::Model, OrderClientError> {
        self.send(self.http.post(self.path(&["sales", sale_id, "stop"]))).await
    }

    pub async fn top_up(&self, sale_id: &str, key: &str, units: i64) -> Result<sale::Model, OrderClientError> {
        let request = self.http.post(self.path(&["sales", sale_id, "top-up"])).header("idempotency-key", key);
        self.send(request.json(&StockTopUpRequest { units })).await
    }

    pub async fn release(&self, sale_id: &str, gate: StockReleaseRequest) -> Result<sale::Model, OrderClientError> {
        self.send(self.http.post(self.path(&["sales", sale_id, "release"])).json(&gate)).await
    }

    pub async fn plan_gate(
        &self,
        sale_id: &str,
        lost: GateStockSnapshotRequest,
    ) -> Result<GateStockSnapshot, OrderClientError> {
        let request = self.http.post(self.path(&["sales", sale_id, "gate-plan"])).json(&lost);
        self.send_with_timeout(PLAN_TIMEOUT, request).await
    }

    pub async fn outcome(&self, query: &PurchaseQuery) -> Result<PurchaseOutcome, OrderClientError> {
        self.send(self.http.get(self.path(&["purchases"])).query(query)).await
    }

    /// Escapes each part, because some are untrusted input.
    fn path(&self, parts: &[&str]) -> Url {
        let mut url = self.url.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.pop_if_empty().extend(parts);
        }
        url
    }

    async fn send<T: DeserializeOwned>(&self, request: RequestBuilder) -> Result<T, OrderClientError> {
        self.send_with_timeout(RESPONSE_TIMEOUT, request).await
    }

    async fn send_with_timeout<T: DeserializeOwned>(
        &self,
        timeout: Duration,
        request: RequestBuilder,
    ) -> Result<T, OrderClientError> {
        let request = request.timeout(timeout).header(ADMIN_HEADER, self.admin_token.as_bytes());
        let response = request.send().await?;
        if response.status().is_success() {
            return Ok(response.json().await?);
        }
        Err(OrderClientError::Rejected(response.json().await?))
    }
}
