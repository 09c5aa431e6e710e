//! The carrier's table of parcels. Each order of the merchant has one parcel, however often the merchant hands it over.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::sea_query::Expr;
use serde::{Deserialize, Serialize};
use shop_platform::access::is_valid_id;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::partners::ParcelHandoverRequest;
use thiserror::Error;
use uuid::Uuid;

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Parcel")]
#[sea_orm(table_name = "parcels")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: String,
    #[sea_orm(unique)]
    pub tracking_id: String,
    /// `None` if the merchant recalled the parcel before it handed it over.
    pub taken_ms: Option<i64>,
    pub recalled_ms: Option<i64>,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

pub type Parcel = Model;

#[derive(Debug, Error)]
pub enum CarrierError {
    #[error("an order's id has 1 to 64 printable characters, got {0:?}")]
    Id(String),
    #[error("no parcel of order {0}")]
    Unknown(String),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub(super) struct ParcelStore {
    db: DatabaseConnection,
    clock: Clock,
}

impl ParcelStore {
    pub(super) async fn open(db: DatabaseConnection, clock: Clock) -> Result<ParcelStore, DbErr> {
        database::create_table(&db, Entity).await?;
        Ok(ParcelStore { db, clock })
    }

    /// Takes the parcels, except for those that were recalled before.
    pub(super) async fn take(&self, handovers: Vec<ParcelHandoverRequest>) -> Result<Vec<Parcel>, CarrierError> {
        let ids: Vec<String> = handovers.into_iter().map(|handover| handover.order_id).collect();
        self.insert(&ids, Some(self.clock.now_ms())).await?;
        Ok(Entity::find().filter(Column::OrderId.is_in(ids)).all(&self.db).await?)
    }

    /// Returns the parcel to the merchant. If the carrier does not have it, it will not take it any more.
    pub(super) async fn recall(&self, order_id: &str) -> Result<Parcel, CarrierError> {
        let now_ms = self.clock.now_ms();
        self.insert(&[order_id.to_owned()], None).await?;
        let recall = Entity::update_many().col_expr(Column::RecalledMs, Expr::value(now_ms));
        recall.filter(Column::OrderId.eq(order_id)).filter(Column::RecalledMs.is_null()).exec(&self.db).await?;
        self.for_order(order_id).await
    }

    /// Inserts a parcel for each order that has none yet.
    async fn insert(&self, order_ids: &[String], taken_ms: Option<i64>) -> Result<(), CarrierError> {
        let mut parcels = Vec::new();
        for order_id in order_ids {
            if !is_valid_id(order_id) {
                return Err(CarrierError::Id(order_id.clone()));
            }
            parcels.push(Model { order_id: order_id.clone(), tracking_id: tracking_id(), taken_ms, recalled_ms: None });
        }
        Ok(database::insert_missing::<ActiveModel>(&self.db, parcels, Column::OrderId).await?)
    }

    pub(super) async fn for_order(&self, order_id: &str) -> Result<Parcel, CarrierError> {
        let parcel = Entity::find_by_id(order_id.to_owned()).one(&self.db).await?;
        parcel.ok_or_else(|| CarrierError::Unknown(order_id.to_owned()))
    }

    /// Counts the parcels that were taken and not recalled.
    pub(super) async fn count(&self) -> Result<u64, DbErr> {
        Entity::find().filter(Column::TakenMs.is_not_null()).filter(Column::RecalledMs.is_null()).count(&self.db).await
    }
}

/// Short enough for a text message, and too long to guess.
fn tracking_id() -> String {
    let random = Uuid::new_v4().simple().to_string();
    format!("P{}", random[..16].to_uppercase())
}
