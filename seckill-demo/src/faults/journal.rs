//! Tells an order's timeline about the faults that leave no trace at the broker, such as a pause or a dropped webhook.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use schemars::JsonSchema;
use sea_orm::{ColumnTrait, DatabaseConnection, DbErr, EntityTrait, QueryFilter};
use serde::Serialize;
use shop_platform::clock::Clock;
use shop_simulators::gateway::tables::{event, intent};

/// A switch adds one or two notes, so this lasts for hours of use.
const MAX_NOTES: usize = 1_000;

/// A fault that has hit an order.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct FaultNote {
    at_ms: i64,
    text: &'static str,
    /// `text` in Chinese.
    text_zh: &'static str,
}

impl FaultNote {
    pub(super) fn now(text: &'static str, text_zh: &'static str) -> Self {
        Self { at_ms: Clock::system().now_ms(), text, text_zh }
    }
}

/// The newest notes of the switches, each with the id of its order.
#[derive(Default)]
pub(super) struct FaultJournal(Mutex<VecDeque<(String, FaultNote)>>);

impl FaultJournal {
    pub(super) fn add(&self, order_id: &str, note: FaultNote) {
        let mut notes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if notes.len() == MAX_NOTES {
            notes.pop_front();
        }
        notes.push_back((order_id.to_owned(), note));
    }

    pub(super) fn for_order(&self, order_id: &str) -> Vec<FaultNote> {
        let notes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        notes.iter().filter(|(id, _)| id == order_id).map(|(_, note)| *note).collect()
    }
}

/// Reads from the gateway's tables what went wrong with the webhooks about an order's charges.
pub(super) async fn webhook_notes(gateway: &DatabaseConnection, order_id: &str) -> Result<Vec<FaultNote>, DbErr> {
    let payments = intent::Entity::find().filter(intent::Column::OrderId.eq(order_id)).all(gateway).await?;
    let payment_ids: Vec<String> = payments.into_iter().map(|payment| payment.id).collect();
    let charges = event::Entity::find()
        .filter(event::Column::IntentId.is_in(payment_ids))
        .filter(event::Column::Kind.eq("payment_intent.succeeded"))
        .all(gateway)
        .await?;
    Ok(charges.iter().filter_map(webhook_note).collect())
}

fn webhook_note(charge: &event::Model) -> Option<FaultNote> {
    // A lost webhook is stored as acknowledged from the start.
    let (text, text_zh) = if charge.acknowledged_ms == Some(charge.created_ms) {
        ("The gateway never sent its webhook, so the shop has to ask it.", "网关没有发出回调，商城只能主动查询。")
    } else if charge.failed_attempts > 0 {
        ("The gateway's first webhook failed, so it called again.", "网关的第一次回调失败，于是再次回调。")
    } else if charge.is_repeated {
        ("The gateway sent its webhook twice.", "网关发送了两次回调。")
    } else {
        return None;
    };
    Some(FaultNote { at_ms: charge.created_ms, text, text_zh })
}
