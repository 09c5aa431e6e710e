//! Finds and deletes old rows of any table, by ranges of an index that is in time order. The work of a statement does not
//! grow with the number of old rows.

use std::ops::Range;

use mq_protocol::ids::UnixMillis;

use crate::database::{DatabaseError, Engine, SqlExecutor, SqlFuture, SqlOutput, SqlRow};
use crate::id::TransactionId;

/// The most rows that one statement deletes. It takes a few milliseconds.
pub(crate) const STEP_ROWS: u64 = 1000;
pub(super) const HOUR_MS: i64 = 3_600_000;

/// The indexed column that says how old a row is.
#[derive(Clone, Copy)]
pub(super) enum AgeColumn {
    TransactionId,
    CreatedMillis,
    UpdatedHour,
    /// A DATETIME of MySQL. It is read as UTC, so a session's time zone shifts the row's age by some hours.
    UpdatedAt,
}

impl AgeColumn {
    fn name(self) -> &'static str {
        match self {
            Self::TransactionId => "tx_id",
            Self::CreatedMillis => "created_ms",
            Self::UpdatedHour => "updated_hour",
            Self::UpdatedAt => "updated_at",
        }
    }

    fn literal(self, engine: Engine, time: UnixMillis) -> String {
        match self {
            Self::TransactionId => engine.bytes_literal(TransactionId::lower_bound(time)),
            Self::CreatedMillis => time.0.to_string(),
            Self::UpdatedHour => (time.0 / HOUR_MS).to_string(),
            Self::UpdatedAt => format!("TIMESTAMPADD(SECOND, {}, TIMESTAMP '1970-01-01 00:00:00')", time.0 / 1000),
        }
    }

    /// Returns the expression that [`Self::read`] reads as the column `age`.
    fn selected(self, engine: Engine) -> String {
        match self {
            Self::TransactionId | Self::CreatedMillis => self.name().to_owned(),
            Self::UpdatedHour => engine.to_number(self.name()),
            Self::UpdatedAt => "TIMESTAMPDIFF(SECOND, '1970-01-01', updated_at)".to_owned(),
        }
    }

    /// Returns the span that a row's value stands for.
    fn read(self, row: &SqlRow) -> Result<Range<UnixMillis>, DatabaseError> {
        let (start, length) = match self {
            Self::TransactionId => (TransactionId::time_in(&row.bytes("age")?).0, 1),
            Self::CreatedMillis => (row.number("age")?, 1),
            Self::UpdatedHour => (row.number("age")? * HOUR_MS, HOUR_MS),
            Self::UpdatedAt => (row.number("age")? * 1000, 1000),
        };
        Ok(UnixMillis(start)..UnixMillis(start + length))
    }
}

/// The rows of a table that one clean-up may delete once they are old.
pub(crate) struct ExpiringRows {
    pub(super) table: &'static str,
    pub(super) primary_key: &'static str,
    /// `None`: the primary key.
    pub(super) index: Option<&'static str>,
    /// A condition for the index's column before `age`.
    pub(super) index_prefix: Option<String>,
    pub(super) age: AgeColumn,
    /// Rows for which this condition is false stay.
    pub(super) filter: String,
}

impl ExpiringRows {
    fn is_within(&self, engine: Engine, span: &Range<UnixMillis>) -> String {
        let prefix = self.index_prefix.as_deref().unwrap_or("true");
        let [start, end] = [span.start, span.end].map(|time| self.age.literal(engine, time));
        if matches!(self.age, AgeColumn::UpdatedHour) && span.end.0 / HOUR_MS == span.start.0 / HOUR_MS + 1 {
            // Only an equality lets the index's next column skip the rows of other groups.
            return format!("{prefix} AND updated_hour = {start}");
        }
        format!("{prefix} AND {age} >= {start} AND {age} < {end}", age = self.age.name())
    }

    /// Skips `skipped` rows of the span, and returns the time of the next one. It ignores the filter, which limits its work.
    pub(crate) async fn select_time(
        &self,
        tx: &mut dyn SqlExecutor,
        span: &Range<UnixMillis>,
        skipped: u64,
    ) -> Result<Option<Range<UnixMillis>>, DatabaseError> {
        let sql = format!(
            "SELECT {} AS age FROM {} WHERE {} ORDER BY {age} LIMIT 1 OFFSET {skipped}",
            self.age.selected(tx.engine()),
            with_index(tx.engine(), self.table, self.index),
            self.is_within(tx.engine(), span),
            age = self.age.name()
        );
        run_on_index(tx, &sql).await?.rows.first().map(|row| self.age.read(row)).transpose()
    }

    /// Deletes up to [`STEP_ROWS`] rows of the span, and returns their number. It skips locked rows, so it never deadlocks with the
    /// user's transactions or another instance.
    pub(crate) async fn delete(
        &self,
        tx: &mut dyn SqlExecutor,
        span: &Range<UnixMillis>,
    ) -> Result<u64, DatabaseError> {
        let Self { table, primary_key, index, age, filter, .. } = self;
        let is_due = format!("{} AND {filter}", self.is_within(tx.engine(), span));
        let source = with_index(tx.engine(), table, *index);
        let oldest = format!("FROM {source} WHERE {is_due} ORDER BY {} LIMIT {STEP_ROWS}", age.name());
        let sql = match tx.engine() {
            Engine::Sqlite => format!("DELETE FROM {table} WHERE ({primary_key}) IN (SELECT {primary_key} {oldest})"),
            // A plain DELETE takes no index hint. It might scan the table, and would lock every row that it scans.
            Engine::MySql => format!(
                "SET SESSION sql_safe_updates = 0;
                DELETE expired FROM (SELECT {primary_key} {oldest} FOR UPDATE SKIP LOCKED) AS due
                STRAIGHT_JOIN {table} AS expired FORCE INDEX (PRIMARY) USING ({primary_key})"
            ),
            // A delete that a crash undoes is repeated. The condition comes twice, because the partitions of a table share their
            // values of `ctid`, and `coalesce` keeps it from choosing an index.
            Engine::Postgres => format!(
                "SET LOCAL synchronous_commit = off;
                DELETE FROM {table} WHERE ctid = ANY (ARRAY(SELECT ctid {oldest} FOR UPDATE SKIP LOCKED))
                AND coalesce({is_due}, false)"
            ),
        };
        Ok(run_on_index(tx, &sql).await?.rows_affected)
    }
}

pub(super) fn with_index(engine: Engine, table: &str, index: Option<&str>) -> String {
    match (engine, index) {
        (Engine::MySql, _) => format!("{table} FORCE INDEX ({})", index.unwrap_or("PRIMARY")),
        (Engine::Sqlite, Some(index)) => format!("{table} INDEXED BY {index}"),
        _ => table.to_owned(),
    }
}

/// Prepares a statement that must follow an index and stop at its limit. With stale statistics, PostgreSQL would sort all rows.
pub(super) fn on_index(engine: Engine, sql: &str) -> String {
    const SETTINGS: &str = "SET LOCAL enable_sort = off; SET LOCAL enable_seqscan = off; SET LOCAL jit = off; SET LOCAL bytea_output = 'hex';";
    let settings = if engine == Engine::Postgres { SETTINGS } else { "" };
    format!("{settings}{sql}")
}

pub(super) fn run_on_index<'t>(tx: &'t mut dyn SqlExecutor, sql: &str) -> SqlFuture<'t, SqlOutput> {
    tx.run_script(on_index(tx.engine(), sql))
}
