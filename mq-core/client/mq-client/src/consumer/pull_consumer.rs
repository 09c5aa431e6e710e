//! The pull consumer. The caller chooses the queues, the offsets, and when to commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{
    self, ConsumeDirectlyResult, ConsumeType, ConsumerData, ConsumerOffsetsByClient, DirectResult, InboxStatus,
    MessageModel, MessageQueue, ResetOffsetBody,
};
use mq_protocol::codes::response;
use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::topic;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::calls::{PullRequest, PullResult, PullStatus};
use super::consume_from::ConsumeFrom;
use super::filter::Filter;
use crate::client::{
    Client, ClientOptions, ConsumeDirectlyFuture, RegisteredConsumer, SHUTDOWN_TIMEOUT, SharedClientOrOptions,
};
use crate::clock;
use crate::error::{ClientError, RouteError};
use crate::message::ReceivedMessage;
use crate::security::SecurityOptions;

const HOLD: Duration = Duration::from_secs(15);
const DEFAULT_BATCH: u32 = 32;

/// Configures a [`PullConsumer`]. [`PullConsumer::builder`] makes it.
pub struct PullConsumerBuilder {
    client: SharedClientOrOptions,
    group: ByteString,
    filter: Filter,
    consume_from: ConsumeFrom,
    batch: u32,
}

impl PullConsumerBuilder {
    /// Sets the consumer group, under which offsets are committed. The default is `DEFAULT_CONSUMER`.
    #[must_use]
    pub fn group(mut self, group: impl Into<ByteString>) -> Self {
        self.group = group.into();
        self
    }

    /// Sets the filter for all queues that the consumer reads. By default it takes all messages.
    #[must_use]
    pub fn filter(mut self, filter: Filter) -> Self {
        self.filter = filter;
        self
    }

    /// Sets where reading begins in queues for which the group has no committed offset. That position is lost in a
    /// crash unless [`PullConsumer::commit`] is called.
    #[must_use]
    pub fn consume_from(mut self, from: ConsumeFrom) -> Self {
        self.consume_from = from;
        self
    }

    /// Sets how many messages one pull returns at most.
    #[must_use]
    pub fn batch(mut self, messages: u32) -> Self {
        self.batch = messages;
        self
    }

    /// Uses the connections of this client. A client can have one consumer of each group.
    #[must_use]
    pub fn client(mut self, client: Client) -> Self {
        self.client.shared = Some(client);
        self
    }

    /// Sets the credentials and the TLS options of the consumer's own client. The default is [`SecurityOptions::from_env`].
    #[must_use]
    pub fn security(self, security: SecurityOptions) -> Self {
        self.client_options(|options| options.security = Some(security))
    }

    /// Changes the options of the consumer's own client. They have no effect on a shared [`client`](Self::client).
    #[must_use]
    pub fn client_options(mut self, change: impl FnOnce(&mut ClientOptions)) -> Self {
        change(&mut self.client.options);
        self
    }

    /// Makes a consumer without queues, and registers its group at the brokers that the client knows.
    ///
    /// # Errors
    ///
    /// [`ClientError::Invalid`] if the group's name is invalid, or if [`Client::new`] rejects the name servers.
    /// An error that [`is_denied`](ClientError::is_denied) if a broker that the client knows denies the group.
    pub async fn build(self) -> Result<PullConsumer, ClientError> {
        topic::check_group(&self.group).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let client = self.client.open()?;
        let inner = Arc::new(PullConsumerInner {
            client,
            group: self.group,
            filter: self.filter,
            version: clock::now().0,
            consume_from: self.consume_from,
            batch: self.batch,
        });
        let member: Arc<dyn RegisteredConsumer> = inner.clone();
        inner.client.0.register_consumer(inner.group.clone(), Arc::downgrade(&member)).await?;
        Ok(PullConsumer {
            inner,
            assigned: Mutex::default(),
            assign_lock: ().into(),
            completed_pulls: CompletedPullChannel::new(),
        })
    }
}

struct PullConsumerInner {
    client: Client,
    group: ByteString,
    filter: Filter,
    version: i64,
    consume_from: ConsumeFrom,
    batch: u32,
}

/// Reads assigned queues. It does not coordinate with other members of the group: a queue is read by everybody who
/// assigns it.
pub struct PullConsumer {
    inner: Arc<PullConsumerInner>,
    assigned: Mutex<BTreeMap<Arc<MessageQueue>, QueuePullState>>,
    /// Held during [`PullConsumer::assign`], so that no other call removes a queue that this one keeps.
    assign_lock: tokio::sync::Mutex<()>,
    completed_pulls: CompletedPullChannel,
}

struct QueuePullState {
    next: QueueOffset,
    broker_id: u64,
    /// The waiting pull of this queue. It is aborted when the caller moves the offset.
    pull_task: Option<JoinHandle<()>>,
}

type CompletedPull = (Arc<MessageQueue>, QueueOffset, Result<PullResult, ClientError>);

/// Results of pulls, in the order in which they came.
struct CompletedPullChannel {
    sender: mpsc::UnboundedSender<CompletedPull>,
    receiver: tokio::sync::Mutex<mpsc::UnboundedReceiver<CompletedPull>>,
}

impl CompletedPullChannel {
    fn new() -> Self {
        // At most one response for each assigned queue is on its way.
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { sender, receiver: receiver.into() }
    }
}

impl PullConsumer {
    /// Starts a consumer. `name_servers` has the form of `NAMESRV_ADDR`.
    #[must_use]
    pub fn builder(name_servers: impl Into<String>) -> PullConsumerBuilder {
        PullConsumerBuilder {
            client: SharedClientOrOptions::new(name_servers),
            group: ByteString::from_static("DEFAULT_CONSUMER"),
            filter: Filter::all(),
            consume_from: ConsumeFrom::Last,
            batch: DEFAULT_BATCH,
        }
    }

    /// Returns the readable queues of a topic.
    ///
    /// # Errors
    ///
    /// [`RouteError::NoTopic`] if the topic does not exist. [`RouteError::NoNameServer`] if no route is cached and no
    /// name server responds.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>, RouteError> {
        let route = self.inner.client.0.routes.get(&topic.into()).await?;
        Ok(route.readable.iter().map(|queue| (**queue).clone()).collect())
    }

    /// Replaces the assigned queues. Queues that stay keep their positions, and new ones begin at the group's committed
    /// offset. If the call fails or is cancelled, the assignment and all positions stay as they were.
    ///
    /// # Errors
    ///
    /// [`ClientError::Call`] if a broker rejects an SQL92 filter, or does not return the first offset of a new queue.
    /// [`ClientError::Route`] if the route lacks the broker of a new queue.
    pub async fn assign(&self, queues: impl IntoIterator<Item = MessageQueue>) -> Result<(), ClientError> {
        let queues: BTreeSet<Arc<MessageQueue>> = queues.into_iter().map(Arc::new).collect();
        let topics: BTreeSet<&str> = queues.iter().map(|queue| queue.topic.as_str()).collect();
        let subscriptions: Vec<_> =
            topics.iter().map(|topic| self.inner.filter.subscription(topic, self.inner.version)).collect();
        self.inner.client.0.check_filters(&self.inner.group, subscriptions.iter()).await?;
        let _assign_lock = self.assign_lock.lock().await;
        let mut added = Vec::new();
        for queue in &queues {
            if self.position(queue).is_none() {
                let next = self.first_position(queue).await?;
                added.push((queue.clone(), QueuePullState { next, broker_id: 0, pull_task: None }));
            }
        }
        let mut assigned = self.assigned.lock();
        assigned.retain(|queue, _| queues.contains(queue));
        assigned.extend(added);
        Ok(())
    }

    async fn first_position(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        self.inner.consume_from.position(&self.inner.client.0, &self.inner.group, queue).await
    }

    /// Returns the assigned queues, sorted.
    #[must_use]
    pub fn assigned(&self) -> Vec<MessageQueue> {
        self.assigned.lock().keys().map(|queue| (**queue).clone()).collect()
    }

    /// Returns the next messages of any assigned queue, or none if nothing comes within this time.
    ///
    /// # Errors
    ///
    /// Fails if the pull of one queue fails, as [`PullConsumer::pull`] does. That queue keeps its position, and the
    /// next call pulls it again. All calls fail once the client has [failed](Client::supervisor).
    pub async fn poll(&self, timeout: Duration) -> Result<Vec<ReceivedMessage>, ClientError> {
        let deadline = Instant::now() + timeout;
        let mut completed_pulls = self.completed_pulls.receiver.lock().await;
        loop {
            self.start_pulls();
            let received = tokio::select! {
                biased;
                error = self.inner.client.supervisor().failed() => return Err(error.into()),
                received = timeout_at(deadline, completed_pulls.recv()) => received,
            };
            let Ok(completed) = received else { return Ok(Vec::new()) };
            let (queue, from, pulled) = completed.expect("the consumer itself holds a sender");
            let messages = self.on_pull_completed(&queue, from, pulled)?;
            if !messages.is_empty() {
                return Ok(messages);
            }
        }
    }

    fn start_pulls(&self) {
        for (queue, position) in self.assigned.lock().iter_mut() {
            if position.pull_task.is_none() {
                let inner = self.inner.clone();
                let sender = self.completed_pulls.sender.clone();
                let queue = queue.clone();
                let from = position.next;
                let broker_id = position.broker_id;
                position.pull_task = Some(self.inner.client.supervisor().spawn("a queue's pull task", async move {
                    let pulled = inner.pull(&queue, from, inner.batch, HOLD, broker_id).await;
                    let _ = sender.send((queue, from, pulled));
                }));
            }
        }
    }

    /// Moves the queue's offset past the received messages, unless the caller has moved it or removed the queue
    /// meanwhile.
    fn on_pull_completed(
        &self,
        queue: &Arc<MessageQueue>,
        from: QueueOffset,
        pulled: Result<PullResult, ClientError>,
    ) -> Result<Vec<ReceivedMessage>, ClientError> {
        let mut assigned = self.assigned.lock();
        let Some(position) = assigned.get_mut(queue).filter(|position| position.next == from) else {
            return Ok(Vec::new());
        };
        position.pull_task = None;
        position.broker_id = 0;
        let pulled = pulled?;
        position.next = pulled.next;
        position.broker_id = pulled.suggested_broker;
        Ok(pulled.messages)
    }

    /// Pulls once from a queue, which need not be assigned. This moves no offset. `hold` is how long the broker may
    /// wait for messages.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the route lacks the queue's broker. [`ClientError::Call`] if the broker rejects the
    /// pull, or has not responded 15 s after `hold`. An offset outside of the queue is not an error, but
    /// [`PullStatus::OffsetIllegal`].
    pub async fn pull(
        &self,
        queue: &MessageQueue,
        from: QueueOffset,
        max_messages: u32,
        hold: Duration,
    ) -> Result<PullResult, ClientError> {
        self.inner.pull(&Arc::new(queue.clone()), from, max_messages, hold, 0).await
    }

    /// Continues reading an assigned queue at `to`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Invalid`] if the queue is not assigned.
    pub fn seek(&self, queue: &MessageQueue, to: QueueOffset) -> Result<(), ClientError> {
        let mut assigned = self.assigned.lock();
        let Some(position) = assigned.get_mut(queue) else {
            return Err(ClientError::Invalid(format!("queue {queue} is not assigned")));
        };
        position.abort_pull();
        position.next = to;
        Ok(())
    }

    /// Continues reading an assigned queue at its oldest message.
    ///
    /// # Errors
    ///
    /// Fails if [`PullConsumer::min_offset`] fails, or with [`ClientError::Invalid`] if the queue is not assigned.
    pub async fn seek_to_begin(&self, queue: &MessageQueue) -> Result<(), ClientError> {
        self.seek(queue, self.min_offset(queue).await?)
    }

    /// Continues reading an assigned queue after its last message.
    ///
    /// # Errors
    ///
    /// Fails if [`PullConsumer::max_offset`] fails, or with [`ClientError::Invalid`] if the queue is not assigned.
    pub async fn seek_to_end(&self, queue: &MessageQueue) -> Result<(), ClientError> {
        self.seek(queue, self.max_offset(queue).await?)
    }

    /// Returns the offset of the next message of an assigned queue.
    #[must_use]
    pub fn position(&self, queue: &MessageQueue) -> Option<QueueOffset> {
        self.assigned.lock().get(queue).map(|position| position.next)
    }

    /// Commits the offsets of all assigned queues. All messages that `poll` returned count as consumed.
    ///
    /// # Errors
    ///
    /// Fails as [`PullConsumer::commit_at`] does. After `ILLEGAL_OPERATION` the other queues are still committed. Any
    /// other error leaves the remaining queues uncommitted.
    pub async fn commit(&self) -> Result<(), ClientError> {
        let positions: Vec<_> =
            self.assigned.lock().iter().map(|(queue, position)| (queue.clone(), position.next)).collect();
        let mut outcome = Ok(());
        for (queue, next) in positions {
            match self.commit_at(&queue, next).await {
                Err(ClientError::Call(error)) if error.code() == Some(response::ILLEGAL_OPERATION) => {
                    outcome = Err(ClientError::Call(error));
                }
                committed => committed?,
            }
        }
        outcome
    }

    /// Commits an offset of a queue. `next` is the next message to read, and may be below the committed offset.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the route lacks the queue's broker. [`ClientError::Call`] if the broker does not
    /// respond or rejects the offset. Checkback's broker rejects a commit that crosses an operator's reset, and a lower
    /// offset if another consumer has taken the queue. The code is then `ILLEGAL_OPERATION`.
    pub async fn commit_at(&self, queue: &MessageQueue, next: QueueOffset) -> Result<(), ClientError> {
        self.inner.client.0.commit(&self.inner.group, queue, next, true).await
    }

    /// Returns the offset that the group committed for a queue, if it ever did.
    ///
    /// # Errors
    ///
    /// Fails as [`Client::committed`] does.
    pub async fn committed(&self, queue: &MessageQueue) -> Result<Option<QueueOffset>, ClientError> {
        self.inner.client.0.committed(&self.inner.group, queue).await
    }

    /// Returns the offset of the oldest message that the queue still has.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the route lacks the queue's broker. [`ClientError::Call`] if the broker returns no
    /// offset.
    pub async fn min_offset(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        self.inner.client.0.min_offset(queue).await
    }

    /// Returns the offset after the last message.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the route lacks the queue's broker. [`ClientError::Call`] if the broker returns no
    /// offset.
    pub async fn max_offset(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        self.inner.client.0.max_offset(queue).await
    }

    /// Returns the offset of the first message that was stored at this time or later.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the route lacks the queue's broker. [`ClientError::Call`] if the broker returns no
    /// offset.
    pub async fn offset_at(&self, queue: &MessageQueue, time: UnixMillis) -> Result<QueueOffset, ClientError> {
        self.inner.client.0.offset_at(queue, time).await
    }

    /// Leaves the group. It does not commit: call [`PullConsumer::commit`] before.
    pub async fn close(self) {
        self.inner.client.0.unregister(None, Some(self.inner.group.clone()), Instant::now() + SHUTDOWN_TIMEOUT).await;
    }
}

impl QueuePullState {
    fn abort_pull(&mut self) {
        if let Some(pull_task) = self.pull_task.take() {
            pull_task.abort();
        }
    }
}

impl Drop for QueuePullState {
    fn drop(&mut self) {
        self.abort_pull();
    }
}

impl PullConsumerInner {
    async fn pull(
        &self,
        queue: &Arc<MessageQueue>,
        from: QueueOffset,
        max_messages: u32,
        hold: Duration,
        broker_id: u64,
    ) -> Result<PullResult, ClientError> {
        let subscription = self.filter.subscription(&queue.topic, self.version);
        let group = &self.group;
        let request = PullRequest { group, queue, from, max_messages, subscription: &subscription, hold, broker_id };
        let pulled = self.client.0.pull(request).await?;
        if pulled.status == PullStatus::OffsetIllegal {
            tracing::warn!(%group, %queue, %from, to = %pulled.next, "the offset is outside of the queue, or was reset; reading continues at `to`");
        }
        Ok(pulled)
    }
}

impl RegisteredConsumer for PullConsumerInner {
    fn heartbeat(&self) -> ConsumerData {
        ConsumerData {
            consume_from_where: self.consume_from.to_wire(),
            consume_type: ConsumeType::ConsumeActively,
            group_name: self.group.to_string(),
            message_model: MessageModel::Clustering,
            subscription_data_set: Vec::new(),
            ..ConsumerData::default()
        }
    }

    fn members_changed(&self) {}

    /// Ignores resets, because the caller chooses the offsets.
    fn reset(self: Arc<Self>, _: ResetOffsetBody) {}

    fn positions(&self, _: &str) -> ConsumerOffsetsByClient {
        ConsumerOffsetsByClient::default()
    }

    fn consume_directly(self: Arc<Self>, _: ReceivedMessage) -> ConsumeDirectlyFuture {
        let remark = Some("a pull consumer has no handler".to_owned());
        Box::pin(async {
            ConsumeDirectlyResult { consume_result: DirectResult::Threw, remark, ..ConsumeDirectlyResult::default() }
        })
    }

    fn running_info(&self, _: Option<&InboxStatus>) -> bytes::Bytes {
        let properties = serde_json::json!({"PROP_CONSUME_TYPE": "CONSUME_ACTIVELY"});
        body::to_json(
            &serde_json::json!({"mqTable": {}, "properties": properties, "statusTable": {}, "subscriptionSet": []}),
        )
    }
}
