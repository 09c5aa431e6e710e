//! Both sides of `IMPORT_TIMERS`. Its body consists of log records, each with its timer's first offset as log offset.
//! The source repeats requests after any failure, and the successor skips the timers that it has.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::cluster::BrokerState;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::topic;
use tokio::time::{Instant, sleep};

use super::{commit, rejection, successor};
use crate::broker::Broker;
use crate::control::TimerImportRecord;
use crate::delivery::scheduled_messages::scheduled_at;
use crate::delivery::timers::{ExportedTimer, QUEUE, TimerExportProgress, imported};
use crate::error::{BrokerError, ErrorKind};

/// The header field with the name of the broker that exports the timers.
pub(crate) const SOURCE_FIELD: &str = "source";
/// The key of the cursors in the cluster table.
const CURSORS: &str = "timerImport";
/// Limit of the timers that one scan selects, at about 200 bytes of memory each.
const MAX_SELECTED_TIMERS: usize = 1 << 19;
/// Limit of a request that has more than one timer.
const MAX_BATCH_BYTES: u64 = 256 << 10;
/// How long a recall waits to reach the successor. This is below the request timeout of official clients.
const RECALL_TIMEOUT: Duration = Duration::from_secs(2);
const RECALL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Sends all timers that have not moved yet.
pub(super) async fn export(broker: &Arc<Broker>, successor: &str) -> Result<(), BrokerError> {
    let view = broker.metadata.cluster.view();
    // Only the direct successor knows which timers it has imported, so it stays the target until it is removed.
    let is_gone = view.is_removed(successor);
    let target = if is_gone { view.resolve(successor) } else { successor };
    while let Some((timers, progress)) = broker.run_blocking(select).await? {
        let mut unsent = VecDeque::from(timers);
        while !unsent.is_empty() {
            let (body, rest) = broker.run_blocking(move |broker| (take_batch(broker, &mut unsent), unsent)).await;
            unsent = rest;
            let mut request = Command::request(request::IMPORT_TIMERS).with_body(body?);
            request.ext.push(SOURCE_FIELD, broker.settings.config.broker_name.clone());
            successor::call(broker, target, request).await?;
        }
        broker.run_blocking(move |broker| broker.save_timer_export(&progress)).await?;
    }
    Ok(())
}

/// Returns the next timers to export, and the progress to save afterwards. The first call fixes the cutoff. `None`: the
/// timer topic has no new record.
fn select(broker: &Broker) -> Result<Option<(Vec<ExportedTimer>, TimerExportProgress)>, BrokerError> {
    let Ok(timers) = broker.delivery.timers() else { return Ok(None) };
    let store = &broker.log.store;
    let progress = match broker.timer_export() {
        Some(progress) => progress,
        None => {
            let progress = timers.plan_export(store, broker.clock.now(), broker.settings.config.drain_timer_horizon)?;
            broker.save_timer_export(&progress)?;
            broker.apply_drain_state();
            progress
        }
    };
    let end = store.queue_bounds(topic::TIMER, QUEUE).max;
    if progress.next_record >= end {
        return Ok(None);
    }
    // The next master must have the cutoff and these records before the successor gets any of them.
    commit(broker)?;
    Ok(Some(progress.select(store, end, MAX_SELECTED_TIMERS)?))
}

fn take_batch(broker: &Broker, unsent: &mut VecDeque<ExportedTimer>) -> Result<Vec<u8>, BrokerError> {
    let store = &broker.log.store;
    // The successor appends a batch to one segment.
    let limit = MAX_BATCH_BYTES.min(store.segment_bytes() / 4);
    let mut body = Vec::new();
    while let Some(timer) = unsent.front() {
        if let Some(stored) = scheduled_at(store, timer.log_offset)? {
            let start = body.len();
            if start > 0 && start as u64 + u64::from(stored.size) > limit {
                break;
            }
            let encoded = stored.message.encode(&mut body);
            encoded.map_err(|error| rejection(format!("the timer at {} cannot move: {error}", timer.log_offset)))?;
            record::stamp(&mut body[start..], stored.queue_offset, timer.first_offset, stored.store_timestamp);
        }
        unsent.pop_front();
    }
    Ok(body)
}

/// Waits until the successor has the recalls below this offset of the timer topic.
pub(crate) async fn wait_exported(broker: &Broker, end: QueueOffset) -> Result<(), BrokerError> {
    let deadline = Instant::now() + RECALL_TIMEOUT;
    while broker.timer_export().is_some_and(|progress| progress.next_record < end) {
        if Instant::now() >= deadline {
            let message = "the message has moved to another broker, which has not confirmed the recall; try again";
            return Err(BrokerError::new(ErrorKind::InDoubt, message));
        }
        broker.leader_state.drain.changed.notify_one();
        sleep(RECALL_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Runs in the successor, and blocks until the timers are committed.
pub(crate) fn import(broker: &Broker, source: String, records: Vec<StoredMessage>) -> Result<(), BrokerError> {
    let _transition = broker.leader_state.drain.transition.lock();
    if broker.metadata.cluster.own().state == BrokerState::Removed {
        return Err(rejection("a removed broker accepts no timers".to_owned()));
    }
    let mut cursor = committed_cursors(broker)?.get(&source).copied().unwrap_or_default();
    let mut timers = Vec::new();
    for stored in records {
        if stored.log_offset >= cursor {
            cursor = stored.log_offset.plus(1);
            timers.push(imported(stored.message, broker.log.store_host, &broker.delivery.timer_state.window));
        }
    }
    if !timers.is_empty() {
        let record = TimerImportRecord { source, cursor, timers: timers.len() };
        record.append(&broker.log.store, timers, broker.log.store_host, broker.clock.now())?;
        committed_cursors(broker)?;
    }
    Ok(())
}

/// Commits the last import, and returns the cursor of each source. The table keeps them after their records expire.
fn committed_cursors(broker: &Broker) -> Result<BTreeMap<String, LogOffset>, BrokerError> {
    commit(broker)?;
    let mut cursors: BTreeMap<String, LogOffset> = broker.metadata.cluster.progress(CURSORS).unwrap_or_default();
    if let Some(last) = TimerImportRecord::last(&broker.log.store)?
        && cursors.insert(last.source, last.cursor) != Some(last.cursor)
    {
        broker.metadata.cluster.set_progress(CURSORS, &cursors)?;
    }
    Ok(cursors)
}
