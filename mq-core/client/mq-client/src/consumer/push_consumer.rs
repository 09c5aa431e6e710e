//! A running push consumer: its subscriptions, its present queues, and its loops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use mq_protocol::ByteString;
use mq_protocol::body::{MessageQueue, Subscription};
use mq_protocol::codes::response;
use mq_protocol::ids::QueueOffset;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::assigned_queue::AssignedQueue;
use super::builder::PushOptions;
use super::calls::{PullRequest, PullResult, PullStatus};
use super::filter::matches_tags;
use super::handler::{BoxedHandler, Claim, ConsumeAction, QueueOwnership};
use super::inbox::InboxLookupFn;
use super::local_offsets::LocalOffsets;
use super::scheduled::Sources;
use super::stats::ConsumerStats;
use crate::client::{Client, ClientInner, SHUTDOWN_TIMEOUT};
use crate::error::ClientError;
use crate::message::ReceivedMessage;
use crate::producer::Producer;
use crate::tasks::wait_for_all;
use crate::trace::Tracer;

/// Pause before a postponed batch is handled again.
pub(super) const POSTPONE_DELAY: Duration = Duration::from_secs(1);
const FAILED_PULL_BACKOFF: Duration = Duration::from_secs(1);
/// A broker that responds to an empty pull faster than this does not hold pulls. Pulling again at once would be a busy
/// loop.
const MIN_HOLD_TIME: Duration = Duration::from_millis(10);
const NOT_HELD_BACKOFF: Duration = Duration::from_millis(50);

/// The offset of a queue is committed as soon as none of its messages is in flight, but not more often than this: a
/// busy consumer runs out of messages many times a second.
const MIN_EARLY_COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// How messages of one queue are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConsumeMode {
    Concurrent,
    Orderly,
}

pub(super) struct PushConsumerInner {
    pub(super) client: Client,
    pub(super) name: ByteString,
    pub(super) mode: ConsumeMode,
    pub(super) options: PushOptions,
    pub(super) subscriptions: BTreeMap<String, Subscription>,
    pub(super) handler: BoxedHandler,
    pub(super) inbox: Option<InboxLookupFn>,
    pub(super) tracer: Option<Tracer>,
    pub(super) stats: ConsumerStats,
    /// The offsets of a broadcast consumer. Each member reads every queue and keeps its own offsets. `None`: no
    /// broadcast.
    pub(super) broadcast: Option<Arc<LocalOffsets>>,
    /// Sends copies of failed messages to the retry topic if their broker does not accept them.
    pub(super) producer: Producer,
    pub(super) assigned: Mutex<BTreeMap<Arc<MessageQueue>, Arc<AssignedQueue>>>,
    /// The topics and brokers from which it receives instead of pulling.
    pub(super) sources: Sources,
    /// For orderly consumers: queues that were assigned to other members while this one still handles their last
    /// batches. Nobody may begin them before that.
    pub(super) leaving: Mutex<BTreeSet<Arc<MessageQueue>>>,
    /// For orderly consumers: every queue whose lock a broker may hold for this client, also if its response was lost.
    pub(super) locks: Mutex<BTreeSet<Arc<MessageQueue>>>,
    pub(super) rebalance_requested: Notify,
    /// Wakes the commit loop when a queue has no message in flight any more.
    pub(super) queue_drained: Notify,
    /// True after a broker reported a change of the group. Then older routes may be wrong.
    pub(super) group_changed: AtomicBool,
    /// No rebalance runs before this time, because a new master does not know all members yet.
    pub(super) no_rebalance_before: Mutex<Instant>,
    /// One permit for each batch that may be handled at the same time.
    pub(super) permits: Arc<Semaphore>,
    /// For orderly consumers: a retry needs one of these permits, too. There are fewer of them, so that failing keys
    /// cannot starve the others.
    pub(super) retry_permits: Semaphore,
    pub(super) tasks: TaskTracker,
    /// Tracks running calls of the user's code.
    pub(super) handling: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) started: std::time::SystemTime,
}

impl PushConsumerInner {
    pub(super) fn inner(&self) -> &Arc<ClientInner> {
        &self.client.0
    }

    /// Spawns a supervised task for which a shutdown waits.
    pub(super) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.client.supervisor().supervise(name, task));
    }

    pub(super) fn start_tasks(self: &Arc<Self>) {
        let rebalancing = self.clone();
        let committing = self.clone();
        self.spawn("the rebalance task", async move { rebalancing.rebalance_loop().await });
        self.spawn("the offset commit task", async move { committing.commit_loop().await });
        if self.mode == ConsumeMode::Orderly && self.broadcast.is_none() {
            let locking = self.clone();
            self.spawn("the queue lock task", async move { locking.lock_loop().await });
        }
    }

    /// Reads a queue until it is dropped or the consumer stops.
    pub(super) fn start_queue(self: &Arc<Self>, assigned: Arc<AssignedQueue>) {
        let group = self.clone();
        self.spawn("a queue's pull task", async move {
            match group.mode {
                ConsumeMode::Concurrent => group.run_concurrent(assigned).await,
                ConsumeMode::Orderly => group.run_orderly(assigned).await,
            }
        });
    }

    /// Waits until the consumer stops or the queue is dropped.
    pub(super) async fn ended(&self, assigned: &AssignedQueue) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = assigned.dropped.cancelled() => {}
        }
    }

    pub(super) fn has_ended(&self, assigned: &AssignedQueue) -> bool {
        self.stop.is_cancelled() || assigned.dropped.is_cancelled()
    }

    /// Returns the next messages of a queue and notes them as in flight. `None`: the queue has ended.
    pub(super) async fn next_messages(
        self: &Arc<Self>,
        assigned: &Arc<AssignedQueue>,
        broker_id: &mut u64,
    ) -> Option<Vec<ReceivedMessage>> {
        loop {
            let began = Instant::now();
            let from = assigned.next();
            let pulled = tokio::select! {
                () = self.ended(assigned) => return None,
                pulled = self.pull(assigned, from, *broker_id) => pulled,
            };
            assigned.read_status.record(&pulled);
            let pause = match pulled {
                Ok(pulled) => {
                    *broker_id = pulled.suggested_broker;
                    if pulled.status == PullStatus::OffsetIllegal {
                        self.on_illegal_offset(assigned, &pulled).await;
                        return None;
                    }
                    assigned.pulled(&pulled.messages, pulled.next);
                    if pulled.status == PullStatus::Found {
                        self.stats.pulled(&assigned.queue.topic, pulled.messages.len(), began.elapsed());
                    }
                    if !pulled.messages.is_empty() {
                        return Some(pulled.messages);
                    }
                    let is_idle = pulled.status == PullStatus::NoNewMessage || pulled.next == from;
                    if is_idle && began.elapsed() < MIN_HOLD_TIME { NOT_HELD_BACKOFF } else { Duration::ZERO }
                }
                Err(error) => {
                    if self.inner().record_failure(error.clone()) {
                        tracing::warn!(group = %self.name, queue = %assigned.queue, %error, "pull failed");
                    }
                    *broker_id = 0;
                    let topic = assigned.queue.topic.as_str().into();
                    let _ = self.inner().routes.refresh(&topic).await;
                    FAILED_PULL_BACKOFF
                }
            };
            if !pause.is_zero() {
                let _ = timeout(pause, self.ended(assigned)).await;
            }
        }
    }

    async fn pull(
        &self,
        assigned: &AssignedQueue,
        from: QueueOffset,
        broker_id: u64,
    ) -> Result<PullResult, ClientError> {
        let subscription = &self.subscriptions[&assigned.queue.topic];
        let request = PullRequest {
            group: &self.name,
            queue: &assigned.queue,
            from,
            max_messages: self.options.pull_batch,
            subscription,
            hold: self.options.hold,
            broker_id,
        };
        self.inner().pull(request).await
    }

    /// Continues at the offset that the broker gave. The next rebalance begins the queue there.
    async fn on_illegal_offset(&self, assigned: &Arc<AssignedQueue>, pulled: &PullResult) {
        let queue = &assigned.queue;
        let from = assigned.next();
        // If the queue was truncated, the broker suggests its new end. Do not skip unhandled messages before that end.
        let to = if from > pulled.max { pulled.next.min(assigned.committable()) } else { pulled.next };
        tracing::warn!(group = %self.name, %queue, %from, %to, "the offset is outside of the queue, or was reset; reading continues at `to`");
        self.seek(assigned, to).await;
    }

    pub(super) async fn seek(&self, assigned: &Arc<AssignedQueue>, to: QueueOffset) {
        let queue = &assigned.queue;
        self.drop_queue(assigned);
        // A task may still commit for the dropped queue. It must not commit the wrong offset again.
        assigned.restart_at(to);
        if let Some(local) = &self.broadcast {
            local.set(queue, to);
        } else if let Err(error) = self.inner().commit(&self.name, queue, to, true).await {
            tracing::warn!(group = %self.name, %error, "the new offset could not be committed");
        }
        self.rebalance_requested.notify_one();
    }

    pub(super) fn ownership(&self, assigned: &Arc<AssignedQueue>, is_retry: bool) -> QueueOwnership {
        let needs_lock = self.mode == ConsumeMode::Orderly && self.broadcast.is_none();
        QueueOwnership { claim: Claim::Queue { assigned: assigned.clone(), needs_lock }, is_retry }
    }

    /// Calls the user's handler with a batch, and notes the result. `None`: the consumer stops, and the handler was not
    /// called.
    pub(super) async fn handle(&self, batch: &[ReceivedMessage], ownership: QueueOwnership) -> Option<ConsumeAction> {
        // Take the token before looking at `stop`, because a shutdown waits only for the tokens that it finds.
        let _running = self.handling.token();
        if self.stop.is_cancelled() {
            return None;
        }
        let handling = self.tracer.as_ref().and_then(|tracer| Some((tracer, tracer.begun(&self.name, batch)?)));
        let began = Instant::now();
        let action = self.call_handler(batch.to_vec(), Some(ownership)).await;
        let took = began.elapsed();
        let acknowledged = action == ConsumeAction::Ack;
        self.stats.handled(&batch[0].queue.topic, batch.len(), took, acknowledged);
        if let Some((tracer, handling)) = handling {
            tracer.handled(&self.name, handling, took, acknowledged);
        }
        Some(action)
    }

    /// Returns false for a tag that this consumer did not ask for. A pull of the group's retry topic may return the failed
    /// messages of members with other tags: on Apache's broker, or if those members have left.
    pub(super) fn subscribes_to(&self, message: &ReceivedMessage) -> bool {
        self.subscriptions.get(&*message.topic).is_none_or(|subscription| matches_tags(subscription, message))
    }

    /// Returns how many of these messages may share a call. One with an unwanted tag fails, so it comes alone.
    pub(super) fn wanted_batch(&self, messages: &[ReceivedMessage]) -> usize {
        messages.iter().position(|message| !self.subscribes_to(message)).map_or(messages.len(), |index| index.max(1))
    }

    /// Fails the whole batch without a call if it has an unwanted tag. So callers keep such messages apart from the others.
    pub(super) async fn call_handler(
        &self,
        batch: Vec<ReceivedMessage>,
        ownership: Option<QueueOwnership>,
    ) -> ConsumeAction {
        if let Some(message) = batch.iter().find(|message| !self.subscribes_to(message)) {
            let error = format!(
                "this consumer does not subscribe to the tag {:?} of {}: add that tag to all consumers of the group",
                message.tags().unwrap_or_default(),
                message.topic
            );
            tracing::warn!(group = %self.name, message_id = %message.message_id, %error, "a message was not handled");
            return ConsumeAction::Failed(error);
        }
        self.handler.handle(batch, ownership).await
    }

    pub(super) fn drop_queue(&self, assigned: &Arc<AssignedQueue>) {
        let mut all = self.assigned.lock();
        if all.get(&assigned.queue).is_some_and(|current| Arc::ptr_eq(current, assigned)) {
            all.remove(&assigned.queue);
            if self.mode == ConsumeMode::Orderly {
                self.leaving.lock().insert(assigned.queue.clone());
            }
        }
        drop(all);
        assigned.dropped.cancel();
    }

    pub(super) fn settle(&self, assigned: &AssignedQueue, batch: &[ReceivedMessage]) {
        if assigned.settle(batch) {
            self.queue_drained.notify_one();
        }
    }

    /// Commits all queues regularly, and a queue without messages in flight at once. So operators see soon what is
    /// done, and few messages are delivered again after a crash.
    async fn commit_loop(self: &Arc<Self>) {
        let mut due = interval(self.options.commit_interval);
        due.tick().await;
        let mut early = interval(MIN_EARLY_COMMIT_INTERVAL);
        early.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // If the regular commit comes first, the notification may be lost: that commit covers all queues.
            let is_drained = async {
                self.queue_drained.notified().await;
                early.tick().await;
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                _ = due.tick() => self.commit_all(false).await,
                () = is_drained => self.commit_where(AssignedQueue::take_drained, false).await,
            }
        }
    }

    /// Commits the `wanted` queues at once, so that a broker that does not respond delays only its own queues.
    async fn commit_where(self: &Arc<Self>, wanted: impl Fn(&AssignedQueue) -> bool, wait: bool) {
        let mut commits = JoinSet::new();
        for assigned in self.assigned.lock().values().filter(|assigned| wanted(assigned)) {
            let group = self.clone();
            let assigned = assigned.clone();
            commits.spawn(async move { group.commit(&assigned, wait).await }.boxed());
        }
        wait_for_all(commits).await;
    }

    pub(super) async fn commit_all(self: &Arc<Self>, wait: bool) {
        self.commit_where(|_| true, wait).await;
        self.save_local_offsets().await;
    }

    pub(super) async fn save_local_offsets(&self) {
        let Some(local) = self.broadcast.clone() else { return };
        if let Ok(Err(error)) = mq_process::spawn_blocking(move || local.save()).await {
            tracing::error!(group = %self.name, %error, "offsets could not be saved");
        }
    }

    /// Commits the offset of a queue, even if it has not changed. An earlier commit may have been lost on the way, or
    /// in a crash of the broker.
    pub(super) async fn commit(&self, assigned: &AssignedQueue, wait: bool) {
        let offset = assigned.committable();
        if let Some(local) = &self.broadcast {
            local.set(&assigned.queue, offset);
            return;
        }
        match self.inner().commit(&self.name, &assigned.queue, offset, wait).await {
            Ok(()) => {}
            // Another member is further, or an operator has reset the offset.
            Err(ClientError::Call(error)) if error.code() == Some(response::ILLEGAL_OPERATION) => {
                tracing::debug!(group = %self.name, %error, "a stale offset was not committed");
            }
            Err(error) if !self.inner().record_failure(error.clone()) => {}
            Err(error) => tracing::warn!(group = %self.name, %error, "an offset could not be committed"),
        }
    }

    /// Stops pulling, waits for the messages that are being handled, commits, and leaves the group. Handlers have
    /// `drain_timeout`, and brokers that do not respond have [`SHUTDOWN_TIMEOUT`].
    pub(super) async fn shut_down(self: &Arc<Self>) {
        self.stop.cancel();
        self.tasks.close();
        self.handling.close();
        if timeout(self.options.drain_timeout, self.handling.wait()).await.is_err() {
            tracing::warn!(group = %self.name, "the consumer stops while handlers still run; their messages will be delivered again");
        } else if timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!(group = %self.name, "a broker does not respond; failed messages will be delivered again at once");
        }
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        if timeout_at(deadline, self.commit_and_unlock()).await.is_err() {
            tracing::warn!(
                group = %self.name,
                "a broker does not respond; messages handled since the last commit will be delivered again"
            );
        }
        self.assigned.lock().clear();
        if let Some(tracer) = &self.tracer {
            tracer.flush(deadline).await;
        }
        self.inner().unregister(None, Some(self.name.clone()), deadline).await;
    }

    async fn commit_and_unlock(self: &Arc<Self>) {
        if self.mode != ConsumeMode::Orderly || self.broadcast.is_some() {
            return self.commit_all(true).await;
        }
        // Each queue is released by itself, so that a broker that does not respond keeps no other broker's locks.
        let assigned: Vec<Arc<AssignedQueue>> = self.assigned.lock().values().cloned().collect();
        let releases = join_all(assigned.iter().map(|assigned| self.release(assigned)));
        releases.await;
        self.unlock_all().await;
    }

    /// Waits for `pause`. False: the consumer stopped or the queue was dropped before.
    pub(super) async fn pause(&self, assigned: &AssignedQueue, pause: Duration) -> bool {
        tokio::select! {
            () = self.ended(assigned) => false,
            () = sleep(pause) => true,
        }
    }
}
