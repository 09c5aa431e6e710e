//! An operator's requests about dead letters. Each takes one step of a [`DeadLetterScan`], and returns its cursor.

mod dismiss;
mod list;
mod resend;
mod skip;

use std::sync::Arc;

use mq_protocol::body::to_json;
use mq_protocol::dead_letter::{DeadLetterChange, DeadLetterSelection};
use mq_protocol::record::StoredMessage;

pub(super) use self::dismiss::{dismiss_group, dismiss_topic};
use crate::background::dead_letters::import;
use crate::broker::Broker;
use crate::broker::dead_letters::DeadLetterScan;
use crate::error::ErrorKind;
use crate::service::{Completion, CompletionResult};
use crate::tables::audit::AuditEntry;

/// Reads the next step of a selection, and continues on the blocking pool with at most `limit` dead letters.
fn with_letters<T: Send + 'static>(
    broker: &Arc<Broker>,
    selection: DeadLetterSelection,
    limit: usize,
    next: impl FnOnce(&Broker, DeadLetterScan, Vec<StoredMessage>) -> CompletionResult<T> + Send + 'static,
) -> CompletionResult<T> {
    with_scan(broker, selection, move |broker, scan| read_step(broker, scan, limit, next))
}

/// Continues on the blocking pool once all states are known.
fn with_scan<T: Send + 'static>(
    broker: &Arc<Broker>,
    selection: DeadLetterSelection,
    next: impl FnOnce(&Arc<Broker>, DeadLetterScan) -> CompletionResult<T> + Send + 'static,
) -> CompletionResult<T> {
    let broker = broker.clone();
    Ok(Completion::from_future(async move {
        import(&broker).await?;
        Ok(Completion::blocking(&broker, move |broker| next(broker, DeadLetterScan::new(broker, selection)?)))
    }))
}

fn read_step<T: Send + 'static>(
    broker: &Arc<Broker>,
    mut scan: DeadLetterScan,
    limit: usize,
    next: impl FnOnce(&Broker, DeadLetterScan, Vec<StoredMessage>) -> CompletionResult<T> + Send + 'static,
) -> CompletionResult<T> {
    let read = scan.next_read(broker, limit)?;
    let broker = broker.clone();
    Ok(Completion::from_future(async move {
        let first = read.ranges.first().map(|range| range.start);
        let batch = read.run(&broker).await;
        Ok(Completion::blocking(&broker, move |broker| {
            let letters = match (batch, first) {
                (Err(error), Some(first)) if error.kind() == ErrorKind::Internal => {
                    scan.step_over(first, &error);
                    Vec::new()
                }
                (batch, _) => scan.take(batch?, limit),
            };
            next(broker, scan, letters)
        }))
    }))
}

/// Audits a change. Its result waits for the whole log, because it may rest on another operator's change.
fn finish(
    broker: &Broker,
    by: &str,
    verb: &str,
    scan: DeadLetterScan,
    change: DeadLetterChange,
) -> Completion<DeadLetterChange> {
    if change.changed > 0 {
        let entry = AuditEntry::new(verb, &format!("dead letters of {} ({})", scan.group, change.changed));
        broker.audit_completed(by, &entry.with_change(String::from_utf8_lossy(&to_json(&scan.filter))));
    }
    Completion::appended(&broker.log, broker.log.store.end(), DeadLetterChange { rest: scan.rest, ..change })
}
