//! Decides which queues this member reads. Every member computes the same plan from the same lists and takes its own
//! share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use mq_protocol::ByteString;
use mq_protocol::body::{MessageQueue, SCHEDULED_DELIVERY};
use mq_protocol::ids::QueueOffset;
use tokio::time::Instant;

use super::assigned_queue::AssignedQueue;
use super::local_offsets::LocalOffsets;
use super::push_consumer::{ConsumeMode, PushConsumerInner};
use super::scheduled::ReadMode;
use crate::error::{CallError, ClientError};
use crate::route::Route;

/// Pause before a plan is tried again that could not be carried out completely.
const REBALANCE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The time in which all members find a new master. A plan before that would take the queues of those that are still on
/// their way.
const FAILOVER_REBALANCE_DELAY: Duration = Duration::from_secs(1);

type QueueRef = Arc<MessageQueue>;

impl PushConsumerInner {
    pub(super) async fn rebalance_loop(self: &Arc<Self>) {
        let mut settled = false;
        loop {
            let pause = if settled { self.options.rebalance_interval } else { REBALANCE_RETRY_DELAY };
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = self.rebalance_requested.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
            settled = self.rebalance().await;
        }
    }

    /// Keeps the present queues while the members move to a new master, and makes a plan after that.
    pub(super) fn delay_rebalance(&self) {
        *self.no_rebalance_before.lock() = Instant::now() + FAILOVER_REBALANCE_DELAY;
        self.rebalance_requested.notify_one();
    }

    /// Computes and applies the plan of every topic. Returns true if all are complete.
    pub(super) async fn rebalance(self: &Arc<Self>) -> bool {
        if self.group_changed.swap(false, Ordering::Relaxed) {
            for topic in self.subscriptions.keys() {
                // If the topic is still unknown, the code below handles that.
                let _ = self.inner().routes.refresh(&topic.as_str().into()).await;
            }
        }
        // Topics run at the same time, so that the timeouts of a dead broker do not add up.
        let topics = join_all(self.subscriptions.keys().map(|topic| self.rebalance_topic(topic)));
        let settled = !topics.await.contains(&false);
        settled & self.free_unused_locks().await
    }

    async fn rebalance_topic(self: &Arc<Self>, topic: &str) -> bool {
        let name = topic.into();
        let Some(route) = self.stop.run_until_cancelled(self.inner().routes.get(&name)).await else { return false };
        let Ok(route) =
            route.inspect_err(|error| tracing::debug!(group = %self.name, topic, %error, "rebalance failed"))
        else {
            return false;
        };
        let assignment = tokio::select! {
            biased;
            // A late assignment would lock queues after the shutdown has released them.
            () = self.stop.cancelled() => return false,
            assignment = self.assignment(&route) => assignment,
        };
        let is_applied = match assignment {
            Ok(Some(assignment)) => self.apply_assignment(topic, assignment).await,
            Ok(None) => false,
            Err(error) => {
                tracing::debug!(group = %self.name, topic, %error, "rebalance failed");
                false
            }
        };
        let are_sources_open = self.update_sources(&route);
        if route.readable.iter().any(|queue| self.read_mode(&route, queue) == ReadMode::Unknown) {
            self.stop.run_until_cancelled(self.inner().heartbeat_all()).await;
            return false;
        }
        is_applied && are_sources_open
    }

    /// Returns the queues that this member pulls. `None`: the brokers do not know it, or the others, as members yet.
    async fn assignment(&self, route: &Route) -> Result<Option<Vec<QueueRef>>, ClientError> {
        let is_pulled = |queue: &QueueRef| self.read_mode(route, queue) == ReadMode::Pull;
        if self.options.scheduled.is_some() && !route.readable.iter().any(is_pulled) {
            return Ok(Some(Vec::new()));
        }
        if self.broadcast.is_some() {
            return Ok(Some(route.readable.clone()));
        }
        let members = self.members(route).await?;
        if Instant::now() < *self.no_rebalance_before.lock() {
            return Ok(None);
        }
        let me = &*self.inner().id;
        if !members.iter().any(|member| member == me) {
            self.inner().heartbeat_all().await;
            return Ok(None);
        }
        Ok(Some(
            self.options.allocation.allocate(me, &route.readable, &members).into_iter().filter(is_pulled).collect(),
        ))
    }

    /// Returns the group's members from the first broker that responds, because every broker knows all of them.
    async fn members(&self, route: &Route) -> Result<Vec<String>, ClientError> {
        let mut failed = None;
        // A broker from which this member receives may leave it out.
        let lists_it = |address: &&ByteString| {
            self.options.scheduled.is_none() || self.inner().has_capability(address, SCHEDULED_DELIVERY) != Some(true)
        };
        for address in route.addresses().filter(lists_it) {
            match self.inner().members(address, &self.name).await {
                Ok(members) => return Ok(members),
                Err(error) => failed = Some(error),
            }
        }
        let no_broker = || ClientError::Invalid("the route has no broker".into());
        Err(failed.map_or_else(no_broker, |error: CallError| error.into()))
    }

    async fn apply_assignment(self: &Arc<Self>, topic: &str, assignment: Vec<QueueRef>) -> bool {
        let assignment: BTreeSet<QueueRef> = assignment.into_iter().collect();
        let revoked = self.revoked_queues(topic, &assignment);
        for assigned in &revoked {
            tracing::info!(group = %self.name, queue = %assigned.queue, "another member reads this queue now");
            self.drop_queue(assigned);
        }
        let new: Vec<QueueRef> = {
            let assigned = self.assigned.lock();
            assignment.into_iter().filter(|queue| !assigned.contains_key(queue)).collect()
        };
        // A broker that does not respond must not delay the queues of the others.
        let commits = join_all(revoked.iter().map(|assigned| self.commit(assigned, false)));
        let brokers = join_all(
            new.chunk_by(|a, b| a.broker_name == b.broker_name).map(|queues| self.acquire_queues(queues.to_vec())),
        );
        let (_, acquired) = tokio::join!(commits, brokers);
        !acquired.contains(&false)
    }

    /// Begins to read queues of one broker. Returns false if some have to be tried again.
    async fn acquire_queues(self: &Arc<Self>, mut new: Vec<QueueRef>) -> bool {
        let wanted = new.len();
        new.retain(|queue| !self.leaving.lock().contains(queue));
        if self.mode == ConsumeMode::Orderly && self.broadcast.is_none() && !new.is_empty() {
            let locked = self.lock(new.clone()).await;
            new.retain(|queue| locked.contains(queue));
        }
        let mut taken = 0;
        for queue in new {
            // A shutdown waits for this task.
            if self.stop.is_cancelled() {
                break;
            }
            taken += usize::from(self.acquire_queue(queue).await);
        }
        taken == wanted
    }

    /// Returns the queues that this member reads and the plan gives to others.
    fn revoked_queues(&self, topic: &str, assignment: &BTreeSet<QueueRef>) -> Vec<Arc<AssignedQueue>> {
        let assigned = self.assigned.lock();
        let others = assigned.iter().filter(|(queue, _)| queue.topic == topic && !assignment.contains(*queue));
        others.map(|(_, assigned)| assigned.clone()).collect()
    }

    /// Begins to read a queue. An orderly consumer has its lock already.
    async fn acquire_queue(self: &Arc<Self>, queue: QueueRef) -> bool {
        let position = match self.position(&queue).await {
            Ok(position) => position,
            Err(error) => {
                if self.inner().record_failure(error.clone()) {
                    tracing::warn!(group = %self.name, %queue, %error, "the start offset of a queue could not be read or committed");
                }
                return false;
            }
        };
        tracing::info!(group = %self.name, %queue, %position, "this consumer reads the queue now");
        let assigned = Arc::new(AssignedQueue::new(queue.clone(), position));
        assigned.set_locked(true);
        self.assigned.lock().insert(queue, assigned.clone());
        self.start_queue(assigned);
        true
    }

    /// Returns the offset at which reading begins, and saves it if it is the first one. Otherwise the successor of a
    /// consumer that dies early would choose again, and skip the messages in between.
    async fn position(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        match &self.broadcast {
            None => self.group_position(queue).await,
            Some(local) => self.local_position(local, queue).await,
        }
    }

    async fn group_position(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        let client = self.inner();
        let offset = self.options.consume_from.position(client, &self.name, queue).await?;
        // Every consumer begins a retry topic at its oldest message.
        if mq_protocol::topic::is_retry(&queue.topic) {
            return Ok(offset);
        }
        // A broker may report offset 0 for a new group without storing it. So commit the start unless one is stored.
        if let Some(committed) = client.committed(&self.name, queue).await? {
            return Ok(committed);
        }
        client.commit(&self.name, queue, offset, true).await?;
        Ok(offset)
    }

    async fn local_position(&self, local: &LocalOffsets, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        if let Some(offset) = local.get(queue) {
            return Ok(offset);
        }
        let position = self.options.consume_from.first_position(self.inner(), queue).await?;
        local.set(queue, position);
        self.save_local_offsets().await;
        Ok(position)
    }

    pub(super) fn retry_topic(group: &str) -> ByteString {
        mq_protocol::topic::retry_topic(group).into()
    }
}
