//! Remembers the refunds that a service has seen. In commit order a payment precedes its refund, and the inbox skips its
//! copies. But an operator can resend a payment that was never handled, such as a dead letter, after its refund.
//!
//! A resent payment can even be handled at the same time as its refund. Both write the order's row, so if they run in
//! transactions, one waits for the other. The rows do not expire, because an order of any age can be republished.
//!
//! Both functions sort by order id. So all batches lock these rows, and the caller's, in the same order, and cannot deadlock.

use std::collections::BTreeSet;

use sea_orm::entity::prelude::*;
use sea_orm::sea_query::OnConflict;
use txn_sdk::Msg;

use crate::database;
use crate::events::{self, OrderPaid, OrderRefund};
use crate::schema::Migration;

pub const MIGRATION: Migration = Migration::Sql(
    "CREATE TABLE IF NOT EXISTS refund_flags (order_id VARCHAR(255) NOT NULL PRIMARY KEY, is_refunded BOOLEAN NOT NULL);",
);

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "refund_flags")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: String,
    pub is_refunded: bool,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// Records the refunds, and returns them.
pub async fn record(tx: &impl ConnectionTrait, batch: Vec<Msg<OrderRefund>>) -> Result<Vec<OrderRefund>, DbErr> {
    // PostgreSQL rejects an upsert that names a row twice.
    let order_ids: BTreeSet<_> = batch.iter().map(|refund| refund.body.order_id.clone()).collect();
    let rows = order_ids.into_iter().map(|order_id| ActiveModel::from(Model { order_id, is_refunded: true }));
    let set_flag = OnConflict::column(Column::OrderId).update_column(Column::IsRefunded).to_owned();
    Entity::insert_many(rows).on_conflict(set_flag).exec_without_returning(tx).await?;
    let mut refunds = events::bodies(batch);
    refunds.sort_by(|left, right| left.order_id.cmp(&right.order_id));
    Ok(refunds)
}

/// Returns the payments of the orders that have no recorded refund.
pub async fn exclude_refunded(tx: &impl ConnectionTrait, batch: Vec<Msg<OrderPaid>>) -> Result<Vec<OrderPaid>, DbErr> {
    let mut payments = events::bodies(batch);
    payments.sort_by(|left, right| left.order_id.cmp(&right.order_id));
    let rows = payments.iter().map(|paid| Model { order_id: paid.order_id.clone(), is_refunded: false }).collect();
    database::insert_missing::<ActiveModel>(tx, rows, Column::OrderId).await?;
    let in_batch = Column::OrderId.is_in(payments.iter().map(|paid| &paid.order_id));
    let flags = Entity::find().filter(in_batch).all(tx).await?;
    // A missing row counts as refunded: MySQL's snapshot may lack the row of a refund that has just committed.
    payments.retain(|paid| flags.iter().any(|row| row.order_id == paid.order_id && !row.is_refunded));
    Ok(payments)
}
