//! Rejects a message that the inbox may have forgotten: one that was born before the horizon of its topic. The
//! [cleaner](crate::inbox::InboxCleaner) raises that horizon, and exempts the messages that the group still needs.

use std::collections::BTreeSet;

use mq_client::{ReceivedMessage, property};
use mq_protocol::ids::UnixMillis;

use super::InboxError;
use crate::clock;
use crate::database::SqlTransaction;
use crate::tables::exemption;
use crate::tables::inbox::{self, SubscriptionId};

/// A message that was born this close to the present is after every horizon, so its delivery needs no query.
const RECENT_MS: u64 = 3600 * 1000;

/// Returns the time from which a message's age counts: its send, plus its delay. A message without that time counts as sent now.
pub(super) fn born(message: &ReceivedMessage) -> UnixMillis {
    if message.born_timestamp.0 <= 0 {
        return clock::now();
    }
    let delay_ms = message.property(property::DELAY_FROM_COMMIT_MS).and_then(|text| text.parse().ok()).unwrap_or(0);
    UnixMillis(message.born_timestamp.0.saturating_add(delay_ms.max(0)))
}

/// Fails if an earlier row of a message may have been deleted. The messages have one topic. Call it after the insert of their
/// rows: a cleaner that made room for that insert has raised the horizon before.
pub(super) async fn require_remembered(
    tx: &mut SqlTransaction,
    group: &str,
    messages: &[&ReceivedMessage],
) -> Result<(), InboxError> {
    let now = clock::now();
    let old = old_born_times(messages, now);
    let Some(first) = messages.first() else { return Ok(()) };
    if old.is_empty() {
        return Ok(());
    }
    let subscription = SubscriptionId::of(group, &first.topic);
    let Some(horizon) = inbox::select_horizon(tx, subscription, now).await? else { return Ok(()) };
    for born in old {
        if born < horizon && !exemption::is_exempt(tx, subscription, born, now).await? {
            return Err(InboxError::TooOld { subscription_id: subscription.0, born, horizon });
        }
    }
    Ok(())
}

fn old_born_times(messages: &[&ReceivedMessage], now: UnixMillis) -> BTreeSet<UnixMillis> {
    let checked = messages.iter().copied().filter(|message| !message.repeats);
    checked.map(born).filter(|time| now.0.abs_diff(time.0) >= RECENT_MS).collect()
}
