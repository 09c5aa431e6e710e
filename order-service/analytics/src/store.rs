//! Writes the messages of `ORDER_CHANGES` to the analytics store. The rows and the message's number change in one transaction,
//! so a repeated message has no effect, and a missing one is noticed.

use sea_orm::sea_query::{Expr, OnConflict, Query};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ColumnType, Condition, ConnectionTrait, DatabaseConnection, DatabaseTransaction,
    DbErr, EntityTrait, IdenStatic, IntoActiveModel, Iterable, PrimaryKeyToColumn, QuerySelect, Select,
};
use serde_json::{Map, Value};
use shop_platform::database;
use uuid::Uuid;

use super::changes::{CopyBoundary, OrderChanges, RowChange, SourceTable};
use super::tables::{item, order, progress, store_progress};

const TABLES: [&str; 2] = ["seen_orders", "seen_items"];

/// Creates the missing rows of both progress tables, and returns the feed's id.
pub(super) async fn initialize(db: &DatabaseConnection) -> Result<String, DbErr> {
    let feed = progress::Model {
        id: 1,
        reader: Uuid::new_v4().simple().to_string(),
        source: String::new(),
        position: None,
        complete_ms: 0,
        version: 0,
        last_sequence: 0,
    };
    database::insert_missing::<progress::ActiveModel>(db, vec![feed], progress::Column::Id).await?;
    let store = store_progress::Model { id: 1, last_sequence: 0, has_gap: false };
    database::insert_missing::<store_progress::ActiveModel>(db, vec![store], store_progress::Column::Id).await?;
    Ok(only_row(db, progress::Entity::find()).await?.reader)
}

pub(super) async fn only_row<E: EntityTrait>(db: &impl ConnectionTrait, query: Select<E>) -> Result<E::Model, DbErr> {
    Box::pin(query.one(db)).await?.ok_or_else(|| DbErr::RecordNotFound("the row of a progress table".to_owned()))
}

/// Applies messages to the store. It skips those with another feed id, which remain in the topic after the analytics
/// database was replaced.
pub(super) async fn apply(db: &DatabaseConnection, feed_id: &str, batch: Vec<OrderChanges>) -> Result<(), DbErr> {
    let tx = database::begin(db).await?;
    let mut applied = only_row(&tx, store_progress::Entity::find().lock_exclusive()).await?;
    for OrderChanges { feed, sequence, copy, rows } in batch {
        if feed != feed_id || sequence <= applied.last_sequence {
            continue;
        }
        applied.has_gap |= sequence > applied.last_sequence + 1;
        applied.last_sequence = sequence;
        if copy == Some(CopyBoundary::Begin) {
            applied.has_gap = false;
            for table in TABLES {
                tx.execute_unprepared(&format!("UPDATE {table} SET is_stale = TRUE WHERE NOT is_stale")).await?;
            }
        }
        let (orders, items) = rows.into_iter().partition(|row| row.table == SourceTable::Orders);
        applied.has_gap |= !write::<order::Entity>(&tx, orders).await?;
        applied.has_gap |= !write::<item::Entity>(&tx, items).await?;
        if copy == Some(CopyBoundary::End) && !applied.has_gap {
            for table in TABLES {
                tx.execute_unprepared(&format!("DELETE FROM {table} WHERE is_stale")).await?;
            }
        }
    }
    store_progress::Entity::update_many().set(applied.into_active_model().reset_all()).exec(&tx).await?;
    tx.commit().await
}

/// Upserts all whole rows with one statement. Deletions and partial changes are rare, and take a statement each.
/// Returns false if a partial change found no row.
async fn write<E: EntityTrait>(tx: &DatabaseTransaction, rows: Vec<RowChange>) -> Result<bool, DbErr> {
    let mut whole_rows: Vec<Vec<Expr>> = Vec::new();
    let mut has_found_all = true;
    for RowChange { key, columns, .. } in rows {
        let Some(columns) = columns else {
            tx.execute(Query::delete().from_table(E::default()).cond_where(has_key::<E>(key))).await?;
            continue;
        };
        let values = sql_values::<E>(&columns);
        if values.len() == E::Column::iter().count() {
            whole_rows.push(values.into_iter().map(|(_, value)| value).collect());
        } else {
            let update = Query::update().table(E::default()).values(values).cond_where(has_key::<E>(key)).to_owned();
            has_found_all &= tx.execute(&update).await?.rows_affected() == 1;
        }
    }
    if !whole_rows.is_empty() {
        let mut replace = OnConflict::columns(E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column));
        replace.update_columns(E::Column::iter()).value("is_stale", false);
        let mut upsert = Query::insert();
        upsert.into_table(E::default()).columns(E::Column::iter()).values_from_panic(whole_rows).on_conflict(replace);
        tx.execute(&upsert).await?;
    }
    Ok(has_found_all)
}

fn has_key<E: EntityTrait>(key: Vec<String>) -> Condition {
    let parts = E::PrimaryKey::iter().zip(key).map(|(column, part)| ColumnTrait::eq(&column.into_column(), part));
    parts.fold(Condition::all(), |all, part| all.add(part))
}

fn sql_values<E: EntityTrait>(columns: &Map<String, Value>) -> Vec<(E::Column, Expr)> {
    let values = E::Column::iter().filter_map(|column| {
        let value = columns.get(column.as_str())?;
        let value = match column.def().get_column_type() {
            ColumnType::BigInteger => Expr::value(value.as_i64()),
            _ => Expr::value(value.as_str().map(str::to_owned)),
        };
        Some((column, value))
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use sea_orm::QueryOrder;
    use serde_json::json;

    use super::CopyBoundary::{Begin, End};
    use super::*;
    use crate::changes::compact;

    #[tokio::test]
    async fn store_follows_the_sequence_of_messages() {
        let directory = tempfile::tempdir().unwrap();
        let db = database::connect(&database::sqlite_url(&directory.path().join("store.db"))).await.unwrap();
        Box::pin(crate::SCHEMA.migrate(&db)).await.unwrap();
        let feed = Box::pin(initialize(&db)).await.unwrap();
        let change = |product: &str, row: Option<Value>| RowChange::new(SourceTable::Items, &["o", product], row);
        let whole = |product: &str| {
            change(product, Some(json!({ "order_id": "o", "product": product, "quantity": 1, "unit_price_minor": 5 })))
        };
        let partial = |product: &str| change(product, Some(json!({ "quantity": 2 })));
        let steps = [
            ("merged changes", 1, None, vec![whole("a"), whole("b"), partial("b")], "a1 b2", false),
            ("partial change", 2, None, vec![partial("a"), whole("c"), change("c", None)], "a2 b2", false),
            ("repeated message", 1, None, vec![whole("a")], "a2 b2", false),
            ("running copy", 3, Some(Begin), vec![], "a2 b2", false),
            ("copy with a missing message", 5, Some(End), vec![], "a2 b2", true),
            ("next copy", 6, Some(Begin), vec![whole("a")], "a1 b2", false),
            ("finished copy", 7, Some(End), vec![], "a1", false),
            ("partial change without a row", 8, None, vec![partial("b")], "a1", true),
        ];
        for (step, sequence, copy, rows, expected, has_gap) in steps {
            let message = OrderChanges { feed: feed.clone(), sequence, copy, rows: compact(rows) };
            let foreign = OrderChanges { feed: "other".into(), sequence, copy: None, rows: vec![whole("z")] };
            Box::pin(apply(&db, &feed, vec![foreign, message])).await.unwrap();
            let items = item::Entity::find().order_by_asc(item::Column::Product).all(&db).await.unwrap();
            let items: Vec<_> = items.iter().map(|item| format!("{}{}", item.product, item.quantity)).collect();
            assert_eq!(items.join(" "), expected, "{step}");
            assert_eq!(only_row(&db, store_progress::Entity::find()).await.unwrap().has_gap, has_gap, "{step}");
        }
    }
}
