//! One producer on several databases. Each shard has its own markers, watcher and outbox, and all share the connections to
//! the brokers and the counters.

use std::sync::Arc;

use super::{BuildError, ProducerState, TxnError, TxnProducer, VerdictSource};
use crate::database::Database;
use crate::id::DatabaseId;
use crate::marker::MarkerStore;

#[derive(Clone)]
pub(super) struct Shard<C> {
    pub(super) shared: Arc<ProducerState>,
    pub(super) checker: C,
}

impl<S: VerdictSource> TxnProducer<S> {
    /// There must be at least one shard.
    pub(super) fn from_shards(shards: Vec<Shard<S::Checker>>) -> Self {
        let Shard { shared, checker } = shards[0].clone();
        Self { shared, checker, needs_shard: shards.len() > 1, shards: shards.into() }
    }
}

impl<D: Database> TxnProducer<D> {
    /// Returns a handle whose transactions begin on one of the builder's [shards](crate::TxnProducerBuilder::shards). The first
    /// has the index 0. The handle is as cheap as a clone.
    ///
    /// # Errors
    ///
    /// [`TxnError::UnknownShard`] if the index is too large.
    pub fn shard(&self, index: usize) -> Result<Self, TxnError> {
        match self.shards.get(index) {
            Some(shard) => Ok(self.handle_for(shard)),
            None => Err(TxnError::UnknownShard { index, shards: self.shards.len() }),
        }
    }

    /// Returns the [handle](Self::shard) of each shard, in the builder's order.
    #[must_use]
    pub fn shards(&self) -> Vec<Self> {
        self.shards.iter().map(|shard| self.handle_for(shard)).collect()
    }

    fn handle_for(&self, shard: &Shard<MarkerStore<D>>) -> Self {
        let Shard { shared, checker } = shard.clone();
        Self { shared, checker, shards: self.shards.clone(), needs_shard: false }
    }

    /// Says whether there are several shards, and this handle has chosen none.
    pub(crate) fn needs_shard(&self) -> bool {
        self.needs_shard
    }

    pub(super) fn require_shard(&self) -> Result<(), TxnError> {
        if self.needs_shard() { Err(TxnError::ShardRequired) } else { Ok(()) }
    }

    /// Returns the handle for the database of the caller's transaction.
    pub(super) async fn shard_of(&self, tx: &mut D::Handle<'_>) -> Result<Self, TxnError> {
        let sql = self.database().dialect().database_id;
        let rows = D::rows_in::<1, 0>(tx, sql, &[]).await.map_err(TxnError::Database)?;
        let id = rows.first().and_then(|row| DatabaseId::from_slice(&row.bytes[0]));
        let shard = self.shards.iter().find(|shard| shard.shared.database_id == id);
        shard.map(|shard| self.handle_for(shard)).ok_or(TxnError::OtherDatabase)
    }
}

pub(super) fn validate<D: Database>(shards: &[MarkerStore<D>]) -> Result<(), BuildError> {
    // `publish_in` must be able to prevent a commit before it knows the shard, and that statement depends on the engine.
    let engine = |index: usize| shards[index].database().dialect().migration_directory;
    if shards.is_empty() || (1..shards.len()).any(|index| engine(index) != engine(0)) {
        return Err(BuildError::InvalidShards);
    }
    for (second, shard) in shards.iter().enumerate() {
        if let Some(first) = shards[..second].iter().position(|other| other.database_id() == shard.database_id()) {
            return Err(BuildError::DuplicateDatabase { first, second });
        }
    }
    Ok(())
}
