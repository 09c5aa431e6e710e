//! The messages of the topic `ORDER_CHANGES`: rows of the two tables that were written or deleted.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderChanges {
    /// The feed's id. A feed with a new database has a new id, and begins with a copy.
    pub feed: String,
    /// Counts the feed's messages from 1, so that a consumer recognises repeated and missing ones.
    pub sequence: i64,
    /// Marks the first and the last message of a copy of all rows. A row that a finished copy lacks was deleted.
    pub copy: Option<CopyBoundary>,
    /// At most one change for each row.
    pub rows: Vec<RowChange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyBoundary {
    Begin,
    End,
}

/// A change of one row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RowChange {
    pub table: SourceTable,
    /// The primary key: `[id]` for an order, and `[order_id, product]` for an item.
    pub key: Vec<String>,
    /// The new values by column name, or null if the row was deleted. A missing column has kept its value.
    ///
    /// An order has the strings `id`, `user_id`, `sale_id`, `state` and `currency`, and the integers `amount_minor`,
    /// `discount_minor`, `created_ms`, `paid_ms` and `refunded_ms`. `sale_id`, `paid_ms` and `refunded_ms` may be null.
    /// An item has the strings `order_id` and `product`, and the integers `quantity` and `unit_price_minor`.
    pub columns: Option<Map<String, Value>>,
}

impl RowChange {
    /// Without a `row`, the change is a deletion.
    pub(super) fn new(table: SourceTable, key: &[&str], row: Option<impl Serialize>) -> RowChange {
        let key = key.iter().map(|&part| part.to_owned()).collect();
        RowChange { table, key, columns: json!(row).as_object().cloned() }
    }
}

/// Merges the changes of each row into one. An order and its items end up next to each other.
pub(super) fn compact(changes: Vec<RowChange>) -> Vec<RowChange> {
    let mut rows: BTreeMap<_, Option<Map<String, Value>>> = BTreeMap::new();
    for RowChange { table, key, columns } in changes {
        let row = rows.entry((key, table)).or_default();
        match columns {
            Some(columns) => row.get_or_insert_default().extend(columns),
            None => *row = None,
        }
    }
    rows.into_iter().map(|((key, table), columns)| RowChange { table, key, columns }).collect()
}

/// The changes of whole transactions, in their order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ChangeBatch {
    pub changes: Vec<RowChange>,
    /// The position after these transactions, as the source writes it.
    pub position: String,
}

/// The tables of the order service that the feed follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum SourceTable {
    #[serde(rename = "orders")]
    Orders,
    #[serde(rename = "order_items")]
    Items,
}

impl SourceTable {
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    pub(super) const ALL: [SourceTable; 2] = [SourceTable::Orders, SourceTable::Items];

    pub(super) fn name(self) -> &'static str {
        match self {
            SourceTable::Orders => "orders",
            SourceTable::Items => "order_items",
        }
    }

    #[cfg(any(feature = "mysql", feature = "postgres"))]
    pub(super) fn from_name(name: &str) -> Option<SourceTable> {
        SourceTable::ALL.into_iter().find(|table| table.name() == name)
    }
}
