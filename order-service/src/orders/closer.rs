//! Closes unpaid orders: after a delayed message, which every unpaid order has, or at the request of the buyer. One transaction
//! changes the order's state, gives its stock and its coupon back, and publishes ORDER_CLOSED. Repeated messages have no
//! further effect.

use std::time::Duration;

use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;
use shop_platform::events::{self, CloseDue, OrderClosed};
use shop_platform::publisher::PublishError;
use thiserror::Error;
use txn_sdk::{Message, TxnProducer};

use super::reader::{self, Order, OrderReader, ReadOrderError};
use super::tables::OrderState;
use super::workflow::{self, OrderTransition};
use super::{coupons, sales, stock};

#[derive(Debug, Error)]
pub enum CloseOrderError {
    #[error(transparent)]
    Read(#[from] ReadOrderError),
    #[error("order {0} is paid: request a refund instead")]
    Paid(String),
    #[error(transparent)]
    Publish(#[from] PublishError),
}

/// The result of a request to close an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseResult {
    Closed,
    AlreadyClosed,
    /// The order was paid, so nothing was changed.
    Paid,
    /// There is no such order.
    Unknown,
}

#[derive(Clone)]
pub struct OrderCloser {
    db: DatabaseConnection,
    clock: Clock,
    txn: TxnProducer<DatabaseConnection>,
    after: Duration,
}

impl OrderCloser {
    /// Unpaid orders are closed `after` this delay.
    pub fn new(
        db: DatabaseConnection,
        clock: Clock,
        txn: TxnProducer<DatabaseConnection>,
        after: Duration,
    ) -> OrderCloser {
        OrderCloser { db, clock, txn, after }
    }

    /// Returns the message that closes the order when its time to pay is over. Publish it in the order's transaction.
    pub fn due_message(&self, order_id: &str) -> Message {
        let delayed = close_due(order_id).delay_from_commit(self.after);
        if self.txn.producer().check_known_capabilities(&delayed).is_ok() {
            return delayed;
        }
        // Apache's brokers cannot delay a transactional message.
        let due = CloseDue { order_id: order_id.to_owned(), pending_delay_ms: Some(self.after.as_millis() as u64) };
        events::message(events::ORDER_CLOSE_DUE, order_id, &due)
    }

    /// Closes an order that is still unpaid when its close is due.
    pub async fn close_unpaid(&self, due: &CloseDue) -> Result<(), PublishError> {
        if let Some(delay_ms) = due.pending_delay_ms {
            let delayed = close_due(&due.order_id).delay(Duration::from_millis(delay_ms));
            self.txn.producer().send(delayed).await.map_err(|error| PublishError::Queue(error.to_string()))?;
        } else {
            self.close(&due.order_id, "unpaid").await?;
        }
        Ok(())
    }

    /// Closes the order for its buyer. Succeeds for a closed order, fails for a paid one.
    pub async fn cancel(&self, user_id: &str, id: &str) -> Result<Order, CloseOrderError> {
        let reader = OrderReader::new(self.db.clone());
        let order = reader.read(user_id, id).await?.row;
        match self.close(&order.id, "cancelled").await? {
            CloseResult::Closed | CloseResult::AlreadyClosed => Ok(reader.read(user_id, id).await?),
            CloseResult::Paid => Err(CloseOrderError::Paid(order.id)),
            CloseResult::Unknown => Err(ReadOrderError::Unknown(order.id).into()),
        }
    }

    pub async fn close(&self, id: &str, reason: &str) -> Result<CloseResult, PublishError> {
        let Some(order) = reader::find(&self.db, id).await? else {
            return Ok(CloseResult::Unknown);
        };
        if let Some(settled) = settled(order.state) {
            return Ok(settled);
        }
        let order = reader::with_items(&self.db, order).await?;
        if self.try_close(&order, reason).await? {
            return Ok(CloseResult::Closed);
        }
        let order = reader::find(&self.db, id).await?;
        Ok(order.and_then(|order| settled(order.state)).unwrap_or(CloseResult::Unknown))
    }

    /// Returns false, without a change, if the order was paid or closed in the meantime.
    async fn try_close(&self, order: &Order, reason: &str) -> Result<bool, PublishError> {
        let row = &order.row;
        let closed = OrderClosed {
            order_id: row.id.clone(),
            user_id: row.user_id.clone(),
            sale_id: row.sale_id.clone(),
            reason: reason.to_owned(),
            is_rejection: false,
        };
        let tx = self.txn.begin_with(events::message(events::ORDER_CLOSED, &row.id, &closed)).await?;
        if !workflow::apply(&*tx, &row.id, OrderTransition::Close, self.clock.now_ms()).await? {
            return Ok(false);
        }
        coupons::release(&tx, row).await?;
        if row.sale_id.is_some() {
            sales::return_units(&tx, row).await?;
        } else {
            stock::release(&tx, order).await?;
        }
        tx.commit().await?;
        Ok(true)
    }
}

/// Returns a message that closes the order when it is delivered, unless the order is paid.
pub fn close_due(order_id: &str) -> Message {
    let due = CloseDue { order_id: order_id.to_owned(), pending_delay_ms: None };
    events::message(events::ORDER_CLOSE_DUE, order_id, &due)
}

fn settled(state: OrderState) -> Option<CloseResult> {
    match state {
        OrderState::Created => None,
        OrderState::Closed => Some(CloseResult::AlreadyClosed),
        _ => Some(CloseResult::Paid),
    }
}
