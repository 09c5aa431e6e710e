//! Publishes changes in the transaction that saves the feed's position, so that a crash at any point loses nothing.

use sea_orm::{ActiveModelTrait, ColumnTrait, DatabaseConnection, EntityTrait, IntoActiveModel, QueryFilter};
use shop_platform::events::ORDER_CHANGES;
use shop_platform::publisher::PublishError;
use txn_sdk::{Message, TxnProducer};

use super::changes::{self, CopyBoundary, OrderChanges, RowChange};
use super::feed::FeedError;
use super::tables::progress;

/// Rows in one message. A row has a few hundred bytes, and the store writes a message with one statement for each table.
pub(super) const MAX_ROWS: usize = 500;

/// Each method fails if another process has written the progress since it was read.
pub(super) struct ChangePublisher {
    pub txn: TxnProducer<DatabaseConnection>,
    pub progress: progress::Model,
}

impl ChangePublisher {
    /// Publishes at least one message. The last one moves the position.
    pub(super) async fn publish(&mut self, changes: Vec<RowChange>, position: Option<String>) -> Result<(), FeedError> {
        let mut rows = changes::compact(changes);
        while rows.len() > MAX_ROWS {
            let message = self.next_message(None, rows.drain(..MAX_ROWS).collect());
            self.commit(Some(message), self.progress.position.clone()).await?;
        }
        let message = self.next_message(None, rows);
        self.commit(Some(message), position).await
    }

    pub(super) async fn mark_copy(
        &mut self,
        boundary: CopyBoundary,
        position: Option<String>,
    ) -> Result<(), FeedError> {
        let message = self.next_message(Some(boundary), Vec::new());
        self.commit(Some(message), position).await
    }

    /// Saves the log position without publishing. `None` makes the feed start again with a full copy.
    pub(super) async fn save_position(&mut self, position: Option<String>) -> Result<(), FeedError> {
        self.commit(None, position).await
    }

    fn next_message(&self, copy: Option<CopyBoundary>, rows: Vec<RowChange>) -> OrderChanges {
        OrderChanges { feed: self.progress.reader.clone(), sequence: self.progress.last_sequence + 1, copy, rows }
    }

    async fn commit(&mut self, message: Option<OrderChanges>, position: Option<String>) -> Result<(), FeedError> {
        let mut next = progress::Model { position, version: self.progress.version + 1, ..self.progress.clone() };
        let mut tx = Box::pin(self.txn.begin()).await.map_err(PublishError::from)?;
        if let Some(message) = message {
            next.last_sequence = message.sequence;
            tx.publish(Message::json(ORDER_CHANGES, &message).in_commit_order("orders")).map_err(PublishError::from)?;
        }
        let update = progress::Entity::update_many()
            .set(next.clone().into_active_model().reset_all())
            .filter(progress::Column::Version.eq(self.progress.version));
        if update.exec(&tx).await?.rows_affected != 1 {
            return Err(FeedError::ConcurrentWriter);
        }
        Box::pin(tx.commit()).await.map_err(PublishError::from)?;
        self.progress = next;
        Ok(())
    }
}
