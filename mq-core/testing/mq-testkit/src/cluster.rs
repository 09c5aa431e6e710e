//! The in-process cluster of `mq-embedded`, and the creation of topics, which needs the admin client.

use anyhow::Result;
use mq_admin::{Admin, TopicSettings};
use mq_client::ClientOptions;
pub use mq_embedded::server::{FrontEnd, TestNameServer, test_directory};
pub use mq_embedded::{Cluster, ClusterOptions, FAST, UserTable};
use mq_test_support::try_eventually;

/// Creates topics once the name server knows a broker.
pub async fn create_topics(name_server: &str, topics: &[&str], queues: u32) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_server))?;
    for topic in topics {
        let create = async || admin.create_topic(topic, TopicSettings::with_queues(queues)).await;
        try_eventually(format!("topic {topic} is created"), create).await?;
    }
    Ok(())
}
