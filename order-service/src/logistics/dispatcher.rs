//! Makes the carrier and the rows of shipments agree: a due parcel is handed over, and that of a refunded order is recalled.
//! No transaction is open while the carrier is called.

use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderTask, ParcelSent};
use shop_platform::partners::{CarrierClient, ParcelHandoverRequest, ParcelReceipt};
use txn_sdk::TxnProducer;

use super::shipments::{self, ShipmentState};

pub(super) struct ParcelDispatcher {
    pub(super) clock: Clock,
    pub(super) txn: TxnProducer<DatabaseConnection>,
    pub(super) carrier: CarrierClient,
}

impl ParcelDispatcher {
    /// Hands due parcels to the carrier, and recalls cancelled ones. The carrier is idempotent, so this may safely run
    /// twice. If an order is refunded during the handover, the refund sends another command, which recalls the parcel.
    pub(super) async fn dispatch(&self, commands: Vec<OrderTask>) -> anyhow::Result<()> {
        // Unlike a plain read, the producer's transaction fails on a demoted primary, which may lack these shipments.
        let tx = self.txn.begin().await?;
        let states = shipments::states(&tx, commands).await?;
        tx.rollback_and_confirm().await?;
        let mut due = Vec::new();
        for (order_id, state) in states {
            match state {
                ShipmentState::Due => due.push(ParcelHandoverRequest { order_id }),
                ShipmentState::Cancelled => drop(self.carrier.recall(&order_id).await?),
                ShipmentState::Sent => {}
            }
        }
        if due.is_empty() {
            return Ok(());
        }
        let count = due.len();
        let parcels = self.carrier.take(due).await?;
        anyhow::ensure!(parcels.len() == count, "the carrier confirmed {} of {count} parcels", parcels.len());

        let mut tx = self.txn.begin().await?;
        for ParcelReceipt { order_id, tracking_id, .. } in
            shipments::mark_sent(&tx, parcels, self.clock.now_ms()).await?
        {
            let sent = ParcelSent { order_id, tracking_id };
            tx.publish(events::message(events::PARCEL_SENT, &sent.order_id, &sent))?;
        }
        tx.commit().await?;
        Ok(())
    }
}
