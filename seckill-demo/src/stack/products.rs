//! The products that a stack sells, and the flash sales that a visitor finds.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use reqwest::Method;
use serde_json::{Value, json};
use shop_platform::clock::Clock;
use shop_platform::http::http_client;
use shop_platform::sales::sale;

use super::api_client::ApiClient;
use super::programs::StackAddresses;

/// The id, the name and the price in minor units of each product.
const PRODUCTS: [(&str, &str, i64); 3] =
    [("tea", "Green tea", 8_800), ("book", "A thick book", 4_500), ("phone", "A phone", 99_900)];
/// Enough for a soak of a day.
const UNITS_PER_PRODUCT: i64 = 1_000_000;

/// The product, the price in minor units, the units, and the minutes until the start of each flash sale.
const SALES: [(&str, i64, u32, i64); 3] = [("book", 990, 20, 5), ("tea", 2_900, 2, 0), ("phone", 49_900, 100, 0)];
const MINUTE_MS: i64 = 60_000;
const SALE_DURATION_MS: i64 = 12 * 60 * MINUTE_MS;

/// Adds the missing products to a demo's order service. The others stay as they were edited.
pub async fn fill(orders: SocketAddr) -> Result<()> {
    fill_as(&ApiClient::operator(&http_client()), orders).await
}

pub async fn fill_as(operator: &ApiClient, orders: SocketAddr) -> Result<()> {
    for (id, name, price_minor) in PRODUCTS {
        let path = format!("/products/{id}");
        match operator.request(Method::GET, orders, &path, &Value::Null).await? {
            Ok(_) => {}
            Err(problem) if problem.status().is_client_error() => {
                let product = json!({"name": name, "price_minor": price_minor, "total_units": UNITS_PER_PRODUCT});
                operator.put(orders, &path, &product).await?;
            }
            Err(problem) => bail!("cannot read product {id}: {problem}"),
        }
    }
    Ok(())
}

/// Creates the flash sales, except those that an earlier start created and that have not ended.
pub(super) async fn plan_sales(at: &StackAddresses) -> Result<()> {
    let operator = ApiClient::operator(&http_client());
    let now_ms = Clock::system().now_ms();
    let existing: Vec<sale::Model> = serde_json::from_value(operator.get(at.orders, "/sales").await?)?;
    for (product, price_minor, units, minutes) in SALES {
        let prefix = format!("{product}-");
        if existing.iter().any(|sale| sale.id.starts_with(&prefix) && sale.ends_ms > Some(now_ms)) {
            continue;
        }
        let starts_ms = now_ms + minutes * MINUTE_MS;
        let sale = json!({
            "id": format!("{prefix}{}", now_ms / 1_000),
            "product": product,
            "unit_price_minor": price_minor,
            "units": units,
            "starts_ms": starts_ms,
            "ends_ms": starts_ms + SALE_DURATION_MS,
        });
        match operator.request(Method::POST, at.sale, "/sales", &sale).await? {
            Ok(_) => {}
            Err(problem) if problem.name() == "sold_out" => {
                tracing::warn!(product, "too few units are left for a sale")
            }
            Err(problem) => bail!("cannot create a sale of {product}: {problem}"),
        }
    }
    Ok(())
}
