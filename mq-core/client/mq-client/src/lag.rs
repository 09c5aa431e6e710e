//! How far a consumer group is behind the end of a topic. Any client can ask, without joining the group.

use mq_protocol::body::MessageQueue;
use mq_protocol::ids::QueueOffset;

use crate::client::Client;
use crate::error::{ClientError, RouteError};

impl Client {
    /// Returns the offset that a group committed for a queue, if it ever did.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the topic does not exist or its route lacks the queue's broker. [`ClientError::Call`]
    /// if the broker does not respond or rejects the query.
    pub async fn committed(&self, group: &str, queue: &MessageQueue) -> Result<Option<QueueOffset>, ClientError> {
        self.0.committed(&group.into(), queue).await
    }

    /// Returns the end of each queue of a topic: the offset that its next message gets. Empty if the topic does not
    /// exist.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if no route is cached and no name server responds. [`ClientError::Call`] if a broker does
    /// not return the end of a queue.
    pub async fn ends(&self, topic: &str) -> Result<Vec<(MessageQueue, QueueOffset)>, ClientError> {
        let route = match self.0.routes.get(&topic.into()).await {
            Err(RouteError::NoTopic { .. }) => return Ok(Vec::new()),
            route => route?,
        };
        let mut ends = Vec::new();
        for queue in &route.readable {
            ends.push((MessageQueue::clone(queue), self.0.max_offset(queue).await?));
        }
        Ok(ends)
    }

    /// Returns how many messages lie between a group's oldest unfinished ones and these offsets. The queues of a broker that
    /// has since been removed from the cluster count as empty.
    ///
    /// # Errors
    ///
    /// Fails at the first queue whose broker does not return its offsets.
    pub async fn lag_before(&self, group: &str, ends: &[(MessageQueue, QueueOffset)]) -> Result<u64, ClientError> {
        let mut lag = 0;
        for (queue, end) in ends {
            let done = match Box::pin(self.0.finished(&group.into(), queue)).await {
                Err(ClientError::Route(RouteError::NoBroker { .. })) if self.is_on_removed_broker(queue).await => {
                    continue;
                }
                committed => committed?.unwrap_or_default(),
            };
            if done < *end {
                // The messages before the queue's first have expired, or belong to a deleted topic.
                lag += end.0.saturating_sub(done.max(self.0.min_offset(queue).await?).0);
            }
        }
        Ok(lag)
    }

    /// A broker that is only down leaves the route, too. The other brokers know the difference.
    async fn is_on_removed_broker(&self, queue: &MessageQueue) -> bool {
        let is_removed = || self.0.cluster.view.load().is_removed(&queue.broker_name);
        if !is_removed() {
            Box::pin(self.0.refresh_cluster(&queue.topic.as_str().into())).await;
        }
        is_removed()
    }

    /// Returns [the lag](Self::lag_before) of a group in a whole topic. Zero if the topic does not exist.
    ///
    /// # Errors
    ///
    /// Fails if [`Client::ends`] fails, or [`Client::committed`] for one of the queues.
    pub async fn lag(&self, group: &str, topic: &str) -> Result<u64, ClientError> {
        self.lag_before(group, &self.ends(topic).await?).await
    }
}
