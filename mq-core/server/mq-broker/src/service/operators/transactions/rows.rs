//! Converts what the coordinator knows about a half message into the rows that operators see.

use std::net::SocketAddr;

use mq_protocol::body::{HalfMessageRow, QuarantinedHalfMessage, TxnState};
use mq_protocol::message_id::offset_id;
use txn_coordinator::{HalfSummary, Outcome, ParkedCopyState, ParkedHalf, PendingHalf, QuarantinedHalf};

fn state(outcome: Outcome) -> TxnState {
    match outcome {
        Outcome::Committed => TxnState::Committed,
        Outcome::RolledBack => TxnState::RolledBack,
        Outcome::Parked => TxnState::Parked,
    }
}

/// Returns the fields that a half message and its parked copy share.
fn summary_row(store_host: SocketAddr, summary: HalfSummary) -> HalfMessageRow {
    HalfMessageRow {
        transaction_id: summary.transaction_id,
        shared_id: summary.shared_id,
        part: summary.part.number.into(),
        parts: summary.part.total.into(),
        group: summary.group,
        topic: summary.topic,
        queue_id: summary.queue_id.0,
        keys: summary.keys,
        client: summary.client,
        born_host: Some(summary.born_host),
        born_at: summary.born_at.0,
        stored_at: summary.stored_at.0,
        offset_id: Some(offset_id(store_host, summary.log_offset)),
        ..HalfMessageRow::default()
    }
}

pub(super) fn row(store_host: SocketAddr, half: PendingHalf, outcome: Option<Outcome>) -> HalfMessageRow {
    HalfMessageRow {
        half: Some(half.half.0),
        state: outcome.or(half.decided).map_or(TxnState::Open, state),
        checks: half.checks,
        max_checks: (half.max_checks > 0).then_some(half.max_checks),
        undelivered: half.undelivered,
        next_check_at: half.next_check_at.map(|at| at.0),
        ..summary_row(store_host, half.summary)
    }
}

pub(super) fn parked_row(store_host: SocketAddr, half: ParkedHalf) -> HalfMessageRow {
    let (state, resumed_as) = match half.state {
        ParkedCopyState::Parked => (TxnState::Parked, None),
        ParkedCopyState::Reopened(half) => (TxnState::Resumed, Some(half.0)),
        ParkedCopyState::Resumed => (TxnState::Resumed, None),
        ParkedCopyState::Ended(outcome) => (state(outcome), None),
    };
    HalfMessageRow {
        half: half.half.map(|half| half.0),
        parked: Some(half.copy.0),
        state,
        checks: Some(half.checks),
        max_checks: Some(half.max_checks),
        reason: half.reason,
        resumed_as,
        ..summary_row(store_host, half.summary)
    }
}

pub(super) fn quarantined_row(bad: QuarantinedHalf) -> QuarantinedHalfMessage {
    let QuarantinedHalf { half, log_offset, reason, at } = bad;
    QuarantinedHalfMessage { half: half.0, log_offset: log_offset.map(|at| at.0), reason, at: at.0 }
}
