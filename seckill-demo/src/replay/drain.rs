//! Asks the broker whether a group has consumed a topic to its end.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use mq_client::{Client, ClientOptions};

use crate::stack::shop::retry;

/// A topic of one broker, and a consumer group.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicSubscription {
    pub(super) name_server: SocketAddr,
    pub(super) topic: &'static str,
    pub(super) group: &'static str,
}

impl TopicSubscription {
    /// Waits until the group has committed the end of every queue.
    pub(super) async fn wait_until_drained(&self) -> Result<()> {
        let client = Client::new(ClientOptions::new(self.name_server.to_string()))?;
        let drained = || async {
            let ends = client.ends(self.topic).await?;
            // A topic has no route while its broker restarts, and its lag would count as zero.
            ensure!(!ends.is_empty(), "the topic has no route");
            let lag = client.lag_before(self.group, &ends).await?;
            ensure!(lag == 0, "{lag} messages are unread");
            anyhow::Ok(())
        };
        let result = retry(&format!("{} to consume {}", self.group, self.topic), drained).await;
        client.close();
        result
    }
}
