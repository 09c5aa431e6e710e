//! Reads what the brokers have stored. A consumer with an inbox would hide a duplicate, because a row keeps its message id.

use std::ops::ControlFlow;

use anyhow::{Result, ensure};
use mq_client::{Filter, QueueOffset, ReceivedMessage};
use mq_protocol::body::TxnListQuery;
use mq_testkit::multi_broker::MultiBrokerCluster;

use super::TOPIC;
use super::deployment::retry;

/// Returns the entry ids of all messages, queue after queue. An account's messages are all in one queue.
pub(super) fn entry_ids(cluster: &MultiBrokerCluster) -> Result<Vec<i64>> {
    let bodies = retry("the topic is read", || {
        cluster.with_admin(async |admin| {
            let filter = Filter::all();
            let mut bodies = Vec::new();
            for (queue, offsets) in admin.topic_stats(TOPIC).await?.offset_table {
                let keep = |message: ReceivedMessage| {
                    bodies.push(message.json::<i64>());
                    ControlFlow::Continue(())
                };
                Box::pin(admin.scan(&queue.0, QueueOffset(offsets.min_offset), &filter, u32::MAX, keep)).await?;
            }
            Ok(bodies)
        })
    })?;
    Ok(bodies.into_iter().collect::<serde_json::Result<Vec<i64>>>()?)
}

/// Waits until none of these brokers has a half message that matches the query.
pub(super) fn wait_for_no_half_message(
    cluster: &MultiBrokerCluster,
    brokers: &[&str],
    query: &TxnListQuery,
) -> Result<()> {
    for &name in brokers {
        retry(&format!("{name} has no half message for {query:?}"), || {
            let page = cluster.with_admin(async |admin| {
                let masters = admin.masters_named(Some(name)).await?;
                Box::pin(admin.transactions(&masters[0], query)).await
            })?;
            ensure!(page.rows.is_empty(), "it has {:?}", page.rows);
            Ok(())
        })?;
    }
    Ok(())
}
