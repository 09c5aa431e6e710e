//! Statements with their values, and what runs them. Knows no table.

use super::{DatabaseError, Engine, SqlFuture, SqlRow};

/// Runs statements: a transaction of the SDK or of its caller, or a pool.
pub trait SqlExecutor: Send {
    fn engine(&self) -> Engine;
    fn run<'r>(&'r mut self, request: SqlRequest<'r>) -> SqlFuture<'r, SqlOutput>;

    fn run_script(&mut self, sql: String) -> SqlFuture<'_, SqlOutput> {
        self.run(SqlRequest::Script(sql))
    }

    /// Says whether the driver counts a transaction as open. The database may have rolled it back.
    fn has_begun(&self) -> bool {
        true
    }
}

impl<T: SqlExecutor + ?Sized> SqlExecutor for Box<T> {
    fn engine(&self) -> Engine {
        T::engine(self)
    }

    fn run<'r>(&'r mut self, request: SqlRequest<'r>) -> SqlFuture<'r, SqlOutput> {
        T::run(self, request)
    }
}

/// What goes to the database in one round trip.
pub enum SqlRequest<'r> {
    /// Statements without bound parameters. Every database stops at the first one that fails.
    Script(String),
    /// One statement, which the driver keeps prepared.
    Statement(String, Vec<SqlValue<'r>>),
}

/// How a server receives consecutive statements of an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatementBatching {
    OneScript,
    /// If Galera aborts a transaction between two statements of a script, it reports no error, and the remaining statements
    /// commit by themselves. Seen with MariaDB 10.11 and Galera 26.4.
    SeparateRequests,
}

impl StatementBatching {
    /// Runs the statements until one fails, and returns the output of all of them.
    pub(crate) async fn run(self, tx: &mut dyn SqlExecutor, statements: &[String]) -> Result<SqlOutput, DatabaseError> {
        if self == Self::OneScript {
            return tx.run_script(statements.join("; ")).await;
        }
        let mut total = SqlOutput::default();
        for statement in statements {
            let output = tx.run_script(statement.clone()).await?;
            total.statements += output.statements;
            total.rows_affected += output.rows_affected;
            total.rows.extend(output.rows);
        }
        Ok(total)
    }

    /// Returns one request for statements that a cancelled call must not separate. In a compound statement, MariaDB reports
    /// Galera's abort. Such a statement does not return the output of its parts.
    pub(crate) fn one_request(self, statements: &[String]) -> String {
        let script = statements.join("; ");
        if self == Self::OneScript || statements.len() == 1 {
            script
        } else {
            format!("BEGIN NOT ATOMIC {script}; END")
        }
    }
}

#[derive(Default)]
pub struct SqlOutput {
    /// How many statements completed.
    pub(super) statements: usize,
    pub(crate) rows_affected: u64,
    pub(crate) rows: Vec<SqlRow>,
}

impl SqlOutput {
    /// Returns a column of the first row. `None`: there is no row, or the value is NULL.
    pub(crate) fn number(&self, column: &str) -> Result<Option<i64>, DatabaseError> {
        self.rows.first().map_or(Ok(None), |row| row.optional_number(column))
    }
}

pub enum SqlValue<'v> {
    Bytes(Option<&'v [u8]>),
    Text(&'v str),
    Number(i64),
}

/// A statement with a `?` for each value, on every engine.
#[must_use]
pub(crate) struct Query<'v> {
    sql: String,
    values: Vec<SqlValue<'v>>,
}

impl<'v> Query<'v> {
    pub(crate) fn new(sql: impl Into<String>) -> Self {
        Self { sql: sql.into(), values: Vec::new() }
    }

    pub(crate) fn bytes(self, value: &'v (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.optional_bytes(Some(value.as_ref()))
    }

    pub(crate) fn optional_bytes(mut self, value: Option<&'v [u8]>) -> Self {
        self.values.push(SqlValue::Bytes(value));
        self
    }

    pub(crate) fn text(mut self, value: &'v str) -> Self {
        self.values.push(SqlValue::Text(value));
        self
    }

    pub(crate) fn number(mut self, value: i64) -> Self {
        self.values.push(SqlValue::Number(value));
        self
    }

    pub(crate) fn run(self, executor: &'v mut dyn SqlExecutor) -> SqlFuture<'v, SqlOutput> {
        let sql = if executor.engine() == Engine::Postgres { number_placeholders(&self.sql) } else { self.sql };
        executor.run(SqlRequest::Statement(sql, self.values))
    }

    /// Runs an insert and returns its number of rows. MySQL inserts none if one of the keys is taken.
    pub(crate) async fn insert(self, executor: &'v mut dyn SqlExecutor) -> Result<u64, DatabaseError> {
        match self.run(executor).await {
            Err(error) if error.is_duplicate_key() => Ok(0),
            result => Ok(result?.rows_affected),
        }
    }
}

fn number_placeholders(sql: &str) -> String {
    let mut numbered = String::with_capacity(2 * sql.len());
    for (number, part) in sql.split('?').enumerate() {
        if number > 0 {
            numbered.push('$');
            numbered.push_str(&number.to_string());
        }
        numbered.push_str(part);
    }
    numbered
}
