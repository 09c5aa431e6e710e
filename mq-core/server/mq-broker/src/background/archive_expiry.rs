//! Decides how far the archive's expired parts may be deleted. A part with needed messages stays, and so do all later
//! ones, until it pays to carry those messages into the local log.

use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::ReadError;
use mq_tier::{Archive, ArchivedRun, TierError};
use tracing::warn;

use super::carry::{self, CarryError, MIN_FREED_PER_COPIED_BYTE, PACK_OVERHEAD_BYTES};
use crate::broker::Broker;
use crate::broker::needed::NeededMessages;
use crate::control::QueueRecords;
use crate::offset_range::length;

/// Carried messages stay on the disk, where they keep up to five times their size. So they may take only a 32nd of it.
const DISK_FRACTION: u64 = 32;

#[derive(Debug, thiserror::Error)]
enum PartError {
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error(transparent)]
    Carry(#[from] CarryError),
    #[error("the archive has not returned all messages of topic {topic}, queue {queue} from offset {first} on")]
    Incomplete { topic: Arc<str>, queue: QueueId, first: QueueOffset },
    #[error("the part at offset {0} of the log is missing or damaged; restore it, or let the groups pass it")]
    Unreadable(LogOffset),
}

/// Returns the end of the expired parts below `end` that no group needs any more. It may carry messages for that.
pub(super) async fn free_until(
    broker: &Arc<Broker>,
    archive: &Archive,
    end: LogOffset,
) -> Result<LogOffset, TierError> {
    let mut freed = archive.status().start.min(end);
    match free_parts(broker, archive, &mut freed, end).await {
        Ok(()) => {}
        Err(PartError::Tier(error)) if !error.is_damage() => return Err(error),
        Err(error) => warn!(%error, "an expired part stays in the archive: its needed messages cannot be carried"),
    }
    // A restore must find the packs before their originals go.
    if freed > archive.status().start && !broker.log.carried.is_empty() {
        archive.flush().await?;
    }
    Ok(freed)
}

async fn free_parts(
    broker: &Arc<Broker>,
    archive: &Archive,
    freed: &mut LogOffset,
    end: LogOffset,
) -> Result<(), PartError> {
    let (needed, mut room) = broker.run_blocking(needs_and_room).await?;
    let mut runs = Vec::new();
    let mut bytes = 0;
    let mut at = *freed;
    while at < end && bytes <= room {
        let Some(part) = archive.part_contents(at..end).await? else { break };
        if part.runs.is_none() && needs_archive(broker, &needed) {
            return Err(PartError::Unreadable(at));
        }
        at = part.end;
        for run in part.runs.iter().flatten().flat_map(|run| needed_runs(broker, &needed, run)) {
            bytes += run.bytes + PACK_OVERHEAD_BYTES;
            runs.push(run);
        }
        if bytes <= room.min((at.0 - freed.0) / MIN_FREED_PER_COPIED_BYTE) {
            carry_runs(broker, archive, std::mem::take(&mut runs)).await?;
            room -= std::mem::take(&mut bytes);
            *freed = at;
        }
    }
    if runs.is_empty() {
        *freed = end;
    }
    Ok(())
}

/// Returns the needed messages, and how many bytes may still be carried.
fn needs_and_room(broker: &Broker) -> Result<(NeededMessages, u64), CarryError> {
    let log = &broker.log;
    // Packs that are not committed yet would be appended a second time.
    if !carry::commit_log(&log.store) {
        return Err(CarryError::NotCommitted);
    }
    log.carried.catch_up()?;
    let usage = log.store.disk_usage().map_err(ReadError::from)?;
    let (_, carried) = log.carried.size();
    let free = usage.free_bytes().saturating_sub(broker.settings.live().min_free_disk_bytes);
    Ok((broker.needed_messages()?, (usage.limit_bytes / DISK_FRACTION).saturating_sub(carried).min(free)))
}

/// Returns true if a needed message has expired, and has no copy outside the archive.
fn needs_archive(broker: &Broker, needed: &NeededMessages) -> bool {
    let log = &broker.log;
    let expiry = log.topic_expiry.load();
    needed.queues().any(|(topic, queue, all)| {
        let end = expiry.get(&**topic).map_or(QueueOffset::ZERO, |expiry| expiry.past_retention(queue));
        !log.carried.uncarried(topic, queue, all, QueueOffset::ZERO..end).is_empty()
    })
}

/// Returns the parts of a run that are needed and not carried yet.
fn needed_runs(broker: &Broker, needed: &NeededMessages, run: &ArchivedRun) -> Vec<ArchivedRun> {
    let Some(all) = needed.in_queue(&run.topic, run.queue) else { return Vec::new() };
    let uncarried = broker.log.carried.uncarried(&run.topic, run.queue, all, run.offsets.clone());
    let share =
        |offsets| ArchivedRun { bytes: run.bytes * length(&offsets) / length(&run.offsets), offsets, ..run.clone() };
    uncarried.into_iter().map(share).collect()
}

async fn carry_runs(broker: &Arc<Broker>, archive: &Archive, runs: Vec<ArchivedRun>) -> Result<(), PartError> {
    let append =
        async |batch: Vec<QueueRecords>| broker.run_blocking(move |broker| carry::append(broker, &batch)).await;
    let mut batch = Vec::new();
    for ArchivedRun { topic, queue, offsets, .. } in runs {
        // A run lies in one block, so one read returns all of it.
        let read = archive.read_queue(&topic, queue, offsets.start).await?;
        let in_run = read.into_iter().filter(|record| offsets.contains(&record.queue_offset));
        // The copies do not keep their blocks in memory.
        let records: Vec<_> = in_run.map(|record| record.bytes.to_vec().into()).collect();
        if records.len() as u64 != length(&offsets) {
            return Err(PartError::Incomplete { topic, queue, first: offsets.start });
        }
        batch.push(QueueRecords { topic: (*topic).into(), queue, offsets, records });
        if carry::is_full(&batch) {
            append(std::mem::take(&mut batch)).await?;
        }
    }
    if !batch.is_empty() {
        append(batch).await?;
    }
    Ok(())
}
