//! The flash sales of a soak, one after the other. Each has more buyers than units. Some buyers submit twice, and some want more
//! units than one user may have.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use fastrand::Rng;
use flash_sale::gate::GateStatus;
use flash_sale::purchases::PurchaseState;
use futures_util::{StreamExt, stream};
use reqwest::Method;
use seckill_demo::stack::api_client::ApiClient;
use seckill_demo::stack::programs::StackAddresses;
use serde_json::json;
use shop_platform::clock::Clock;
use shop_platform::http::http_client;
use shop_platform::sales::sale;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::actions::BuyerAction;
use super::client::ShopClient;
use super::snapshot::AdmittedPurchase;

const UNITS: std::ops::Range<i64> = 5..25;
/// The limit of buyers in a sale at once.
const MAX_CONCURRENT_BUYERS: usize = 6;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The limit for one attempt to sell what is left over. A sale that stays closed would hold its buyers forever.
const SELL_OUT_TIMEOUT: Duration = Duration::from_secs(30);

/// It is shared, because the end of the load cancels the buyers who still wait for their orders.
type AdmissionLog = Arc<Mutex<Vec<AdmittedPurchase>>>;

/// Opens sales until `stop`, and lets a crowd into each. Returns the purchases that the sales have admitted.
pub(super) async fn sell(at: StackAddresses, seed: u64, stop: &CancellationToken) -> Vec<AdmittedPurchase> {
    let admitted = AdmissionLog::default();
    let mut rng = Rng::with_seed(seed.rotate_left(1));
    for number in 0.. {
        let sale = format!("rush-{number}");
        let units = rng.i64(UNITS);
        while let Err(error) = create(at, &sale, units).await {
            tracing::debug!(%error, sale, "the sale does not open yet");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        if stop.run_until_cancelled(send_buyers(at, &sale, units, &mut rng, &admitted)).await.is_none() {
            break;
        }
    }
    admitted.lock().expect("nobody panics with this lock").clone()
}

/// Reads the gates of all sales.
pub(super) async fn gates(at: StackAddresses, sales: &[sale::Model]) -> Vec<(String, GateStatus)> {
    let operator = ApiClient::operator(&http_client());
    let mut gates = Vec::new();
    for sale in sales {
        let path = format!("/sales/{}", sale.id);
        let overview = operator.get(at.sale, &path).await.unwrap_or_default();
        let gate: Option<GateStatus> = serde_json::from_value(overview["gate"].clone()).unwrap_or_default();
        gates.extend(gate.map(|gate| (sale.id.clone(), gate)));
    }
    gates
}

/// Creates a sale that opens by itself.
async fn create(at: StackAddresses, sale: &str, units: i64) -> Result<()> {
    let (price, now_ms) = (79_900, Clock::system().now_ms());
    let new = json!({"id": sale, "product": "phone", "unit_price_minor": price, "units": units, "starts_ms": now_ms});
    match ApiClient::operator(&http_client()).request(Method::POST, at.sale, "/sales", &new).await? {
        // The response to the last try was lost.
        Err(problem) if problem.name() == "sale_exists" => Ok(()),
        Err(problem) => bail!("{problem}"),
        Ok(_) => Ok(()),
    }
}

async fn send_buyers(at: StackAddresses, sale: &str, units: i64, rng: &mut Rng, admitted: &AdmissionLog) {
    let http = http_client();
    let mut crowd = JoinSet::new();
    for number in 0..units * 3 / 2 {
        if crowd.len() >= MAX_CONCURRENT_BUYERS {
            crowd.join_next().await;
        }
        let client = ShopClient::new(&http, at, format!("{sale}-{number}"));
        let (sale, mut rng) = (sale.to_owned(), rng.fork());
        let admitted = admitted.clone();
        crowd.spawn(async move {
            if let Some(order) = submit(&client, &sale, &mut rng, &admitted).await {
                BuyerAction::random(&mut rng).perform(&client, &order).await;
            }
        });
    }
    crowd.join_all().await;
}

/// Returns the id of the order, if the buyer gets one.
async fn submit(client: &ShopClient, sale: &str, rng: &mut Rng, admitted: &AdmissionLog) -> Option<String> {
    let quantity = if rng.u8(..8) == 0 { 2 } else { 1 };
    if rng.u8(..4) > 0 {
        return buy(client, sale, quantity, admitted).await;
    }
    let (first, second) = tokio::join!(buy(client, sale, quantity, admitted), buy(client, sale, quantity, admitted));
    first.or(second)
}

/// Buys once the sale is open. Returns the id of the order, or `None` if the buyer gets none.
async fn buy(client: &ShopClient, sale: &str, quantity: i64, admitted: &AdmissionLog) -> Option<String> {
    let purchase = loop {
        match client.buy(sale, quantity).await {
            // A sale that has lost its gate opens again by itself.
            Err(problem) if problem.name() == "closed" => tokio::time::sleep(RETRY_INTERVAL).await,
            response => break response.ok()?,
        }
    };
    let id = purchase.purchase_id;
    if purchase.state == PurchaseState::Queued {
        let purchase = AdmittedPurchase { purchase_id: id.clone(), sale_id: sale.to_owned() };
        admitted.lock().expect("nobody panics with this lock").push(purchase);
    }
    loop {
        let progress = client.get(client.at.sale, &format!("/sales/{sale}/purchases/{id}?wait=4")).await?;
        match progress["state"].as_str()? {
            "queued" => {}
            "ordered" => return Some(id),
            _ => return None,
        }
    }
}

/// Lets a new user buy and pay each unit that is left over.
pub(super) async fn sell_out(at: StackAddresses, sales: &[sale::Model]) {
    let http = &http_client();
    let units = sales.iter().flat_map(|sale| (0..sale.left_units).map(|_| sale.id.clone()));
    let purchases =
        stream::iter(units.collect::<Vec<_>>()).for_each_concurrent(MAX_CONCURRENT_BUYERS, |sale| async move {
            let client = ShopClient::new(http, at, format!("last-{}", Uuid::now_v7()));
            if let Some(order) = buy(&client, &sale, 1, &AdmissionLog::default()).await {
                BuyerAction::Pay.perform(&client, &order).await;
            }
        });
    // The caller finds what is still left, and comes again.
    let _ = tokio::time::timeout(SELL_OUT_TIMEOUT, purchases).await;
}
