//! One producer on several databases. Each shard has its own markers, watcher and outbox, and all share the connections to
//! the brokers and the counters.

use std::sync::Arc;

use mq_client::{CheckResponse, Verdict};

use super::{BuildError, CheckRequest, Checker, ProducerState, TxnError, TxnProducer, VerdictSource};
use crate::database::{Database, MarkerGroupAndTopic};
use crate::id::{DATABASE_PROPERTY, DatabaseId};
use crate::marker::MarkerStore;

#[derive(Clone)]
pub(super) struct Shard<C> {
    pub(super) shared: Arc<ProducerState>,
    pub(super) checker: C,
}

/// Responds to a checkback from the shard that its half message names. There is at least one shard.
#[derive(Clone)]
pub(super) struct ShardedChecker<D: Database>(pub(super) Arc<[MarkerStore<D>]>);

impl<D: Database> Checker for ShardedChecker<D> {
    async fn verdict(&self, group: &str, request: CheckRequest) -> CheckResponse {
        let id = request.transaction_id;
        let topic = request.message.topic.clone();
        let named = request.message.property(DATABASE_PROPERTY).and_then(DatabaseId::parse);
        // The first shard reports a database that this instance lacks.
        let shard = self.0.iter().find(|shard| Some(shard.database_id()) == named).unwrap_or(&self.0[0]);
        let mut response = Checker::verdict(shard, group, request).await;
        // The transaction may have committed in a copy that still had this shard's id.
        for other in &*self.0 {
            if response.verdict() == Verdict::Rollback
                && other.database_id() != shard.database_id()
                && other.database_id().may_have_replaced(shard.database_id(), id)
            {
                response = other.check_without_deadline(id, MarkerGroupAndTopic { group, topic: &topic }).await;
            }
        }
        response
    }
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
