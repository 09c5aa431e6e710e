//! Starts payments at the gateway, and acts on its reports of charges and refunds. Knows no signatures.

use reqwest::StatusCode;
use schemars::JsonSchema;
use sea_orm::DbBackend;
use serde::Serialize;
use shop_platform::access::is_valid_id;
use shop_platform::database;
use shop_platform::gateway::{ChargeReport, ChargeRequest};
use shop_platform::third_party::CallError;
use uuid::Uuid;

use super::context::OrderContext;
use super::error::OrderError;
use super::pay::pay;
use super::tables::payment::{ActiveModel, Model};
use super::tables::{OrderState, PaymentState, order};
use super::{payment_rows, reader, refunds};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum SettlementResult {
    /// This report paid the order.
    Paid,
    /// An earlier report took effect, so this one has none.
    AlreadyProcessed,
    /// The order was closed before the charge, so the charge is refunded.
    RefundDue,
    /// The gateway has returned the money.
    Refunded,
}

/// Requests a charge for the order. A repeated request continues the same payment, so nobody is charged twice.
pub(super) async fn start(context: &OrderContext, user_id: &str, order_id: &str) -> Result<Model, OrderError> {
    let order = reader::read_own_row(&context.db, user_id, order_id).await?;
    if order.state != OrderState::Created {
        return Err(OrderError::NotPayable(order.state));
    }
    let payment = create_or_find(context, order).await?;
    if payment.state == PaymentState::Refunded {
        return Err(OrderError::PaymentEnded);
    }
    let Model { id: pay_id, order_id, amount_minor, currency, .. } = payment.clone();
    let callback_url = context.callback_url.clone();
    match context.gateway.charge(&ChargeRequest { pay_id, order_id, amount_minor, currency, callback_url }).await {
        Ok(_) => Ok(payment),
        Err(CallError::Rejected { status: StatusCode::CONFLICT, .. }) => Err(OrderError::PaymentEnded),
        Err(error) => Err(error.into()),
    }
}

async fn create_or_find(context: &OrderContext, order: order::Model) -> Result<Model, OrderError> {
    let now_ms = context.clock.now_ms();
    let payment = Model {
        id: Uuid::now_v7().to_string(),
        order_id: order.id,
        amount_minor: order.amount_minor,
        currency: order.currency,
        state: PaymentState::Started,
        charge_id: None,
        created_ms: now_ms,
        updated_ms: now_ms,
    };
    match insert(context, payment.clone()).await {
        Err(OrderError::Database(error)) if database::is_duplicate(&error) => {
            Ok(payment_rows::for_order(&context.db, &payment.order_id).await?.ok_or(error)?)
        }
        inserted => inserted.map(|()| payment),
    }
}

async fn insert(context: &OrderContext, payment: Model) -> Result<(), OrderError> {
    if context.db.get_database_backend() != DbBackend::Sqlite {
        return Ok(database::insert_all::<ActiveModel>(&context.db, vec![payment]).await?);
    }
    // This transaction only serves to join the queue of SQLite's writers: see `OrderContext::txn`.
    let tx = context.txn.begin().await?;
    database::insert_all::<ActiveModel>(&tx, vec![payment]).await?;
    tx.commit().await?;
    Ok(())
}

/// Acts on the gateway's report. After `Ok` the gateway need not report it again. Only the result `Paid` spends the nonce.
pub(super) async fn settle(
    context: &OrderContext,
    charge: &ChargeReport,
    nonce: Option<&str>,
) -> Result<SettlementResult, OrderError> {
    if !is_valid_id(&charge.charge_id) {
        return Err(OrderError::InvalidChargeId);
    }
    if !charge.refunded && pay(context, charge, nonce).await? {
        return Ok(SettlementResult::Paid);
    }
    let mut payment = confirmed_payment(context, charge).await?;
    if charge.refunded {
        let is_new = refunds::finish(context, &payment).await?;
        return Ok(if is_new { SettlementResult::Refunded } else { SettlementResult::AlreadyProcessed });
    }
    if payment.state == PaymentState::Started {
        // The charge matches the payment but did not pay the order, so the order is closed or even removed.
        if refunds::return_late_charge(context, charge).await? {
            return Ok(SettlementResult::RefundDue);
        }
        payment = confirmed_payment(context, charge).await?;
    }
    // A payment has no charge id if the report of its refund came first.
    if payment.charge_id.is_some_and(|id| id != charge.charge_id) {
        return Err(OrderError::AnotherCharge(payment.id));
    }
    Ok(SettlementResult::AlreadyProcessed)
}

/// Reads the charge's payment in a state that no failover can take back.
async fn confirmed_payment(context: &OrderContext, charge: &ChargeReport) -> Result<Model, OrderError> {
    let tx = context.txn.begin().await?;
    let payment = payment_rows::for_order(&tx, &charge.order_id).await?;
    tx.rollback_and_confirm().await?;
    match_terms(payment, charge)
}

/// Returns the payment of the charge's order. Fails if its id, amount or currency differ.
pub(super) fn match_terms(payment: Option<Model>, charge: &ChargeReport) -> Result<Model, OrderError> {
    let pay_id = charge.pay_id.clone();
    let Some(payment) = payment.filter(|payment| payment.id == pay_id) else {
        return Err(OrderError::UnknownPayment { pay_id, order_id: charge.order_id.clone() });
    };
    if payment.currency != charge.currency {
        return Err(OrderError::WrongCurrency { pay_id, expected: payment.currency, got: charge.currency.clone() });
    }
    if payment.amount_minor != charge.amount_minor {
        return Err(OrderError::WrongAmount { pay_id, expected: payment.amount_minor, got: charge.amount_minor });
    }
    Ok(payment)
}
