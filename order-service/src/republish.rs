//! Publishes the messages of a time span again after a restore of the broker has lost them. It builds them from the rows, and
//! changes none. Every consumer of the shop knows a message by its order, so one that was not lost has no second effect.

use std::time::Duration;

use anyhow::Context;
use mq_client::{Message, Producer};
use sea_orm::{
    ColumnTrait, Condition, DatabaseConnection, EntityTrait, ModelTrait, QueryFilter, QueryOrder, QuerySelect,
};
use shop_platform::events::{self, OrderClosed, OrderShipped, ParcelSent};

use crate::logistics::dispatcher;
use crate::logistics::shipments::{self, Shipment, ShipmentState};
use crate::orders::closer::close_due;
use crate::orders::reader::{self, Order};
use crate::orders::refunds;
use crate::orders::tables::{OrderState, PaymentState, order, payment, purchase};
use crate::orders::workflow::WORKFLOW;

/// The producer group. It is not that of a service, so that no broker sends it a check.
pub const GROUP: &str = "shop-republish";
const PAGE_ROWS: u64 = 500;

pub struct Republisher {
    pub db: DatabaseConnection,
    pub producer: Producer,
    /// What has changed at this time or later is published, in Unix milliseconds.
    pub since_ms: i64,
}

impl Republisher {
    /// Publishes the messages of the order service, and returns their number. An unpaid order gets its whole time to pay again.
    pub async fn orders(&self, close_after: Duration) -> anyhow::Result<u64> {
        let created = Condition::any().add(order::Column::CreatedMs.gte(self.since_ms));
        let changed = WORKFLOW.into_iter().fold(created, |any, (_, _, _, at)| any.add(at.gte(self.since_ms)));
        let of_order = async |row: order::Model| {
            anyhow::Ok(order_messages(&reader::with_items(&self.db, row).await?, self.since_ms, close_after))
        };
        let orders = self.publish::<order::Entity>(order::Column::Id, changed, of_order).await?;

        let due = Condition::all()
            .add(payment::Column::State.eq(PaymentState::RefundDue))
            .add(payment::Column::UpdatedMs.gte(self.since_ms));
        let of_payment = async |row: payment::Model| {
            let paid = reader::find(&self.db, &row.order_id).await?.filter(|order| order.state.was_paid());
            anyhow::Ok(vec![refunds::due(&row, paid.as_ref().map(|order| &*order.user_id))])
        };
        let payments = self.publish::<payment::Entity>(payment::Column::Id, due, of_payment).await?;

        let rejected = Condition::all()
            .add(purchase::Column::Rejection.is_not_null())
            .add(purchase::Column::CreatedMs.gte(self.since_ms));
        let of_purchase = async |row: purchase::Model| anyhow::Ok(vec![rejection_message(row)]);
        let purchases = self.publish::<purchase::Entity>(purchase::Column::Id, rejected, of_purchase).await?;
        Ok(orders + payments + purchases)
    }

    /// Publishes the messages of logistics, and returns their number.
    pub async fn logistics(&self) -> anyhow::Result<u64> {
        let changed = Condition::all().add(shipments::Column::ChangedMs.gte(self.since_ms));
        let of_shipment = async |row: Shipment| anyhow::Ok(vec![shipment_message(row)]);
        self.publish::<shipments::Entity>(shipments::Column::OrderId, changed, of_shipment).await
    }

    /// Sends the messages of each matching row, and returns their number.
    async fn publish<E: EntityTrait>(
        &self,
        key: E::Column,
        matching: Condition,
        messages: impl AsyncFn(E::Model) -> anyhow::Result<Vec<Message>>,
    ) -> anyhow::Result<u64> {
        let mut remaining = matching.clone();
        let mut sent = 0;
        loop {
            let rows = E::find().filter(remaining).order_by_asc(key).limit(PAGE_ROWS).all(&self.db).await?;
            let Some(last) = rows.last() else { return Ok(sent) };
            remaining = Condition::all().add(matching.clone()).add(key.gt(last.get(key)));
            for row in rows {
                for message in messages(row).await? {
                    let result = self.producer.send(message).await;
                    result.context("a message was not published; run the command again")?;
                    sent += 1;
                }
            }
        }
    }
}

fn order_messages(order: &Order, since_ms: i64, close_after: Duration) -> Vec<Message> {
    let row = &order.row;
    let recent = |at_ms: Option<i64>| at_ms.filter(|at_ms| *at_ms >= since_ms);
    let mut messages = Vec::new();
    if row.state == OrderState::Created {
        messages.push(close_due(&row.id).delay(close_after));
    }
    if let Some(paid_ms) = recent(row.paid_ms) {
        messages.push(events::message(events::ORDER_PAID, &row.id, &order.paid(paid_ms)));
    }
    if let Some(tracking_id) = recent(row.shipped_ms).and_then(|_| row.tracking_id.clone()) {
        let shipped = OrderShipped { order_id: row.id.clone(), user_id: row.user_id.clone(), tracking_id };
        messages.push(events::message(events::ORDER_SHIPPED, &row.id, &shipped));
    }
    if recent(row.closed_ms).is_some() {
        let closed = OrderClosed {
            order_id: row.id.clone(),
            user_id: row.user_id.clone(),
            sale_id: row.sale_id.clone(),
            // The row does not say whether the buyer has cancelled.
            reason: "unpaid".to_owned(),
            is_rejection: false,
        };
        messages.push(events::message(events::ORDER_CLOSED, &row.id, &closed));
    }
    messages.extend(recent(row.refunded_ms).map(|refunded_ms| refunds::refunded(row, refunded_ms)));
    messages
}

fn rejection_message(row: purchase::Model) -> Message {
    let closed = OrderClosed {
        order_id: row.id,
        user_id: row.user_id,
        sale_id: Some(row.sale_id),
        reason: row.rejection.unwrap_or_default(),
        is_rejection: true,
    };
    events::message(events::ORDER_CLOSED, &closed.order_id, &closed)
}

fn shipment_message(row: Shipment) -> Message {
    match (row.state, row.tracking_id) {
        (ShipmentState::Sent, Some(tracking_id)) => {
            let sent = ParcelSent { order_id: row.order_id, tracking_id };
            events::message(events::PARCEL_SENT, &sent.order_id, &sent)
        }
        _ => dispatcher::due(&row.order_id),
    }
}
