//! Follows a paid order to its buyer: the carrier has the parcel, then the buyer confirms it.

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, QueryFilter};
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderShipped, ParcelSent};
use shop_platform::publisher::PublishError;
use thiserror::Error;
use txn_sdk::TxnProducer;

use super::reader::{self, Order, OrderReader, ReadOrderError};
use super::tables::{OrderState, order};
use super::workflow::{self, OrderTransition};

#[derive(Debug, Error)]
pub enum CompleteOrderError {
    #[error(transparent)]
    Read(#[from] ReadOrderError),
    #[error("order {order_id} is {state}: only a shipped order can be completed")]
    NotShipped { order_id: String, state: OrderState },
}

#[derive(Clone)]
pub struct ShipmentTracker {
    db: DatabaseConnection,
    clock: Clock,
    txn: TxnProducer<DatabaseConnection>,
}

impl ShipmentTracker {
    pub fn new(db: DatabaseConnection, clock: Clock, txn: TxnProducer<DatabaseConnection>) -> ShipmentTracker {
        ShipmentTracker { db, clock, txn }
    }

    /// Marks a paid order as shipped. An order that is refunded, or was shipped before, stays as it is.
    pub async fn sent(&self, parcel: &ParcelSent) -> Result<(), PublishError> {
        let Some(order) = reader::find(&self.db, &parcel.order_id).await? else {
            tracing::warn!(order_id = parcel.order_id, "a parcel was sent for an order that does not exist");
            return Ok(());
        };
        if order.state != OrderState::Paid {
            return Ok(());
        }
        let shipped = OrderShipped {
            order_id: order.id.clone(),
            user_id: order.user_id,
            tracking_id: parcel.tracking_id.clone(),
        };
        let tx = self.txn.begin_with(events::message(events::ORDER_SHIPPED, &order.id, &shipped)).await?;
        if ship(&tx, &shipped, self.clock.now_ms()).await? {
            tx.commit().await?;
        }
        Ok(())
    }

    /// The buyer confirms that the parcel has arrived. Succeeds for a completed order.
    pub async fn complete(&self, user_id: &str, id: &str) -> Result<Order, CompleteOrderError> {
        let reader = OrderReader::new(self.db.clone());
        reader.read(user_id, id).await?;
        workflow::apply(&self.db, id, OrderTransition::Complete, self.clock.now_ms())
            .await
            .map_err(ReadOrderError::from)?;
        let order = reader.read(user_id, id).await?;
        match order.row.state {
            OrderState::Completed => Ok(order),
            state => Err(CompleteOrderError::NotShipped { order_id: order.row.id, state }),
        }
    }
}

async fn ship(tx: &impl ConnectionTrait, shipped: &OrderShipped, now_ms: i64) -> Result<bool, DbErr> {
    if !workflow::apply(tx, &shipped.order_id, OrderTransition::Ship, now_ms).await? {
        return Ok(false);
    }
    let tracking_id = Expr::value(shipped.tracking_id.clone());
    let update = order::Entity::update_many().col_expr(order::Column::TrackingId, tracking_id);
    update.filter(order::Column::Id.eq(&shipped.order_id)).exec(tx).await?;
    Ok(true)
}
