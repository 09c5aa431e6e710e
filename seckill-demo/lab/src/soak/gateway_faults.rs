//! Counts the gateway's faults that have happened in a soak. A fault that is planned may find no request to hit.

use std::collections::HashMap;

use shop_simulators::gateway::tables::event;

/// Returns each kind of fault with its count, from the gateway's events.
pub(super) fn count(mut events: Vec<event::Model>) -> Vec<(&'static str, usize)> {
    // Ids sort by their time.
    events.sort_by(|a, b| a.id.cmp(&b.id));
    let of_kind = |kind: &str| events.iter().filter(|event| event.kind == kind).count();
    vec![
        ("declined payments", of_kind("payment_intent.payment_failed")),
        ("failed refunds", of_kind("refund.failed")),
        ("repeated webhooks", events.iter().filter(|event| event.is_repeated).count()),
        ("reordered webhooks", count_reordered(&events)),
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
