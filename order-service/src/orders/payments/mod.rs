//! Starts payments at the gateway, and settles them once the gateway reports a charge. One transaction changes the payment's row
//! and the order's state, and publishes ORDER_PAID. Knows no HTTP and no signatures.

pub mod rows;

use schemars::JsonSchema;
use sea_orm::{ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbErr, IntoActiveModel};
use serde::Serialize;
use shop_platform::access::is_valid_id;
use shop_platform::clock::Clock;
use shop_platform::gateway::{ChargeReport, ChargeRequest, GatewayClient};
use shop_platform::publisher::PublishError;
use shop_platform::third_party::CallError;
use shop_platform::{database, events};
use thiserror::Error;
use txn_sdk::TxnProducer;
use uuid::Uuid;

use super::reader::{self, ReadOrderError};
use super::refunds::RefundProcessor;
use super::tables::payment::Model;
use super::tables::{OrderState, PaymentState, order};
use super::workflow::{self, OrderTransition};

#[derive(Debug, Error)]
pub enum StartPaymentError {
    #[error(transparent)]
    Read(#[from] ReadOrderError),
    #[error("order {order_id} is {state}: only an unpaid order can be paid")]
    NotPayable { order_id: String, state: OrderState },
    #[error("the gateway has returned the money for order {0}: place a new order")]
    Returned(String),
    #[error(transparent)]
    Gateway(#[from] CallError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Debug, Error)]
pub enum SettlePaymentError {
    #[error("no payment {pay_id} of order {order_id}")]
    UnknownOrder { pay_id: String, order_id: String },
    #[error("amount mismatch for payment {pay_id}: expected {expected}, got {got}")]
    WrongAmount { pay_id: String, expected: i64, got: i64 },
    #[error("currency mismatch for payment {pay_id}: expected {expected}, got {got:?}")]
    WrongCurrency { pay_id: String, expected: String, got: String },
    #[error("charge_id must have 1 to 64 printable ASCII characters without spaces")]
    ChargeId,
    #[error("payment {pay_id} was settled by another charge")]
    AnotherCharge { pay_id: String },
    #[error("payment {pay_id} is refunded here, but the gateway says that it still has the money")]
    NotReturned { pay_id: String },
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettlementResult {
    /// This report paid the order.
    Paid,
    /// An earlier report took effect, so this one has none.
    AlreadyProcessed,
    /// The order was closed before the charge, so the charge is refunded.
    RefundDue,
    /// The gateway has returned the money.
    Refunded,
}

#[derive(Clone)]
pub struct PaymentProcessor {
    db: DatabaseConnection,
    clock: Clock,
    gateway: GatewayClient,
    txn: TxnProducer<DatabaseConnection>,
    refunds: RefundProcessor,
    callback_url: String,
}

impl PaymentProcessor {
    pub fn new(
        db: DatabaseConnection,
        clock: Clock,
        gateway: GatewayClient,
        txn: TxnProducer<DatabaseConnection>,
        refunds: RefundProcessor,
        callback_url: String,
    ) -> PaymentProcessor {
        PaymentProcessor { db, clock, gateway, txn, refunds, callback_url }
    }

    /// Requests a charge for the order. A repeated request continues the same payment, so nobody is charged twice.
    pub async fn start(&self, user_id: &str, order_id: &str) -> Result<Model, StartPaymentError> {
        let order = reader::find_own(&self.db, user_id, order_id).await?;
        if order.state != OrderState::Created {
            return Err(StartPaymentError::NotPayable { order_id: order.id, state: order.state });
        }
        let payment = self.create_or_find_payment(&order).await?;
        if payment.state == PaymentState::Refunded {
            return Err(StartPaymentError::Returned(order.id));
        }
        let request = ChargeRequest {
            pay_id: payment.id.clone(),
            order_id: payment.order_id.clone(),
            amount_minor: payment.amount_minor,
            currency: payment.currency.clone(),
            callback_url: self.callback_url.clone(),
        };
        self.gateway.charge(&request).await?;
        Ok(payment)
    }

    async fn create_or_find_payment(&self, order: &order::Model) -> Result<Model, DbErr> {
        let now = self.clock.now_ms();
        let payment = Model {
            id: Uuid::now_v7().to_string(),
            order_id: order.id.clone(),
            amount_minor: order.amount_minor,
            currency: order.currency.clone(),
            state: PaymentState::Started,
            charge_id: None,
            created_ms: now,
            updated_ms: now,
        };
        match payment.into_active_model().insert(&self.db).await {
            Err(error) if database::is_duplicate(&error) => {
                rows::for_order(&self.db, &order.id).await?.ok_or(DbErr::RecordNotFound(order.id.clone()))
            }
            inserted => inserted,
        }
    }

    /// Acts on the gateway's report of a charge or a refund. After `Ok` the gateway need not report it again.
    pub async fn settle(&self, charge: &ChargeReport) -> Result<SettlementResult, SettlePaymentError> {
        let payment = self.check(charge).await?;
        if charge.refunded {
            let is_new = self.refunds.finish(&payment).await?;
            return Ok(if is_new { SettlementResult::Refunded } else { SettlementResult::AlreadyProcessed });
        }
        if payment.state != PaymentState::Started {
            return repeated(&payment, charge);
        }
        // The buyer may have removed the closed order. Its late charge goes back all the same.
        let is_paid_now = match reader::find(&self.db, &payment.order_id).await? {
            Some(order) if order.state == OrderState::Created => self.pay(order, charge).await?,
            _ => false,
        };
        if is_paid_now { Ok(SettlementResult::Paid) } else { self.settle_late_charge(charge).await }
    }

    /// Settles a charge of a statement that was read after `began_ms`. Fails if the statement lacks a refund from before that time.
    pub async fn compare(&self, charge: &ChargeReport, began_ms: i64) -> Result<SettlementResult, SettlePaymentError> {
        let settled = self.settle(charge).await?;
        if settled == SettlementResult::AlreadyProcessed && !charge.refunded {
            let payment = self.check(charge).await?;
            if payment.state == PaymentState::Refunded && payment.updated_ms < began_ms {
                return Err(SettlePaymentError::NotReturned { pay_id: payment.id });
            }
        }
        Ok(settled)
    }

    /// Returns the payment of a report. Fails if amount, currency or order differ.
    async fn check(&self, charge: &ChargeReport) -> Result<Model, SettlePaymentError> {
        if !is_valid_id(&charge.charge_id) {
            return Err(SettlePaymentError::ChargeId);
        }
        let payment = rows::find(&self.db, &charge.pay_id).await?;
        let payment = payment.filter(|it| it.order_id == charge.order_id).ok_or_else(|| unknown(charge))?;
        let pay_id = charge.pay_id.clone();
        if payment.currency != charge.currency {
            let got = charge.currency.clone();
            return Err(SettlePaymentError::WrongCurrency { pay_id, expected: payment.currency, got });
        }
        if payment.amount_minor != charge.amount_minor {
            let got = charge.amount_minor;
            return Err(SettlePaymentError::WrongAmount { pay_id, expected: payment.amount_minor, got });
        }
        Ok(payment)
    }

    /// Returns false if the order or the payment changed in the meantime. The transaction is then dropped, which rolls it
    /// back and cancels its message.
    async fn pay(&self, order: order::Model, charge: &ChargeReport) -> Result<bool, PublishError> {
        let now_ms = self.clock.now_ms();
        let paid = reader::with_items(&self.db, order).await?.paid(now_ms);
        // The message is known already, so its half message can travel before the transaction holds a lock.
        let tx = self.txn.begin_with(events::message(events::ORDER_PAID, &paid.order_id, &paid)).await?;
        if !mark_paid(&tx, charge, now_ms).await? {
            return Ok(false);
        }
        tx.commit().await?;
        Ok(true)
    }

    /// Handles a charge whose order is no longer unpaid: a parallel report paid it, or somebody closed it.
    async fn settle_late_charge(&self, charge: &ChargeReport) -> Result<SettlementResult, SettlePaymentError> {
        let payment = self.check(charge).await?;
        if payment.state == PaymentState::Started && self.refunds.return_late(&payment, charge).await? {
            return Ok(SettlementResult::RefundDue);
        }
        repeated(&self.check(charge).await?, charge)
    }
}

/// The core of a payment: two updates, in the transaction that publishes ORDER_PAID.
async fn mark_paid(tx: &impl ConnectionTrait, charge: &ChargeReport, now_ms: i64) -> Result<bool, DbErr> {
    Ok(workflow::apply(tx, &charge.order_id, OrderTransition::Pay, now_ms).await?
        && rows::charged(tx, charge, PaymentState::Paid, now_ms).await?)
}

fn repeated(payment: &Model, charge: &ChargeReport) -> Result<SettlementResult, SettlePaymentError> {
    if payment.charge_id.as_deref() == Some(charge.charge_id.as_str()) {
        Ok(SettlementResult::AlreadyProcessed)
    } else {
        Err(SettlePaymentError::AnotherCharge { pay_id: payment.id.clone() })
    }
}

fn unknown(charge: &ChargeReport) -> SettlePaymentError {
    SettlePaymentError::UnknownOrder { pay_id: charge.pay_id.clone(), order_id: charge.order_id.clone() }
}
