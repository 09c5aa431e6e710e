//! Handles purchases: sends a half message, reserves at the gate, and commits or rolls back the message. The
//! reservation is the local transaction. After a crash, a checkback asks the gate about it. Without a clear response from
//! the gate, no buyer gets a unit.

use std::sync::Arc;

use mq_client::{Client, Verdict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::events::{self, Purchase};
use shop_platform::sales::{OrderState, PurchaseOutcome, PurchaseQuery};
use thiserror::Error;
use txn_sdk::{CheckRequest, CheckResponse, CustomChecker, TxnError, TxnProducer};

use crate::gate::{GateError, GatePurchaseRecord, GateRejection, RedisStockGate, ReservationState};
use crate::order_client::{OrderClient, OrderClientError};
use crate::overview::{OverviewCache, SaleState};
use crate::queue_position::QueuePosition;

/// The producer group of the buyers' messages.
pub const GROUP: &str = "seckill";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurchaseResponse {
    /// The order gets the same id.
    pub purchase_id: String,
    pub state: PurchaseState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PurchaseState {
    /// Reserved. The order will follow.
    Queued,
    /// The gate did not respond. The client has to query the outcome.
    InDoubt,
}

/// What a user wants from a sale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurchaseRequest {
    /// The idempotency key: a repeated request makes no second purchase.
    pub purchase_id: String,
    pub sale_id: String,
    pub user_id: String,
    pub quantity: i64,
}

#[derive(Debug, Error)]
pub enum BuyError {
    #[error("{}", describe(.0))]
    Rejected(GateRejection),
    #[error("nothing was reserved: {0}")]
    Gate(#[source] GateError),
    #[error("the broker accepts no message, so nothing was reserved: {0}")]
    Queue(#[from] TxnError),
}

fn describe(rejection: &GateRejection) -> &'static str {
    match rejection {
        GateRejection::NotStarted => "the sale has not started",
        GateRejection::Closed => "the sale is not open",
        GateRejection::Limited { existing_id: Some(_) } => "you have a purchase of this sale",
        GateRejection::Limited { existing_id: None } => "the quantity is zero, or more than one buyer may have",
        GateRejection::SoldOut => "fewer units are left than you want",
        GateRejection::Fenced => "this purchase timed out and was rolled back: get a new ticket",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum PurchaseProgress {
    /// Reserved. The order will follow.
    Queued(QueuePosition),
    /// The order exists, and has this state.
    Ordered(OrderOfPurchase),
    /// The purchase was rejected and gets no order.
    Rejected { reason: String },
    /// The user has no such purchase, or none yet.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct OrderOfPurchase {
    pub order_id: String,
    pub order_state: OrderState,
}

#[derive(Debug, Error)]
pub enum ProgressError {
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    OrderClient(#[from] Arc<OrderClientError>),
    #[error("the gate of this sale is being rebuilt: retry in a moment")]
    Rebuilding,
}

impl From<OrderClientError> for ProgressError {
    fn from(error: OrderClientError) -> ProgressError {
        Arc::new(error).into()
    }
}

#[derive(Clone)]
pub struct PurchaseProcessor {
    gate: RedisStockGate,
    order_client: OrderClient,
    overviews: OverviewCache,
    pub(crate) txn: TxnProducer<CustomChecker>,
}

impl PurchaseProcessor {
    /// Registers for checkbacks, which the gate answers.
    pub async fn open(
        name_servers: &str,
        gate: RedisStockGate,
        order_client: OrderClient,
        overviews: OverviewCache,
    ) -> Result<PurchaseProcessor, txn_sdk::BuildError> {
        let checker_gate = gate.clone();
        let txn = TxnProducer::builder(name_servers)
            .group(GROUP)
            .topics([events::SALE_PURCHASE])
            .checker(move |request| check_purchase(checker_gate.clone(), request))
            .build()
            .await?;
        Ok(PurchaseProcessor { gate, order_client, overviews, txn })
    }

    pub fn is_registered(&self) -> bool {
        self.txn.is_registered()
    }

    pub fn queue(&self) -> Client {
        self.txn.producer().client().clone()
    }

    pub async fn buy(&self, request: PurchaseRequest) -> Result<PurchaseResponse, BuyError> {
        let PurchaseRequest { purchase_id, sale_id, user_id, quantity } = request;
        let epoch = match self.gate.peek(&sale_id, &user_id, quantity).await.map_err(BuyError::Gate)? {
            Ok(epoch) => epoch,
            Err(GateRejection::Limited { existing_id: Some(existing_id) }) if existing_id == purchase_id => {
                return Ok(PurchaseResponse { purchase_id, state: PurchaseState::Queued });
            }
            Err(rejection) => return Err(BuyError::Rejected(rejection)),
        };
        let purchase = Purchase { purchase_id, sale_id, user_id, quantity, epoch };
        let message = events::message(events::SALE_PURCHASE, &purchase.purchase_id, &purchase);
        let pending = self.txn.begin_with(message).await?;
        let state = match self.gate.reserve(&purchase).await {
            Ok(Ok(())) => {
                pending.commit().await;
                PurchaseState::Queued
            }
            Ok(Err(rejection)) => {
                pending.rollback().await;
                return Err(BuyError::Rejected(rejection));
            }
            Err(error) if !error.is_in_doubt() => {
                pending.rollback().await;
                return Err(BuyError::Gate(error));
            }
            Err(error) => {
                tracing::warn!(%error, purchase_id = purchase.purchase_id, "the outcome of the reservation is unknown; a checkback will resolve it");
                pending.leave_to_checkback();
                PurchaseState::InDoubt
            }
        };
        Ok(PurchaseResponse { purchase_id: purchase.purchase_id, state })
    }

    /// Omits the position in the queue.
    pub async fn progress(
        &self,
        sale_id: &str,
        user_id: &str,
        purchase_id: &str,
    ) -> Result<PurchaseProgress, ProgressError> {
        let entry = self.gate.purchase(sale_id, purchase_id).await?;
        match &entry {
            Some(GatePurchaseRecord::Fenced) => {
                return Ok(PurchaseProgress::Rejected { reason: "timed_out".to_owned() });
            }
            Some(GatePurchaseRecord::Reservation { user_id: owner, .. }) if owner != user_id => {
                return Ok(PurchaseProgress::Unknown);
            }
            _ => {}
        }
        let request = PurchaseQuery {
            purchase_id: purchase_id.to_owned(),
            sale_id: sale_id.to_owned(),
            user_id: user_id.to_owned(),
        };
        match (self.order_client.outcome(&request).await?, entry) {
            (PurchaseOutcome::Ordered { order_id, order_state }, _) => {
                Ok(PurchaseProgress::Ordered(OrderOfPurchase { order_id, order_state }))
            }
            (PurchaseOutcome::Rejected { reason }, _) => Ok(PurchaseProgress::Rejected { reason }),
            (
                PurchaseOutcome::Pending,
                Some(GatePurchaseRecord::Reservation { state: ReservationState::Reserved, .. }),
            ) => Ok(PurchaseProgress::Queued(QueuePosition::default())),
            // The lost gate may have admitted it, and its message is on the way.
            (PurchaseOutcome::Pending, None) if self.overviews.get(sale_id).await?.state == SaleState::Rebuilding => {
                Err(ProgressError::Rebuilding)
            }
            (PurchaseOutcome::Pending, _) => Ok(PurchaseProgress::Unknown),
        }
    }

    /// Finishes running purchases, and answers checkbacks until then.
    pub async fn shutdown(&self) {
        self.txn.shutdown().await;
    }
}

/// Answers a checkback from the gate's state.
async fn check_purchase(gate: RedisStockGate, request: CheckRequest) -> CheckResponse {
    let purchase: Purchase = match request.message.json() {
        Ok(purchase) => purchase,
        Err(error) => {
            tracing::error!(%error, "a broker checked a half message that is not a purchase");
            return Verdict::Unknown.into();
        }
    };
    gate.check(&purchase).await.map(CheckResponse::from).unwrap_or_else(|error| {
        tracing::warn!(%error, purchase_id = purchase.purchase_id, "a checkback got no verdict, because the gate is unavailable");
        CheckResponse::Unavailable
    })
}
