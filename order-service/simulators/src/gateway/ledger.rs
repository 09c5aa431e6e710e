//! Moves money: creates, confirms, cancels and refunds payments. Each change and its event are one transaction.

use std::sync::Arc;

use sea_orm::entity::prelude::*;
use sea_orm::{DatabaseTransaction, IntoActiveModel, QueryOrder, QuerySelect};
use serde_json::Value;
use shop_platform::clock::Clock;
use shop_platform::database;
use thiserror::Error;
use tokio::sync::Notify;
use uuid::Uuid;

use super::faults::{FaultInjector, GatewayFault};
use super::tables::intent::{self, IntentStatus};
use super::tables::refund::{self, RefundStatus};
use super::tables::{event, idempotency_key};
use super::{ALIPAY, DECLINED_CARD, PROCESSING_ACCOUNT, SECURE_CARD, objects};

#[derive(Debug, Error)]
pub(super) enum LedgerError {
    #[error("There is no payment with this id.")]
    Unknown,
    #[error("The payment does not allow this in its status, {}.", .0.to_value())]
    Status(IntentStatus),
    #[error("This payment method needs a return_url.")]
    NoReturnUrl,
    #[error("The amount must be from 1 to what is not refunded yet, {0}.")]
    RefundAmount(i64),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug)]
pub(super) struct Ledger {
    pub(super) db: DatabaseConnection,
    pub(super) clock: Clock,
    pub(super) faults: FaultInjector,
    pub(super) public_url: Arc<str>,
    /// Signals that a webhook has become due.
    pub(super) changed: Arc<Notify>,
}

impl Ledger {
    pub(super) async fn create_tables(&self) -> Result<(), DbErr> {
        database::create_table(&self.db, intent::Entity).await?;
        database::create_table(&self.db, refund::Entity).await?;
        database::create_table(&self.db, event::Entity).await?;
        database::create_table(&self.db, idempotency_key::Entity).await
    }

    pub(super) async fn commit(&self, tx: DatabaseTransaction) -> Result<(), DbErr> {
        tx.commit().await?;
        self.changed.notify_one();
        Ok(())
    }

    pub(super) async fn create(&self, tx: &DatabaseTransaction, terms: intent::Model) -> Result<intent::Model, DbErr> {
        let row = intent::Model { id: new_id("pi"), created_ms: self.clock.now_ms(), ..terms };
        database::insert_all::<intent::ActiveModel>(tx, vec![row.clone()]).await?;
        Ok(row)
    }

    pub(super) async fn confirm(
        &self,
        tx: &DatabaseTransaction,
        id: &str,
        return_url: Option<String>,
    ) -> Result<intent::Model, LedgerError> {
        let row = intent::Model { return_url, ..lock_in(tx, id, &[IntentStatus::RequiresConfirmation]).await? };
        let status = match row.method.as_str() {
            ALIPAY | SECURE_CARD if row.return_url.is_none() => return Err(LedgerError::NoReturnUrl),
            ALIPAY | SECURE_CARD => IntentStatus::RequiresAction,
            PROCESSING_ACCOUNT => IntentStatus::Processing,
            method => {
                let is_approved = method != DECLINED_CARD && !self.faults.hits(GatewayFault::DeclineCharge);
                return Ok(self.charge_or_decline(tx, row, is_approved).await?);
            }
        };
        let row = intent::Model { status, ..row };
        save(tx, &row).await?;
        Ok(row)
    }

    /// The buyer pays or declines on the gateway's page.
    pub(super) async fn decide(&self, id: &str, is_approved: bool) -> Result<intent::Model, LedgerError> {
        let tx = database::begin(&self.db).await?;
        let row = lock_in(&tx, id, &[IntentStatus::RequiresAction]).await?;
        let row = self.charge_or_decline(&tx, row, is_approved).await?;
        self.commit(tx).await?;
        Ok(row)
    }

    async fn charge_or_decline(
        &self,
        tx: &DatabaseTransaction,
        row: intent::Model,
        is_approved: bool,
    ) -> Result<intent::Model, DbErr> {
        if !is_approved {
            let row = intent::Model { status: IntentStatus::RequiresPaymentMethod, ..row };
            return self.change(tx, row, "payment_intent.payment_failed").await;
        }
        let received_minor = row.amount_minor - i64::from(self.faults.hits(GatewayFault::ShortCharge));
        let charged_ms = Some(self.clock.now_ms());
        let row = intent::Model { status: IntentStatus::Succeeded, received_minor, charged_ms, ..row };
        self.change(tx, row, "payment_intent.succeeded").await
    }

    pub(super) async fn cancel(&self, tx: &DatabaseTransaction, id: &str) -> Result<intent::Model, LedgerError> {
        let open =
            [IntentStatus::RequiresConfirmation, IntentStatus::RequiresAction, IntentStatus::RequiresPaymentMethod];
        let row = intent::Model { status: IntentStatus::Canceled, ..lock_in(tx, id, &open).await? };
        Ok(self.change(tx, row, "payment_intent.canceled").await?)
    }

    /// Refunds an amount, or all that no earlier refund covers.
    pub(super) async fn refund(
        &self,
        tx: &DatabaseTransaction,
        id: &str,
        amount_minor: Option<i64>,
        status: RefundStatus,
    ) -> Result<refund::Model, LedgerError> {
        let payment = lock_in(tx, id, &[IntentStatus::Succeeded]).await?;
        let earlier = refunds(tx, id).await?;
        let pending = earlier.iter().filter(|refund| refund.status == RefundStatus::Pending);
        let left_minor = payment.kept_minor() - pending.map(|refund| refund.amount_minor).sum::<i64>();
        let amount_minor = amount_minor.unwrap_or(left_minor);
        if !(1..=left_minor).contains(&amount_minor) {
            return Err(LedgerError::RefundAmount(left_minor));
        }
        let row = refund::Model {
            id: new_id("re"),
            intent_id: payment.id.clone(),
            amount_minor,
            currency: payment.currency.clone(),
            status,
            created_ms: self.clock.now_ms(),
        };
        database::insert_all::<refund::ActiveModel>(tx, vec![row.clone()]).await?;
        self.book_refund(tx, payment, &row, "refund.created").await?;
        Ok(row)
    }

    /// The banks end all pending refunds. Returns their number.
    pub(super) async fn end_pending_refunds(&self, has_succeeded: bool) -> Result<u64, LedgerError> {
        let (status, kind) = if has_succeeded {
            (RefundStatus::Succeeded, "refund.updated")
        } else {
            (RefundStatus::Failed, "refund.failed")
        };
        let is_pending = || refund::Column::Status.eq(RefundStatus::Pending);
        let mut ended = 0;
        for row in refund::Entity::find().filter(is_pending()).all(&self.db).await? {
            let tx = database::begin(&self.db).await?;
            let payment = lock_in(&tx, &row.intent_id, &[IntentStatus::Succeeded]).await?;
            let update = refund::Entity::update_many().col_expr(refund::Column::Status, Expr::value(status));
            if update.filter(refund::Column::Id.eq(&row.id)).filter(is_pending()).exec(&tx).await?.rows_affected == 1 {
                self.book_refund(&tx, payment, &refund::Model { status, ..row }, kind).await?;
                ended += 1;
            }
            self.commit(tx).await?;
        }
        Ok(ended)
    }

    async fn book_refund(
        &self,
        tx: &DatabaseTransaction,
        mut payment: intent::Model,
        refund: &refund::Model,
        kind: &str,
    ) -> Result<(), DbErr> {
        if refund.status == RefundStatus::Succeeded {
            payment.refunded_minor += refund.amount_minor;
            save(tx, &payment).await?;
        }
        self.add_event(tx, kind, &payment.id, &objects::refund(refund)).await
    }

    async fn change(&self, tx: &DatabaseTransaction, row: intent::Model, kind: &str) -> Result<intent::Model, DbErr> {
        save(tx, &row).await?;
        self.add_event(tx, kind, &row.id, &objects::intent(&row, &self.public_url, None)).await?;
        Ok(row)
    }

    async fn add_event(
        &self,
        tx: &DatabaseTransaction,
        kind: &str,
        intent_id: &str,
        object: &Value,
    ) -> Result<(), DbErr> {
        let id = new_id("evt");
        let now_ms = self.clock.now_ms();
        let is_lost = self.faults.hits(GatewayFault::LoseWebhook);
        let row = event::Model {
            body: objects::event(&id, kind, object, now_ms).to_string(),
            id,
            kind: kind.to_owned(),
            intent_id: intent_id.to_owned(),
            created_ms: now_ms,
            acknowledged_ms: is_lost.then_some(now_ms),
            is_repeated: !is_lost && self.faults.hits(GatewayFault::RepeatWebhook),
            failed_attempts: 0,
            next_attempt_ms: now_ms,
        };
        database::insert_all::<event::ActiveModel>(tx, vec![row]).await
    }
}

pub(super) async fn find(db: &impl ConnectionTrait, id: &str) -> Result<intent::Model, LedgerError> {
    intent::Entity::find_by_id(id).one(db).await?.ok_or(LedgerError::Unknown)
}

/// Returns the refunds of a payment, newest first.
pub(super) async fn refunds(db: &impl ConnectionTrait, id: &str) -> Result<Vec<refund::Model>, DbErr> {
    refund::Entity::find().filter(refund::Column::IntentId.eq(id)).order_by_desc(refund::Column::Id).all(db).await
}

async fn lock_in(tx: &DatabaseTransaction, id: &str, allowed: &[IntentStatus]) -> Result<intent::Model, LedgerError> {
    let row = intent::Entity::find_by_id(id).lock_exclusive().one(tx).await?.ok_or(LedgerError::Unknown)?;
    if allowed.contains(&row.status) { Ok(row) } else { Err(LedgerError::Status(row.status)) }
}

async fn save(tx: &DatabaseTransaction, row: &intent::Model) -> Result<(), DbErr> {
    let update = intent::Entity::update_many().set(row.clone().into_active_model().reset_all());
    update.filter(intent::Column::Id.eq(&row.id)).exec(tx).await.map(drop)
}

/// Ids sort by their time.
fn new_id(prefix: &str) -> String {
    format!("{prefix}_{}", Uuid::now_v7().simple())
}
