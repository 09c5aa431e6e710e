//! Makes changes out of rows whose values are text with column names, which is how replication protocols send them.

use sea_orm::{ActiveModelTrait, ColumnTrait, ColumnType, EntityTrait, IdenStatic, Iterable, Value};

use super::changes::{Change, Table};
use super::feed::FeedError;

/// A value of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cell {
    Null,
    Text(String),
    /// The value is as it was before the change, and the source did not send it.
    #[cfg_attr(not(any(test, feature = "postgres")), expect(dead_code, reason = "only PostgreSQL leaves values out"))]
    Untouched,
}

/// Returns the change for a row that was inserted or has new values. `cell` finds the value of a column.
pub(super) fn written(table: Table, cell: impl Fn(&str) -> Option<Cell>) -> Result<Change, FeedError> {
    Ok(match table {
        Table::Orders => Change::Order(row(table, cell)?),
        Table::Items => Change::Item(row(table, cell)?),
    })
}

/// Returns the change for a deleted row, whose key is enough.
pub(super) fn gone(table: Table, cell: impl Fn(&str) -> Option<Cell>) -> Result<Change, FeedError> {
    let text = |column| match cell(column) {
        Some(Cell::Text(text)) => Ok(text),
        _ => Err(misfit(table, column, "the key is missing")),
    };
    Ok(match table {
        Table::Orders => Change::OrderGone { id: text("id")? },
        Table::Items => Change::ItemGone { order_id: text("order_id")?, product: text("product")? },
    })
}

fn row<A: ActiveModelTrait>(table: Table, cell: impl Fn(&str) -> Option<Cell>) -> Result<A, FeedError> {
    let mut row = <A as ActiveModelTrait>::default();
    for column in <A::Entity as EntityTrait>::Column::iter() {
        let name = column.as_str();
        let is_number = matches!(column.def().get_column_type(), ColumnType::BigInteger);
        let value = match cell(name).ok_or_else(|| misfit(table, name, "there is no such column"))? {
            Cell::Untouched => continue,
            Cell::Null if is_number => Value::BigInt(None),
            Cell::Null => Value::String(None),
            Cell::Text(text) if is_number => {
                Value::BigInt(Some(text.parse().map_err(|_| misfit(table, name, "the value is no whole number"))?))
            }
            Cell::Text(text) => Value::String(Some(text)),
        };
        row.try_set(column, value).map_err(|error| misfit(table, name, &error.to_string()))?;
    }
    Ok(row)
}

fn misfit(table: Table, column: &str, why: &str) -> FeedError {
    let table = table.name();
    FeedError::Refused(format!(
        "{table}.{column} is not what analytics expects ({why}): run the versions of order-service that belong together"
    ))
}

#[cfg(test)]
mod tests {
    use sea_orm::ActiveValue::{NotSet, Set};

    use super::*;
    use crate::analytics::tables::item;

    #[test]
    fn a_row_of_text_becomes_a_change_or_names_the_column_that_does_not_fit() {
        let text = |text: &str| Some(Cell::Text(text.to_owned()));
        let item = |quantity: Option<Cell>| {
            written(Table::Items, move |column| match column {
                "order_id" => text("o1"),
                "product" => text("book"),
                "quantity" => quantity.clone(),
                "unit_price_minor" => text("500"),
                other => panic!("{other} is no column of an item"),
            })
        };
        let expected = item::ActiveModel {
            order_id: Set("o1".into()),
            product: Set("book".into()),
            quantity: Set(2),
            unit_price_minor: Set(500),
        };
        assert_eq!(item(text("2")).unwrap(), Change::Item(expected.clone()));
        let untouched = item::ActiveModel { quantity: NotSet, ..expected };
        assert_eq!(item(Some(Cell::Untouched)).unwrap(), Change::Item(untouched));
        for quantity in [None, text("two"), Some(Cell::Null)] {
            let error = item(quantity).unwrap_err().to_string();
            assert!(error.starts_with("order_items.quantity is not"), "{error}");
        }
    }
}
