//! Publishes in a transaction that the caller began and will commit. The SDK does not see that commit, so only the marker
//! decides: the [watcher](super::watcher) looks for it.

use std::slice;

use super::{
    TxnProducer, order_locks,
    publication::{MessageSet, Publication, PublishReceipt},
    state::Mode,
};
use crate::database::{CallerTransaction, Database, DatabaseError, SqlCommitError, SqlExecutor};
use crate::error::TxnError;
use crate::failpoints::reach;
use crate::tables::{self, writes::SdkWrites};

impl<D: Database> TxnProducer<D> {
    /// Publishes `messages` if and only if your own transaction commits. `tx` is `&mut` a transaction of sqlx or its
    /// connection, or `&` a transaction of sea-orm, on the producer's database. With several shards, one more query finds
    /// the shard of `tx`. That query is a read, so on SQLite write first, or begin with `BEGIN IMMEDIATE`.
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
    /// Treat an error like that of an INSERT: pass it on, so that your transaction is rolled back. If you commit nevertheless, your
    /// rows may commit without the messages.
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
        let tx: &mut dyn SqlExecutor = &mut tx;
        let messages = messages.into();
        // One database needs no query, because the marker's insert verifies it.
        if self.shards.len() == 1 {
            return self.send_and_mark(tx, messages).await;
        }
        let shard = self.shard_of(tx).await.inspect_err(|_| self.sender().counters.rejected.add_one())?;
        shard.send_and_mark(tx, messages).await
    }

    async fn send_and_mark(&self, tx: &mut dyn SqlExecutor, messages: MessageSet) -> Result<PublishReceipt, TxnError> {
        let tx = &mut CallerTransaction { tx, pool: self.pool() };
        let mut watch = self.shared().watched.reserve();
        let mut publication = Publication::start(self.shared(), messages)?;
        let linked =
            order_locks::lock_and_send(tx, self.pool(), self.sender(), slice::from_mut(&mut publication)).await;
        linked.inspect_err(|_| publication.reject())?;
        // The half message comes first, so that a marker never commits without it, whatever the caller does with an error.
        publication.prepare(publication.wait_limit()).await?;
        let mut writes = self.sender().writes();
        publication.add_to(&mut writes);
        // Nothing may wait between these checks and the insert. sea-orm shares a transaction between futures, so a concurrent
        // statement could roll it back meanwhile, and the marker would commit by itself.
        require_unchanged(tx, &writes).await.inspect_err(|_| publication.reject())?;
        let (receipt, guard) = publication.finish();
        watch.guard = guard;
        let inserted = writes.run(tx).await;
        match &self.shared().mode {
            // The watcher sends the verdict.
            Mode::HalfMessages => {}
            // The relay polls quickly from now on, and so finds the row soon after its commit.
            Mode::Outbox(relay) => relay.wake(),
        }
        inserted.map_err(|error| match error {
            SqlCommitError::Rejected(DatabaseError::DatabaseChanged) => TxnError::OtherDatabase,
            error => error.into(),
        })?;
        reach("txn-marked");
        Ok(receipt)
    }
}

/// Fails if the transaction has ended, or if another future has published in it with one of the order keys.
async fn require_unchanged(tx: &mut CallerTransaction<'_>, writes: &SdkWrites<'_>) -> Result<(), TxnError> {
    if !tx.is_open().await.map_err(TxnError::Database)? {
        return Err(TxnError::NoTransaction);
    }
    let links = Vec::from_iter(writes.markers.iter().flat_map(|marker| &marker.links));
    if tx.is_shared() && !tables::order::are_unchanged(tx, writes.group, links).await.map_err(TxnError::Database)? {
        return Err(TxnError::Database(DatabaseError::OrderKeyChanged));
    }
    Ok(())
}
