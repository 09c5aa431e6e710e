//! Writes the inbox rows of a batch, and finds out which of its messages are new. Handlers run in `exactly_once`.
//!
//! Usually all messages are new, and one insert proves it. No portable statement says which rows were skipped, so a batch
//! with a known message is inserted again row by row.

use std::time::Duration;

use mq_client::ReceivedMessage;

use super::{
    Inbox, InboxError, horizon,
    identity::{InboxLookupKeys, InboxMatch},
    shard::InboxShard,
};
use crate::database::{Database, DatabaseError, SqlTransaction, UserTransaction, require_durable};
use crate::tables::inbox::{self, InboxInsert, InsertResult};

/// A message with the keys of its row.
struct BatchEntry<'m> {
    /// The message's position in the batch.
    index: usize,
    message: &'m ReceivedMessage,
    identity: InboxLookupKeys,
}

impl<D: Database> Inbox<D> {
    /// Begins a transaction with the rows of `batch`, whose messages have one topic. Returns what the inbox knew about each
    /// message. `None` means that the handler gets it: it is new, or an operator repeats it.
    pub(super) async fn admit(
        &self,
        shard: &InboxShard,
        group: &str,
        batch: &[&ReceivedMessage],
    ) -> Result<(UserTransaction, Vec<Option<InboxMatch>>), InboxError> {
        let mut entries = Vec::with_capacity(batch.len());
        for (index, message) in batch.iter().copied().enumerate() {
            entries.push(BatchEntry { index, message, identity: self.lookup_keys(group, message)? });
        }
        // Overlapping batches lock their rows in the same order. The sort is stable, so the first message of a key wins.
        entries.sort_by(|one, other| one.identity.row().key.cmp(other.identity.row().key));

        let mut work = shard.begin().await?;
        let mut matches = vec![None; batch.len()];
        let rows: Vec<_> = entries.iter().map(|entry| entry.identity.row()).collect();
        let InsertResult { inserted, all_are_new } = inbox::insert(&mut work.tx, &rows, shard.server_timeout()).await?;
        if !all_are_new {
            if inserted > 0 {
                // These rows would make their own messages look like duplicates.
                work.rollback().await?;
                work = shard.begin().await?;
            }
            for entry in &entries {
                matches[entry.index] = admit_one(&mut work.tx, entry, shard.server_timeout()).await?;
            }
        }
        let new = new_messages(batch, &matches);
        horizon::require_remembered(&mut work.tx, group, &new).await?;
        Ok((work, matches))
    }
}

impl InboxShard {
    /// Keeps the rows of known messages for as long as their copies need them. Call it after the transaction of
    /// [`Inbox::admit`] has ended.
    ///
    /// A copy may be younger than the message that wrote the row: a relay has sent it again, or it shares a business key. The
    /// row then takes the copy's time, so that it stays until the horizon has passed the copy, too.
    pub(super) async fn retain_duplicates(
        &self,
        batch: &[&ReceivedMessage],
        matches: &[Option<InboxMatch>],
    ) -> Result<(), InboxError> {
        let mut younger = Vec::new();
        for (message, known) in batch.iter().zip(matches) {
            if let Some(InboxMatch::SameMessage { row, .. } | InboxMatch::OtherMessage { row, .. }) = known
                && message.born_timestamp.0 > 0
                && row.born < horizon::born(message)
            {
                younger.push((&row.stored_key, horizon::born(message)));
            }
        }
        if younger.is_empty() {
            return Ok(());
        }
        // The updates lock rows in the same order as the inserts.
        younger.sort_unstable();
        let mut work = self.begin().await?;
        inbox::limit_transaction(&mut work.tx, self.server_timeout()).await?;
        for (key, born) in younger {
            if !inbox::raise_born(&mut work.tx, key, born).await? {
                return Err(InboxError::NotWritten);
            }
        }
        Ok(Box::pin(work.commit("inbox-commit-sent")).await.map_err(DatabaseError::from)?)
    }
}

/// Returns the messages that the handler gets, in the order of the batch.
pub(super) fn new_messages<'m>(
    batch: &[&'m ReceivedMessage],
    matches: &[Option<InboxMatch>],
) -> Vec<&'m ReceivedMessage> {
    batch.iter().zip(matches).filter(|(_, known)| known.is_none()).map(|(message, _)| *message).collect()
}

/// Writes the row of one message, and returns what the inbox knew about it.
async fn admit_one(
    tx: &mut SqlTransaction,
    entry: &BatchEntry<'_>,
    timeout: Duration,
) -> Result<Option<InboxMatch>, InboxError> {
    let BatchEntry { message, identity, .. } = entry;
    let row = identity.row();
    let is_written = insert_one(tx, row, timeout).await?;
    if is_written && row.earlier_key.is_none() {
        return Ok(None);
    }
    if is_written
        && let Some(earlier) = row.earlier_key
        && inbox::probe_key(tx, earlier).await?
    {
        return Ok(None);
    }
    let rows = inbox::select(tx, row).await?;
    match identity.find_match(&rows, is_written) {
        // Something other than an earlier row prevented the insert, and only an earlier row proves an effect.
        None if !is_written => Err(InboxError::NotWritten),
        Some(known) if message.repeats => {
            // The row under the key belongs to another message. Without a row of its own, this message would still be
            // shown as skipped.
            if let (InboxMatch::OtherMessage { .. }, false, Some(row)) = (known, is_written, identity.own_row()) {
                insert_one(tx, row, timeout).await?;
            }
            Ok(None)
        }
        known => Ok(known),
    }
}

/// Inserts a row whatever its earlier key, and returns false if it was skipped.
async fn insert_one(tx: &mut SqlTransaction, row: InboxInsert<'_>, timeout: Duration) -> Result<bool, DatabaseError> {
    let result = inbox::insert(tx, &[InboxInsert { earlier_key: None, ..row }], timeout).await?;
    if !result.all_are_new {
        require_durable(tx).await?;
    }
    Ok(result.inserted == 1)
}
