//! Who a caller is: a password gives a session, and a session shows only its user's orders.

use anyhow::{Result, ensure};
use reqwest::StatusCode;
use serde_json::{Value, json};
use shop_platform::http::http_client;

use super::shop::{ShopDriver, text};
use crate::stack::programs::PASSWORD;

pub(super) async fn login(shop: ShopDriver) -> Result<String> {
    let (http, url) = (http_client(), format!("http://{}", shop.at.orders));
    let log_in = async |user: &str, password: &str| {
        http.post(format!("{url}/sessions")).json(&json!({"user": user, "password": password})).send().await
    };
    let order = shop.user("ada").place(shop.at.orders, "book").await?;
    let read_as = async |user: &str| {
        let session: Value = log_in(user, PASSWORD).await?.error_for_status()?.json().await?;
        let reading = http.get(format!("{url}/orders/{order}")).bearer_auth(text(&session, "token")?);
        anyhow::Ok(reading.send().await?.status())
    };
    let seen = [log_in("ada", "guessed").await?.status(), read_as("ada").await?, read_as("bob").await?];
    let expected = [StatusCode::UNAUTHORIZED, StatusCode::OK, StatusCode::NOT_FOUND];
    ensure!(seen == expected, "a wrong password, the buyer and another user got {seen:?} instead of {expected:?}");
    shop.user("ada").post(shop.at.orders, &format!("/orders/{order}/cancel"), &Value::Null).await?;
    Ok("a wrong password is rejected; ada's session reads her order, and bob's does not find it".to_owned())
}
