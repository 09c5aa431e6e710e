//! Creates the topics before the services start, as an operator would. So the consumers are ready for the first message
//! of each topic. It also sets the rate at which purchases become orders.

use std::net::SocketAddr;

use anyhow::Result;
use mq_admin::{Admin, SubscriptionGroupConfig, TopicSettings};
use mq_client::ClientOptions;
use shop_platform::sales::PURCHASES_GROUP;

use super::shop::retry;

const QUEUES: u32 = 4;

/// Returns once the name server has a route for each topic. The broker may still be starting.
pub async fn create(name_server: SocketAddr, topics: &[&str]) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_server.to_string()))?;
    for topic in topics {
        let create = || async {
            admin.create_topic(topic, TopicSettings::with_queues(QUEUES)).await?;
            admin.route(topic).await?;
            anyhow::Ok(())
        };
        retry(&format!("topic {topic} to be created"), create).await?;
    }
    admin.client().close();
    Ok(())
}

/// Limits how many purchases a second become orders. A rate that was set before stays.
pub async fn init_order_rate(name_servers: &str, per_second: u32) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_servers.to_owned()))?;
    if !admin.groups().await?.contains_key(PURCHASES_GROUP) {
        let group = SubscriptionGroupConfig { group_name: PURCHASES_GROUP.into(), ..Default::default() };
        admin.put_group(&group).await?;
    }
    if admin.group_rate(PURCHASES_GROUP).await?.rate.is_none() {
        admin.set_group_rate(PURCHASES_GROUP, per_second.into()).await?;
    }
    admin.client().close();
    Ok(())
}
