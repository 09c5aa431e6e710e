//! Reads orders and items from the orders' database. The names of its tables and columns are all that analytics knows of it.

use sea_orm::sea_query::{Expr, ExprTrait, Query, SelectStatement};
use sea_orm::{ConnectionTrait, DbErr, EntityTrait, FromQueryResult, Iterable};

use crate::changes::{RowChange, SourceTable};
use crate::feed::FeedError;
use crate::publisher::ChangePublisher;
use crate::tables::{item, order};

/// Orders in one page of a copy, with at most 50 items each.
const PAGE_SIZE: u64 = 100;

/// Publishes all rows, page by page.
pub(super) async fn copy(db: &impl ConnectionTrait, publisher: &mut ChangePublisher) -> Result<(), FeedError> {
    let mut last = String::new();
    loop {
        let mut page = select::<order::Entity>(SourceTable::Orders);
        page.and_where(Expr::col("id").gt(last)).order_by("id", sea_orm::Order::Asc).limit(PAGE_SIZE);
        let orders: Vec<order::Model> = read(db, &page).await?;
        let Some(end) = orders.last() else { return Ok(()) };
        last = end.id.clone();
        let ids: Vec<String> = orders.iter().map(|order| order.id.clone()).collect();
        let items = items_for_orders(db, &ids).await?;
        let mut changes = Vec::new();
        changes.extend(orders.iter().map(|row| RowChange::new(SourceTable::Orders, &[&row.id], Some(row))));
        changes.extend(
            items.iter().map(|row| RowChange::new(SourceTable::Items, &[&row.order_id, &row.product], Some(row))),
        );
        publisher.publish(changes, None).await?;
    }
}

pub(super) async fn orders(db: &impl ConnectionTrait, ids: &[String]) -> Result<Vec<order::Model>, DbErr> {
    read(db, select::<order::Entity>(SourceTable::Orders).and_where(Expr::col("id").is_in(ids))).await
}

pub(super) async fn items_for_orders(db: &impl ConnectionTrait, orders: &[String]) -> Result<Vec<item::Model>, DbErr> {
    read(db, select::<item::Entity>(SourceTable::Items).and_where(Expr::col("order_id").is_in(orders))).await
}

fn select<E: EntityTrait>(table: SourceTable) -> SelectStatement {
    Query::select().columns(E::Column::iter()).from(table.name()).take()
}

async fn read<M: FromQueryResult>(db: &impl ConnectionTrait, query: &SelectStatement) -> Result<Vec<M>, DbErr> {
    db.query_all(query).await?.iter().map(|row| M::from_query_result(row, "")).collect()
}
