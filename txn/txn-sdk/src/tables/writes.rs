//! Writes the SDK's rows in the user's transaction: markers with their order keys, or rows of the outbox.
//!
//! Nothing is written in another database than the producer's, and no marker unless its commit will be durable. On PostgreSQL the
//! insert checks that itself, and elsewhere a query before it. Both return what they have found.

use std::collections::BTreeMap;

use super::{
    GroupId,
    expiry::HOUR_MS,
    marker::KEYS_SEPARATOR,
    order::{self, OrderKey},
    outbox::{self, OutboxRow},
};
use crate::database::{DatabaseError, Engine, Query, SqlCommitError, SqlExecutor, SqlRow, Statement, durability_error};
use crate::id::{DatabaseId, TransactionId};

/// The keys of a message are cut at this length, because only people read them.
const MAX_MARKER_KEY_BYTES: usize = 255;

/// A marker to insert.
#[derive(Debug)]
pub(crate) struct MarkerInsert {
    pub(crate) id: TransactionId,
    pub(crate) topic: String,
    /// The KEYS of the first message, or of each row of a relay's set. They tell an operator which messages a restore of the
    /// broker has lost.
    pub(crate) keys: Vec<String>,
    /// The message becomes the last one of these keys. The transaction has locked their rows.
    pub(crate) links: Vec<OrderLink>,
}

impl MarkerInsert {
    /// Returns the value of the column `message_keys`.
    fn joined_keys(&self) -> Vec<u8> {
        let cut = self.keys.iter().map(|keys| &keys.as_bytes()[..keys.len().min(MAX_MARKER_KEY_BYTES)]);
        Vec::from_iter(cut).join(&KEYS_SEPARATOR)
    }
}

/// Links a message to the previous message of its order key.
#[derive(Clone, Debug)]
pub(crate) struct OrderLink {
    pub(crate) key: OrderKey,
    pub(crate) predecessor: Option<TransactionId>,
    /// The key's queue, as `BROKER_NAME:QUEUE_ID`.
    pub(crate) home: String,
}

/// The rows that one producer writes in a transaction. It has either markers or rows of the outbox.
#[derive(Debug, Default)]
pub(crate) struct SdkWrites<'w> {
    pub(crate) group: &'w str,
    /// The id that the messages have.
    pub(crate) database: Option<DatabaseId>,
    pub(crate) markers: Vec<MarkerInsert>,
    pub(crate) outbox_rows: Vec<OutboxRow>,
}

impl SdkWrites<'_> {
    /// Locks the markers' order keys, and says whether each still has the predecessor that its first link names. If not, the
    /// transaction must roll back. PostgreSQL updates the keys in the same statement, so [`Self::run`] then writes only markers.
    pub(crate) async fn claim_order_keys(&mut self, tx: &mut dyn SqlExecutor) -> Result<bool, DatabaseError> {
        let links = Vec::from_iter(self.markers.iter().flat_map(|marker| &marker.links));
        if links.is_empty() || tx.engine() != Engine::Postgres {
            return order::are_unchanged(tx, self.group, links).await;
        }
        let predecessors = order::first_predecessors(links);
        let query = self.with_producer(self.with_order_keys(Query::new(Statement::AdvanceOrderKeys)));
        let query = query.bind("predecessor", Vec::from_iter(predecessors.values().map(Vec::as_slice)));
        let advanced = query.run(tx).await?.number("advanced")?;
        self.markers.iter_mut().for_each(|marker| marker.links.clear());
        Ok(advanced == Some(predecessors.len() as i64))
    }

    /// Writes the rows, and returns the name of the server, which is a primary.
    pub(crate) async fn run(&self, tx: &mut dyn SqlExecutor) -> Result<String, SqlCommitError> {
        self.try_run(tx).await.map_err(|error| {
            let is_fenced = !self.markers.is_empty() && error.is_duplicate_key();
            if is_fenced { SqlCommitError::Fenced(error) } else { SqlCommitError::Rejected(error) }
        })
    }

    async fn try_run(&self, tx: &mut dyn SqlExecutor) -> Result<String, DatabaseError> {
        let keys = Vec::from_iter(self.markers.iter().map(MarkerInsert::joined_keys));
        // Most transactions have one marker. If a check fails, the general statements say which.
        if let [marker] = self.markers.as_slice()
            && marker.links.is_empty()
            && tx.engine() == Engine::Postgres
        {
            let query = Query::new(Statement::InsertMarker).bind("tx_id", marker.id.as_bytes().as_slice());
            let query = query.bind("topic", marker.topic.as_str()).bind("message_keys", keys[0].as_slice());
            if let Some(inserted) = self.with_producer(query).run(tx).await?.rows.pop() {
                return inserted.text("server");
            }
        }
        let mut server = None;
        for query in self.queries(&keys, tx.engine(), tx.is_borrowed()) {
            let Some(found) = query.run(tx).await?.rows.pop() else {
                // An unread response would let the insert take the result of the check for its own.
                if server.is_none() && tx.engine() != Engine::Postgres {
                    return Err(DatabaseError::out_of_sync());
                }
                continue;
            };
            if !self.markers.is_empty() && found.number("is_durable")? != 1 {
                return Err(durability_error(tx).await);
            }
            server = Some(self.verify(&found)?);
        }
        server.ok_or_else(DatabaseError::out_of_sync)
    }

    fn verify(&self, found: &SqlRow) -> Result<String, DatabaseError> {
        let database = found.optional_bytes("database_id")?.and_then(|id| DatabaseId::from_slice(&id));
        if database.is_none() || database != self.database {
            return Err(DatabaseError::DatabaseChanged);
        }
        found.optional_text("server")?.ok_or(DatabaseError::ReadOnly)
    }

    fn queries<'q>(&'q self, keys: &'q [Vec<u8>], engine: Engine, is_cancellable: bool) -> Vec<Query<'q>> {
        let mut queries = vec![Query::new(Statement::CheckWrites)];
        if self.markers.iter().any(|marker| !marker.links.is_empty()) {
            // A message must not become a predecessor before its marker exists, nor stay out of the order after that. So its id is
            // staged first, and the next lock of the key takes it if it finds the marker.
            if is_cancellable {
                queries.push(self.with_order_keys(Query::new(Statement::StageOrderKeys)));
            }
            queries.push(self.with_order_keys(self.with_markers(Query::new(Statement::InsertOrderedMarkers), keys)));
            queries.push(self.with_order_keys(Query::new(Statement::UpdateOrderKeys)));
        } else if !self.markers.is_empty() {
            queries.push(self.with_markers(Query::new(Statement::InsertMarkers), keys));
        }
        // The keys are locked in sorted order, so that two commits do not deadlock. The rows of one key keep their order.
        let mut rows = Vec::from_iter(&self.outbox_rows);
        rows.sort_by_key(|row| row.order_key());
        queries.extend(rows.into_iter().flat_map(|row| outbox::insert_queries(engine, row)));
        queries.into_iter().map(|query| self.with_producer(query)).collect()
    }

    fn with_producer<'q>(&'q self, query: Query<'q>) -> Query<'q> {
        let database = self.database.as_ref().map(DatabaseId::as_bytes);
        query.bind("group_id", GroupId::of(self.group).0).bind("database_id", database)
    }

    fn with_markers<'q>(&'q self, query: Query<'q>, keys: &'q [Vec<u8>]) -> Query<'q> {
        query
            .bind("tx_id", Vec::from_iter(self.markers.iter().map(|marker| marker.id.as_bytes().as_slice())))
            .bind("topic", Vec::from_iter(self.markers.iter().map(|marker| marker.topic.as_str())))
            .bind("message_keys", Vec::from_iter(keys.iter().map(Vec::as_slice)))
    }

    /// Binds the last message of each key.
    fn with_order_keys<'q>(&'q self, query: Query<'q>) -> Query<'q> {
        let mut last = BTreeMap::new();
        for marker in &self.markers {
            last.extend(marker.links.iter().map(|link| (&link.key, (&link.home, &marker.id))));
        }
        query
            .bind("order_topic", Vec::from_iter(last.keys().map(|&key| key.topic.as_bytes())))
            .bind("order_key", Vec::from_iter(last.keys().map(|&key| key.key.as_bytes())))
            .bind("home", Vec::from_iter(last.values().map(|&(home, _)| home.as_bytes())))
            .bind("last_tx_id", Vec::from_iter(last.values().map(|&(_, id)| id.as_bytes().as_slice())))
            .bind("hour", Vec::from_iter(last.values().map(|&(_, id)| id.born().0 / HOUR_MS)))
    }
}
