//! A statement with its values, and what runs it. The queries of the SDK's tables are in `tables`.

use std::{ops::Range, sync::Arc};

use super::{DatabaseError, Engine, SqlFuture, SqlRow, Statement};

/// The most items of a list in one request. Requests have 64, 32 … 1 items, so a connection keeps few statements prepared.
const MAX_BATCH_ITEMS: usize = 64;

/// Runs statements: a transaction of the SDK or of its caller, or a pool.
pub trait SqlExecutor: Send {
    fn engine(&self) -> Engine;
    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput>;

    /// Says whether the driver counts a transaction as open. The database may have rolled it back.
    fn has_begun(&self) -> bool {
        true
    }

    /// Says whether the caller has begun this transaction. She may cancel a call between two statements, and continue.
    fn is_borrowed(&self) -> bool {
        false
    }

    /// Says whether other futures may run statements in this transaction while this one waits.
    fn is_shared(&self) -> bool {
        false
    }
}

impl<T: SqlExecutor + ?Sized> SqlExecutor for Box<T> {
    fn engine(&self) -> Engine {
        T::engine(self)
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        T::run(self, query)
    }
}

#[derive(Default)]
pub struct SqlOutput {
    pub(crate) rows_affected: u64,
    pub(crate) rows: Vec<SqlRow>,
}

impl SqlOutput {
    /// Returns a column of the first row. `None`: there is no row, or the value is NULL.
    pub(crate) fn number(&self, column: &str) -> Result<Option<i64>, DatabaseError> {
        self.rows.first().map_or(Ok(None), |row| row.optional_number(column))
    }
}

#[derive(Clone)]
pub(crate) enum SqlValue<'v> {
    Bytes(Option<&'v [u8]>),
    Text(Option<&'v str>),
    Number(Option<i64>),
    BytesList(Vec<Option<&'v [u8]>>),
    TextList(Vec<&'v str>),
    NumberList(Vec<i64>),
}

macro_rules! sql_values {
    ($($variant:ident: $($type:ty),+;)+) => {
        $($(impl<'v> From<$type> for SqlValue<'v> {
            fn from(value: $type) -> Self {
                Self::$variant(value.into())
            }
        })+)+
    };
}
sql_values! {
    Bytes: &'v [u8], Option<&'v [u8]>;
    Text: &'v str, Option<&'v str>;
    Number: i64, Option<i64>;
    BytesList: Vec<Option<&'v [u8]>>;
    TextList: Vec<&'v str>;
    NumberList: Vec<i64>;
}

impl<'v> From<Vec<&'v [u8]>> for SqlValue<'v> {
    fn from(items: Vec<&'v [u8]>) -> Self {
        Self::BytesList(items.into_iter().map(Some).collect())
    }
}

impl SqlValue<'_> {
    fn list_length(&self) -> Option<usize> {
        match self {
            Self::BytesList(items) => Some(items.len()),
            Self::TextList(items) => Some(items.len()),
            Self::NumberList(items) => Some(items.len()),
            _ => None,
        }
    }

    /// A value that is no list is the same for all items.
    fn item(&self, index: usize) -> Self {
        match self {
            Self::BytesList(items) => Self::Bytes(items[index]),
            Self::TextList(items) => Self::Text(Some(items[index])),
            Self::NumberList(items) => Self::Number(Some(items[index])),
            value => value.clone(),
        }
    }
}

/// What goes to the database in one round trip.
pub(super) struct SqlRequest<'v> {
    pub(super) sql: String,
    /// `None`: the text is not prepared.
    pub(super) values: Option<Vec<SqlValue<'v>>>,
}

/// Where the text of a query comes from.
#[derive(Clone, Copy, Debug)]
enum SqlSource {
    Statement(Statement),
    /// The text of a migration, which is in no file of statements.
    Migration(&'static str),
}

/// A [statement](super::statements) with its values. On a database that does not need it, it returns no rows.
#[must_use]
pub struct Query<'v> {
    source: SqlSource,
    values: Vec<(&'static str, SqlValue<'v>)>,
    pub(super) schema: Option<Arc<str>>,
}

impl<'v> Query<'v> {
    pub(crate) fn new(statement: Statement) -> Self {
        Self { source: SqlSource::Statement(statement), values: Vec::new(), schema: None }
    }

    pub(crate) fn migration(sql: &'static str) -> Self {
        Self { source: SqlSource::Migration(sql), values: Vec::new(), schema: None }
    }

    /// Returns `None` for a migration.
    #[cfg(feature = "simulation")]
    pub(crate) fn statement(&self) -> Option<Statement> {
        match self.source {
            SqlSource::Statement(statement) => Some(statement),
            SqlSource::Migration(_) => None,
        }
    }

    pub(crate) fn bind(mut self, name: &'static str, value: impl Into<SqlValue<'v>>) -> Self {
        self.values.push((name, value.into()));
        self
    }

    /// Names the tables of this quoted schema instead of the pool's.
    pub(crate) fn in_schema(mut self, schema: Arc<str>) -> Self {
        self.schema = Some(schema);
        self
    }

    pub(crate) fn run(self, executor: &'v mut dyn SqlExecutor) -> SqlFuture<'v, SqlOutput> {
        executor.run(self)
    }

    /// Says whether this engine needs no statement for the query.
    pub(super) fn is_empty_on(&self, engine: Engine) -> bool {
        self.text(engine).is_none()
    }

    fn text(&self, engine: Engine) -> Option<&'static str> {
        match self.source {
            SqlSource::Statement(statement) => engine.sql(statement),
            SqlSource::Migration(sql) => Some(sql),
        }
    }

    /// Returns the requests in their order. An empty list in braces needs none.
    pub(super) fn requests(&self, engine: Engine) -> Vec<SqlRequest<'v>> {
        let Some(text) = self.text(engine) else { return Vec::new() };
        if matches!(self.source, SqlSource::Migration(_)) || text.ends_with(';') {
            return vec![SqlRequest { sql: text.to_owned(), values: None }];
        }
        let length = text.split_once('{').and_then(|(_, part)| self.list_length(part));
        let Some(length) = length else { return vec![self.request(engine, text, 0..0)] };
        let mut requests = Vec::new();
        let mut start = 0;
        while start < length {
            let end = start + MAX_BATCH_ITEMS.min(1 << (length - start).ilog2());
            requests.push(self.request(engine, text, start..end));
            start = end;
        }
        requests
    }

    fn request(&self, engine: Engine, mut text: &str, items: Range<usize>) -> SqlRequest<'v> {
        let mut sql = String::with_capacity(2 * text.len());
        let mut values = Vec::new();
        let mut append = |sql: &mut String, text: &str, item: usize| {
            let mut pieces = text.split('$');
            sql.push_str(pieces.next().unwrap_or_default());
            for (name, mut rest) in pieces.map(split_name) {
                match (name, &self.schema) {
                    ("schema", Some(schema)) => sql.push_str(schema),
                    ("schema", None) => rest = rest.trim_start_matches('.'),
                    _ if engine == Engine::Postgres => sql.push_str(&format!("${}", self.position(name) + 1)),
                    _ => {
                        sql.push('?');
                        values.push(self.values[self.position(name)].1.item(item));
                    }
                }
                sql.push_str(rest);
            }
        };
        while let Some((before, rest)) = text.split_once('{') {
            let (part, after) = rest.split_once('}').expect("each brace is closed");
            append(&mut sql, before, 0);
            for item in items.clone() {
                if item > items.start {
                    sql.push_str(if part.starts_with("(SELECT") { " UNION ALL " } else { ", " });
                }
                append(&mut sql, part, item);
            }
            text = after;
        }
        append(&mut sql, text, 0);
        if engine == Engine::Postgres {
            values.extend(self.values.iter().map(|(_, value)| value.clone()));
        }
        SqlRequest { sql, values: Some(values) }
    }

    fn position(&self, name: &str) -> usize {
        let position = self.values.iter().position(|(bound, _)| *bound == name);
        position.unwrap_or_else(|| panic!("{:?} needs the value {name}", self.source))
    }

    /// Returns the length of the first list that `text` names.
    fn list_length(&self, text: &str) -> Option<usize> {
        let mut names = text.split('$').skip(1).map(|piece| split_name(piece).0).filter(|name| *name != "schema");
        names.find_map(|name| self.values[self.position(name)].1.list_length())
    }
}

fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|letter: char| !letter.is_ascii_lowercase() && letter != '_').unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_one_array_on_postgres_and_batches_elsewhere() {
        let mut query = Query::new(Statement::SelectMarkerStates).bind("tx_id", vec![b"id".as_slice(); 3]);
        query.schema = Some("shop".into());
        for (engine, expected) in [
            (Engine::Postgres, vec!["shop.checkback_marker WHERE tx_id = ANY ($1)"]),
            (
                Engine::MySql,
                vec!["shop.checkback_marker WHERE tx_id IN (?, ?)", "shop.checkback_marker WHERE tx_id IN (?)"],
            ),
        ] {
            let requests = query.requests(engine);
            assert_eq!(
                Vec::from_iter(requests.iter().map(|request| request.sql.split_once("FROM ").unwrap().1)),
                expected
            );
        }
    }
}
