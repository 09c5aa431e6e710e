//! Removes closed orders for their buyers.

use sea_orm::{DatabaseConnection, EntityTrait};
use shop_platform::database;

use super::error::OrderError;
use super::reader::{self, Order};
use super::tables::{OrderState, order, order_item};

/// Removes a closed order of the user. Its payments stay, so that a late charge is still refunded.
pub async fn remove(db: &DatabaseConnection, user_id: &str, id: &str) -> Result<(), OrderError> {
    let Order { row, items } = reader::read_own(db, user_id, id).await?;
    // `Closed` is a final state, so the order cannot change between this check and the deletion.
    if row.state != OrderState::Closed {
        return Err(OrderError::NotClosed(row.state));
    }
    if row.sale_id.is_some() {
        return Err(OrderError::OrderOfSale);
    }
    let tx = database::begin(db).await?;
    // The items are deleted explicitly. MySQL and MariaDB leave cascaded deletions out of the binary log, so the
    // analytics feed would miss them.
    for item in items {
        order_item::Entity::delete_by_id((row.id.clone(), item.product)).exec(&tx).await?;
    }
    order::Entity::delete_by_id(row.id).exec(&tx).await?;
    Ok(tx.commit().await?)
}
