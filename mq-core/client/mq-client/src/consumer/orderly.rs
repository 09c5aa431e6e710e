//! Orderly consumption. A key's next batch is handled only after the one before is acknowledged. Order by queue is the
//! case in which all messages have the same key. The broker locks each queue for one client of the group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mq_protocol::ByteString;
use mq_protocol::body::{MessageQueue, StuckKey};
use mq_protocol::properties::name;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::assigned_queue::AssignedQueue;
use super::handler::ConsumeAction;
use super::in_flight::FlowControlLimits;
use super::push_consumer::{ConsumeMode, PushConsumerInner};
use super::send_back::DEAD_LETTER_LEVEL;
use crate::clock;
use crate::message::ReceivedMessage;

/// How many messages the other keys may get ahead of a stuck one. Handled messages take no memory, but the next owner of
/// the queue gets them all again.
const MAX_SPAN: u64 = 1_000_000;

/// Handles the messages of one key of a queue, one batch after the other.
struct KeyWorker {
    consumer: Arc<PushConsumerInner>,
    assigned: Arc<AssignedQueue>,
    key: ByteString,
    /// Cancelled when no worker of the queue may call the handler any more. Running calls finish.
    interrupted: CancellationToken,
}

impl KeyWorker {
    async fn run(self) {
        loop {
            let batch = self.assigned.scheduler.lock().next_batch(&self.key, self.consumer.options.batch);
            let Some(mut batch) = batch else { return };
            let rest = batch.split_off(self.consumer.wanted_batch(&batch));
            self.assigned.scheduler.lock().put_back(&self.key, rest);
            if !self.consume(batch).await {
                self.interrupted.cancel();
                return;
            }
        }
    }

    /// Handles a batch until it is acknowledged or becomes dead letters. Returns false if it must be pulled again.
    async fn consume(&self, mut batch: Vec<ReceivedMessage>) -> bool {
        let mut pause = None;
        while let Some(action) = self.attempt(&batch, pause).await {
            pause = Some(self.consumer.options.orderly_pause);
            let done = action.done(batch.len());
            let error = action.error();
            // The boxes keep the large futures of sends out of every worker.
            let is_finished = match &action {
                ConsumeAction::Ack => true,
                ConsumeAction::Postpone { .. } => {
                    self.isolate(&mut batch, done);
                    continue;
                }
                ConsumeAction::DelayAt { delay, .. } => {
                    self.isolate(&mut batch, done);
                    pause = Some(*delay);
                    continue;
                }
                ConsumeAction::DeadLetterAt { .. } => {
                    self.isolate(&mut batch, done);
                    Box::pin(self.consumer.return_failed(&batch, DEAD_LETTER_LEVEL, error)).await.is_empty()
                }
                ConsumeAction::FailedAt { .. } => {
                    self.isolate(&mut batch, done);
                    Box::pin(self.consumer.move_to_dead_letters(&batch, error)).await
                }
                ConsumeAction::RetryLater | ConsumeAction::RetryAfterLevel(_) | ConsumeAction::Failed(_) => {
                    Box::pin(self.consumer.move_to_dead_letters(&batch, error)).await
                }
            };
            if is_finished {
                self.consumer.settle(&self.assigned, &batch);
                return true;
            }
            self.report_failure(&batch[0], error.unwrap_or("the handler panicked or asked for a retry"));
            for message in &mut batch {
                message.reconsume_times = message.reconsume_times.saturating_add(1);
            }
        }
        false
    }

    /// Leaves only the failed message in the batch. The earlier ones are done, and the later ones wait again.
    fn isolate(&self, batch: &mut Vec<ReceivedMessage>, failed: usize) {
        self.assigned.scheduler.lock().put_back(&self.key, batch.split_off(failed + 1));
        self.consumer.settle(&self.assigned, &batch[..failed]);
        batch.drain(..failed);
    }

    /// Waits for the batch's turn, and calls the handler. A retry has a pause. `None`: the queue has ended, or its lock is lost.
    async fn attempt(&self, batch: &[ReceivedMessage], pause: Option<Duration>) -> Option<ConsumeAction> {
        let consumer = &self.consumer;
        let turn = async {
            let mut retry_permit = None;
            if let Some(pause) = pause {
                sleep(pause).await;
                retry_permit = Some(consumer.retry_permits.acquire().await.expect("the semaphore is never closed"));
            }
            (retry_permit, consumer.permits.acquire().await.expect("the semaphore is never closed"))
        };
        let _permits = tokio::select! {
            biased;
            () = self.interrupted.cancelled() => return None,
            permits = turn => permits,
        };
        if consumer.broadcast.is_none() && !self.assigned.is_locked() {
            return None;
        }
        consumer.handle(batch, consumer.ownership(&self.assigned, pause.is_some())).await
    }

    fn report_failure(&self, first: &ReceivedMessage, error: &str) {
        let stuck = self.assigned.scheduler.lock().record_failure(&self.key, first, error, clock::now());
        // A key may fail for days, so its log lines become rarer.
        if stuck.attempts.is_power_of_two() {
            tracing::warn!(
                group = %self.consumer.name, key = %stuck.key, queue = %stuck.queue, offset = %stuck.offset,
                attempts = stuck.attempts, error = %stuck.error,
                "a key is stuck; its later messages wait until this one succeeds"
            );
        }
    }
}

impl PushConsumerInner {
    pub(super) async fn run_orderly(self: Arc<Self>, assigned: Arc<AssignedQueue>) {
        while self.hold_lock(&assigned).await {
            let workers = TaskTracker::new();
            let interrupted = assigned.dropped.child_token();
            tokio::select! {
                biased;
                () = self.stop.cancelled() => {}
                () = interrupted.cancelled() => {}
                () = self.dispatch(&assigned, &workers, &interrupted) => {}
            }
            // Running handlers finish before the queue is unlocked or read again.
            interrupted.cancel();
            workers.close();
            workers.wait().await;
            assigned.restart();
        }
        if assigned.dropped.is_cancelled() && self.broadcast.is_none() {
            self.release(&assigned).await;
        }
        if self.leaving.lock().remove(&assigned.queue) {
            self.rebalance_requested.notify_one();
        }
    }

    /// Waits for the lock. Returns false if the queue has ended. If the lock was lost meanwhile, reading begins at the
    /// group's committed offset.
    async fn hold_lock(&self, assigned: &AssignedQueue) -> bool {
        if self.broadcast.is_some() || assigned.is_locked() {
            return !self.has_ended(assigned);
        }
        if !self.inner().has_outage() {
            tracing::warn!(group = %self.name, queue = %assigned.queue, "this consumer lost the lock of a queue and waits for it");
        }
        tokio::select! {
            () = self.ended(assigned) => return false,
            () = assigned.wait_for_lock() => {}
        }
        if let Ok(Some(committed)) = self.inner().committed(&self.name, &assigned.queue).await {
            assigned.restart_at(committed);
        }
        true
    }

    /// Pulls messages and starts the workers of their keys, until the queue ends.
    async fn dispatch(
        self: &Arc<Self>,
        assigned: &Arc<AssignedQueue>,
        workers: &TaskTracker,
        interrupted: &CancellationToken,
    ) {
        let limits = FlowControlLimits { span: MAX_SPAN, ..self.options.flow };
        let mut broker_id = 0;
        loop {
            assigned.wait_for_capacity(limits).await;
            let Some(messages) = self.next_messages(assigned, &mut broker_id).await else { return };
            let mut scheduler = assigned.scheduler.lock();
            for mut message in messages {
                message.detach();
                let key = self.order_key(&message);
                if scheduler.push(&key, message) {
                    let worker = KeyWorker {
                        consumer: self.clone(),
                        assigned: assigned.clone(),
                        key,
                        interrupted: interrupted.clone(),
                    };
                    workers.spawn(self.client.supervisor().supervise("a key's delivery task", worker.run()));
                }
            }
        }
    }

    fn order_key(&self, message: &ReceivedMessage) -> ByteString {
        if self.options.order_by_key
            && let Some(key) = message.properties.get(name::SHARDING_KEY)
        {
            return key.clone();
        }
        ByteString::new()
    }

    /// Returns the stuck keys of all queues, the longest stuck first.
    pub(super) fn stuck_keys(&self) -> Vec<StuckKey> {
        let mut keys: Vec<StuckKey> = Vec::new();
        for assigned in self.assigned.lock().values() {
            keys.extend(assigned.scheduler.lock().stuck_keys().cloned());
        }
        keys.sort_by_key(|stuck| (stuck.since, stuck.offset));
        keys
    }

    /// Moves messages that failed too often to the dead-letter topic. Returns true if all are there.
    async fn move_to_dead_letters(&self, batch: &[ReceivedMessage], error: Option<&str>) -> bool {
        let max = self.max_reconsume_times().unwrap_or(i32::MAX);
        if self.broadcast.is_some() || batch.iter().any(|message| message.reconsume_times < max) {
            return false;
        }
        for message in batch {
            if let Err(error) = self.send_retry_copy(message, message.reconsume_times + 1, error).await {
                tracing::warn!(group = %self.name, message_id = %message.message_id, %error, "a message could not be moved to the dead letters");
                return false;
            }
        }
        true
    }

    pub(super) async fn lock_loop(&self) {
        let mut due = interval(self.options.lock_interval);
        due.tick().await;
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                _ = due.tick() => {}
            }
            self.renew_locks().await;
        }
    }

    /// Locks the queues of an orderly consumer again. Other consumers have no locks.
    pub(super) async fn renew_locks(&self) {
        if self.mode != ConsumeMode::Orderly || self.broadcast.is_some() {
            return;
        }
        let mut queues: Vec<Arc<MessageQueue>> = self.assigned.lock().keys().cloned().collect();
        // Keep the lock of a queue that was assigned to another member while its last batches are still being
        // handled.
        queues.extend(self.leaving.lock().iter().cloned());
        self.lock(queues).await;
        if !self.unused_locks().is_empty() {
            // The queue was assigned to another member while its lock was renewed.
            self.rebalance_requested.notify_one();
        }
    }

    /// Locks queues or renews their locks, and returns those that were granted. It asks all brokers at once, so that one
    /// that does not respond affects only its own queues.
    pub(super) async fn lock(&self, queues: Vec<Arc<MessageQueue>>) -> Vec<MessageQueue> {
        let requests = self.by_master(queues).into_iter().map(|(address, queues)| self.lock_at(address, queues));
        join_all(requests).await.concat()
    }

    async fn lock_at(&self, address: ByteString, queues: Vec<MessageQueue>) -> Vec<MessageQueue> {
        let requested: Vec<Arc<MessageQueue>> = queues.iter().cloned().map(Arc::new).collect();
        self.locks.lock().extend(requested.iter().cloned());
        let granted = match self.inner().lock(&address, &self.name, queues).await {
            Ok(granted) => granted,
            Err(error) => {
                // The broker may still hold the locks, so their expiry times stay as they are.
                if self.inner().record_failure(error.clone()) {
                    tracing::warn!(group = %self.name, %error, "a broker did not grant the locks of its queues");
                }
                return Vec::new();
            }
        };
        for queue in requested {
            let is_granted = granted.contains(&queue);
            if let Some(assigned) = self.assigned.lock().get(&queue) {
                assigned.set_locked(is_granted);
            }
            if is_granted {
                self.locks.lock().insert(queue);
            } else {
                self.locks.lock().remove(&queue);
            }
        }
        granted
    }

    /// Commits the offset of a queue, and then unlocks it for its next reader.
    pub(super) async fn release(&self, assigned: &AssignedQueue) {
        self.commit(assigned, true).await;
        self.unlock(vec![assigned.queue.clone()]).await;
    }

    pub(super) async fn unlock_all(&self) {
        let queues = self.locks.lock().iter().cloned().collect();
        self.unlock(queues).await;
    }

    /// Frees locks that this client does not use, because they would block other members until they expire. There are
    /// such locks if a queue could not be begun, or if the broker's response was lost. Returns false if some are left.
    pub(super) async fn free_unused_locks(&self) -> bool {
        let unused = self.unused_locks();
        unused.is_empty() || self.unlock(unused).await
    }

    fn unused_locks(&self) -> Vec<Arc<MessageQueue>> {
        let assigned = self.assigned.lock();
        let leaving = self.leaving.lock();
        let in_use = |queue: &Arc<MessageQueue>| assigned.contains_key(queue) || leaving.contains(queue);
        self.locks.lock().iter().filter(|queue| !in_use(queue)).cloned().collect()
    }

    /// Unlocks queues. Returns false if a broker did not confirm it.
    async fn unlock(&self, queues: Vec<Arc<MessageQueue>>) -> bool {
        let requests = self.by_master(queues).into_iter().map(|(address, queues)| self.unlock_at(address, queues));
        !join_all(requests).await.contains(&false)
    }

    async fn unlock_at(&self, address: ByteString, queues: Vec<MessageQueue>) -> bool {
        if let Err(error) = self.inner().unlock(&address, &self.name, queues.clone()).await {
            tracing::debug!(group = %self.name, %error, "queues not unlocked");
            return false;
        }
        self.locks.lock().retain(|lock| !queues.contains(lock));
        true
    }

    fn by_master(&self, queues: Vec<Arc<MessageQueue>>) -> BTreeMap<ByteString, Vec<MessageQueue>> {
        let mut by_master: BTreeMap<ByteString, Vec<MessageQueue>> = BTreeMap::new();
        for queue in queues {
            if let Some(master) = self.inner().routes.master_of(&queue.broker_name) {
                by_master.entry(master).or_default().push((*queue).clone());
            }
        }
        by_master
    }
}
