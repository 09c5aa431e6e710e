//! Follows a paid order to its buyer: the carrier has the parcel, then the buyer confirms it.

use std::collections::BTreeMap;

use sea_orm::{ColumnTrait, QueryFilter};
use shop_platform::database;
use shop_platform::events::ParcelSent;

use super::context::OrderContext;
use super::error::OrderError;
use super::messages;
use super::reader::{self, Order};
use super::tables::{OrderState, order};
use super::workflow::{self, OrderTransition};

/// Marks paid orders as shipped. An order that is refunded, or was shipped before, stays as it is.
pub(super) async fn ship(context: &OrderContext, parcels: Vec<ParcelSent>) -> Result<(), OrderError> {
    let tracking_ids: BTreeMap<_, _> = parcels.into_iter().map(|sent| (sent.order_id, sent.tracking_id)).collect();
    let mut tx = context.txn.begin().await?;
    for order in reader::lock_all(&tx, tracking_ids.keys().cloned().collect()).await? {
        if order.state == OrderState::Paid {
            tx.publish(messages::shipped(&order, tracking_ids[&order.id].clone()))?;
        }
    }
    let update = workflow::update(OrderTransition::Ship, context.clock.now_ms())
        .col_expr(order::Column::TrackingId, database::value_by_key(order::Column::Id, tracking_ids.iter()))
        .filter(order::Column::Id.is_in(tracking_ids.keys()));
    update.exec(&tx).await?;
    tx.commit().await?;
    Ok(())
}

/// The buyer confirms that the parcel has arrived. Succeeds for a completed order.
pub(super) async fn complete(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    reader::read_own_row(&context.db, user_id, id).await?;
    let tx = context.txn.begin().await?;
    workflow::apply(&tx, id, OrderTransition::Complete, context.clock.now_ms()).await?;
    tx.commit().await?;
    let order = reader::read(&context.db, id).await?;
    if order.row.state == OrderState::Completed { Ok(order) } else { Err(OrderError::NotShipped(order.row.state)) }
}
