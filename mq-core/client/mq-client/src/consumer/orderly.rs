//! Orderly consumption. A queue's next batch is handled only after the one before is acknowledged. The broker locks
//! each queue for one client of the group.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::body::MessageQueue;
use tokio::time::interval;

use super::assigned_queue::AssignedQueue;
use super::concurrent::batches;
use super::handler::ConsumeAction;
use super::push_consumer::{ConsumeMode, PushConsumerInner};
use crate::message::ReceivedMessage;

impl PushConsumerInner {
    pub(super) async fn run_orderly(self: Arc<Self>, assigned: Arc<AssignedQueue>) {
        let mut broker_id = 0;
        while self.hold_lock(&assigned).await {
            let Some(messages) = self.next_messages(&assigned, &mut broker_id).await else { break };
            for batch in batches(messages, self.options.batch) {
                if self.has_ended(&assigned) || !self.consume_in_order(&assigned, batch).await {
                    assigned.restart();
                    break;
                }
            }
        }
        if assigned.dropped.is_cancelled() && self.broadcast.is_none() {
            self.commit(&assigned, true).await;
            self.unlock(vec![assigned.queue.clone()]).await;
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
        tracing::warn!(group = %self.name, queue = %assigned.queue, "this consumer lost the lock of a queue and waits for it");
        tokio::select! {
            () = self.ended(assigned) => return false,
            () = assigned.wait_for_lock() => {}
        }
        if let Ok(Some(committed)) = self.inner().committed(&self.name, &assigned.queue).await {
            assigned.restart_at(committed);
        }
        true
    }

    /// Handles a batch until it is acknowledged or becomes dead letters. Returns false if the messages after it must
    /// be pulled again.
    async fn consume_in_order(&self, assigned: &AssignedQueue, mut batch: Vec<ReceivedMessage>) -> bool {
        loop {
            if self.broadcast.is_none() && !assigned.is_locked() {
                return false;
            }
            let permit = self.permits.acquire().await.expect("the semaphore is never closed");
            let action = self.handle(assigned, &batch).await;
            drop(permit);
            let Some(action) = action else { return false };
            let error = match &action {
                ConsumeAction::Failed(error) => Some(&**error),
                _ => None,
            };
            if action == ConsumeAction::Ack || self.move_to_dead_letters(&batch, error).await {
                self.settle(assigned, &batch);
                return true;
            }
            for message in &mut batch {
                message.reconsume_times += 1;
            }
            if !self.pause(assigned, self.options.orderly_pause).await {
                return false;
            }
        }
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
        let assigned: Vec<Arc<AssignedQueue>> = self.assigned.lock().values().cloned().collect();
        // Keep the lock of a queue that was assigned to another member while its last batch is still being
        // handled.
        let leaving = self.leaving.lock().clone();
        let queues = assigned.iter().map(|assigned| assigned.queue.clone()).chain(leaving).collect();
        let Some(locked) = self.lock(queues).await else { return };
        for assigned in assigned {
            assigned.set_locked(locked.contains(&assigned.queue));
        }
        if !self.unused_locks().is_empty() {
            // The queue was assigned to another member while its lock was renewed.
            self.rebalance_requested.notify_one();
        }
    }

    /// Locks queues, and returns those that this client has now. `None`: a broker did not respond, so a lock may still
    /// be held.
    pub(super) async fn lock(&self, queues: Vec<Arc<MessageQueue>>) -> Option<Vec<MessageQueue>> {
        let mut locked = Vec::new();
        for (address, queues) in self.by_master(queues) {
            let requested: Vec<Arc<MessageQueue>> = queues.iter().cloned().map(Arc::new).collect();
            self.locks.lock().extend(requested.iter().cloned());
            match self.inner().lock(&address, &self.name, queues).await {
                Ok(granted) => {
                    let mut locks = self.locks.lock();
                    for queue in requested {
                        if granted.contains(&queue) {
                            locks.insert(queue);
                        } else {
                            locks.remove(&queue);
                        }
                    }
                    locked.extend(granted);
                }
                Err(error) => {
                    tracing::warn!(group = %self.name, %error, "a broker did not grant the locks of its queues");
                    return None;
                }
            }
        }
        Some(locked)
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
        let mut unlocked = true;
        for (address, queues) in self.by_master(queues) {
            match self.inner().unlock(&address, &self.name, queues.clone()).await {
                Ok(()) => self.locks.lock().retain(|lock| !queues.contains(lock)),
                Err(error) => {
                    tracing::debug!(group = %self.name, %error, "queues not unlocked");
                    unlocked = false;
                }
            }
        }
        unlocked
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
