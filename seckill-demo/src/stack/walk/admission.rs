//! What stands between a crowd and the stock: the proof of work, and nginx.

use anyhow::{Context, Result, bail, ensure};
use flash_sale::buyer::BuyerRequestError;
use serde_json::json;
use shop_platform::http::{Problem, http_client};

use super::shop::{ShopDriver, until};
use crate::stack::api_client;
use crate::stack::sale::SaleDriver;

pub(super) async fn proof_of_work(shop: ShopDriver) -> Result<String> {
    let sale = SaleDriver::open(&shop, "proof", 1).await?;
    let buyer = sale.buyer("bot")?;
    expect_rejection(buyer.purchase("made-up", 1).await, "invalid_ticket")?;
    expect_rejection(buyer.exchange("made-up").await, "invalid_proof")?;
    let proof = buyer.proof().await?;
    let ticket = buyer.exchange(&proof).await?;
    expect_rejection(buyer.exchange(&proof).await, "used_proof")?;
    sale.ordered("bot", &buyer.purchase(&ticket.ticket, 1).await?.purchase_id).await?;
    Ok("expected: only a solved challenge buys, and only once\n\
        observed: invalid_ticket and invalid_proof without work; an order with it; used_proof the second time"
        .to_owned())
}

pub(super) async fn nginx_cache(shop: ShopDriver) -> Result<String> {
    let sale = SaleDriver::open(&shop, "late", 1).await?;
    sale.buy("early-bird").await?.context("the first buyer was rejected")?;
    let http = http_client();
    let url = format!("http://{}/sales/{}/tickets", shop.at.proxy, sale.id);
    let from_cache = || async {
        let response =
            http.post(&url).bearer_auth(api_client::session("latecomer")).json(&json!({})).send().await.ok()?;
        (response.headers().get("x-cache-status")? == "HIT").then_some(response)
    };
    let problem: Problem = until("nginx to respond from its cache", from_cache).await?.json().await?;
    ensure!(problem.name() == "sold_out", "nginx cached {problem}");
    Ok("expected: nginx responds with sold_out from its cache\n\
        observed: sold_out with X-Cache-Status: HIT"
        .to_owned())
}

fn expect_rejection<T>(outcome: Result<T, BuyerRequestError>, expected: &str) -> Result<()> {
    match outcome {
        Err(BuyerRequestError::Rejected(problem)) if problem.name() == expected => Ok(()),
        Err(error) => bail!("expected {expected}, and got: {error}"),
        Ok(_) => bail!("expected {expected}, and the request succeeded"),
    }
}
