//! The products that can be ordered. Their prices are here, and never come from a client.

use std::collections::HashMap;

use schemars::JsonSchema;
use sea_orm::{
    ActiveModelTrait, ColumnTrait, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder,
    QuerySelect, Select,
};
use serde::{Deserialize, Serialize};
use shop_platform::money::{self, AmountError};
use shop_platform::{access, database};
use thiserror::Error;

use super::tables::product::{ActiveModel, Column, Entity, Model};

/// A list of products for people. A larger shop needs a search.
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
    /// Default: the currency that the product has, or CNY for a new product.
    pub currency: Option<String>,
    /// All units that the shop has ever stocked, including the sold ones.
    pub total_units: i64,
}

#[derive(Debug, Error)]
pub enum ProductError {
    #[error("a product's id is 1 to 64 printable ASCII characters without spaces")]
    Id,
    #[error("a product's name has 1 to {MAX_NAME_CHARS} characters")]
    Name,
    #[error("total_units must be from 0 to {MAX_TOTAL_UNITS}")]
    TotalUnits,
    #[error(
        "orders and flash sales have {0} units of this product: stop its sales, or set total_units to at least {0}"
    )]
    UnitsInUse(i64),
    #[error("there is no product {0:?}")]
    Unknown(String),
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub struct Products {
    db: DatabaseConnection,
}

impl Products {
    pub fn new(db: DatabaseConnection) -> Products {
        Products { db }
    }

    /// Adds the product, or changes it. Orders and sales keep their units and their prices.
    pub async fn put(&self, id: &str, new: NewProduct) -> Result<Model, ProductError> {
        if !access::is_valid_id(id) {
            return Err(ProductError::Id);
        }
        if !(1..=MAX_NAME_CHARS).contains(&new.name.chars().count()) {
            return Err(ProductError::Name);
        }
        money::check_range("price_minor", new.price_minor, money::MAX_AMOUNT_MINOR)?;
        if !(0..=MAX_TOTAL_UNITS).contains(&new.total_units) {
            return Err(ProductError::TotalUnits);
        }
        new.currency.as_deref().map_or(Ok(()), money::currency)?;
        let NewProduct { name, price_minor, currency, total_units } = new;
        let mut product = Model {
            id: id.to_owned(),
            name,
            price_minor,
            currency: currency.as_deref().unwrap_or(money::DEFAULT_CURRENCY).to_owned(),
            total_units,
            ordered_units: 0,
        };
        let tx = database::begin(&self.db).await?;
        database::insert_missing::<ActiveModel>(&tx, vec![product.clone()], Column::Id).await?;
        let stored = Entity::find_by_id(id).lock_exclusive().one(&tx).await?;
        let stored = stored.ok_or_else(|| DbErr::RecordNotFound(id.to_owned()))?;
        if total_units < stored.ordered_units {
            return Err(ProductError::UnitsInUse(stored.ordered_units));
        }
        product.ordered_units = stored.ordered_units;
        product.currency = currency.unwrap_or(stored.currency);
        let update = Entity::update_many().set(product.clone().into_active_model().reset_all());
        update.filter(Column::Id.eq(id)).exec(&tx).await?;
        tx.commit().await?;
        Ok(product)
    }

    pub async fn get(&self, id: &str) -> Result<Model, ProductError> {
        Entity::find_by_id(id).one(&self.db).await?.ok_or_else(|| ProductError::Unknown(id.to_owned()))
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
