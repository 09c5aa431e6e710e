//! Removes closed orders for their buyers.

use sea_orm::{ColumnTrait, DatabaseConnection, DbErr, EntityTrait, QueryFilter};
use shop_platform::database;
use thiserror::Error;

use super::reader::{OrderReader, ReadOrderError};
use super::tables::{OrderState, order, order_item};

#[derive(Debug, Error)]
pub enum RemoveOrderError {
    #[error(transparent)]
    Read(#[from] ReadOrderError),
    #[error("order {order_id} is {state}: only a closed order can be removed")]
    NotClosed { order_id: String, state: OrderState },
    #[error("order {0} belongs to a flash sale, which gives each user one order: it stays")]
    OfSale(String),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub struct OrderRemover {
    db: DatabaseConnection,
}

impl OrderRemover {
    pub fn new(db: DatabaseConnection) -> OrderRemover {
        OrderRemover { db }
    }

    /// Removes a closed order of the user. Its payment stays, so that a late charge is still refunded.
    pub async fn remove(&self, user_id: &str, id: &str) -> Result<(), RemoveOrderError> {
        let order = OrderReader::new(self.db.clone()).read(user_id, id).await?.row;
        // No step leaves this state, so it cannot change before the deletion.
        if order.state != OrderState::Closed {
            return Err(RemoveOrderError::NotClosed { order_id: order.id, state: order.state });
        }
        if order.sale_id.is_some() {
            return Err(RemoveOrderError::OfSale(order.id));
        }
        let items = order_item::Entity::find().filter(order_item::Column::OrderId.eq(&order.id)).all(&self.db).await?;
        let tx = database::begin(&self.db).await?;
        // Not by a cascade, because the binary log of MySQL and MariaDB would not have it.
        for item in items {
            order_item::Entity::delete_by_id((item.order_id, item.product)).exec(&tx).await?;
        }
        order::Entity::delete_by_id(order.id).exec(&tx).await?;
        Ok(tx.commit().await?)
    }
}
