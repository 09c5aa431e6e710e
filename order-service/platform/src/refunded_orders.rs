//! Remembers the refunds that a service has seen. In commit order a payment precedes its refund, and the inbox skips its
//! copies. But an operator can resend a payment that was never handled, such as a dead letter, after its refund.

use sea_orm::entity::prelude::*;
use txn_sdk::Msg;

use crate::database;
use crate::events::{self, OrderPaid, OrderRefund};
use crate::schema::Migration;

pub const MIGRATION: Migration =
    Migration::Sql("CREATE TABLE IF NOT EXISTS refunded_orders (order_id VARCHAR(255) NOT NULL PRIMARY KEY);");

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "refunded_orders")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: String,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// Records the refunds, and returns them.
pub async fn record(tx: &impl ConnectionTrait, batch: Vec<Msg<OrderRefund>>) -> Result<Vec<OrderRefund>, DbErr> {
    let rows = batch.iter().map(|refund| Model { order_id: refund.body.order_id.clone() }).collect();
    database::insert_missing::<ActiveModel>(tx, rows, Column::OrderId).await?;
    Ok(events::bodies(batch))
}

/// Returns the payments of the orders that have no recorded refund.
pub async fn exclude(tx: &impl ConnectionTrait, batch: Vec<Msg<OrderPaid>>) -> Result<Vec<OrderPaid>, DbErr> {
    let mut payments = events::bodies(batch);
    let in_batch = Column::OrderId.is_in(payments.iter().map(|paid| &paid.order_id));
    let refunded = Entity::find().filter(in_batch).all(tx).await?;
    payments.retain(|paid| !refunded.iter().any(|row| row.order_id == paid.order_id));
    Ok(payments)
}
