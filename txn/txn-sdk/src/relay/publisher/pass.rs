//! One pass over the rows of a group that have the same state, oldest first. It publishes each row, or gives it another state.
//! The passes of several groups take turns, one batch at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::time::Instant;

use super::OutboxRelay;
use super::batch::{Batch, BatchResult};
use super::pacing::{BatchLimit, PassResult, SMALL_BATCH_ROWS};
use super::plan::{self, StateChange};
use crate::database::{DatabaseError, Engine, SqlTransactionPurpose};
use crate::half::HalfSender;
use crate::tables::outbox::{self, BatchRow, OutboxSequence, RowPage, RowState};

/// Numbers commit out of order, so each pass starts at the oldest row again. This many rows share that cost.
const MAX_PASS_ROWS: usize = 20_000;
/// The destinations of a group that the relay remembers as unavailable. It sends rows to further ones before they wait.
const MAX_UNAVAILABLE: usize = 10_000;

/// The rows of one pass.
#[derive(Clone, Copy)]
pub(super) struct PassScope<'s> {
    pub(super) group: &'s str,
    pub(super) state: &'s RowState,
    /// Rows that another transaction has locked are left out. Looking for them costs a write for each row.
    pub(super) skips_locked: bool,
    /// The name of the server that has passed the trial.
    pub(super) server: &'s str,
    /// This many passes run at the same time, and share the limit of a batch.
    pub(super) concurrency: usize,
}

/// A pass between two of its batches.
struct Pass<'s> {
    scope: PassScope<'s>,
    sender: Arc<HalfSender>,
    after: OutboxSequence,
    retried_topics: BTreeSet<String>,
    has_ended: bool,
    result: PassResult,
}

struct Page {
    rows: Vec<BatchRow>,
    locked_rows: usize,
    /// The number of its last row, if further ones may follow.
    continues_after: Option<OutboxSequence>,
}

impl OutboxRelay {
    /// Runs a pass for each scope, and returns the sum of their results.
    pub(super) async fn run_passes(&self, scopes: Vec<PassScope<'_>>) -> Result<PassResult, DatabaseError> {
        let result = Box::pin(self.take_turns(scopes)).await;
        // A statement timeout counts as an outage.
        if result.as_ref().is_err_and(DatabaseError::is_outage) {
            self.update_limit(BatchLimit::after_outage);
        }
        result
    }

    fn update_limit(&self, update: impl FnOnce(BatchLimit) -> BatchLimit) {
        let mut limit = self.batch_limit.lock();
        *limit = update(*limit);
    }

    /// A pass that has ended begins again while others continue, so a group's new row waits for one batch of each other group.
    async fn take_turns(&self, scopes: Vec<PassScope<'_>>) -> Result<PassResult, DatabaseError> {
        let mut passes = Vec::new();
        for scope in scopes {
            let Some(sender) = self.senders.lock().get(scope.group).cloned() else { continue };
            passes.push(Pass {
                scope,
                sender,
                after: OutboxSequence::MIN,
                retried_topics: BTreeSet::new(),
                has_ended: false,
                result: PassResult::default(),
            });
        }
        while !passes.iter().all(|pass| pass.has_ended) {
            for pass in &mut passes {
                self.next_batch(pass).await?;
            }
        }
        let mut total = PassResult::default();
        passes.iter().for_each(|pass| total.add(&pass.result));
        Ok(total)
    }

    async fn next_batch(&self, pass: &mut Pass<'_>) -> Result<(), DatabaseError> {
        let began = Instant::now();
        let page = self.read_page(pass.scope, &pass.sender, pass.after).await?;
        pass.result.reading_time += began.elapsed();
        pass.result.locked += page.locked_rows;
        let rows = page.rows.len();
        let batch = self.publish_page(pass.scope, &pass.sender, page.rows, &pass.retried_topics).await?;
        let handled = batch.published + self.store_changes(pass.scope, &batch.changes).await?;
        pass.result.handled += handled;
        pass.result.has_more = page.continues_after.is_some() || handled < rows;
        if !batch.rejected_topics.is_empty() {
            for topic in &batch.rejected_topics {
                pass.sender.refresh_route(topic).await;
            }
            pass.retried_topics.extend(batch.rejected_topics);
            return Ok(());
        }
        pass.retried_topics.clear();
        match page.continues_after {
            Some(last) if handled == rows && pass.result.handled < MAX_PASS_ROWS => pass.after = last,
            _ => (pass.after, pass.has_ended) = (OutboxSequence::MIN, true),
        }
        Ok(())
    }

    fn rows_to_read(&self, scope: PassScope<'_>, after: OutboxSequence) -> usize {
        // One row shows whether waiting rows can be published again.
        if *scope.state != RowState::READY && after == OutboxSequence::MIN {
            return 1;
        }
        let limit = *self.batch_limit.lock();
        limit.lowered_to(limit.rows() / scope.concurrency).rows()
    }

    async fn read_page(
        &self,
        scope: PassScope<'_>,
        sender: &HalfSender,
        after: OutboxSequence,
    ) -> Result<Page, DatabaseError> {
        let PassScope { group, state, skips_locked, .. } = scope;
        let max_rows = self.rows_to_read(scope, after);
        // SQLite locks no single rows.
        let takes_locks = skips_locked && self.pool.engine() != Engine::Sqlite;
        let purpose = if takes_locks { SqlTransactionPurpose::Cleanup } else { SqlTransactionPurpose::Read };
        let mut tx = self.pool.begin(purpose).await?;
        let RowPage { mut rows, mut continues_after } =
            outbox::select_batch(&mut tx, group, state, after, max_rows).await?;
        // Apache's brokers reject the sends that wait in their queue for 200 ms.
        if rows.len() > SMALL_BATCH_ROWS
            && rows.iter().any(|row| sender.client.lacks_shared_verdicts(&row.stored.row.topic))
        {
            rows.truncate(SMALL_BATCH_ROWS);
            continues_after = rows.last().map(|row| row.stored.seq);
        }
        let read_rows = rows.len();
        if continues_after.is_some() && read_rows < max_rows {
            // Otherwise each batch would look at thousands of rows that it cannot take.
            self.update_limit(|limit| limit.lowered_to(read_rows));
        }
        if takes_locks && !rows.is_empty() {
            let numbers = Vec::from_iter(rows.iter().map(|row| row.stored.seq));
            let unlocked = outbox::select_unlocked(&mut tx, &numbers).await?;
            rows.retain(|row| unlocked.binary_search(&row.stored.seq).is_ok());
            // A commit of the locks would wait for the disk.
            tx.rollback().await?;
        }
        // A transaction without locks rolls back in the background, while the half messages are sent.
        let locked_rows = read_rows - rows.len();
        Ok(Page { rows, locked_rows, continues_after })
    }

    async fn publish_page(
        &self,
        scope: PassScope<'_>,
        sender: &Arc<HalfSender>,
        rows: Vec<BatchRow>,
        retried_topics: &BTreeSet<String>,
    ) -> Result<BatchResult, DatabaseError> {
        let plan = {
            let mut unavailable = self.unavailable.lock();
            let unavailable = unavailable.entry(scope.group.to_owned()).or_default();
            if rows.is_empty() {
                unavailable.remove(scope.state);
            }
            plan::sort_rows(rows, unavailable, scope.skips_locked)
        };
        let sendable_rows = plan.sendable.len();
        let batch = Batch::new(sender, retried_topics);
        let began = Instant::now();
        let mut result = Box::pin(batch.publish(&self.pool, scope.server, plan.sendable)).await?;
        if result.is_fenced {
            tracing::warn!(
                rows = sendable_rows,
                "a checkback has rolled back a batch that took too long; the relay tries fewer rows"
            );
        }
        self.update_limit(|limit| limit.after_batch(sendable_rows, began.elapsed(), &result));
        self.update_destinations(scope.group, &result);
        result.changes.extend(plan.changes);
        Ok(result)
    }

    fn update_destinations(&self, group: &str, batch: &BatchResult) {
        let mut unavailable = self.unavailable.lock();
        let unavailable = unavailable.entry(group.to_owned()).or_default();
        for state in batch.available.iter().filter(|state| !batch.unavailable.contains_key(state)) {
            if unavailable.remove(state).is_some() {
                tracing::info!(group, %state, "rows of the outbox flow again");
            }
        }
        for (state, error) in &batch.unavailable {
            if unavailable.len() >= MAX_UNAVAILABLE && !unavailable.contains_key(state) {
                continue;
            }
            let known_error = unavailable.insert(state.clone(), error.clone());
            if known_error.is_none() {
                self.destination_failed.notify_one();
            }
            if known_error.as_ref() != Some(error) {
                tracing::warn!(group, %state, error, "rows of the outbox wait for a broker");
            }
        }
    }

    /// Returns the number of rows that have left the state of the pass.
    async fn store_changes(&self, scope: PassScope<'_>, changes: &[StateChange]) -> Result<usize, DatabaseError> {
        if changes.is_empty() {
            return Ok(0);
        }
        let mut statements: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for StateChange { row, state, error } in changes {
            statements.entry((state, error)).or_default().push(row);
        }
        let mut moved = 0;
        let mut tx = self.pool.begin_for_relay().await?;
        for ((state, error), rows) in statements {
            let changed = outbox::set_state(&mut tx, &rows, state, error).await?;
            if state != scope.state {
                moved += changed;
            }
        }
        tx.commit().await?;
        for StateChange { row, error, .. } in changes.iter().filter(|change| change.state == RowState::REJECTED) {
            tracing::error!(
                seq = row.seq.0,
                topic = row.row.topic,
                error,
                "a row of the outbox is rejected, and holds back its order key: remove the cause and run `mq outbox retry`, or \
                 run `mq outbox discard`"
            );
        }
        Ok(moved)
    }
}
