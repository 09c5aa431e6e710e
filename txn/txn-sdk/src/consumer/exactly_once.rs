//! The consumer with an inbox. Each message changes the database exactly once, because its inbox row and its effect share a
//! transaction.

use std::time::Duration;

use futures_util::future::join_all;
use mq_client::{ClientOptions, PushConsumerBuilder, ReceivedMessage};
use mq_protocol::ids::UnixMillis;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::mode::{DeliveryBackend, DeliveryError};
use super::{BoxedHandler, Consumer, ConsumerCounters, DeliveryResult, HandlerError, Inbox, InboxError};
use super::{admission::new_messages, availability, conflict, identity::InboxMatch, shard::InboxShard};
use crate::database::{Database, DatabaseError, Engine, UserTransaction, write_barrier};
use crate::error::{CommitError, InDoubtError, TxnError};
use crate::failpoints::reach;
use crate::inbox::InboxCleaner;
use crate::producer::Transaction;

/// How long a rollback may wait behind a statement that the handler has abandoned.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

impl<D: Database, S> Consumer<Inbox<D>, S> {
    /// Creates or migrates the tables, and stores the group's [retention](Inbox::retention) for a relay on this database.
    /// [`Consumer::run_until`] does it too.
    ///
    /// # Errors
    ///
    /// Fails as [`Inbox::prepare`] does.
    pub async fn prepare(&self) -> Result<(), DatabaseError> {
        self.mode.prepare_group(&self.group).await
    }

    /// Deletes old inbox rows in small batches, and returns their number. Their messages are [rejected](InboxError::TooOld)
    /// from then on. A running consumer does this every few minutes.
    ///
    /// It first asks the brokers which old messages the group still needs, and keeps their rows. If a broker does not respond,
    /// it logs a warning and deletes nothing.
    ///
    /// If there are old rows, the call takes at least the [delete delay](Inbox::delete_delay), so it is safe while the group runs.
    ///
    /// # Errors
    ///
    /// Returns the driver's error if the database cannot be reached, if the tables were not [prepared](Self::prepare),
    /// or if a batch waits five seconds for a lock. Earlier batches stay deleted.
    pub async fn clean(&self, now: UnixMillis) -> Result<u64, DatabaseError> {
        let clean = |cleaner: InboxCleaner| async move { cleaner.clean(now).await };
        let cleaners = self.mode.cleaners(&self.group, &self.counters, &self.options.brokers())?;
        let rounds: Vec<_> = cleaners.into_iter().map(clean).collect();
        join_all(rounds).await.into_iter().sum()
    }

    /// Handles a message again although it already took effect, to repair something. `mq admin message repeat` asks a running
    /// consumer to do this. That command finds the messages, shows them first and writes an audit line.
    pub async fn repeat(&self, message: ReceivedMessage) -> DeliveryResult {
        self.deliver(ReceivedMessage { repeats: true, ..message }).await
    }
}

impl<D: Database> DeliveryBackend for Inbox<D> {
    type Context = Transaction<D>;
    const DEPENDENCY: &'static str = "the database";

    async fn start(
        &self,
        group: &str,
        counters: ConsumerCounters,
        brokers: ClientOptions,
        stopped: CancellationToken,
    ) -> Result<(), DatabaseError> {
        self.prepare_group(group).await?;
        for cleaner in self.cleaners(group, &counters.counters, &brokers)? {
            counters.supervisor.spawn("the inbox cleanup task", cleaner.run_until(stopped.clone()));
        }
        for (index, shard) in self.shards.iter().enumerate() {
            let pool = shard.pool()?.clone();
            if pool.engine() == Engine::Sqlite {
                continue;
            }
            let monitor = Box::pin(availability::monitor(pool, counters.shards.clone(), index));
            let stopped = stopped.clone();
            counters.supervisor.spawn("the database's health check", async move {
                stopped.run_until_cancelled(monitor).await;
            });
        }
        Ok(())
    }

    fn shard_count(&self) -> usize {
        self.shards.len()
    }

    fn shard_of(&self, message: &ReceivedMessage) -> Option<usize> {
        self.router.route(message, self.shards.len())
    }

    fn configure(&self, group: &str, client: PushConsumerBuilder) -> Result<PushConsumerBuilder, DatabaseError> {
        let reader = self.reader(group)?;
        Ok(client.inbox(move |message| {
            let reader = reader.clone();
            async move { reader.lookup(&message).await }
        }))
    }

    async fn process(
        &self,
        group: &str,
        handler: &BoxedHandler<Transaction<D>>,
        shard: usize,
        batch: &[&ReceivedMessage],
    ) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        reach("inbox-before-row");
        let shard = &self.shards[shard];
        let mut retries = 0;
        let matches = loop {
            match Box::pin(self.run_transaction(group, handler, shard, batch)).await {
                Err(error) if retries < conflict::MAX_RETRIES && conflict::is_conflict(&error) => {}
                result => break result?,
            }
            conflict::back_off(retries).await;
            retries += 1;
        };
        shard.retain_duplicates(batch, &matches).await?;
        Ok(matches)
    }
}

impl<D: Database> Inbox<D> {
    async fn run_transaction(
        &self,
        group: &str,
        handler: &BoxedHandler<Transaction<D>>,
        shard: &InboxShard,
        batch: &[&ReceivedMessage],
    ) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        let (mut work, matches) = self.admit(shard, group, batch).await?;
        let new: Vec<_> = new_messages(batch, &matches).into_iter().cloned().collect();
        if new.is_empty() {
            work.rollback_and_confirm().await.map_err(InboxError::Database)?;
        } else {
            // The commit of the new rows also confirms the earlier rows of the batch's duplicates. A repeat has no new row.
            if new.len() < batch.len() && new.iter().all(|message| message.repeats) {
                Box::pin(write_barrier(&mut work.tx)).await.map_err(InboxError::Database)?;
            }
            shard.run_handler(handler, work, new).await?;
        }
        Ok(matches)
    }
}

impl InboxShard {
    async fn run_handler<D: Database>(
        &self,
        handler: &BoxedHandler<Transaction<D>>,
        work: UserTransaction,
        messages: Vec<ReceivedMessage>,
    ) -> Result<(), DeliveryError> {
        reach("inbox-after-row");
        let session = work.tx.session().clone();
        let mut effect = Transaction::for_handler(work, self.producer.clone());
        let handled = timeout(self.handler_timeout, (handler.0)(&mut effect, messages)).await;
        if let Err(error) = handled.unwrap_or(Err(HandlerError::Timeout(self.handler_timeout))) {
            // The handler's error may come from another connection, so the rollback has to show whether the connection is alive.
            let lost_connection = match timeout(ROLLBACK_TIMEOUT, Box::pin(effect.try_rollback())).await {
                Ok(rollback) => session.is_discarded() || rollback.is_err_and(|cause| cause.is_outage()),
                Err(_) => true,
            };
            return Err(DeliveryError::Handler { error, lost_connection });
        }
        reach("inbox-after-effect");
        if let Err(error) = effect.commit().await {
            let lost_connection = match &error {
                CommitError::InDoubt(InDoubtError { cause, .. })
                | CommitError::RolledBack(TxnError::Database(cause) | TxnError::CommitRejected(cause)) => {
                    session.is_discarded() || cause.is_outage()
                }
                CommitError::RolledBack(_) => false,
            };
            return Err(DeliveryError::Commit { error, lost_connection });
        }
        reach("inbox-before-ack");
        Ok(())
    }
}
