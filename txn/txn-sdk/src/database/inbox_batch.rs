//! The statements that insert the inbox rows of several new messages at once. Knows no message.

use std::sync::LazyLock;

use super::{Database, DatabaseError, SqlRequest};

/// A statement has 1, 2, 4 … 32 rows. With so few sizes, each connection keeps all of them prepared.
const SIZES: usize = 6;

const INSERT: &str = "INSERT INTO checkback_inbox (consumer_group, topic, tag, message_key, message_id, fingerprint, born_ms, created_ms)";

/// A dialect's statements, by the binary logarithm of their number of rows.
pub(crate) type InboxBatchStatements = LazyLock<[InboxBatchSql; SIZES]>;

/// Inserts a fixed number of rows. A message's *earlier key* is the one that it has with another `DedupeKey`, or empty.
#[derive(Debug)]
pub(crate) struct InboxBatchSql {
    pub(crate) rows: usize,
    /// Takes the values of `Dialect::insert_inbox` for each row. Without `verify` it also takes the row's earlier key, and
    /// skips the row if either key is taken or the commit would not be durable.
    pub(crate) insert: String,
    pub(crate) verify: Option<InboxVerifySql>,
}

/// The queries that check the conditions of a plain insert.
#[derive(Debug)]
#[cfg_attr(not(feature = "mysql"), allow(dead_code, reason = "the other dialects check in the insert"))]
pub(crate) struct InboxVerifySql {
    /// `-> 1` if the commit will be durable. It reads no table.
    pub(crate) durability: String,
    /// `(group, topic, tag, earlier key)` for each row `-> 1` if none of these keys is taken and the commit will be durable
    pub(crate) durability_and_keys: String,
}

impl InboxBatchSql {
    /// Returns the largest statement that has at most this many rows, which must not be zero.
    pub(crate) fn at_most(statements: &'static InboxBatchStatements, rows: usize) -> &'static Self {
        &statements[(rows.ilog2() as usize).min(SIZES - 1)]
    }

    /// Makes inserts that check their own conditions. The subquery is a scalar one, because PostgreSQL may turn NOT EXISTS
    /// into a join that scans the table. Where `may_read` is false, they skip every row that has an earlier key.
    #[cfg(any(feature = "sqlite", feature = "postgres"))]
    pub(super) fn conditional(is_durable: &str, may_read: &str, placeholder: fn(usize) -> String) -> [Self; SIZES] {
        const COLUMNS: usize = 9;
        let row = |row: usize| {
            let values: Vec<_> = (1..=COLUMNS).map(|column| placeholder(row * COLUMNS + column)).collect();
            format!("({})", values.join(", "))
        };
        std::array::from_fn(|size| {
            let rows: usize = 1 << size;
            let values = (0..rows).map(row).collect::<Vec<_>>().join(", ");
            let insert = format!(
                "{INSERT}
                WITH batch (consumer_group, topic, tag, message_key, message_id, fingerprint, born_ms, created_ms, earlier_key)
                    AS (VALUES {values})
                SELECT consumer_group, topic, tag, message_key, message_id, fingerprint, born_ms, created_ms FROM batch
                WHERE {is_durable} AND CASE WHEN length(earlier_key) = 0 THEN true WHEN {may_read} THEN (
                    SELECT 1 FROM checkback_inbox i
                    WHERE i.consumer_group = batch.consumer_group AND i.topic = batch.topic AND i.tag = batch.tag
                        AND i.message_key = batch.earlier_key) IS NULL END
                ON CONFLICT (consumer_group, topic, tag, message_key) DO NOTHING"
            );
            Self { rows, insert, verify: None }
        })
    }

    /// Makes plain inserts with a separate query. In InnoDB, a subquery of an insert locks the gaps that it reads, so
    /// unrelated messages would deadlock.
    #[cfg(feature = "mysql")]
    pub(super) fn verified(is_durable: &str) -> [Self; SIZES] {
        const IS_FREE: &str = " AND NOT EXISTS (
            SELECT 1 FROM checkback_inbox WHERE consumer_group = ? AND topic = ? AND tag = ? AND message_key = ?)";
        let query = |keys: usize| format!("SELECT CASE WHEN {is_durable}{} THEN 1 ELSE 0 END", IS_FREE.repeat(keys));
        std::array::from_fn(|size| {
            let rows: usize = 1 << size;
            let insert = format!("{INSERT} VALUES {}", vec!["(?, ?, ?, ?, ?, ?, ?, ?)"; rows].join(", "));
            let verify = InboxVerifySql { durability: query(0), durability_and_keys: query(rows) };
            Self { rows, insert, verify: Some(verify) }
        })
    }
}

/// Tries to prove without a read that no row has this group, topic, tag and key: it inserts such a row, and takes it back.
/// False: the caller has to read the table.
pub(crate) async fn probe_inbox_key<D: Database>(tx: &mut D::Tx, key: [&str; 4]) -> Result<bool, DatabaseError> {
    let dialect = D::dialect_of(tx);
    if !dialect.has_predicate_locks {
        return Ok(false);
    }
    let key = key.map(|text| dialect.sql_writer.literal(text.as_bytes())).join(", ");
    let sql = format!(
        "SAVEPOINT checkback_probe; {INSERT} VALUES ({key}, '', 0, 0, 0) ON CONFLICT DO NOTHING;
        ROLLBACK TO checkback_probe; RELEASE checkback_probe"
    );
    Ok(D::run_request(tx, SqlRequest::Script(sql)).await?.rows_affected == 1)
}
