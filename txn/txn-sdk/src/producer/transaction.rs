//! A database transaction that the SDK begins and commits, with the messages that it publishes.

use std::{
    fmt,
    marker::PhantomData,
    ops::{Deref, DerefMut},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use mq_client::Verdict;
use tokio::sync::oneshot;
use tracing::Instrument;

use super::{
    TxnProducer, order_locks,
    publication::{MessageSet, Publication, PublishReceipt},
    state::{Mode, ProducerState},
};
use crate::database::{Database, DatabaseError, SqlCommitError, UserTransaction};
use crate::decision::CommitOutcome;
use crate::error::{CommitError, InDoubtError, MAX_PUBLICATIONS, TxnError};
use crate::failpoints::{during, reach};
use crate::id::TransactionId;
use crate::marker;
use crate::tables::writes::SdkWrites;

/// After the brokers have been silent for this long, `begin_with` waits for its half message before it takes any lock.
const SUSPICIOUS_SILENCE: Duration = Duration::from_millis(100);

/// An open database transaction whose messages are published if and only if it commits.
///
/// It dereferences to the connection, like a transaction of sqlx: run statements on `&mut *tx`, or `&mut **tx` in a handler.
/// With sea-orm it implements `ConnectionTrait` and `TransactionTrait`, so pass `&tx`, or `tx` in a handler.
///
/// Do not end the transaction with a statement. If it is dropped, it is rolled back and its messages are
/// cancelled.
#[must_use = "dropped, it is rolled back"]
pub struct Transaction<D: Database> {
    work: UserTransaction,
    publications: Vec<Publication>,
    /// The first error of `publish`. It prevents the commit.
    publish_error: Option<String>,
    /// `None`: the transaction belongs to a consumer whose inbox has no producer.
    shared: Option<Arc<ProducerState>>,
    crash_points: &'static CommitCrashPoints,
    database: PhantomData<D>,
}

/// The names of the crash points of a commit.
struct CommitCrashPoints {
    commit_sent: &'static str,
    before_verdict: &'static str,
}

static PRODUCER_CRASH_POINTS: CommitCrashPoints =
    CommitCrashPoints { commit_sent: "txn-commit-sent", before_verdict: "txn-between-commit-and-end" };
static HANDLER_CRASH_POINTS: CommitCrashPoints =
    CommitCrashPoints { commit_sent: "inbox-commit-sent", before_verdict: "inbox-between-commit-and-end" };

type CommitResult = Result<Vec<PublishReceipt>, CommitError>;

impl<D: Database> TxnProducer<D> {
    /// Begins a transaction. Call [`Transaction::publish`] in it for each message.
    ///
    /// # Errors
    ///
    /// * [`TxnError::ShuttingDown`], [`TxnError::TaskPanicked`]: the producer is shutting down, or one of its tasks panicked.
    /// * [`TxnError::ShardRequired`]: the producer uses several shards, so call [`TxnProducer::shard`] first.
    /// * [`TxnError::Database`]: the pool provided no connection in time, a statement failed, or the synchronous standby is
    ///   unavailable.
    pub async fn begin(&self) -> Result<Transaction<D>, TxnError> {
        self.require_shard()?;
        self.shared().ensure_running()?;
        // The futures of the database are boxed: they would make those of every caller some 10 KiB larger.
        let work = Box::pin(UserTransaction::begin(self.pool())).await.map_err(TxnError::Database)?;
        Ok(self.transaction(work, Vec::new()))
    }

    /// Begins a transaction that publishes `messages`. This is faster than [`TxnProducer::begin`] and
    /// [`Transaction::publish`], because the half messages travel while the transaction waits for its connection and its
    /// locks. The difference is large on SQLite, and wherever many transactions change one row. Messages in commit order and
    /// rows of the outbox gain nothing, because the commit handles them.
    ///
    /// The [deadline](crate::TxnProducerBuilder::deadline) counts from this call.
    ///
    /// # Errors
    ///
    /// Fails as [`TxnProducer::begin`] and [`Transaction::publish`] do. While the brokers do not respond, it also fails
    /// with the errors that [`Transaction::commit`] returns for half messages.
    pub async fn begin_with(&self, messages: impl Into<MessageSet>) -> Result<Transaction<D>, TxnError> {
        self.require_shard()?;
        let mut publication = Publication::start(self.shared(), messages.into())?;
        if self.sender().silence(None).duration() > SUSPICIOUS_SILENCE {
            publication.prepare(self.sender().send_timeout).await?;
        }
        let begun = Box::pin(UserTransaction::begin(self.pool())).await;
        let work = begun.inspect_err(|_| publication.reject()).map_err(TxnError::Database)?;
        Ok(self.transaction(work, vec![publication]))
    }

    fn transaction(&self, work: UserTransaction, publications: Vec<Publication>) -> Transaction<D> {
        Transaction {
            work,
            publications,
            publish_error: None,
            shared: Some(self.shared().clone()),
            crash_points: &PRODUCER_CRASH_POINTS,
            database: PhantomData,
        }
    }
}

impl<D: Database> Transaction<D> {
    /// Wraps the transaction of a delivery.
    pub(crate) fn for_handler(work: UserTransaction, shared: Option<Arc<ProducerState>>) -> Self {
        Self {
            work,
            publications: Vec::new(),
            publish_error: None,
            shared,
            crash_points: &HANDLER_CRASH_POINTS,
            database: PhantomData,
        }
    }

    /// Publishes `messages` if and only if this transaction commits. It does not wait: the half messages travel while your
    /// next statements run, and the commit waits for them.
    ///
    /// The messages belong to the whole transaction, so a rollback to a savepoint does not cancel them. Use
    /// [`TxnProducer::publish_in`] on the nested transaction for that.
    ///
    /// Messages [in commit order](mq_client::Message::in_commit_order) are sent by the commit, which locks their keys. They keep
    /// the order of these calls, and follow all that [`TxnProducer::publish_in`] has added to this transaction.
    ///
    /// # Errors
    ///
    /// After an error the commit fails, so pass the error on.
    /// * [`TxnError::UnknownTopic`], [`TxnError::Reserved`], [`TxnError::HalfRejected`], [`TxnError::MessageCount`],
    ///   [`TxnError::TooManyPublications`], [`TxnError::ShuttingDown`]: the producer does not take the messages.
    /// * [`TxnError::NotInOutbox`]: the producer uses the outbox, which does not take the messages.
    /// * [`TxnError::NoProducer`]: this is a handler's transaction, and its inbox was made without a producer.
    pub fn publish(&mut self, messages: impl Into<MessageSet>) -> Result<(), TxnError> {
        let result = self.try_publish(messages.into());
        if let Err(error) = &result {
            self.publish_error.get_or_insert_with(|| error.to_string());
        }
        result
    }

    fn try_publish(&mut self, messages: MessageSet) -> Result<(), TxnError> {
        let shared = self.shared.as_ref().ok_or(TxnError::NoProducer)?;
        if self.publications.len() >= MAX_PUBLICATIONS {
            return Err(TxnError::TooManyPublications);
        }
        self.publications.push(Publication::start(shared, messages)?);
        Ok(())
    }

    /// Returns the keys of the marker rows, one for each message or set in the order of publishing. Logs and spans name
    /// them.
    pub fn transaction_ids(&self) -> Vec<TransactionId> {
        self.publications.iter().map(Publication::id).collect()
    }

    /// Waits until a broker has stored the half messages, and commits. Returns a receipt for each message or set. Dropping
    /// this future does not stop the commit of a transaction that has published.
    ///
    /// `Ok` means that the rows are committed and the messages will be published. The broker learns that in the background,
    /// so call [`TxnProducer::shutdown`] before the process exits. The commit waits for the broker only if many verdicts are
    /// pending.
    ///
    /// # Errors
    ///
    /// * [`CommitError::RolledBack`]: there are no rows and no messages. No broker stored a half message within the
    ///   [send timeout](crate::TxnProducerBuilder::send_timeout), or the
    ///   [deadline](crate::TxnProducerBuilder::deadline) passed, or a message cannot be ordered, or the database rejected
    ///   the commit, or a [`publish`](Self::publish) failed.
    /// * [`CommitError::InDoubt`]: the transaction may have committed. Look at your rows before you try again.
    pub async fn commit(self) -> Result<Vec<PublishReceipt>, CommitError> {
        let Self { work, publications, publish_error, shared, crash_points, .. } = self;
        if let Some(error) = publish_error {
            Box::pin(roll_back(work)).await;
            return Err(CommitError::RolledBack(TxnError::PublishFailed(error)));
        }
        let Some(shared) = shared.filter(|_| !publications.is_empty()) else {
            let outcome = marker::commit_outcome(Box::pin(work.commit(crash_points.commit_sent)).await);
            return to_result(outcome, Vec::new());
        };
        let transaction_ids = publications.iter().map(Publication::id).collect();
        let (result_sender, result) = oneshot::channel();
        let commit = PendingCommit { work, publications, shared: shared.clone(), crash_points };
        shared.sender.running.spawn(commit.run(result_sender).in_current_span());
        result.await.unwrap_or_else(|_| {
            // The runtime is shutting down, or the database driver panicked.
            let error = InDoubtError { transaction_ids, cause: sqlx::Error::WorkerCrashed.into() };
            error.transaction_ids.iter().for_each(|id| shared.count_verdict(*id, Verdict::Unknown));
            Err(CommitError::InDoubt(error))
        })
    }

    /// Rolls back and cancels the messages, as a drop does, but waits for the database.
    pub async fn rollback(self) {
        let Self { work, publications, .. } = self;
        roll_back(work).await;
        drop(publications);
    }

    /// Rolls back, and waits until no crash or failover can lose the rows that this transaction has read. Call it before you
    /// act on those rows outside the database. On MySQL, the commit of a transaction without writes does not wait for that.
    ///
    /// # Errors
    ///
    /// [`TxnError::Database`]: the server is read-only or unreachable, or its synchronous standby is unavailable.
    pub async fn rollback_and_confirm(self) -> Result<(), TxnError> {
        Box::pin(self.work.rollback_and_confirm()).await.map_err(TxnError::Database)
    }

    /// Rolls back like [`Transaction::rollback`], and returns the database's error.
    pub(crate) async fn try_rollback(self) -> Result<(), DatabaseError> {
        let Self { work, publications, .. } = self;
        let result = work.rollback().await;
        drop(publications);
        result
    }
}

async fn roll_back(work: UserTransaction) {
    if let Err(error) = work.rollback().await {
        tracing::debug!(%error, "rolled back by closing the connection");
    }
}

/// A commit with messages. It runs as a task, so that its caller cannot cancel it between the commit and the verdicts.
struct PendingCommit {
    work: UserTransaction,
    publications: Vec<Publication>,
    shared: Arc<ProducerState>,
    crash_points: &'static CommitCrashPoints,
}

impl PendingCommit {
    /// Sends the ordered half messages, and waits until all half messages are stored.
    async fn prepare(&mut self) -> Result<(), TxnError> {
        let Self { work, publications, shared, .. } = self;
        let linked = order_locks::lock_and_send(&mut work.tx, &work.pool, &shared.sender, publications).await;
        linked.inspect_err(|_| publications.iter_mut().for_each(Publication::reject))?;
        try_join_all(publications.iter_mut().map(|publication| publication.prepare(publication.wait_limit()))).await?;
        Ok(())
    }

    async fn run(mut self, caller: oneshot::Sender<CommitResult>) {
        let prepared = self.prepare().await;
        let Self { mut work, publications, shared, crash_points } = self;
        if let Err(error) = prepared {
            roll_back(work).await;
            drop(publications);
            let _ = caller.send(Err(CommitError::RolledBack(error)));
            return;
        }
        reach("txn-after-rows");
        let mut writes = shared.sender.writes();
        publications.iter().for_each(|publication| publication.add_to(&mut writes));
        let (receipts, guards): (Vec<_>, Vec<_>) = publications.into_iter().map(Publication::finish).unzip();
        let mut guards: Vec<_> = guards.into_iter().flatten().collect();
        let server = write_last(&mut work, writes).await;
        let outcome = marker::commit_outcome(work.commit_on(server, crash_points.commit_sent).await);
        receipts.iter().for_each(|receipt| shared.count_commit(receipt.transaction_id, &outcome));
        let verdict = outcome.verdict();
        let result = to_result(outcome, receipts);
        let verdict = match &shared.mode {
            Mode::HalfMessages => verdict,
            Mode::Outbox(relay) => {
                relay.wake();
                None
            }
        };
        let Some(verdict) = verdict else {
            let _ = caller.send(result);
            return;
        };
        reach(crash_points.before_verdict);
        let background_permit = shared.sender.pending_verdicts.try_acquire().ok();
        let mut verdicts = pin!(async {
            during("txn-end-sent", join_all(guards.iter_mut().map(|guard| guard.end(verdict)))).await;
            reach("txn-after-end");
        });
        if background_permit.is_none() {
            verdicts.await;
            let _ = caller.send(result);
            return;
        }
        // The first poll queues the requests, so they usually precede those of the caller's next transaction.
        let is_sent = futures_util::poll!(&mut verdicts).is_ready();
        let _ = caller.send(result);
        if !is_sent {
            verdicts.await;
        }
    }
}

/// Writes the last rows of a transaction, and returns the name of its server.
async fn write_last(work: &mut UserTransaction, writes: SdkWrites<'_>) -> Result<String, SqlCommitError> {
    // Outside of the transaction, the rows would commit by themselves.
    work.release_guard().await?;
    let server = writes.run(&mut work.tx).await?;
    reach("txn-marked");
    Ok(server)
}

fn to_result(outcome: CommitOutcome<DatabaseError>, receipts: Vec<PublishReceipt>) -> CommitResult {
    let cause = match outcome {
        CommitOutcome::Committed => return Ok(receipts),
        CommitOutcome::Rejected(error) => return Err(CommitError::RolledBack(TxnError::CommitRejected(error))),
        CommitOutcome::Fenced => return Err(CommitError::RolledBack(TxnError::Fenced)),
        CommitOutcome::Ended => DatabaseError::TransactionEnded,
        CommitOutcome::Unknown(error) => error,
    };
    let transaction_ids: Vec<_> = receipts.iter().map(|receipt| receipt.transaction_id).collect();
    let ids = transaction_ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    tracing::error!(ids, error = %cause, "outcome in doubt; the messages are published if the transaction has committed");
    Err(CommitError::InDoubt(InDoubtError { transaction_ids, cause }))
}

impl<D: Database> Deref for Transaction<D> {
    type Target = D::Connection;

    fn deref(&self) -> &D::Connection {
        self.work.tx.downcast::<D>()
    }
}

impl<D: Database> DerefMut for Transaction<D> {
    fn deref_mut(&mut self) -> &mut D::Connection {
        self.work.tx.downcast_mut::<D>()
    }
}

#[cfg(feature = "sea-orm")]
mod with_sea_orm {
    use futures_util::future::BoxFuture;
    use sea_orm::prelude::async_trait::async_trait;
    use sea_orm::{AccessMode, IsolationLevel, TransactionError, TransactionOptions, TransactionTrait};
    use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, ExecResult, QueryResult, Statement};

    use super::{Transaction, fmt};
    use crate::database::{SeaOrmTransaction, sealed};

    impl sealed::Transaction for Transaction<DatabaseConnection> {}

    #[async_trait]
    impl ConnectionTrait for Transaction<DatabaseConnection> {
        fn get_database_backend(&self) -> DbBackend {
            (**self).get_database_backend()
        }

        async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
            (**self).execute_raw(statement).await
        }

        async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
            (**self).execute_unprepared(sql).await
        }

        async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
            (**self).query_one_raw(statement).await
        }

        async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
            (**self).query_all_raw(statement).await
        }
    }

    #[async_trait]
    impl TransactionTrait for Transaction<DatabaseConnection> {
        type Transaction = SeaOrmTransaction;

        async fn begin(&self) -> Result<SeaOrmTransaction, DbErr> {
            (**self).begin().await
        }

        async fn begin_with_config(
            &self,
            level: Option<IsolationLevel>,
            mode: Option<AccessMode>,
        ) -> Result<SeaOrmTransaction, DbErr> {
            (**self).begin_with_config(level, mode).await
        }

        async fn begin_with_options(&self, options: TransactionOptions) -> Result<SeaOrmTransaction, DbErr> {
            (**self).begin_with_options(options).await
        }

        async fn transaction<F, T, E>(&self, work: F) -> Result<T, TransactionError<E>>
        where
            F: for<'c> FnOnce(&'c SeaOrmTransaction) -> BoxFuture<'c, Result<T, E>> + Send,
            T: Send,
            E: fmt::Display + fmt::Debug + Send,
        {
            (**self).transaction(work).await
        }

        async fn transaction_with_config<F, T, E>(
            &self,
            work: F,
            level: Option<IsolationLevel>,
            mode: Option<AccessMode>,
        ) -> Result<T, TransactionError<E>>
        where
            F: for<'c> FnOnce(&'c SeaOrmTransaction) -> BoxFuture<'c, Result<T, E>> + Send,
            T: Send,
            E: fmt::Display + fmt::Debug + Send,
        {
            (**self).transaction_with_config(work, level, mode).await
        }
    }
}

impl<D: Database> fmt::Debug for Transaction<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("transaction_ids", &self.transaction_ids()).finish_non_exhaustive()
    }
}
