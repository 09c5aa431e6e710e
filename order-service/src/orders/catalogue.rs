//! The products that can be ordered. Their prices are here, and never come from a client.

use std::collections::HashMap;

use schemars::JsonSchema;
use sea_orm::sea_query::OnConflict;
use sea_orm::{
    ColumnTrait, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder, QuerySelect, Select,
};
use serde::{Deserialize, Serialize};
use shop_platform::access;
use shop_platform::money::{self, AmountError};
use thiserror::Error;

use super::tables::product::{Column, Entity, Model};

/// A list of products for people. A larger catalogue needs a search.
const LIST_LIMIT: u64 = 200;
const MAX_NAME_CHARS: usize = 100;
/// The limit of a product's stock. A JavaScript number still represents it exactly.
const MAX_TOTAL_UNITS: i64 = 1_000_000_000_000;

/// An operator's definition of a product.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewProduct {
    pub name: String,
    pub price_minor: i64,
    #[serde(default = "money::cny")]
    pub currency: String,
    /// All units that the shop has ever stocked, including the sold ones.
    pub total_units: i64,
}

#[derive(Debug, Error)]
pub enum ProductError {
    #[error("a product's id is 1 to 64 printable ASCII characters without spaces")]
    Id,
    #[error("a product's name has 1 to {MAX_NAME_CHARS} characters")]
    Name,
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub struct Catalogue {
    db: DatabaseConnection,
}

impl Catalogue {
    pub fn new(db: DatabaseConnection) -> Catalogue {
        Catalogue { db }
    }

    /// Adds the product, or changes it. Orders keep their units, and the price at which they were placed.
    pub async fn put(&self, id: &str, new: NewProduct) -> Result<Model, ProductError> {
        if !access::is_valid_id(id) {
            return Err(ProductError::Id);
        }
        if !(1..=MAX_NAME_CHARS).contains(&new.name.chars().count()) {
            return Err(ProductError::Name);
        }
        money::check_range("price_minor", new.price_minor, money::MAX_AMOUNT_MINOR)?;
        money::check_range("total_units", new.total_units, MAX_TOTAL_UNITS)?;
        money::currency(&new.currency)?;
        let NewProduct { name, price_minor, currency, total_units } = new;
        let product = Model { id: id.to_owned(), name, price_minor, currency, total_units, ordered_units: 0 };
        let mut replaces = OnConflict::column(Column::Id);
        replaces.update_columns([Column::Name, Column::PriceMinor, Column::Currency, Column::TotalUnits]);
        Entity::insert(product.into_active_model()).on_conflict(replaces).exec_without_returning(&self.db).await?;
        let stored = Entity::find_by_id(id.to_owned()).one(&self.db).await?;
        Ok(stored.ok_or_else(|| DbErr::RecordNotFound(id.to_owned()))?)
    }

    pub async fn list(&self) -> Result<Vec<Model>, DbErr> {
        listed().all(&self.db).await
    }

    /// Returns the products that exist, by their ids.
    pub async fn find(&self, ids: impl Iterator<Item = &str>) -> Result<HashMap<String, Model>, DbErr> {
        let found = Entity::find().filter(Column::Id.is_in(ids)).all(&self.db).await?;
        Ok(found.into_iter().map(|product| (product.id.clone(), product)).collect())
    }
}

/// Selects the products that a list shows.
pub(super) fn listed() -> Select<Entity> {
    Entity::find().order_by_asc(Column::Id).limit(LIST_LIMIT)
}
