//! Publishes in a transaction that the caller began and will commit. The SDK does not see that commit, so only the marker
//! decides: the [watcher](super::watcher) looks for it.

use std::slice;

use super::{
    TxnProducer,
    error::TxnError,
    order,
    publication::{MessageSet, Publication, PublishReceipt},
};
use crate::database::{self, Database, DatabaseError, Engine, Query, SqlCommitError, SqlExecutor};
use crate::failpoints::reach;
use crate::tables::writes;

impl<D: Database> TxnProducer<D> {
    /// Publishes `messages` if and only if your own transaction commits. `tx` is `&mut` a transaction of sqlx or its
    /// connection, or `&` a transaction of sea-orm, on the producer's database. With several shards, one more query finds
    /// the shard of `tx`.
    ///
    /// This waits until a broker has stored the half messages, and then inserts their marker. With the
    /// [outbox](crate::TxnProducerBuilder::outbox) it only inserts the message. The messages share the fate of that
    /// row: a rollback cancels them, also one to a savepoint. After your commit they are published within a second,
    /// usually within milliseconds. Dropping this future is like dropping that of an INSERT, which may have happened.
    /// The connection is yours, so put this call under the same timeout as your other statements.
    ///
    /// A message [in commit order](mq_client::Message::in_commit_order) locks its key from this call until the transaction
    /// ends. Transactions that publish to the same keys in opposite orders can deadlock.
    ///
    /// On MySQL and MariaDB, never catch a deadlock and continue. The server has then rolled back the marker, and commits
    /// your later statements one by one, and your commit reports success.
    ///
    /// If SQLite rolls the transaction back by itself, for example for `OR ROLLBACK`, the messages are cancelled and your commit
    /// fails. Statements that you run after that error are outside of the transaction.
    ///
    /// # Errors
    ///
    /// After an error your rows cannot commit, so pass the error on. On PostgreSQL and SQLite, a rollback to an earlier savepoint
    /// undoes the failure. On MySQL and MariaDB the transaction is rolled back and its connection is closed, so your own
    /// rollback reports a connection error.
    /// * [`TxnError::ForeignKeysOff`]: this connection of SQLite does not allow the SDK to prevent a commit, so your rows
    ///   can still commit. Every call on such a connection fails.
    /// * The errors of [`Transaction::publish`](crate::Transaction::publish).
    /// * [`TxnError::HalfRejected`], [`TxnError::HalfUnknown`], [`TxnError::HalfTimeout`]: no broker stored the half
    ///   message.
    /// * [`TxnError::NoTransaction`], [`TxnError::OtherDatabase`]: `tx` is not a transaction on the producer's database.
    /// * [`TxnError::SetAcrossBrokers`], [`TxnError::UnreadableOrderRow`], [`TxnError::TopicUsesOutbox`]: the messages cannot be ordered.
    /// * [`TxnError::Database`], [`TxnError::Fenced`]: an order key could not be locked, the marker could not be
    ///   inserted, or the commit would not be durable.
    pub async fn publish_in(
        &self,
        mut tx: D::Handle<'_>,
        messages: impl Into<MessageSet>,
    ) -> Result<PublishReceipt, TxnError> {
        let published = self.publish_on_shard(&mut tx, messages.into()).await;
        if let Err(error) = &published {
            tracing::warn!(%error, "publish_in failed, so its transaction must be rolled back");
            // If this fails, the transaction is aborted or has ended, so it cannot commit either.
            let _ = tx.run_script(self.pool().engine().prevent_commit()).await;
        }
        published
    }

    async fn publish_on_shard(
        &self,
        tx: &mut dyn SqlExecutor,
        messages: MessageSet,
    ) -> Result<PublishReceipt, TxnError> {
        // One database needs no query, because the marker's insert verifies it.
        if self.shards.len() == 1 {
            return self.send_and_mark(tx, messages).await;
        }
        let shard = self.shard_of(tx).await.inspect_err(|_| self.shared().counters.rejected.add_one())?;
        shard.send_and_mark(tx, messages).await
    }

    async fn send_and_mark(&self, tx: &mut dyn SqlExecutor, messages: MessageSet) -> Result<PublishReceipt, TxnError> {
        let mut watch = self.shared().watched.reserve();
        let mut publication = Publication::start(self.shared(), messages)?;
        require_foreign_keys(tx).await.inspect_err(|_| publication.reject())?;
        let linked = order::lock_and_send(tx, self.pool(), self.shared(), slice::from_mut(&mut publication)).await;
        linked.inspect_err(|_| publication.reject())?;
        // The half message comes first, so that a marker never commits without it, whatever the caller does with an error.
        publication.prepare(publication.wait_limit()).await?;
        // Nothing may wait between this probe and the insert. sea-orm shares a transaction between futures, so a concurrent
        // statement could roll it back meanwhile, and the marker would commit by itself.
        if !database::is_in_transaction(tx).await.map_err(TxnError::Database)? {
            publication.reject();
            return Err(TxnError::NoTransaction);
        }
        let statements = writes::statements(tx.engine(), publication.write(true).as_slice());
        let (receipt, guard) = publication.finish();
        watch.guard = guard;
        let inserted = tx.run_script(self.pool().batching().one_request(&statements)).await;
        if let Some(relay) = &self.shared().relay {
            // The relay polls quickly from now on, and so finds the row soon after its commit.
            relay.wake();
        }
        inserted.map_err(|error| match SqlCommitError::classify(error) {
            SqlCommitError::Rejected(DatabaseError::DatabaseChanged) => TxnError::OtherDatabase,
            error => error.into(),
        })?;
        reach("txn-marked");
        Ok(receipt)
    }
}

/// Fails every call on a connection where a rare failure could not prevent the commit, so that the first test shows it.
async fn require_foreign_keys(tx: &mut dyn SqlExecutor) -> Result<(), TxnError> {
    if tx.engine() != Engine::Sqlite {
        return Ok(());
    }
    let query = Query::new("SELECT 1 FROM pragma_foreign_keys WHERE foreign_keys = 1");
    if query.run(tx).await.map_err(TxnError::Database)?.rows.is_empty() {
        Err(TxnError::ForeignKeysOff)
    } else {
        Ok(())
    }
}
