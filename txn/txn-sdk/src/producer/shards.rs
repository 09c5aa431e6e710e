//! One producer on several databases. Each shard has its own markers, watcher and relay, and all share the connections to
//! the brokers and the counters.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mq_client::{CheckResponse, Verdict};

use super::{TxnProducer, VerdictSource, state::ProducerState};
use crate::database::{Database, SqlExecutor};
use crate::error::{BuildError, TxnError};
use crate::half::HalfSender;
use crate::half::checkback::{CheckRequest, Checker, confirm_rollback_in_copies};
use crate::marker::MarkerStore;
use crate::tables::{identity, marker::MarkerGroupAndTopic};

pub(crate) struct Shard<C> {
    pub(crate) shared: Arc<ProducerState>,
    pub(crate) checker: C,
}

/// Responds to the checkbacks of the shard `index`. It needs the other shards to confirm a rollback.
#[derive(Clone)]
pub(super) struct ShardedChecker {
    shards: Arc<[MarkerStore]>,
    index: usize,
}

impl ShardedChecker {
    pub(super) fn new(shards: Arc<[MarkerStore]>, index: usize) -> Self {
        Self { shards, index }
    }
}

impl Checker for ShardedChecker {
    async fn check(&self, group: &str, request: CheckRequest) -> CheckResponse {
        let id = request.transaction_id;
        let topic = request.message.topic.clone();
        let shard = &self.shards[self.index];
        let response = Checker::check(shard, group, request).await;
        if response.verdict() != Verdict::Rollback {
            return response;
        }
        let mut checks: Vec<BoxFuture<'_, CheckResponse>> = Vec::new();
        for (index, other) in self.shards.iter().enumerate() {
            if index != self.index && other.database_id().may_have_replaced(shard.database_id(), id) {
                checks.push(Box::pin(other.check_without_deadline(id, MarkerGroupAndTopic { group, topic: &topic })));
            }
        }
        confirm_rollback_in_copies(checks).await
    }
}

impl<S: VerdictSource> TxnProducer<S> {
    /// There must be at least one shard.
    pub(crate) fn from_shards(shards: Vec<Shard<S::Checker>>) -> Self {
        Self { shards: shards.into(), chosen_shard: None }
    }

    /// Returns the state of the chosen shard, or of the first shard if none is chosen.
    pub(crate) fn shared(&self) -> &Arc<ProducerState> {
        &self.shards[self.chosen_shard.unwrap_or(0)].shared
    }

    pub(crate) fn sender(&self) -> &Arc<HalfSender> {
        &self.shared().sender
    }

    pub(crate) fn checker(&self) -> &S::Checker {
        &self.shards[self.chosen_shard.unwrap_or(0)].checker
    }
}

impl<D: Database> TxnProducer<D> {
    /// Returns a handle whose transactions begin on one of the builder's [shards](crate::TxnProducerBuilder::shards). Indexes
    /// start at 0. The handle is as cheap as a clone.
    ///
    /// # Errors
    ///
    /// [`TxnError::UnknownShard`] if the index is too large.
    pub fn shard(&self, index: usize) -> Result<Self, TxnError> {
        if index >= self.shards.len() {
            return Err(TxnError::UnknownShard { index, shards: self.shards.len() });
        }
        Ok(self.handle_for(index))
    }

    /// Returns the [handle](Self::shard) of each shard, in the builder's order.
    #[must_use]
    pub fn shards(&self) -> Vec<Self> {
        (0..self.shards.len()).map(|index| self.handle_for(index)).collect()
    }

    fn handle_for(&self, index: usize) -> Self {
        Self { shards: self.shards.clone(), chosen_shard: Some(index) }
    }

    /// Says whether there are several shards, and this handle has chosen none.
    pub(crate) fn needs_shard(&self) -> bool {
        self.shards.len() > 1 && self.chosen_shard.is_none()
    }

    pub(super) fn require_shard(&self) -> Result<(), TxnError> {
        if self.needs_shard() { Err(TxnError::ShardRequired) } else { Ok(()) }
    }

    /// Returns the handle for the database of the caller's transaction.
    pub(super) async fn shard_of(&self, tx: &mut dyn SqlExecutor) -> Result<Self, TxnError> {
        let id = identity::select(tx).await.map_err(TxnError::Database)?;
        let index = self.shards.iter().position(|shard| shard.shared.sender.database_id == id);
        index.map(|index| self.handle_for(index)).ok_or(TxnError::OtherDatabase)
    }
}

pub(super) fn validate(shards: &[MarkerStore]) -> Result<(), BuildError> {
    if shards.is_empty() {
        return Err(BuildError::InvalidShards);
    }
    for (second, shard) in shards.iter().enumerate() {
        if let Some(first) = shards[..second].iter().position(|other| other.database_id() == shard.database_id()) {
            return Err(BuildError::DuplicateDatabase { first, second });
        }
    }
    Ok(())
}
