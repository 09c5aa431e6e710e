//! Returns money to buyers. The row of a payment says that a refund is due, and REFUND_DUE is published with it. A consumer calls
//! the gateway until the gateway agrees. The gateway refunds a payment only once, however often it is called.

use sea_orm::{DatabaseConnection, DbErr};
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderRefunded, RefundDue};
use shop_platform::gateway::{ChargeReport, GatewayClient};
use shop_platform::publisher::PublishError;
use shop_platform::third_party::CallError;
use thiserror::Error;
use txn_sdk::{Message, Transaction, TxnProducer};

use super::payments::rows;
use super::reader::{self, Order, OrderReader, ReadOrderError};
use super::tables::{OrderState, PaymentState, order, payment};
use super::workflow::{self, OrderTransition};
use super::{coupons, stock};

/// RocketMQ's longest delay level, 2 h. The first one is 1 s.
const LAST_DELAY_LEVEL: u8 = 18;
/// A refund that nobody has tried for longer than the longest delay has lost its message.
const LOST_AFTER_MS: i64 = 3 * 3600 * 1000;
/// The limit of lost refunds that are repeated at once.
const MAX_REPEATED: u64 = 100;

#[derive(Debug, Error)]
pub enum RefundError {
    #[error(transparent)]
    Read(#[from] ReadOrderError),
    #[error("order {order_id} is {state}: you get a refund while it is paid and not yet shipped; later, ask the shop")]
    NotPaid { order_id: String, state: OrderState },
    #[error("order {order_id} is {state}: nobody has paid it")]
    NeverPaid { order_id: String, state: OrderState },
    #[error(
        "order {order_id} earned a coupon that order {used_by} uses: cancel that order first, or refund it if it is paid"
    )]
    CouponUsed { order_id: String, used_by: String },
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Gateway(#[from] CallError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone)]
pub struct RefundProcessor {
    db: DatabaseConnection,
    clock: Clock,
    gateway: GatewayClient,
    txn: TxnProducer<DatabaseConnection>,
}

impl RefundProcessor {
    pub fn new(
        db: DatabaseConnection,
        clock: Clock,
        gateway: GatewayClient,
        txn: TxnProducer<DatabaseConnection>,
    ) -> RefundProcessor {
        RefundProcessor { db, clock, gateway, txn }
    }

    /// Begins the refund of an order for its buyer, unless the parcel was sent. Succeeds if the refund has begun before.
    pub async fn request(&self, user_id: &str, order_id: &str) -> Result<Order, RefundError> {
        let reader = OrderReader::new(self.db.clone());
        let order = reader.read(user_id, order_id).await?.row;
        if order.state == OrderState::Paid
            && let Some(used_by) = self.begin(&order, OrderTransition::Refund).await?
        {
            return Err(RefundError::CouponUsed { order_id: order.id, used_by });
        }
        let order = reader.read(user_id, order_id).await?;
        match order.row.state {
            state if state.is_refund() => Ok(order),
            state => Err(RefundError::NotPaid { order_id: order.row.id, state }),
        }
    }

    /// Begins the refund of a paid order for an operator, whatever became of the parcel and of the coupon that the order earned.
    pub async fn refund_by_operator(&self, order_id: &str) -> Result<Order, RefundError> {
        let unknown = || ReadOrderError::Unknown(order_id.to_owned());
        let order = reader::find(&self.db, order_id).await?.ok_or_else(unknown)?;
        if order.state.was_paid() && !order.state.is_refund() {
            self.begin(&order, OrderTransition::Return).await?;
        }
        let order = OrderReader::new(self.db.clone()).read(&order.user_id, order_id).await?;
        match order.row.state {
            state if state.is_refund() => Ok(order),
            state => Err(RefundError::NeverPaid { order_id: order.row.id, state }),
        }
    }

    /// Takes the step unless the order is in another state by now. Returns the order that has used the coupon which this one
    /// earned. That prevents a refund for the buyer, who would keep the discount.
    async fn begin(&self, order: &order::Model, step: OrderTransition) -> Result<Option<String>, PublishError> {
        let now_ms = self.clock.now_ms();
        let payment = rows::for_order(&self.db, &order.id).await?;
        let with_items = reader::with_items(&self.db, order.clone()).await?;
        let mut tx = self.txn.begin().await?;
        if !workflow::apply(&*tx, &order.id, step, now_ms).await? {
            return Ok(None);
        }
        let Some(payment) = payment else {
            // A coupon covered everything, so no money goes back.
            return commit_refunded(tx, &with_items, None, now_ms).await.map(|_| None);
        };
        let is_due = rows::change(&*tx, &payment, &[PaymentState::Paid], PaymentState::RefundDue, now_ms).await?;
        coupons::revoke(&tx, &order.id, now_ms).await?;
        let used_by = coupons::used_by(&tx, &order.id).await?;
        if is_due && (used_by.is_none() || step == OrderTransition::Return) {
            tx.publish(due(&payment, Some(&order.user_id)))?;
            tx.commit().await?;
        }
        Ok(used_by)
    }

    /// Returns a charge whose order was closed before it.
    pub async fn return_late(&self, payment: &payment::Model, charge: &ChargeReport) -> Result<bool, PublishError> {
        let mut tx = self.txn.begin().await?;
        if !rows::charged(&*tx, charge, PaymentState::RefundDue, self.clock.now_ms()).await? {
            return Ok(false);
        }
        tx.publish(due(payment, None))?;
        tx.commit().await?;
        Ok(true)
    }

    /// Requests a due refund from the gateway. If the gateway fails, a delayed message retries, for as long as it takes.
    pub async fn execute(&self, due: &RefundDue) -> Result<(), RefundError> {
        match rows::find(&self.db, &due.pay_id).await? {
            Some(payment) if payment.state == PaymentState::RefundDue => match self.gateway.refund(&payment.id).await {
                Ok(_) => self.finish(&payment).await.map(drop)?,
                Err(error) => {
                    tracing::warn!(%error, pay_id = due.pay_id, attempt = due.attempt, "a refund failed; it is tried again");
                    self.schedule_retry(&payment, due).await?;
                }
            },
            Some(_) => {}
            None => tracing::warn!(pay_id = due.pay_id, "a refund is due for a payment that does not exist"),
        }
        Ok(())
    }

    async fn schedule_retry(&self, payment: &payment::Model, due: &RefundDue) -> Result<(), PublishError> {
        let again = RefundDue { attempt: due.attempt.saturating_add(1), ..due.clone() };
        let level = again.attempt.clamp(1, LAST_DELAY_LEVEL);
        let message = events::message(events::REFUND_DUE, &due.order_id, &again).delay_level(level);
        self.publish_again(payment, message).await
    }

    /// Publishes REFUND_DUE for refunds that nobody tries any more, for example because their message became a dead letter. Returns
    /// their number.
    pub async fn repeat_lost(&self) -> Result<u64, PublishError> {
        let lost = rows::due_since(&self.db, self.clock.now_ms() - LOST_AFTER_MS, MAX_REPEATED).await?;
        for payment in &lost {
            let order = self.paid_order(payment).await?;
            self.publish_again(payment, due(payment, order.as_ref().map(|order| &*order.user_id))).await?;
        }
        Ok(lost.len() as u64)
    }

    /// Also records the time, by which a lost refund is recognised.
    async fn publish_again(&self, payment: &payment::Model, message: Message) -> Result<(), PublishError> {
        self.txn.producer().send(message).await.map_err(|e| PublishError::Queue(e.to_string()))?;
        let due = PaymentState::RefundDue;
        Ok(rows::change(&self.db, payment, &[due], due, self.clock.now_ms()).await.map(drop)?)
    }

    /// Records that the gateway has returned the money. Returns false if that was recorded before.
    pub async fn finish(&self, payment: &payment::Model) -> Result<bool, PublishError> {
        let now_ms = self.clock.now_ms();
        let mut order = self.paid_order(payment).await?;
        if order.is_none() {
            let unpaid = [PaymentState::Started, PaymentState::RefundDue];
            if rows::change(&self.db, payment, &unpaid, PaymentState::Refunded, now_ms).await? {
                return Ok(true);
            }
            // A callback about the charge may have paid the order meanwhile.
            order = self.paid_order(payment).await?;
        }
        let Some(order) = order.filter(|order| order.state != OrderState::Refunded) else { return Ok(false) };
        let order = reader::with_items(&self.db, order).await?;
        commit_refunded(self.txn.begin().await?, &order, Some(payment), now_ms).await
    }

    /// Returns the order of a payment if it was ever paid.
    async fn paid_order(&self, payment: &payment::Model) -> Result<Option<order::Model>, DbErr> {
        Ok(reader::find(&self.db, &payment.order_id).await?.filter(|order| order.state.was_paid()))
    }
}

/// The event that says that the buyer has the money back.
pub(crate) fn refunded(order: &order::Model, refunded_ms: i64) -> Message {
    let refunded = OrderRefunded {
        order_id: order.id.clone(),
        user_id: order.user_id.clone(),
        sale_id: order.sale_id.clone(),
        amount_minor: order.amount_minor,
        currency: order.currency.clone(),
        refunded_ms,
        was_shipped: order.shipped_ms.is_some(),
    };
    events::message(events::ORDER_REFUNDED, &order.id, &refunded)
}

pub(crate) fn due(payment: &payment::Model, paid_by: Option<&str>) -> Message {
    let due = RefundDue {
        order_id: payment.order_id.clone(),
        pay_id: payment.id.clone(),
        paid_by: paid_by.map(str::to_owned),
        amount_minor: payment.amount_minor,
        currency: payment.currency.clone(),
        attempt: 0,
    };
    events::message(events::REFUND_DUE, &payment.order_id, &due)
}

/// Marks the order as refunded, returns its stock, publishes ORDER_REFUNDED, and commits. Returns false, without a change, if the order is
/// refunded already.
async fn commit_refunded(
    mut tx: Transaction<DatabaseConnection>,
    order: &Order,
    payment: Option<&payment::Model>,
    now_ms: i64,
) -> Result<bool, PublishError> {
    let row = &order.row;
    if !workflow::apply(&*tx, &row.id, OrderTransition::FinishRefund, now_ms).await? {
        return Ok(false);
    }
    if let Some(payment) = payment {
        // The gateway may refund a charge before its callback about the charge has arrived.
        let any = [PaymentState::Started, PaymentState::Paid, PaymentState::RefundDue];
        rows::change(&*tx, payment, &any, PaymentState::Refunded, now_ms).await?;
    }
    coupons::release(&tx, row).await?;
    // The gateway's own staff may refund an order whose coupon is used. Then the shop bears it.
    coupons::revoke(&tx, &row.id, now_ms).await?;
    // A flash sale does not sell a refunded unit again.
    if row.sale_id.is_none() {
        stock::release(&tx, order).await?;
    }
    // The event says whether the order was shipped, and that may have happened since the caller read it.
    let order = reader::find(&*tx, &row.id).await?.ok_or_else(|| DbErr::RecordNotFound(row.id.clone()))?;
    tx.publish(refunded(&order, now_ms))?;
    tx.commit().await?;
    Ok(true)
}
