//! Creates the topics before the services start, as an operator would. So the consumers are ready for the first message
//! of each topic. It also sets the rate at which purchases become orders.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use mq_admin::{Admin, SubscriptionGroupConfig, TopicSettings};
use mq_client::ClientOptions;
use shop_platform::sales::PURCHASES_GROUP;

const QUEUES: u32 = 4;
/// A broker that has just started may not be registered yet.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn create(name_server: SocketAddr, topics: &[&str]) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_server.to_string()))?;
    let deadline = Instant::now() + TIMEOUT;
    for topic in topics {
        while let Err(error) = admin.create_topic(topic, TopicSettings::with_queues(QUEUES)).await {
            if Instant::now() > deadline {
                return Err(error.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    admin.client().close();
    Ok(())
}

/// Limits how many purchases a second become orders. A rate that was set before stays. Fails on Apache's brokers.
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
