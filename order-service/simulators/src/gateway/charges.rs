//! The gateway's table of charges, refunds and unacknowledged callbacks.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;
use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::sea_query::Expr;
use sea_orm::{DatabaseConnection, ExprTrait, QueryOrder, QuerySelect};
use serde::{Deserialize, Serialize};
use shop_platform::access::is_valid_id;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::gateway::{ChargeReport, ChargeRequest, StatementCursor, StatementPage};
use shop_platform::money::{self, AmountError};
use thiserror::Error;
use tokio::sync::Notify;
use uuid::Uuid;

/// Charges in a page of the statement.
const PAGE_SIZE: u64 = 500;
/// The length of a column of text on MySQL and MariaDB.
const MAX_URL_BYTES: usize = 255;
/// A change is committed within this time after its timestamp.
const COMMIT_WITHIN_MS: i64 = 60_000;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Charge")]
#[sea_orm(table_name = "charges")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub id: String,
    #[sea_orm(unique)]
    pub pay_id: String,
    /// The merchant cancelled the payment before any charge. The row only blocks its `pay_id`.
    pub is_cancelled: bool,
    pub order_id: String,
    pub amount_minor: i64,
    pub currency: String,
    pub callback_url: String,
    /// Scheme, host and port of the URL. A merchant may use several paths there.
    pub callback_address: String,
    pub charged_ms: i64,
    pub refunded_ms: Option<i64>,
    /// When the charge was made or refunded, whatever came last.
    #[sea_orm(indexed)]
    pub changed_ms: i64,
    /// When the merchant accepted the callback about the last change.
    #[sea_orm(indexed)]
    pub acknowledged_ms: Option<i64>,
    pub attempts: i64,
    // It has no index, because PostgreSQL would choose that one and read all acknowledged charges to find the due ones.
    pub next_attempt_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

pub type Charge = Model;

impl Model {
    pub fn report(&self) -> ChargeReport {
        ChargeReport {
            charge_id: self.id.clone(),
            pay_id: self.pay_id.clone(),
            order_id: self.order_id.clone(),
            amount_minor: self.amount_minor,
            currency: self.currency.clone(),
            refunded: self.refunded_ms.is_some(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChargeTotals {
    pub charges: u64,
    /// Charges whose merchant has acknowledged the callback.
    pub acknowledged: u64,
    pub refunded: u64,
}

#[derive(Debug, Error)]
pub enum ChargeError {
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error("{0} must have 1 to 64 printable ASCII characters without spaces")]
    Id(&'static str),
    #[error("callback_url must be an http URL of at most {MAX_URL_BYTES} bytes")]
    CallbackUrl,
    #[error("payment {0} was charged with other terms")]
    OtherTerms(String),
    #[error("payment {0} was cancelled")]
    Cancelled(String),
    #[error("no charge of payment {0}")]
    Unknown(String),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub struct ChargeStore {
    db: DatabaseConnection,
    clock: Clock,
    /// Signals that a callback has become due.
    pub(super) changed: Arc<Notify>,
}

impl ChargeStore {
    /// Opens the table. Creates it if it is missing.
    pub async fn open(db: DatabaseConnection, clock: Clock) -> Result<ChargeStore, DbErr> {
        database::create_table(&db, Entity).await?;
        Ok(ChargeStore { db, clock, changed: Arc::default() })
    }

    pub async fn charge(&self, request: &ChargeRequest) -> Result<Charge, ChargeError> {
        let ids = [("pay_id", &request.pay_id), ("order_id", &request.order_id)];
        if let Some((name, _)) = ids.into_iter().find(|(_, id)| !is_valid_id(id)) {
            return Err(ChargeError::Id(name));
        }
        money::check_range("amount_minor", request.amount_minor, money::MAX_AMOUNT_MINOR)?;
        money::currency(&request.currency)?;
        let callback_address = address(&request.callback_url).ok_or(ChargeError::CallbackUrl)?;
        let now = self.clock.now_ms();
        let charge = Model {
            id: Uuid::now_v7().to_string(),
            pay_id: request.pay_id.clone(),
            order_id: request.order_id.clone(),
            amount_minor: request.amount_minor,
            currency: request.currency.clone(),
            callback_url: request.callback_url.clone(),
            callback_address,
            charged_ms: now,
            changed_ms: now,
            next_attempt_ms: now,
            ..Model::default()
        };
        match database::insert_all::<ActiveModel>(&self.db, vec![charge.clone()]).await {
            Err(error) if database::is_duplicate(&error) => return self.charged_before(request).await,
            inserted => inserted?,
        }
        self.changed.notify_one();
        Ok(charge)
    }

    /// Returns the charge of a payment, or prevents it.
    pub async fn cancel(&self, pay_id: &str) -> Result<Option<ChargeReport>, ChargeError> {
        if !is_valid_id(pay_id) {
            return Err(ChargeError::Id("pay_id"));
        }
        let id = Uuid::now_v7().to_string();
        let row = Model { id, pay_id: pay_id.into(), is_cancelled: true, acknowledged_ms: Some(0), ..Model::default() };
        database::insert_missing::<ActiveModel>(&self.db, vec![row], Column::PayId).await?;
        Ok(charges().filter(Column::PayId.eq(pay_id)).one(&self.db).await?.as_ref().map(Model::report))
    }

    async fn charged_before(&self, request: &ChargeRequest) -> Result<Charge, ChargeError> {
        let charge = self.for_payment(&request.pay_id).await?;
        let same = charge.order_id == request.order_id
            && charge.amount_minor == request.amount_minor
            && charge.currency == request.currency;
        if same { Ok(charge) } else { Err(ChargeError::OtherTerms(charge.pay_id)) }
    }

    pub async fn for_payment(&self, pay_id: &str) -> Result<Charge, ChargeError> {
        let charge = Entity::find().filter(Column::PayId.eq(pay_id)).one(&self.db).await?;
        let charge = charge.ok_or_else(|| ChargeError::Unknown(pay_id.to_owned()))?;
        if charge.is_cancelled { Err(ChargeError::Cancelled(charge.pay_id)) } else { Ok(charge) }
    }

    /// Refunds the charge, once. The merchant gets a callback about the refund.
    pub async fn refund(&self, pay_id: &str) -> Result<Charge, ChargeError> {
        self.record_refund(pay_id, None).await
    }

    /// Refunds the charge, once, and marks the callback as acknowledged so that it is never sent.
    pub(super) async fn refund_without_callback(&self, pay_id: &str) -> Result<Charge, ChargeError> {
        self.record_refund(pay_id, Some(self.clock.now_ms())).await
    }

    async fn record_refund(&self, pay_id: &str, acknowledged_ms: Option<i64>) -> Result<Charge, ChargeError> {
        let now_ms = self.clock.now_ms();
        Entity::update_many()
            .col_expr(Column::RefundedMs, Expr::value(now_ms))
            .col_expr(Column::ChangedMs, Expr::value(now_ms))
            .col_expr(Column::AcknowledgedMs, Expr::value(acknowledged_ms))
            .col_expr(Column::Attempts, Expr::value(0))
            .col_expr(Column::NextAttemptMs, Expr::value(now_ms))
            .filter(Column::PayId.eq(pay_id))
            .filter(Column::RefundedMs.is_null())
            .filter(Column::IsCancelled.eq(false))
            .exec(&self.db)
            .await?;
        self.changed.notify_one();
        self.for_payment(pay_id).await
    }

    pub async fn totals(&self) -> Result<ChargeTotals, DbErr> {
        Ok(ChargeTotals {
            charges: charges().count(&self.db).await?,
            acknowledged: charges().filter(Column::AcknowledgedMs.is_not_null()).count(&self.db).await?,
            refunded: charges().filter(Column::RefundedMs.is_not_null()).count(&self.db).await?,
        })
    }

    /// Lists charges by their last change, so that a merchant can compare them with its own records.
    pub async fn statement(&self, after: &StatementCursor) -> Result<StatementPage, DbErr> {
        let later = Column::ChangedMs.gt(after.after_ms);
        let next = Column::ChangedMs.eq(after.after_ms).and(Column::Id.gt(&after.after_id));
        let complete_ms = self.clock.now_ms() - COMMIT_WITHIN_MS;
        let found = charges().filter(Column::ChangedMs.gte(after.after_ms)).filter(later.or(next));
        let found =
            found.order_by_asc(Column::ChangedMs).order_by_asc(Column::Id).limit(PAGE_SIZE).all(&self.db).await?;
        let is_full = found.len() as u64 == PAGE_SIZE;
        let last = if is_full { found.last() } else { None };
        let next = last.map(|last| StatementCursor { after_ms: last.changed_ms, after_id: last.id.clone() });
        Ok(StatementPage { charges: found.iter().map(Model::report).collect(), next, complete_ms })
    }

    /// Charges with an unacknowledged callback whose next attempt is due, oldest first. Addresses that are `busy` are left out.
    pub(super) async fn due(&self, limit: u64, busy: &[&str]) -> Result<Vec<Charge>, DbErr> {
        let others = Column::CallbackAddress.is_not_in(busy.iter().copied());
        let unacknowledged = Entity::find().filter(Column::AcknowledgedMs.is_null()).filter(others);
        let due = unacknowledged.filter(Column::NextAttemptMs.lte(self.clock.now_ms()));
        due.order_by_asc(Column::NextAttemptMs).limit(limit).all(&self.db).await
    }

    pub(super) async fn acknowledge(&self, reported: &[Charge]) -> Result<(), DbErr> {
        if reported.is_empty() {
            return Ok(());
        }
        // A refund during the callback needs a callback of its own.
        let refunds: Vec<_> = reported.iter().filter(|charge| charge.refunded_ms.is_some()).map(|it| &it.id).collect();
        let update = Entity::update_many()
            .col_expr(Column::AcknowledgedMs, Expr::value(self.clock.now_ms()))
            .filter(Column::Id.is_in(reported.iter().map(|charge| &charge.id)))
            .filter(Column::RefundedMs.is_null().or(Column::Id.is_in(refunds)));
        update.exec(&self.db).await.map(drop)
    }

    pub(super) async fn retry_later(&self, charge: &Charge) -> Result<(), DbErr> {
        let attempts = charge.attempts.saturating_add(1);
        let next = self.clock.now_ms().saturating_add(retry_delay_ms(attempts));
        let update = Entity::update_many()
            .col_expr(Column::Attempts, Expr::value(attempts))
            .col_expr(Column::NextAttemptMs, Expr::value(next));
        update.filter(Column::Id.eq(&charge.id)).exec(&self.db).await.map(drop)
    }
}

fn charges() -> Select<Entity> {
    Entity::find().filter(Column::IsCancelled.eq(false))
}

/// Returns scheme, host and port of an `http` URL that fits its column.
fn address(url: &str) -> Option<String> {
    let url = Url::parse(url).ok().filter(|parsed| parsed.scheme() == "http" && url.len() <= MAX_URL_BYTES)?;
    Some(url.origin().ascii_serialization())
}

fn retry_delay_ms(attempts: i64) -> i64 {
    let doublings = u32::try_from(attempts.clamp(1, 16) - 1).unwrap_or(0);
    let delay = MIN_RETRY_DELAY.saturating_mul(1 << doublings).min(MAX_RETRY_DELAY);
    i64::try_from(delay.as_millis()).unwrap_or(i64::MAX)
}
