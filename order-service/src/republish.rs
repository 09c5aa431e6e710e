//! Publishes the messages of a time span again after a restore of the broker has lost them. It builds them from the rows, and
//! changes none. Every consumer of the shop knows a message by its order, so one that was not lost has no second effect.

use std::time::Duration;

use anyhow::Context;
use sea_orm::{
    ColumnTrait, Condition, DatabaseConnection, EntityTrait, ModelTrait, QueryFilter, QueryOrder, QuerySelect,
};
use shop_platform::events::{self, ParcelSent, ReservationOutcome, tag};
use shop_platform::service::{INBOX_RETENTION, Transaction};
use txn_sdk::{Message, TxnProducer};

use crate::logistics::shipments::{self, Shipment, ShipmentState};
use crate::orders::messages;
use crate::orders::reader::{self, Order};
use crate::orders::tables::{OrderState, PaymentState, order, payment, purchase};
use crate::orders::workflow::WORKFLOW;
use crate::red_packets::packets::{self, PacketState};

/// The age of the oldest event that may be republished. Inboxes must still remember the original when the duplicate
/// arrives, and the duplicate can wait in the broker for three days. The fourth day is a margin.
const MAX_AGE: Duration = INBOX_RETENTION.saturating_sub(Duration::from_secs(4 * 24 * 3600));
const PAGE_ROWS: u64 = 100;

pub struct Republisher {
    /// It has the service's own producer group, so the events join the commit order of the running service.
    pub txn: TxnProducer<DatabaseConnection>,
    /// What has changed at this time or later is published, in Unix milliseconds.
    pub since_ms: i64,
}

impl Republisher {
    /// Publishes the messages of the order service, and returns their number. An unpaid order gets its whole time to pay again.
    pub async fn orders(&self, close_after: Duration) -> anyhow::Result<u64> {
        anyhow::ensure!(
            mq_client::now().0.saturating_sub(self.since_ms) <= MAX_AGE.as_millis() as i64,
            "--since must be within the last {} hours: the inboxes forget older events, which would have a second effect",
            MAX_AGE.as_secs() / 3600
        );
        let created = Condition::any().add(order::Column::CreatedMs.gte(self.since_ms));
        let changed = WORKFLOW.into_iter().fold(created, |any, (_, _, _, at)| any.add(at.gte(self.since_ms)));
        let of_order = async |tx: &Transaction, row: order::Model| {
            let order = reader::read_all(tx, vec![row.id]).await?.pop();
            anyhow::Ok(order.map(|order| order_messages(&order, self.since_ms, close_after)).unwrap_or_default())
        };
        let orders = self.publish::<order::Entity>(order::Column::Id, changed, of_order).await?;

        let due = Condition::all()
            .add(payment::Column::State.eq(PaymentState::RefundDue))
            .add(payment::Column::UpdatedMs.gte(self.since_ms));
        let of_payment = async |_: &Transaction, row: payment::Model| {
            anyhow::Ok(vec![events::task(events::REFUND_DUE, &row.order_id)])
        };
        let payments = self.publish::<payment::Entity>(payment::Column::Id, due, of_payment).await?;

        let rejected = Condition::all()
            .add(purchase::Column::Rejection.is_not_null())
            .add(purchase::Column::CreatedMs.gte(self.since_ms));
        let of_purchase = async |_: &Transaction, row: purchase::Model| {
            anyhow::Ok(vec![messages::reservation_end(&row.sale_id, &row.id, ReservationOutcome::Rejected)])
        };
        let purchases = self.publish::<purchase::Entity>(purchase::Column::Id, rejected, of_purchase).await?;
        Ok(orders + payments + purchases)
    }

    /// Publishes the messages of logistics, and returns their number.
    pub async fn logistics(&self) -> anyhow::Result<u64> {
        let changed = Condition::all().add(shipments::Column::ChangedMs.gte(self.since_ms));
        let of_shipment = async |_: &Transaction, row: Shipment| anyhow::Ok(vec![shipment_message(row)]);
        self.publish::<shipments::Entity>(shipments::Column::OrderId, changed, of_shipment).await
    }

    /// Sets the timers of all open red packets, and returns their number.
    pub async fn red_packets(&self) -> anyhow::Result<u64> {
        let open = Condition::all().add(packets::Column::State.eq(PacketState::Open));
        let of_packet = async |_: &Transaction, row: packets::Model| {
            let left = Duration::from_millis((row.expires_ms - mq_client::now().0).try_into().unwrap_or(0));
            anyhow::Ok(vec![events::task(events::PACKET_DUE, &row.order_id).delay_from_commit(left)])
        };
        self.publish::<packets::Entity>(packets::Column::Id, open, of_packet).await
    }

    /// Sends the messages of each matching row, and returns their number.
    async fn publish<E: EntityTrait>(
        &self,
        key: E::Column,
        matching: Condition,
        messages: impl AsyncFn(&Transaction, E::Model) -> anyhow::Result<Vec<Message>>,
    ) -> anyhow::Result<u64> {
        let mut remaining = matching.clone();
        let mut sent = 0;
        loop {
            let reading = self.txn.begin().await?;
            let rows = E::find().filter(remaining).order_by_asc(key).limit(PAGE_ROWS).all(&reading).await?;
            let last_key = rows.last().map(|last| last.get(key));
            let mut page = Vec::new();
            for row in rows {
                page.extend(messages(&reading, row).await?);
            }
            // A demoted primary lacks new rows, and shows lost ones.
            reading.rollback_and_confirm().await?;
            let Some(last_key) = last_key else { return Ok(sent) };
            remaining = Condition::all().add(matching.clone()).add(key.gt(last_key));
            sent += page.len() as u64;
            let mut tx = self.txn.begin().await?;
            page.into_iter().try_for_each(|message| tx.publish(message))?;
            tx.commit().await.context("some messages were not published; run the command again")?;
        }
    }
}

fn order_messages(order: &Order, since_ms: i64, close_after: Duration) -> Vec<Message> {
    let row = &order.row;
    let recent = |at_ms: Option<i64>| at_ms.filter(|at_ms| *at_ms >= since_ms);
    if row.state == OrderState::Created {
        return vec![messages::close_timer(&row.id, close_after)];
    }
    let outcome = if row.state.was_paid() { ReservationOutcome::Sold } else { ReservationOutcome::Released };
    let all = [
        recent(row.paid_ms).map(|at_ms| messages::paid(order, at_ms)),
        recent(row.closed_ms).and(row.close_reason.as_ref()).map(|reason| messages::closed(row, reason)),
        recent(row.shipped_ms).and(row.tracking_id.as_ref()).map(|id| messages::shipped(row, id.clone())),
        recent(row.refunding_ms).map(|at_ms| messages::refund(tag::REFUNDING, row, at_ms)),
        recent(row.refunded_ms).map(|at_ms| messages::refund(tag::REFUNDED, row, at_ms)),
        row.sale_id.as_ref().map(|sale_id| messages::reservation_end(sale_id, &row.id, outcome)),
    ];
    all.into_iter().flatten().collect()
}

fn shipment_message(row: Shipment) -> Message {
    match (row.state, row.tracking_id) {
        (ShipmentState::Sent, Some(tracking_id)) => {
            let sent = ParcelSent { order_id: row.order_id, tracking_id };
            events::message(events::PARCEL_SENT, &sent.order_id, &sent)
        }
        _ => events::task(events::PARCEL_DUE, &row.order_id),
    }
}
