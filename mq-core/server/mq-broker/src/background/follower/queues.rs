//! Copies where the master's queues start. The log does not show that for a queue whose messages have all expired, and
//! a promoted slave would use its offsets a second time.

use mq_net::RpcError;
use mq_protocol::body::{self, TopicConfigTable, TopicStats};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::QueueRange;
use mq_protocol::header::TopicName;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::QueueEnd;

use super::FollowError;
use super::master::MasterClient;
use crate::broker::{Log, ReplicationState};

/// Runs before the slave acknowledges anything, so that it is never in sync without these offsets.
pub(super) async fn copy_starts(
    log: &Log,
    replication: &ReplicationState,
    master: &mut MasterClient,
) -> Result<(), FollowError> {
    if log.store.min_local() == LogOffset::ZERO {
        return Ok(());
    }
    let starts = match from_ranges(master).await {
        Err(FollowError::Call {
            error: RpcError::Rejected { code: response::REQUEST_CODE_NOT_SUPPORTED, .. }, ..
        }) => from_topic_stats(master).await?,
        starts => starts?,
    };
    let store = log.store.clone();
    let stored = replication.role_tasks.spawn_blocking(move || store.continue_queues(&starts)).await;
    stored.map_err(|panic| FollowError::Queues(panic.into()))?.map_err(|error| FollowError::Queues(error.into()))
}

async fn from_ranges(master: &mut MasterClient) -> Result<Vec<QueueEnd>, FollowError> {
    let mut starts: Vec<QueueEnd> = Vec::new();
    loop {
        let after = starts.last().map(|(topic, ..)| topic.clone()).unwrap_or_default();
        let page = master.call(Command::request(request::GET_QUEUE_RANGES).with_body(after.into_bytes())).await?;
        let page: Vec<QueueRange> = body::from_json("list of queues", &page.body)?;
        if page.is_empty() {
            return Ok(starts);
        }
        starts.extend(page.into_iter().map(|range| (range.topic, range.queue_id, range.start)));
    }
}

/// Asks Apache's master, one topic at a time.
async fn from_topic_stats(master: &mut MasterClient) -> Result<Vec<QueueEnd>, FollowError> {
    let topics: TopicConfigTable = master.table(request::GET_ALL_TOPIC_CONFIG).await?;
    let mut starts = Vec::new();
    for topic in topics.topic_config_table.into_keys() {
        let stats = Command::request_with(request::GET_TOPIC_STATS_INFO, &TopicName { topic: topic.as_str().into() });
        let Some(stats) = master.find(stats).await? else { continue };
        for (queue, offsets) in body::from_json::<TopicStats>("table of queues", &stats.body)?.offset_table {
            starts.push((topic.clone(), QueueId(queue.0.queue_id), QueueOffset(offsets.min_offset)));
        }
    }
    Ok(starts)
}
