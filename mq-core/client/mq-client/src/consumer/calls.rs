//! The requests of consumers to brokers: pulls, offsets, members, locks, failed messages. Makes no decisions.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{
    self, CheckClientRequestBody, ConsumerIds, LockBatchRequestBody, LockedQueues, MessageQueue, Subscription,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    ConsumerSendMsgBack, GetConsumerList, GetMaxOffset, GetMinOffset, OffsetResponse, OldestUnfinished, PullMessage,
    PullMessageResponse, QueryConsumerOffset, SearchOffset, UpdateConsumerOffset,
};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::{MAX_ERROR_BYTES, Properties};
use mq_protocol::record;
use mq_protocol::sys_flag::pull;
use tokio::time::Instant;

use crate::client::{ClientInner, FailoverRetryPolicy, RequestOptions, remaining_hold};
use crate::error::{CallError, ClientError, RouteError};
use crate::message::ReceivedMessage;
use crate::remoting::{BackoffWaitPolicy, json_body};

/// How much later than the hold time the response to a pull may come.
const PULL_GRACE: Duration = Duration::from_secs(15);

/// What a pull found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullStatus {
    /// The broker returned messages. The list is empty if the client's own comparison of tags removed all of them.
    Found,
    /// Nothing new in the queue.
    NoNewMessage,
    /// There are new messages, but the filter lets none through.
    NoMatchedMessage,
    /// The offset is outside of the queue. Continue at `next`.
    OffsetIllegal,
}

/// The result of one pull.
#[derive(Clone, Debug)]
pub struct PullResult {
    /// What the broker found.
    pub status: PullStatus,
    /// The messages that match the filter, in the order of the queue.
    pub messages: Vec<ReceivedMessage>,
    /// Where the next pull begins.
    pub next: QueueOffset,
    /// The offset of the oldest message that the queue still has.
    pub min: QueueOffset,
    /// The offset after the last message of the queue.
    pub max: QueueOffset,
    /// The member of the broker's group to ask next.
    pub(super) suggested_broker: u64,
}

pub(super) struct PullRequest<'r> {
    pub(super) group: &'r ByteString,
    pub(super) queue: &'r Arc<MessageQueue>,
    pub(super) from: QueueOffset,
    pub(super) max_messages: u32,
    pub(super) subscription: &'r Subscription,
    /// How long the broker may wait for a message. Zero: it responds at once.
    pub(super) hold: Duration,
    pub(super) broker_id: u64,
}

impl ClientInner {
    /// Has a broker of each topic check the filters of these subscriptions, because an invalid filter would never
    /// match. It does not fail if a topic or broker is missing.
    pub(super) async fn check_filters(
        &self,
        group: &ByteString,
        subscriptions: impl Iterator<Item = &Subscription>,
    ) -> Result<(), ClientError> {
        for subscription in subscriptions.filter(|subscription| !subscription.is_tag()) {
            let Ok(route) = self.routes.get(&subscription.topic.as_str().into()).await else { continue };
            let Some(address) = route.masters().next() else { continue };
            let body = CheckClientRequestBody {
                client_id: self.id.to_string(),
                group: group.to_string(),
                namespace: String::new(),
                subscription_data: subscription.clone(),
            };
            let command = Command::request(request::CHECK_CLIENT_CONFIG).with_body(body::to_json(&body));
            match self.call_master(address, command, FailoverRetryPolicy::Always).await {
                Err(error @ CallError::Rejected(_)) if error.code() != Some(response::REQUEST_CODE_NOT_SUPPORTED) => {
                    return Err(error.into());
                }
                Err(error) => tracing::debug!(%group, %error, "filter not checked"),
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the address of a queue's broker. If the broker is unknown, it reads the route again.
    pub(super) async fn address_of(&self, queue: &MessageQueue, id: u64) -> Result<ByteString, RouteError> {
        let topic = ByteString::from(queue.topic.as_str());
        if let Some(address) = self.routes.get(&topic).await?.member(&queue.broker_name, id) {
            return Ok(address.clone());
        }
        let route = self.routes.refresh(&topic).await?;
        let unknown = RouteError::NoBroker { topic, broker: queue.broker_name.as_str().into() };
        route.member(&queue.broker_name, id).cloned().ok_or(unknown)
    }

    /// Pulls once as the group of tools, which needs no registration and commits nothing.
    pub(crate) async fn peek(
        &self,
        queue: &Arc<MessageQueue>,
        from: QueueOffset,
        max_messages: u32,
        subscription: &Subscription,
    ) -> Result<PullResult, ClientError> {
        let group = &ByteString::from_static(mq_protocol::topic::TOOLS_GROUP);
        self.pull(PullRequest { group, queue, from, max_messages, subscription, hold: Duration::ZERO, broker_id: 0 })
            .await
    }

    pub(super) async fn pull(&self, pull: PullRequest<'_>) -> Result<PullResult, ClientError> {
        let address = self.address_of(pull.queue, pull.broker_id).await?;
        let options = RequestOptions::with_timeout(pull.hold + PULL_GRACE, FailoverRetryPolicy::Always);
        let began = Instant::now();
        let command = || pull.command(remaining_hold(pull.hold, began));
        let (connection, response) = self.request_master(&address, command, options).await?;
        let status = match response.code {
            response::SUCCESS => PullStatus::Found,
            response::PULL_NOT_FOUND => PullStatus::NoNewMessage,
            response::PULL_RETRY_IMMEDIATELY => PullStatus::NoMatchedMessage,
            response::PULL_OFFSET_MOVED => PullStatus::OffsetIllegal,
            _ => return Err(CallError::from(connection.rejection(request::PULL_MESSAGE, &response)).into()),
        };
        let unreadable = |reason: String| connection.unreadable(request::PULL_MESSAGE, reason);
        let header: PullMessageResponse = response.header().map_err(|error| unreadable(error.to_string()))?;
        let stored = match status {
            PullStatus::Found => record::decode_all(&response.body).map_err(|error| unreadable(error.to_string()))?,
            _ => Vec::new(),
        };
        let messages = stored.into_iter().map(|stored| ReceivedMessage::new(stored, pull.queue));
        Ok(PullResult {
            status,
            messages: messages.filter(|message| super::filter::matches_tags(pull.subscription, message)).collect(),
            next: header.next_begin_offset,
            min: header.min_offset,
            max: header.max_offset,
            suggested_broker: header.suggest_which_broker_id,
        })
    }

    /// Returns the offset that the group committed for this queue, if it ever did.
    pub(crate) async fn committed(
        &self,
        group: &ByteString,
        queue: &MessageQueue,
    ) -> Result<Option<QueueOffset>, ClientError> {
        Ok(self.consumer_offset(group, queue, Some(false)).await?.map(|(committed, _)| committed))
    }

    /// Returns the offset before which the group has finished every message of this queue, if it has an offset.
    pub(crate) async fn finished(
        &self,
        group: &ByteString,
        queue: &MessageQueue,
    ) -> Result<Option<QueueOffset>, ClientError> {
        let offsets = self.consumer_offset(group, queue, Some(false)).await?;
        Ok(offsets.map(|(committed, OldestUnfinished { offset })| offset.unwrap_or(committed).min(committed)))
    }

    /// Returns where the group continues in this queue. For a new group the broker may decide and save the offset now.
    pub(super) async fn start_offset(
        &self,
        group: &ByteString,
        queue: &MessageQueue,
    ) -> Result<Option<QueueOffset>, ClientError> {
        Ok(self.consumer_offset(group, queue, None).await?.map(|(start, _)| start))
    }

    async fn consumer_offset(
        &self,
        group: &ByteString,
        queue: &MessageQueue,
        set_zero_if_not_found: Option<bool>,
    ) -> Result<Option<(QueueOffset, OldestUnfinished)>, ClientError> {
        let header = QueryConsumerOffset {
            consumer_group: group.clone(),
            topic: queue.topic.as_str().into(),
            queue_id: QueueId(queue.queue_id),
            set_zero_if_not_found,
            bname: Some(queue.broker_name.as_str().into()),
        };
        match self.offsets(queue, Command::request_with(request::QUERY_CONSUMER_OFFSET, &header)).await {
            Ok(offsets) => Ok(Some(offsets)),
            Err(ClientError::Call(error)) if error.code() == Some(response::QUERY_NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Commits an offset. It waits for the response only if `wait` is set.
    pub(crate) async fn commit(
        &self,
        group: &ByteString,
        queue: &MessageQueue,
        offset: QueueOffset,
        wait: bool,
    ) -> Result<(), ClientError> {
        let header = UpdateConsumerOffset {
            consumer_group: group.clone(),
            topic: queue.topic.as_str().into(),
            queue_id: QueueId(queue.queue_id),
            commit_offset: offset.0 as i64,
            bname: Some(queue.broker_name.as_str().into()),
        };
        let command = Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header);
        let address = self.address_of(queue, 0).await?;
        if wait {
            self.call_master(&address, command, FailoverRetryPolicy::Always).await?;
        } else {
            let deadline = Instant::now() + self.options.request_timeout;
            self.connection_to_master(&address, BackoffWaitPolicy::WaitUntil(deadline)).await?.oneway(command).await?;
        }
        Ok(())
    }

    pub(crate) async fn min_offset(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        let topic = queue.topic.as_str().into();
        let bname = Some(queue.broker_name.as_str().into());
        let header = GetMinOffset { topic, queue_id: QueueId(queue.queue_id), bname };
        self.offset(queue, Command::request_with(request::GET_MIN_OFFSET, &header)).await
    }

    pub(crate) async fn max_offset(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        let topic = queue.topic.as_str().into();
        let bname = Some(queue.broker_name.as_str().into());
        let header = GetMaxOffset { topic, queue_id: QueueId(queue.queue_id), committed: Some(true), bname };
        self.offset(queue, Command::request_with(request::GET_MAX_OFFSET, &header)).await
    }

    /// Returns the offset of the first message that was stored at this time or later.
    pub(crate) async fn offset_at(&self, queue: &MessageQueue, time: UnixMillis) -> Result<QueueOffset, ClientError> {
        let header = SearchOffset {
            topic: queue.topic.as_str().into(),
            queue_id: QueueId(queue.queue_id),
            timestamp: time,
            boundary_type: None,
            bname: Some(queue.broker_name.as_str().into()),
        };
        self.offset(queue, Command::request_with(request::SEARCH_OFFSET_BY_TIMESTAMP, &header)).await
    }

    async fn offset(&self, queue: &MessageQueue, command: Command) -> Result<QueueOffset, ClientError> {
        Ok(self.offsets(queue, command).await?.0)
    }

    async fn offsets(
        &self,
        queue: &MessageQueue,
        command: Command,
    ) -> Result<(QueueOffset, OldestUnfinished), ClientError> {
        let address = self.address_of(queue, 0).await?;
        let code = command.code;
        let response = self.call_master(&address, command, FailoverRetryPolicy::Always).await?;
        let unreadable = |error| CallError::unreadable(&address, code, error);
        Ok((response.header::<OffsetResponse>().map_err(unreadable)?.offset, response.header().map_err(unreadable)?))
    }

    /// Returns the client ids of a group, sorted.
    pub(super) async fn members(&self, address: &ByteString, group: &ByteString) -> Result<Vec<String>, CallError> {
        let header = GetConsumerList { consumer_group: group.clone() };
        let command = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header);
        let response = self.call_master(address, command, FailoverRetryPolicy::Always).await?;
        let mut members =
            self.read::<ConsumerIds>(address, request::GET_CONSUMER_LIST_BY_GROUP, &response)?.consumer_id_list;
        members.sort();
        Ok(members)
    }

    /// Locks queues of one broker for this client, and returns those that it got.
    pub(super) async fn lock(
        &self,
        address: &ByteString,
        group: &ByteString,
        queues: Vec<MessageQueue>,
    ) -> Result<Vec<MessageQueue>, CallError> {
        let command = self.lock_command(request::LOCK_BATCH_MQ, group, queues);
        let response = self.call_master(address, command, FailoverRetryPolicy::Always).await?;
        Ok(self.read::<LockedQueues>(address, request::LOCK_BATCH_MQ, &response)?.locked)
    }

    pub(super) async fn unlock(
        &self,
        address: &ByteString,
        group: &ByteString,
        queues: Vec<MessageQueue>,
    ) -> Result<(), CallError> {
        let command = self.lock_command(request::UNLOCK_BATCH_MQ, group, queues);
        self.call_master(address, command, FailoverRetryPolicy::Always).await.map(drop)
    }

    fn lock_command(&self, code: i32, group: &ByteString, mq_set: Vec<MessageQueue>) -> Command {
        let client_id = self.id.to_string();
        let consumer_group = group.to_string();
        let body = LockBatchRequestBody { client_id, consumer_group, mq_set, only_this_broker: false };
        Command::request(code).with_body(body::to_json(&body))
    }

    /// Has the broker deliver a message again later, or to the dead-letter topic.
    pub(super) async fn send_back(
        &self,
        group: &ByteString,
        message: &ReceivedMessage,
        delay_level: i32,
        max_reconsume_times: Option<i32>,
        error: Option<&str>,
    ) -> Result<(), ClientError> {
        let address = self.address_of(&message.queue, 0).await?;
        let header = ConsumerSendMsgBack {
            offset: message.log_offset,
            group: group.clone(),
            delay_level,
            origin_msg_id: Some(message.message_id.clone()),
            origin_topic: Some(message.topic.clone()),
            unit_mode: Some(false),
            max_reconsume_times,
            bname: Some(message.queue.broker_name.as_str().into()),
            error: error.map(|text| Properties::one_line(text, MAX_ERROR_BYTES).into()),
        };
        let command = Command::request_with(request::CONSUMER_SEND_MSG_BACK, &header);
        self.call_master(&address, command, FailoverRetryPolicy::IfNotApplied).await?;
        Ok(())
    }

    fn read<T: serde::de::DeserializeOwned>(
        &self,
        address: &ByteString,
        request: i32,
        response: &Command,
    ) -> Result<T, CallError> {
        json_body("list", address, request, response)
    }
}

impl PullRequest<'_> {
    fn command(&self, hold: Duration) -> Command {
        let suspend = if hold.is_zero() { 0 } else { pull::SUSPEND };
        let topic = self.queue.topic.as_str().into();
        let queue_id = QueueId(self.queue.queue_id);
        let header = PullMessage {
            max_msg_nums: self.max_messages as i32,
            // Each pull carries the subscription, so that a broker that has just started can serve it at once.
            sys_flag: pull::SUBSCRIPTION | suspend,
            suspend_timeout_millis: hold.as_millis() as i64,
            subscription: Some(self.subscription.sub_string.as_str().into()),
            sub_version: self.subscription.sub_version,
            expression_type: Some(self.subscription.expression_type.as_str().into()),
            bname: Some(self.queue.broker_name.as_str().into()),
            ..PullMessage::new(self.group.clone(), topic, queue_id, self.from.0 as i64)
        };
        Command::request_with(request::PULL_MESSAGE, &header)
    }
}
