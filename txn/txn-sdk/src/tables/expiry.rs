//! Finds and deletes old rows of any table, by ranges of an index that is in time order. The work of a statement does not
//! grow with the number of old rows.

use std::ops::Range;

use mq_protocol::ids::UnixMillis;

use super::{GroupId, inbox::SubscriptionId};
use crate::database::{DatabaseError, Query, SqlExecutor, SqlOutput, Statement};
use crate::decision::MarkerState;
use crate::id::TransactionId;

/// The most rows that one statement deletes. It takes a few milliseconds.
pub(crate) const STEP_ROWS: u64 = 1000;
pub(super) const HOUR_MS: i64 = 3_600_000;

/// The rows of a table that one clean-up may delete once they are old.
pub(crate) enum ExpiringRows {
    /// A group's markers or its tombstones.
    Markers(GroupId, MarkerState),
    OrderKeys(GroupId),
    /// A group's rows in MySQL's `checkback_outbox_key`. They are only locks, so any that is not held may be deleted.
    OutboxKeys(String),
    /// The rows of messages that were born before the horizon, and have no exemption. A negative time marks the partial effect
    /// of a handler in another language, and that row waits for an operator.
    Inbox {
        subscription: SubscriptionId,
        horizon: UnixMillis,
    },
}

impl ExpiringRows {
    /// Returns the statements that find and delete the rows.
    fn statements(&self) -> (Statement, Statement) {
        match self {
            Self::Markers(..) => (Statement::FindOldMarker, Statement::DeleteOldMarkers),
            Self::OrderKeys(_) => (Statement::FindOldOrderKey, Statement::DeleteOldOrderKeys),
            Self::OutboxKeys(_) => (Statement::FindOldOutboxKey, Statement::DeleteOldOutboxKeys),
            Self::Inbox { .. } => (Statement::FindOldInboxRow, Statement::DeleteOldInboxRows),
        }
    }

    /// Returns the precision of the indexed time.
    fn unit_ms(&self) -> i64 {
        match self {
            Self::Markers(..) | Self::Inbox { .. } => 1,
            Self::OrderKeys(_) => HOUR_MS,
            Self::OutboxKeys(_) => 1000,
        }
    }

    async fn run(
        &self,
        tx: &mut dyn SqlExecutor,
        query: Query<'_>,
        span: &Range<UnixMillis>,
    ) -> Result<SqlOutput, DatabaseError> {
        let ids = [span.start, span.end].map(TransactionId::lower_bound);
        let query = match self {
            Self::Markers(..) => query.bind("start", ids[0].as_slice()).bind("end", ids[1].as_slice()),
            _ => query.bind("start", span.start.0 / self.unit_ms()).bind("end", span.end.0 / self.unit_ms()),
        };
        let query = match self {
            Self::Markers(group, state) => query.bind("group_id", group.0).bind("state", state.0),
            Self::OrderKeys(group) => query.bind("group_id", group.0),
            Self::OutboxKeys(group) => query.bind("group", group.as_bytes()),
            Self::Inbox { subscription, horizon } => {
                query.bind("subscription_id", subscription.0).bind("horizon_ms", horizon.0)
            }
        };
        query.run(tx).await
    }

    /// Skips `skipped` entries of the index within the span, and returns the time of the next one. It also counts the rows that
    /// must stay, which limits its work.
    pub(crate) async fn select_time(
        &self,
        tx: &mut dyn SqlExecutor,
        span: &Range<UnixMillis>,
        skipped: u64,
    ) -> Result<Option<Range<UnixMillis>>, DatabaseError> {
        let query = Query::new(self.statements().0).bind("skipped", skipped as i64);
        let Some(row) = self.run(tx, query, span).await?.rows.pop() else { return Ok(None) };
        let start = match self {
            Self::Markers(..) => TransactionId::time_in(&row.bytes("age")?).0,
            _ => row.number("age")? * self.unit_ms(),
        };
        Ok(Some(UnixMillis(start)..UnixMillis(start + self.unit_ms())))
    }

    /// Deletes up to [`STEP_ROWS`] rows of the span, and returns their number. It skips locked rows, so it never deadlocks with the
    /// user's transactions or another instance.
    pub(crate) async fn delete(
        &self,
        tx: &mut dyn SqlExecutor,
        span: &Range<UnixMillis>,
    ) -> Result<u64, DatabaseError> {
        // A delete that a crash undoes is repeated.
        Query::new(Statement::RelaxCommit).run(tx).await?;
        let query = Query::new(self.statements().1).bind("limit", STEP_ROWS as i64);
        Ok(self.run(tx, query, span).await?.rows_affected)
    }
}
