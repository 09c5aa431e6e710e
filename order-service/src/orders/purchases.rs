//! Turns purchases that passed the flash sale's gate into orders, at the consumer group's rate. The database decides: a
//! conditional update takes the units, each user gets one order per sale, and each purchase has one outcome. If a
//! purchase is rejected, ORDER_CLOSED releases its reservation.

use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel,
    PaginatorTrait, QueryFilter,
};
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderClosed, OrderItem, Purchase};
use shop_platform::money;
use shop_platform::publisher::PublishError;
use shop_platform::sales::{PurchaseOutcome, PurchaseQuery};
use txn_sdk::{Message, TxnProducer};

use super::closer::OrderCloser;
use super::placement;
use super::reader::Order;
use super::sales::{self, SaleStore};
use super::tables::{order, purchase, sale};

/// Why a purchase that passed the gate was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurchaseRejectReason {
    UnknownSale,
    /// A newer gate replaced the one that accepted the purchase.
    OldGate,
    /// The quantity is zero or above the limit per user.
    Quantity,
    /// The user already has an order of this sale.
    Limited,
    SoldOut,
}

impl PurchaseRejectReason {
    pub fn name(self) -> &'static str {
        match self {
            PurchaseRejectReason::UnknownSale => "unknown_sale",
            PurchaseRejectReason::OldGate => "old_gate",
            PurchaseRejectReason::Quantity => "invalid_quantity",
            PurchaseRejectReason::Limited => "limited",
            PurchaseRejectReason::SoldOut => "sold_out",
        }
    }
}

#[derive(Clone)]
pub struct PurchaseHandler {
    db: DatabaseConnection,
    clock: Clock,
    txn: TxnProducer<DatabaseConnection>,
    closer: OrderCloser,
}

impl PurchaseHandler {
    pub fn new(
        db: DatabaseConnection,
        clock: Clock,
        txn: TxnProducer<DatabaseConnection>,
        closer: OrderCloser,
    ) -> PurchaseHandler {
        PurchaseHandler { db, clock, txn, closer }
    }

    /// Decides a purchase, once. After an error the message must be delivered again.
    pub async fn accept(&self, purchase: &Purchase) -> Result<PurchaseOutcome, PublishError> {
        let known = self.outcome(purchase).await?;
        if let PurchaseOutcome::Rejected { reason } = &known {
            // The buyer's ticket may have reserved again, at a gate that did not know about the rejection.
            self.release_again(purchase, reason).await?;
        }
        if known != PurchaseOutcome::Pending {
            return Ok(known);
        }
        let decided = match self.create(purchase).await {
            Ok(Err(rejection)) => self.reject(purchase, rejection).await,
            created => created.map(drop),
        };
        match (decided, self.outcome(purchase).await?) {
            (Err(again), PurchaseOutcome::Pending) => Err(again),
            // The purchase was delivered twice at once. The other delivery decided it, so the error does not matter.
            (_, outcome) => Ok(outcome),
        }
    }

    async fn outcome(&self, purchase: &Purchase) -> Result<PurchaseOutcome, DbErr> {
        let wanted = PurchaseQuery {
            purchase_id: purchase.purchase_id.clone(),
            sale_id: purchase.sale_id.clone(),
            user_id: purchase.user_id.clone(),
        };
        SaleStore::new(self.db.clone(), self.clock.clone()).outcome(&wanted).await
    }

    async fn create(&self, purchase: &Purchase) -> Result<Result<(), PurchaseRejectReason>, PublishError> {
        let tx = self.txn.begin_with(self.closer.due_message(&purchase.purchase_id)).await?;
        if let Err(rejection) = place(&tx, purchase, self.clock.now_ms()).await? {
            tx.rollback().await;
            return Ok(Err(rejection));
        }
        tx.commit().await?;
        Ok(Ok(()))
    }

    async fn reject(&self, purchase: &Purchase, rejection: PurchaseRejectReason) -> Result<(), PublishError> {
        let tx = self.txn.begin_with(released(purchase, rejection.name())).await?;
        outcome_row(purchase, Some(rejection), self.clock.now_ms()).into_active_model().insert(&*tx).await?;
        tx.commit().await?;
        Ok(())
    }

    /// Publishes a recorded rejection once more. It changes no row.
    async fn release_again(&self, purchase: &Purchase, reason: &str) -> Result<(), PublishError> {
        self.txn.begin_with(released(purchase, reason)).await?.commit().await?;
        Ok(())
    }
}

/// The message that releases the reservation of a rejected purchase.
fn released(purchase: &Purchase, reason: &str) -> Message {
    let closed = OrderClosed {
        order_id: purchase.purchase_id.clone(),
        user_id: purchase.user_id.clone(),
        sale_id: Some(purchase.sale_id.clone()),
        reason: reason.to_owned(),
        is_rejection: true,
    };
    events::message(events::ORDER_CLOSED, &purchase.purchase_id, &closed)
}

fn outcome_row(purchase: &Purchase, rejection: Option<PurchaseRejectReason>, now_ms: i64) -> purchase::Model {
    purchase::Model {
        id: purchase.purchase_id.clone(),
        sale_id: purchase.sale_id.clone(),
        user_id: purchase.user_id.clone(),
        rejection: rejection.map(|rejection| rejection.name().to_owned()),
        created_ms: now_ms,
    }
}

/// Writes the order of a purchase and takes its units. After a rejection the transaction must be rolled back.
pub async fn place(
    tx: &impl ConnectionTrait,
    purchase: &Purchase,
    now_ms: i64,
) -> Result<Result<(), PurchaseRejectReason>, DbErr> {
    let row = outcome_row(purchase, None, now_ms).into_active_model();
    // Nothing is read before the update, not even this row. Otherwise MariaDB rejects the update if another purchase of the
    // sale has committed since the read.
    purchase::Entity::insert(row).exec_without_returning(tx).await?;
    let is_taken = sales::take_units(tx, purchase).await?;
    let Some(sale) = sale::Entity::find_by_id(purchase.sale_id.clone()).one(tx).await? else {
        return Ok(Err(PurchaseRejectReason::UnknownSale));
    };
    if purchase.epoch != sale.epoch {
        return Ok(Err(PurchaseRejectReason::OldGate));
    }
    let amount = money::total(sale.unit_price_minor, purchase.quantity);
    let Some(amount_minor) = amount.ok().filter(|_| purchase.quantity <= sale.per_user) else {
        return Ok(Err(PurchaseRejectReason::Quantity));
    };
    if has_order(tx, &sale.id, &purchase.user_id).await? {
        return Ok(Err(PurchaseRejectReason::Limited));
    }
    if !is_taken {
        return Ok(Err(PurchaseRejectReason::SoldOut));
    }
    let item =
        OrderItem { product: sale.product, quantity: purchase.quantity, unit_price_minor: sale.unit_price_minor };
    let row = order::Model {
        sale_id: Some(sale.id),
        units: purchase.quantity,
        amount_minor,
        currency: sale.currency,
        ..order::Model::created(purchase.purchase_id.clone(), purchase.user_id.clone(), now_ms)
    };
    placement::insert(tx, &Order { row, items: vec![item] }).await?;
    Ok(Ok(()))
}

async fn has_order(tx: &impl ConnectionTrait, sale_id: &str, user_id: &str) -> Result<bool, DbErr> {
    let of_sale = order::Entity::find().filter(order::Column::SaleId.eq(sale_id));
    Ok(of_sale.filter(order::Column::UserId.eq(user_id)).count(tx).await? > 0)
}
