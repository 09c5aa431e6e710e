//! The command `seckill-demo prepare`: what `up` does between the starts of its processes, for services that somebody else starts.

use anyhow::Result;
use shop_platform::events;
use shop_platform::http::http_client;

use super::api_client::ApiClient;
use super::{products, topics};
use crate::config::PrepareCommand;

pub async fn run(what: PrepareCommand) -> Result<()> {
    match what {
        PrepareCommand::Topics { namesrv_addr, orders_per_second } => {
            topics::create(namesrv_addr, &events::TOPICS).await?;
            if let Some(rate) = orders_per_second {
                Box::pin(topics::init_order_rate(&namesrv_addr.to_string(), rate)).await?;
            }
            Ok(())
        }
        PrepareCommand::Products { orders, admin_token } => {
            products::fill_as(&ApiClient::with_admin_token(&http_client(), &admin_token), orders).await
        }
    }
}
