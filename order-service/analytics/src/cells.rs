//! Makes changes out of rows whose values are text with column names, which is how replication protocols send them.

use sea_orm::{ColumnTrait, ColumnType, EntityTrait, IdenStatic, Iterable};
use serde_json::{Map, Value};

use super::changes::{RowChange, SourceTable};
use super::feed::FeedError;
use super::tables::{item, order};

/// A value of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CellValue {
    Null,
    Text(String),
    /// The value is as it was before the change, and the source did not send it.
    #[cfg_attr(not(any(test, feature = "postgres")), expect(dead_code, reason = "only PostgreSQL leaves values out"))]
    Unchanged,
}

/// Returns the change for a row that was inserted or has new values. `cell` finds the value of a column.
pub(super) fn upsert_change(
    table: SourceTable,
    cell: impl Fn(&str) -> Option<CellValue>,
) -> Result<RowChange, FeedError> {
    let columns = match table {
        SourceTable::Orders => row::<order::Entity>(table, &cell)?,
        SourceTable::Items => row::<item::Entity>(table, &cell)?,
    };
    Ok(RowChange { columns: Some(columns), ..delete_change(table, cell)? })
}

/// Returns the change for a deleted row, whose key is enough.
pub(super) fn delete_change(
    table: SourceTable,
    cell: impl Fn(&str) -> Option<CellValue>,
) -> Result<RowChange, FeedError> {
    let text = |column| match cell(column) {
        Some(CellValue::Text(text)) => Ok(text),
        _ => Err(schema_mismatch(table, column, "the key is missing")),
    };
    let key = match table {
        SourceTable::Orders => vec![text("id")?],
        SourceTable::Items => vec![text("order_id")?, text("product")?],
    };
    Ok(RowChange { table, key, columns: None })
}

fn row<E: EntityTrait>(
    table: SourceTable,
    cell: impl Fn(&str) -> Option<CellValue>,
) -> Result<Map<String, Value>, FeedError> {
    let mut row = Map::new();
    for column in E::Column::iter() {
        let name = column.as_str();
        let is_number = matches!(column.def().get_column_type(), ColumnType::BigInteger);
        let value = match cell(name).ok_or_else(|| schema_mismatch(table, name, "there is no such column"))? {
            CellValue::Unchanged => continue,
            CellValue::Null if column.def().is_null() => Value::Null,
            CellValue::Null => return Err(schema_mismatch(table, name, "the value is NULL")),
            CellValue::Text(text) if is_number => {
                text.parse::<i64>().map_err(|_| schema_mismatch(table, name, "the value is not an integer"))?.into()
            }
            CellValue::Text(text) => text.into(),
        };
        row.insert(name.to_owned(), value);
    }
    Ok(row)
}

fn schema_mismatch(table: SourceTable, column: &str, why: &str) -> FeedError {
    let table = table.name();
    FeedError::Fatal(format!(
        "{table}.{column} is not what analytics expects ({why}): run the versions of order-service that belong together"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_of_text_becomes_a_change_or_names_the_column_that_does_not_fit() {
        let text = |text: &str| Some(CellValue::Text(text.to_owned()));
        let item = |quantity: Option<CellValue>| {
            upsert_change(SourceTable::Items, move |column| match column {
                "order_id" => text("o1"),
                "product" => text("book"),
                "quantity" => quantity.clone(),
                "unit_price_minor" => text("500"),
                other => panic!("{other} is not a column of an item"),
            })
        };
        let change = |row: &Value| RowChange::new(SourceTable::Items, &["o1", "book"], Some(row));
        let mut expected = json!({ "order_id": "o1", "product": "book", "unit_price_minor": 500 });
        assert_eq!(item(Some(CellValue::Unchanged)).unwrap(), change(&expected));
        expected["quantity"] = json!(2);
        assert_eq!(item(text("2")).unwrap(), change(&expected));
        for quantity in [None, text("two"), Some(CellValue::Null)] {
            let error = item(quantity).unwrap_err().to_string();
            assert!(error.starts_with("order_items.quantity is not"), "{error}");
        }
    }
}
