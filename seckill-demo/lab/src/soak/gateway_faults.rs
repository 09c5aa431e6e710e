//! Counts the gateway's faults that have happened in a soak. A fault that is planned may find no request to hit.

use std::collections::HashMap;

use shop_simulators::gateway::CARD;
use shop_simulators::gateway::tables::intent::{self, IntentStatus};
use shop_simulators::gateway::tables::{event, idempotency_key};

/// Returns each kind of fault with its count, from the gateway's tables.
pub(super) fn count(
    payments: &[intent::Model],
    mut events: Vec<event::Model>,
    keys: &[idempotency_key::Model],
) -> Vec<(&'static str, usize)> {
    // Ids sort by their time.
    events.sort_by(|a, b| a.id.cmp(&b.id));
    // Buyers decline other methods themselves, on the gateway's page.
    let cards = payments.iter().filter(|payment| payment.method == CARD);
    let internal_errors =
        |path: &str| keys.iter().filter(|key| key.status == 500 && key.request.contains(path)).count();
    vec![
        ("declined payments", cards.filter(|card| card.status == IntentStatus::RequiresPaymentMethod).count()),
        ("failed refunds", events.iter().filter(|event| event.kind == "refund.failed").count()),
        ("repeated webhooks", events.iter().filter(|event| event.is_repeated).count()),
        ("reordered webhooks", count_reordered(&events)),
        ("creations with status 500", internal_errors("/payment_intents?")),
        ("charges with status 500", internal_errors("/confirm?")),
        ("refunds with status 500", internal_errors("/refunds?")),
    ]
}

/// Counts the webhooks that the shop has accepted before the previous one of the same payment.
fn count_reordered(events: &[event::Model]) -> usize {
    let mut previous_ms = HashMap::new();
    let mut reordered = 0;
    // A lost webhook is stored as acknowledged from the start.
    for event in events.iter().filter(|event| event.acknowledged_ms > Some(event.created_ms)) {
        if previous_ms.insert(&event.intent_id, event.acknowledged_ms) > Some(event.acknowledged_ms) {
            reordered += 1;
        }
    }
    reordered
}
