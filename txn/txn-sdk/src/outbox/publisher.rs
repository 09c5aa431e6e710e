//! Publishes messages as soon as their transactions are committed. It takes them from memory, so that nobody has to read
//! their rows. A row is deleted after a broker has stored its message. What this module cannot publish it leaves to the
//! [relay](super::Relay).

use std::{collections::HashMap, sync::Arc, time::Duration};

use mq_client::Message;
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{GRACE_PERIOD, classify_fault, relayed};
use crate::{
    clock,
    database::{Database, DatabaseError, SdkWrite, SqlCommitError, TransactionPool},
    decision::HalfSendFailureCause,
    failpoints::reach,
    id::{DATABASE_PROPERTY, TransactionId},
    producer::ProducerState,
};

/// Messages that one request takes at most. A broker takes 4096.
const MAX_BATCH_MESSAGES: usize = 256;
/// Bytes of bodies in one request, unless a single message has more. A broker takes 4 MiB, properties included.
const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// Shortest time from one request of a topic to the next. A message that comes alone goes at once. Under load the broker has
/// fewer requests and syncs, and consumers are woken less often.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_millis(4);
/// Rows that one transaction deletes at most.
const MAX_DELETE_ROWS: usize = 500;
/// How long a published message waits for others, so that one commit deletes all of their rows. The messages of this time
/// are published again if the process dies.
const DELETE_LINGER: Duration = Duration::from_millis(100);
/// Pause before a statement is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A message whose transaction is committed. A shutdown waits for it.
pub(crate) struct CommittedMessage {
    pub(crate) id: TransactionId,
    pub(crate) message: Message,
    pub(crate) shared: Arc<ProducerState>,
    pub(crate) running: TaskTrackerToken,
}

/// A message that is published, or left to the relay. Its row does not say so yet.
struct PublishResult {
    id: TransactionId,
    is_published: bool,
    shared: Arc<ProducerState>,
    _running: TaskTrackerToken,
}

/// Where committed messages go, by topic.
pub(super) type TopicSenders = HashMap<String, UnboundedSender<CommittedMessage>>;

/// Starts a task for each topic, and one for the rows. They end after the producer is dropped and its messages are settled.
pub(super) fn start<D: Database>(
    topics: impl Iterator<Item = String>,
    transaction_pool: TransactionPool<D>,
) -> TopicSenders {
    let (settled, rows) = unbounded_channel();
    tokio::spawn(mq_process::essential("the outbox update task", change_rows(rows, transaction_pool)));
    let (senders, publishers) = publishers(topics);
    for mut publisher in publishers {
        let settled = settled.clone();
        tokio::spawn(mq_process::essential("an outbox publisher", async move {
            let mut next = Instant::now();
            while publisher.wait_until(next).await {
                next = Instant::now() + MIN_REQUEST_INTERVAL;
                publisher.publish().await.into_iter().for_each(|message| drop(settled.send(message)));
            }
        }));
    }
    senders
}

pub(super) fn publishers(topics: impl Iterator<Item = String>) -> (TopicSenders, Vec<OutboxPublisher>) {
    let one = |topic| {
        let (sender, committed) = unbounded_channel();
        ((topic, sender), OutboxPublisher { committed, waiting: Vec::new() })
    };
    topics.map(one).unzip()
}

/// Publishes the messages of a topic in the order in which they were committed. While one request is under way, the next
/// messages gather.
pub(crate) struct OutboxPublisher {
    committed: UnboundedReceiver<CommittedMessage>,
    waiting: Vec<CommittedMessage>,
}

impl OutboxPublisher {
    /// Waits for messages, and for this time. False: no message will come.
    async fn wait_until(&mut self, time: Instant) -> bool {
        if self.waiting.is_empty() && self.committed.recv_many(&mut self.waiting, MAX_BATCH_MESSAGES).await == 0 {
            return false;
        }
        if time > Instant::now() {
            let stopped = self.waiting[0].shared.stopped.clone();
            stopped.run_until_cancelled(sleep_until(time)).await;
        }
        let room = MAX_BATCH_MESSAGES.saturating_sub(self.waiting.len());
        self.waiting.extend(std::iter::from_fn(|| self.committed.try_recv().ok()).take(room));
        true
    }

    /// Publishes what one request takes.
    async fn publish(&mut self) -> Vec<PublishResult> {
        let rest = self.waiting.split_off(batch_len(&self.waiting));
        let mut batch = std::mem::replace(&mut self.waiting, rest);
        let is_published = publish_batch(&batch).await;
        if !is_published {
            // Nothing may overtake these messages, so the relay gets the others as well.
            batch.append(&mut self.waiting);
            batch.extend(std::iter::from_fn(|| self.committed.try_recv().ok()));
        }
        let settled = |CommittedMessage { id, message, shared, running }| {
            shared.outbox.iter().for_each(|outbox| outbox.release_buffer(&message));
            PublishResult { id, is_published, shared, _running: running }
        };
        batch.into_iter().map(settled).collect()
    }

    /// Publishes what is there, and changes its rows at once, for simulations.
    #[cfg(feature = "simulation")]
    pub(crate) async fn run_once<D: Database>(
        &mut self,
        transaction_pool: &TransactionPool<D>,
    ) -> Result<(), DatabaseError> {
        self.waiting.extend(std::iter::from_fn(|| self.committed.try_recv().ok()));
        while !self.waiting.is_empty() {
            write(transaction_pool, &self.publish().await).await?;
        }
        Ok(())
    }
}

/// Returns how many of the messages fit into one request.
fn batch_len(messages: &[CommittedMessage]) -> usize {
    let mut bytes = 0;
    let fits = |committed: &&CommittedMessage| {
        bytes += committed.message.body().len();
        bytes <= MAX_BATCH_BYTES
    };
    messages.iter().take_while(fits).count().max(1)
}

/// True: a broker has safely stored all of them.
async fn publish_batch(batch: &[CommittedMessage]) -> bool {
    let (now, shared) = (clock::now(), batch[0].shared.clone());
    let Some(outbox) = &shared.outbox else { return false };
    if batch.iter().any(|committed| now.since(committed.id.born()) > GRACE_PERIOD / 2) {
        // Soon a relay would publish them as well.
        return false;
    }
    let messages = batch.iter().map(|committed| copy(&committed.message, committed.id)).collect();
    match shared.publish(messages).await {
        Ok(true) => {
            reach("outbox-published");
            outbox.broker_is_up();
            batch.iter().for_each(|_| shared.counters.outbox_relayed.add_one());
            true
        }
        Ok(false) => {
            tracing::warn!("a broker has stored messages, but not safely yet: they stay in the outbox");
            outbox.broker_is_down();
            false
        }
        Err(error) => {
            tracing::warn!(%error, "no broker takes messages: they wait in the outbox");
            if classify_fault(&error) == HalfSendFailureCause::Broker {
                outbox.broker_is_down();
            }
            false
        }
    }
}

/// Returns the message as it is published. The broker responds only once the copy is on disk, because the row is deleted then.
pub(super) fn copy(message: &Message, id: TransactionId) -> Message {
    relayed(message.clone(), id).property(DATABASE_PROPERTY, "").wait_stored(true)
}

/// Gathers settled messages, and changes the rows of many at once.
async fn change_rows<D: Database>(mut rows: UnboundedReceiver<PublishResult>, transaction_pool: TransactionPool<D>) {
    let mut settled = Vec::new();
    while rows.recv_many(&mut settled, MAX_DELETE_ROWS).await > 0 {
        let stopped = settled[0].shared.stopped.clone();
        let until = Instant::now() + DELETE_LINGER;
        while settled.len() < MAX_DELETE_ROWS {
            let room = MAX_DELETE_ROWS - settled.len();
            let more = timeout_at(until, rows.recv_many(&mut settled, room));
            if !matches!(stopped.run_until_cancelled(more).await, Some(Ok(1..))) {
                break;
            }
        }
        while let Err(error) = write(&transaction_pool, &settled).await {
            tracing::warn!(%error, "the outbox cannot be changed: its messages may be published again");
            if stopped.run_until_cancelled(sleep(RETRY_DELAY)).await.is_none() {
                break;
            }
        }
        settled.clear();
    }
}

/// Deletes the rows of published messages, and leaves the others to the relay.
async fn write<D: Database>(
    transaction_pool: &TransactionPool<D>,
    settled: &[PublishResult],
) -> Result<(), DatabaseError> {
    let ids = |is_published| {
        let those = settled.iter().filter(move |message| message.is_published == is_published);
        those.map(|message| message.id).collect::<Vec<_>>()
    };
    let (published, left) = (ids(true), ids(false));
    let change = async |rows| transaction_pool.begin(&[rows]).await?.commit(&[]).await;
    if !published.is_empty() {
        change(SdkWrite::DeletePublished(&published)).await.map_err(SqlCommitError::into_error)?;
    }
    if !left.is_empty() {
        change(SdkWrite::SetDue(&left, clock::now())).await.map_err(SqlCommitError::into_error)?;
    }
    if let Some(outbox) = settled.first().and_then(|message| message.shared.outbox.as_ref()) {
        outbox.on_rows_deleted(published.len() as u64);
        if !left.is_empty() {
            outbox.stored.notify_one();
        }
    }
    Ok(())
}
