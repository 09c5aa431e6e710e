//! Follows an SQLite file. Triggers record the key of each changed row in a table, in the transaction of the change. The feed reads
//! that table by number, looks up the present rows, and deletes what it has published.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbErr, Statement};
use shop_platform::database;
use tokio::time::{Instant, sleep};

use super::rows;
use crate::changes::{ChangeBatch, RowChange, SourceTable};
use crate::feed::{ChangeSource, FeedError};
use crate::publisher::ChangePublisher;

/// The pause between two polls of the file. A poll without changes costs a few microseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The feed reads the table at times although the file looks unchanged. A connection that the pool replaced counts from the start.
const FORCED_READ_INTERVAL: Duration = Duration::from_secs(5);
/// Changes that are read at once.
const MAX_BATCH_SIZE: usize = 500;
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// A row costs about 50 bytes, and an order makes fewer than 20 of them in its life. So the table stays smaller than the orders
/// themselves, however long the feed is down. AUTOINCREMENT never uses a number twice.
const TABLE: &str = "CREATE TABLE IF NOT EXISTS analytics_changes (
    number INTEGER PRIMARY KEY AUTOINCREMENT, order_id TEXT NOT NULL, product TEXT)";

/// A changed key is recorded like a deletion of the old one.
const TRIGGERS: [&str; 6] = [
    "CREATE TRIGGER IF NOT EXISTS analytics_order_insert AFTER INSERT ON orders BEGIN
        INSERT INTO analytics_changes (order_id) VALUES (new.id); END",
    "CREATE TRIGGER IF NOT EXISTS analytics_order_update AFTER UPDATE ON orders BEGIN
        INSERT INTO analytics_changes (order_id) SELECT old.id WHERE old.id <> new.id;
        INSERT INTO analytics_changes (order_id) VALUES (new.id); END",
    "CREATE TRIGGER IF NOT EXISTS analytics_order_delete AFTER DELETE ON orders BEGIN
        INSERT INTO analytics_changes (order_id) VALUES (old.id); END",
    "CREATE TRIGGER IF NOT EXISTS analytics_item_insert AFTER INSERT ON order_items BEGIN
        INSERT INTO analytics_changes (order_id, product) VALUES (new.order_id, new.product); END",
    "CREATE TRIGGER IF NOT EXISTS analytics_item_update AFTER UPDATE ON order_items BEGIN
        INSERT INTO analytics_changes (order_id, product) SELECT old.order_id, old.product
            WHERE (old.order_id, old.product) <> (new.order_id, new.product);
        INSERT INTO analytics_changes (order_id, product) VALUES (new.order_id, new.product); END",
    "CREATE TRIGGER IF NOT EXISTS analytics_item_delete AFTER DELETE ON order_items BEGIN
        INSERT INTO analytics_changes (order_id, product) VALUES (old.order_id, old.product); END",
];

/// A migration that rebuilds a table drops its triggers.
const COUNT_TRIGGERS: &str = "SELECT count(*) FROM sqlite_schema
    WHERE type = 'trigger' AND name GLOB 'analytics_*' AND tbl_name IN ('orders', 'order_items')";

pub(super) struct SqliteSource {
    /// One connection, because `data_version` tells one connection what the others have committed.
    db: DatabaseConnection,
    /// The number of the last change that was read.
    number: i64,
    /// The `data_version` at which there was nothing more to read, and when.
    read_all: Option<(i64, Instant)>,
}

/// A row of `analytics_changes`.
struct ChangeLogRow {
    number: i64,
    order_id: String,
    product: Option<String>,
}

impl ChangeSource for SqliteSource {
    type End = i64;

    async fn connect(url: &str, _reader: &str) -> Result<SqliteSource, FeedError> {
        let mut options = ConnectOptions::new(url);
        options.max_connections(1).idle_timeout(None).max_lifetime(None).sqlx_logging(false);
        options.map_sqlx_sqlite_opts(|sqlite| {
            // A wrong path must not make an empty database. A deletion that a power cut takes back is repeated, so that no
            // commit of the feed waits for the disk.
            sqlite.create_if_missing(false).pragma("synchronous", "NORMAL").busy_timeout(BUSY_TIMEOUT)
        });
        let db = Database::connect(options).await?;
        Ok(SqliteSource { db, number: 0, read_all: None })
    }

    async fn copy(&mut self, publisher: &mut ChangePublisher) -> Result<String, FeedError> {
        self.db.execute_unprepared(TABLE).await?;
        for trigger in TRIGGERS {
            self.db.execute_unprepared(trigger).await?;
        }
        let tx = database::snapshot(&self.db).await?;
        let number = last_number(&tx).await?;
        rows::copy(&tx, publisher).await?;
        tx.rollback().await?;
        Ok(number.to_string())
    }

    async fn follow(&mut self, position: &str) -> Result<(), FeedError> {
        let unreadable = || FeedError::PositionLost(format!("the saved position {position:?} is not a number"));
        self.number = position.parse().map_err(|_| unreadable())?;
        self.read_all = None;
        Ok(())
    }

    async fn next(&mut self) -> Result<ChangeBatch, FeedError> {
        if self.read_all.is_some() {
            sleep(POLL_INTERVAL).await;
        }
        let version = number(&self.db, "PRAGMA data_version").await?;
        let is_known = self.read_all.is_some_and(|(seen, at)| seen == version && at.elapsed() < FORCED_READ_INTERVAL);
        let mut changes = Vec::new();
        if !is_known {
            let tx = database::snapshot(&self.db).await?;
            let logged = self.read_change_log(&tx).await?;
            changes = look_up(&tx, &logged).await?;
            tx.rollback().await?;
            self.number = logged.last().map_or(self.number, |last| last.number);
            self.read_all = (logged.len() < MAX_BATCH_SIZE).then(|| (version, Instant::now()));
        }
        Ok(ChangeBatch { changes, position: self.number.to_string() })
    }

    async fn release(&mut self, position: &str) -> Result<(), FeedError> {
        // The position is a number that this file wrote.
        let applied = format!("DELETE FROM analytics_changes WHERE number <= {}", position.parse::<i64>().unwrap_or(0));
        self.db.execute_unprepared(&applied).await?;
        Ok(())
    }

    async fn end(&mut self) -> Result<i64, FeedError> {
        if number(&self.db, COUNT_TRIGGERS).await? < TRIGGERS.len() as i64 {
            return Err(FeedError::PositionLost("a trigger that records changes of orders was dropped".to_owned()));
        }
        Ok(last_number(&self.db).await?)
    }

    fn has_reached(&self, end: &i64) -> bool {
        self.number >= *end
    }
}

impl SqliteSource {
    /// Returns the next changes. Numbers have no gaps, so that a missing one shows that somebody else deleted changes.
    async fn read_change_log(&self, tx: &impl ConnectionTrait) -> Result<Vec<ChangeLogRow>, FeedError> {
        let query = format!(
            "SELECT number, order_id, product FROM analytics_changes WHERE number > {} ORDER BY number LIMIT {MAX_BATCH_SIZE}",
            self.number
        );
        let rows = tx.query_all_raw(Statement::from_string(tx.get_database_backend(), query)).await?;
        let logged = rows.iter().map(|row| {
            Ok(ChangeLogRow { number: row.try_get_by(0)?, order_id: row.try_get_by(1)?, product: row.try_get_by(2)? })
        });
        let logged: Vec<ChangeLogRow> = logged.collect::<Result<_, DbErr>>()?;
        let next = match logged.first() {
            Some(first) => first.number,
            None => last_number(tx).await? + 1,
        };
        if next == self.number + 1 {
            return Ok(logged);
        }
        let lost = format!("the changes after number {} are not in the orders' database any more", self.number);
        Err(FeedError::PositionLost(lost))
    }
}

/// Returns the present rows for the logged keys. A key without a row was deleted.
async fn look_up(tx: &impl ConnectionTrait, logged: &[ChangeLogRow]) -> Result<Vec<RowChange>, DbErr> {
    let ids: BTreeSet<&String> = logged.iter().map(|logged| &logged.order_id).collect();
    let ids: Vec<String> = ids.into_iter().cloned().collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let orders = rows::orders(tx, &ids).await?.into_iter().map(|order| (order.id.clone(), order));
    let mut orders: HashMap<String, _> = orders.collect();
    let items = rows::items_for_orders(tx, &ids).await?.into_iter();
    let mut items: HashMap<_, _> = items.map(|item| ((item.order_id.clone(), item.product.clone()), item)).collect();
    let keys: BTreeSet<_> = logged.iter().map(|logged| (&logged.order_id, &logged.product)).collect();
    let changes = keys.into_iter().map(|(order_id, product)| match product {
        None => RowChange::new(SourceTable::Orders, &[order_id], orders.remove(order_id)),
        Some(product) => {
            RowChange::new(SourceTable::Items, &[order_id, product], items.remove(&(order_id.clone(), product.clone())))
        }
    });
    Ok(changes.collect())
}

/// Returns the number of the newest change, also if it was deleted since.
async fn last_number(db: &impl ConnectionTrait) -> Result<i64, DbErr> {
    number(db, "SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'analytics_changes'").await
}

async fn number(db: &impl ConnectionTrait, query: &str) -> Result<i64, DbErr> {
    let row = db.query_one_raw(Statement::from_string(db.get_database_backend(), query)).await?;
    row.ok_or_else(|| DbErr::RecordNotFound(query.to_owned()))?.try_get_by(0)
}
