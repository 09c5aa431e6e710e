//! An operator's view of one database's outbox.

use mq_protocol::body::{OutboxRowAction, OutboxRowChange};
use mq_protocol::ids::UnixMillis;

use super::message_id;
use crate::database::{Database, DatabaseError, SdkPool, SqlTransactionPurpose};
use crate::schema;
use crate::tables::{
    direct_topic,
    outbox::{self, OutboxSequence, RowState, StoredRow},
};

/// Rows that one query of [`OutboxTable::list`] reads.
const PAGE_ROWS: usize = 1000;

/// A message that waits in the outbox. A text is empty if its column is NULL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxEntry {
    /// The row's primary key.
    pub seq: OutboxSequence,
    /// When the row was inserted.
    pub created: UnixMillis,
    /// The producer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The message's keys, separated by spaces.
    pub keys: String,
    /// The order key.
    pub order_key: String,
    /// The id that consumers will see.
    pub message_id: String,
    /// The relay does not try the row again, and holds back the later rows of its order key.
    pub is_rejected: bool,
    /// Why the row was rejected, or why it waits for its broker.
    pub last_error: String,
}

/// How a producer publishes its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishMode {
    /// It sends half messages itself.
    HalfMessages,
    /// It inserts rows, and a relay publishes them.
    Outbox,
}

/// Why [`OutboxTable::switch_topic`] changed nothing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SwitchTopicError {
    /// A half message could overtake a row of its order key.
    #[error("ordered rows of this topic wait in the outbox: stop their writers, and let the relay publish them first")]
    RowsWaiting,
    /// The database cannot be reached, is no primary, or lacks the tables.
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// Lists, retries and discards the rows of an outbox, as `mq outbox` does. It is safe while relays run.
#[derive(Clone, Debug)]
pub struct OutboxTable {
    pool: SdkPool,
}

impl OutboxTable {
    /// Does not connect yet, and creates no table.
    ///
    /// # Errors
    ///
    /// [`DatabaseError::Unsupported`] for a connection of sea-orm that the SDK cannot use.
    pub fn new(database: &impl Database) -> Result<Self, DatabaseError> {
        Ok(Self { pool: SdkPool::new(database)? })
    }

    pub(crate) fn on(pool: SdkPool) -> Self {
        Self { pool }
    }

    /// Returns the oldest rows for which `is_wanted` holds, and at most `limit`. It may read the whole table.
    ///
    /// # Errors
    ///
    /// Returns the driver's error if the database cannot be reached, or lacks the tables, and [`DatabaseError::RowSecurity`] if a
    /// policy may hide rows.
    pub async fn list(
        &self,
        is_wanted: impl Fn(&OutboxEntry) -> bool,
        limit: usize,
    ) -> Result<Vec<OutboxEntry>, DatabaseError> {
        let pool = self.unrestricted_pool().await?;
        let mut entries = Vec::new();
        let mut after = OutboxSequence::MIN;
        while entries.len() < limit {
            let page = outbox::select_page(&mut pool.reader(), after, PAGE_ROWS).await?;
            let Some(last) = page.last() else { break };
            after = last.seq;
            entries.extend(page.into_iter().map(to_entry).filter(&is_wanted));
        }
        entries.truncate(limit);
        Ok(entries)
    }

    /// Lets the relay try a rejected row again. Returns false if there is no rejected row with this number.
    ///
    /// # Errors
    ///
    /// Fails as [`OutboxTable::list`] does, and if the server is no primary.
    pub async fn retry(&self, seq: OutboxSequence) -> Result<bool, DatabaseError> {
        outbox::clear_rejection(&mut self.unrestricted_pool().await?.writer(), seq).await
    }

    /// Deletes a row, so that its message is never published. Returns false if there is no row with this number.
    ///
    /// # Errors
    ///
    /// Fails as [`OutboxTable::retry`] does.
    pub async fn discard(&self, seq: OutboxSequence) -> Result<bool, DatabaseError> {
        outbox::delete_one(&mut self.unrestricted_pool().await?.writer(), seq).await
    }

    /// Retries or discards a row for an operator who has no login at the database. Returns false unless the row is rejected,
    /// and is the one that `change` describes.
    pub(crate) async fn change_rejected(&self, change: &OutboxRowChange) -> Result<bool, DatabaseError> {
        let seq = OutboxSequence(change.seq);
        let before = OutboxSequence(change.seq.saturating_sub(1));
        let pool = self.unrestricted_pool().await?;
        let found = outbox::select_page(&mut pool.reader(), before, 1).await?.pop().map(to_entry);
        let is_meant = found.is_some_and(|row| {
            row.is_rejected
                && row.seq == seq
                && row.group == change.group
                && row.topic == change.topic
                && row.message_id == change.message_id
        });
        if !is_meant {
            return Ok(false);
        }
        match change.action {
            OutboxRowAction::Retry => self.retry(seq).await,
            OutboxRowAction::Discard => self.discard(seq).await,
        }
    }

    /// Records how a group publishes ordered messages to a topic. From then on, the other mode fails there. Stop the
    /// producers of the old mode first, because this does not wait for their open transactions.
    ///
    /// # Errors
    ///
    /// [`SwitchTopicError::RowsWaiting`] if the new mode is half messages, and the outbox contains ordered rows of the topic.
    pub async fn switch_topic(&self, group: &str, topic: &str, mode: PublishMode) -> Result<(), SwitchTopicError> {
        let mut tx = self.unrestricted_pool().await?.begin(SqlTransactionPurpose::Write).await?;
        match mode {
            PublishMode::Outbox => direct_topic::delete(&mut tx, group, topic).await?,
            PublishMode::HalfMessages => {
                if direct_topic::select_use(&mut tx, group, topic).await?.has_waiting_rows {
                    return Err(SwitchTopicError::RowsWaiting);
                }
                direct_topic::insert(&mut tx, group, topic).await?;
            }
        }
        Ok(tx.commit().await.map_err(DatabaseError::from)?)
    }

    /// Fails if a policy may hide rows, because a hidden row would look like one that was published.
    async fn unrestricted_pool(&self) -> Result<&SdkPool, DatabaseError> {
        schema::require_no_row_security(&mut self.pool.reader()).await?;
        Ok(&self.pool)
    }
}

fn to_entry(StoredRow { seq, row, state, last_error, .. }: StoredRow) -> OutboxEntry {
    OutboxEntry {
        seq,
        message_id: message_id(&row),
        created: row.created,
        group: row.group,
        topic: row.topic,
        keys: row.keys,
        order_key: row.order_key,
        is_rejected: state == RowState::REJECTED,
        last_error,
    }
}
