//! Copies the master's topics, groups, request modes, cluster table and shared settings.

use std::sync::Arc;

use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::ids::LogOffset;
use mq_protocol::{body, topic};
use mq_store::{Clock, Store};

use super::master::MasterClient;
use super::{FollowError, TableError, change_tables, unless_rejected};
use crate::broker::{Broker, MetadataTables, REPLICATED_FIELD, SharedSettings};
use crate::tables::topics::TopicTable;

pub(super) async fn copy_topics(broker: &Arc<Broker>, master: &mut MasterClient) -> Result<(), FollowError> {
    let end = broker.log.store.end();
    // The table also accounts for the messages that this slave lacks so far. Their queues may have been removed on
    // purpose.
    let master_end = unless_rejected(master.log().await)?.map_or(end, |log| log.end);
    let topics = master.table(request::GET_ALL_TOPIC_CONFIG).await?;
    change_tables(broker, move |broker| {
        for topic in broker.metadata.topics.copy(topics, broker.clock.now())? {
            broker.metadata.offsets.forget_topic(&topic);
            broker.metrics.stats.forget_topic(&topic);
        }
        broker.metadata.copied_topics.iter().for_each(|copied| copied.0.write(master_end));
        delete_messages(&broker.log.store, &broker.metadata.topics, end)
    })
    .await;
    Ok(())
}

pub(super) async fn copy_settings(broker: &Arc<Broker>, master: &mut MasterClient) -> Result<(), FollowError> {
    let response = master.find(Command::request(request::GET_BROKER_CONFIG)).await?;
    if let Some(response) = response {
        let settings = match response.ext.get(REPLICATED_FIELD) {
            Some(json) => body::from_json("shared settings", json.as_bytes())?,
            // Apache's master has no such field.
            None => SharedSettings::default(),
        };
        change_tables(broker, move |broker| Ok(broker.copy_settings(settings)?)).await;
    }
    Ok(())
}

pub(super) async fn copy_groups(broker: &Arc<Broker>, master: &mut MasterClient) -> Result<(), FollowError> {
    let groups = master.table(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG).await?;
    change_tables(broker, move |broker| {
        // If the master has kept the offsets of a deleted group, they are copied again.
        for group in broker.metadata.groups.copy(groups, broker.clock.now())? {
            broker.metadata.offsets.forget_group(&group);
            broker.metrics.stats.forget_group(&group);
        }
        Ok(())
    })
    .await;
    let modes = master.table(request::GET_ALL_MESSAGE_REQUEST_MODE).await?;
    change_tables(broker, |broker| Ok(broker.metadata.request_modes.copy(modes)?)).await;
    Ok(())
}

pub(super) async fn copy_cluster(broker: &Arc<Broker>, master: &mut MasterClient) -> Result<(), FollowError> {
    // Apache's master has no such table.
    if let Some(response) = master.find(Command::request(request::GET_CLUSTER_TABLE)).await? {
        let table = body::from_json("cluster table", &response.body)?;
        change_tables(broker, move |broker| Ok(broker.metadata.cluster.copy(table)?)).await;
    }
    Ok(())
}

/// Deletes the messages of deleted topics. The log had this `end` before the master was asked. A topic with later
/// messages may be newer than the response.
fn delete_messages(store: &Store, topics: &TopicTable, end: LogOffset) -> Result<(), TableError> {
    let mut deleted =
        store.topics().into_iter().filter(|topic| !topic::is_system(topic) && topics.get(topic).is_none());
    Ok(deleted.try_for_each(|topic| store.delete_topic_below(&topic, end))?)
}

/// Makes every message readable when the master is gone.
pub(super) fn complete_topics(store: &Store, metadata: &MetadataTables, clock: &dyn Clock) -> Result<(), TableError> {
    Ok(metadata.copied_topics.iter().try_for_each(|copied| copied.complete(store, &metadata.topics, clock.now()))?)
}
