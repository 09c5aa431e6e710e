//! Creates the topics and groups of the gRPC scenarios. gRPC has no call for that, so these are admin requests to the
//! broker's remoting port.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mq_client::SecurityOptions;
use mq_grpc_api::v2;
use mq_protocol::body::{self, SubscriptionGroupConfig, perm};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{CreateTopic, GetTopicConfig, UpdateConsumerOffset};
use mq_protocol::ids::QueueId;
use mq_protocol::topic::AUTO_CREATE;

use super::client::{is_rejection, query_route};
use crate::options::{RunLength, TargetOptions};
use crate::run::BenchmarkRun;
use crate::target::{TargetTopic, execute};

/// Apache's proxy takes routes from a name server, and remembers for 20 s that a topic had none.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A topic that exists, and the two ways to it.
pub(super) struct GrpcTarget {
    /// Where gRPC is served.
    pub(super) address: String,
    /// The topic at the broker's remoting address.
    pub(super) broker: TargetTopic,
}

impl GrpcTarget {
    /// Creates the topic if it is missing, and returns the run that measures the load on it.
    pub(super) async fn prepare(
        scenario: &'static str,
        options: &TargetOptions,
        address: Option<&str>,
        message_type: v2::MessageType,
        run_length: &RunLength,
    ) -> Result<(Self, BenchmarkRun)> {
        let mut run = BenchmarkRun::new(scenario, options, run_length).await?;
        let broker = run.destination.clone();
        let target = Self { address: address.unwrap_or(&broker.address).to_owned(), broker };
        target.create_missing_topic(message_type).await?;
        run.destination.address.clone_from(&target.address);
        Ok((target, run))
    }

    pub(super) fn topic(&self) -> &str {
        &self.broker.topic
    }

    pub(super) fn security(&self) -> &SecurityOptions {
        &self.broker.security
    }

    /// Returns a queue of the topic's route. A receive names it to choose the broker.
    pub(super) async fn queue(&self) -> Result<v2::MessageQueue> {
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        loop {
            match query_route(self).await {
                Err(error) if is_rejection(&error) && Instant::now() < deadline => {}
                queue => return queue.with_context(|| format!("topic {} has no route", self.topic())),
            }
            tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
        }
    }

    /// Creates a group that begins at the first message of each queue, whereas a new gRPC consumer begins at the end.
    /// Returns the number of messages that wait for the group.
    pub(super) async fn create_group(&self, group: &str) -> Result<u64> {
        let mut connection = self.broker.connect().await?;
        let config = SubscriptionGroupConfig { group_name: group.to_owned(), ..SubscriptionGroupConfig::default() };
        let create = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&config));
        execute(&mut connection, create).await.with_context(|| format!("cannot create group {group}"))?;
        let mut backlog = 0;
        for queue in 0..self.broker.queues {
            let (first, end) = self.broker.bounds(&mut connection, queue).await?;
            let header = UpdateConsumerOffset {
                consumer_group: group.into(),
                topic: self.topic().into(),
                queue_id: QueueId(queue),
                commit_offset: i64::try_from(first)?,
                bname: None,
            };
            let update = Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header);
            execute(&mut connection, update).await.with_context(|| format!("cannot set an offset of {group}"))?;
            backlog += end.saturating_sub(first);
        }
        Ok(backlog)
    }

    /// A topic that exists keeps its type and its queues, because it may be somebody else's.
    async fn create_missing_topic(&self, message_type: v2::MessageType) -> Result<()> {
        let mut connection = self.broker.connect().await?;
        let query = GetTopicConfig { topic: self.topic().into(), lo: None };
        if execute(&mut connection, Command::request_with(request::GET_TOPIC_CONFIG, &query)).await.is_ok() {
            return Ok(());
        }
        let queues = i32::try_from(self.broker.queues)?;
        let header = CreateTopic {
            topic: self.topic().into(),
            default_topic: Some(AUTO_CREATE.into()),
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm: perm::READ_WRITE as i32,
            topic_filter_type: Some("SINGLE_TAG".into()),
            topic_sys_flag: Some(0),
            order: Some(false),
            attributes: Some(format!("+message.type={}", message_type.as_str_name()).into()),
            force: None,
        };
        let create = Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header);
        execute(&mut connection, create).await.with_context(|| format!("cannot create topic {}", self.topic()))
    }
}

/// Returns the options for a topic of the scenario's own. A topic has one type, so scenarios cannot share one.
pub(super) fn with_topic_suffix(options: &TargetOptions, suffix: &str) -> TargetOptions {
    TargetOptions { topic: format!("{}-{suffix}", options.topic), ..options.clone() }
}
