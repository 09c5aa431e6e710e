//! Rebuilds a standalone store from the archive. A broker opens on the empty directory as a slave, gets the log from
//! the bucket instead of a master, and applies the control records as the slave of a group does. So the directory is
//! one that the master could have left in a crash, and its start needs no code of its own.
//!
//! A restore only reads the bucket.

mod directory;
mod error;
mod snapshots;

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::TryStreamExt;
use jiff::Timestamp;
use mq_process::{run_blocking, spawn_blocking};
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record_view::RecordView;
use mq_protocol::topic;
use mq_store::{Backend, SystemClock};
use mq_tier::{Backup, TierError};
use tokio::sync::mpsc;

use self::directory::RestoreDirectory;
pub(super) use self::directory::check_no_restore_is_unfinished;
pub use self::error::{RestoreError, RestoreWarning};
use super::{close, permissions};
use crate::broker::{Broker, file_backend};
use crate::config::{BrokerConfig, BrokerRole};
use crate::control::last_snapshot;

/// So many downloaded chunks, of one object each at most, wait for the disk.
const MAX_WAITING_CHUNKS: usize = 2;

/// Bytes of the log, and the offset of the first one.
type LogChunk = (LogOffset, Bytes);

#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Records that were stored after this time are left out. `None`: the restore goes to the end of the archive.
    pub until: Option<UnixMillis>,
    /// `None`: the newest branch.
    pub branch: Option<String>,
    /// Also downloads the segments that the broker could read from the archive.
    pub whole_log: bool,
}

#[derive(Clone, Debug)]
pub struct RestoreReport {
    pub branch: String,
    /// The start of the local log.
    pub start: LogOffset,
    pub end: LogOffset,
    /// The store time of the last restored record.
    pub last_store_time: UnixMillis,
    /// What the store may lack, apart from the records after `end`.
    pub warnings: Vec<RestoreWarning>,
}

/// Restores the broker that `config` names from its bucket, into its store directory, which has to be empty.
///
/// # Errors
/// No broker starts on the directory of a restore that has failed or was killed. Another restore begins anew in it.
pub async fn restore(config: &BrokerConfig, options: RestoreOptions) -> Result<RestoreReport, RestoreError> {
    restore_on(file_backend(config)?, config, options).await
}

/// Like [`restore()`], with any backend.
pub async fn restore_on(
    backend: Arc<dyn Backend>,
    config: &BrokerConfig,
    options: RestoreOptions,
) -> Result<RestoreReport, RestoreError> {
    let bucket = config.bucket()?.ok_or(RestoreError::NoBucket)?;
    let directory = RestoreDirectory::new(backend.clone(), config);
    let directory = run_blocking(move || directory.begin().map(|()| directory)).await?;
    let backup = Box::pin(Backup::open(bucket, options.branch.as_deref())).await?;
    let RestorePlan { log, recorded_start, mut warnings } = Box::pin(plan(&backup, &options)).await?;
    let Range { start, end } = log;

    let (sender, chunks) = mpsc::channel(MAX_WAITING_CHUNKS);
    let config = slave_config(config, backup.segment_bytes());
    let older_branch = backup.older_branch().map(str::to_owned);
    let writing = spawn_blocking(move || -> Result<_, RestoreError> {
        permissions::make_log_private(&config);
        permissions::make_store_private(&config.store_root);
        let broker = Broker::open(None, backend, config, Arc::new(SystemClock))?;
        write_log(&broker, chunks, end)?;
        let warnings = replay(&broker, recorded_start, older_branch)?;
        Ok((broker, warnings))
    });
    let downloaded = download(&backup, start..end, sender).await;
    let written = writing.await.expect("a restore does not panic");
    // A failed download also ends the writing, so its error is the cause.
    downloaded?;
    let (broker, replay_warnings) = written?;
    warnings.extend(replay_warnings);

    let last_store_time = broker.log.store.visible_until();
    close(broker).await.map_err(|error| RestoreError::Close(Box::new(error)))?;
    let branch = backup.branch().to_owned();
    run_blocking(move || directory.finish(&backup, end)).await?;
    Ok(RestoreReport { branch, start, end, last_store_time, warnings })
}

struct RestorePlan {
    /// It begins with a segment, and has no gap.
    log: Range<LogOffset>,
    /// Nothing below this offset is needed, according to a snapshot in `log`.
    recorded_start: LogOffset,
    warnings: Vec<RestoreWarning>,
}

async fn plan(backup: &Backup, options: &RestoreOptions) -> Result<RestorePlan, RestoreError> {
    let archived = backup.range();
    let end = match options.until {
        Some(time) => backup.end_at(time).await?,
        None => archived.end,
    };
    let contiguous_start = backup.contiguous_start(end);
    let start = LogOffset(contiguous_start.0.next_multiple_of(backup.segment_bytes()));
    let older_branch = backup.older_branch().map(str::to_owned);
    if end <= archived.start && !archived.is_empty() {
        return Err(RestoreError::BeforeArchive { oldest: oldest_store_time(backup).await, older_branch });
    }
    let no_snapshot = RestoreError::NoSnapshot { start: contiguous_start.min(end), end, older_branch };
    if start >= end {
        return Err(no_snapshot);
    }
    if options.whole_log {
        let gap = (contiguous_start > archived.start).then_some(RestoreWarning::Gap { end: contiguous_start });
        return Ok(RestorePlan { log: start..end, recorded_start: LogOffset::ZERO, warnings: Vec::from_iter(gap) });
    }
    let recorded_start = snapshots::find_log_start(backup, start..end).await?.ok_or(no_snapshot)?;
    Ok(RestorePlan { log: start.max(recorded_start)..end, recorded_start, warnings: Vec::new() })
}

/// Returns `None` if the first record cannot be read, because the time only completes another error.
async fn oldest_store_time(backup: &Backup) -> Option<Timestamp> {
    let mut chunks = backup.log(backup.range());
    let (_, chunk) = chunks.try_next().await.ok()??;
    let stored_at = RecordView::read(&chunk).ok()?.store_timestamp;
    Timestamp::from_millisecond(stored_at.0).ok()
}

/// Returns the settings of a broker that appends nothing, and does not open the archive.
fn slave_config(config: &BrokerConfig, segment_bytes: u64) -> BrokerConfig {
    let mut config = config.clone();
    config.commit_log_segment_bytes = segment_bytes;
    config.tier.is_disabled = true;
    // The restored broker builds the index of keys while it serves.
    config.index_messages = false;
    config.replication.in_group = false;
    config.replication.role = BrokerRole::Slave;
    config.replication.broker_id = 1;
    config.replication.master_address = Some(String::new());
    config
}

async fn download(backup: &Backup, log: Range<LogOffset>, writer: mpsc::Sender<LogChunk>) -> Result<(), TierError> {
    let mut chunks = backup.log(log);
    while let Some(chunk) = chunks.try_next().await? {
        if writer.send(chunk).await.is_err() {
            // The writer returns its own error.
            break;
        }
    }
    Ok(())
}

/// Writes the chunks while the store's thread syncs the earlier ones.
fn write_log(broker: &Broker, mut chunks: mpsc::Receiver<LogChunk>, end: LogOffset) -> Result<(), RestoreError> {
    let store = &broker.log.store;
    let mut rest = Bytes::new();
    while let Some((chunk_at, chunk)) = chunks.blocking_recv() {
        let mut at = LogOffset(chunk_at.0 - rest.len() as u64);
        rest = joined(&rest, chunk);
        while !rest.is_empty() {
            let written = store.receive(at, &rest)?;
            if written == 0 {
                break;
            }
            rest.advance(written);
            at = at.plus(written as u64);
            if at.0.is_multiple_of(store.segment_bytes()) {
                // This limits the queue entries that wait for a sync, and reads the segment while it is in memory.
                store.flush()?;
                broker.transactions.catch_up()?;
            }
        }
    }
    if store.end() != end {
        return Err(RestoreError::Incomplete { found: store.end(), expected: end });
    }
    Ok(store.flush()?)
}

/// Puts the beginning of a record before the chunk that continues it.
fn joined(rest: &[u8], chunk: Bytes) -> Bytes {
    if rest.is_empty() { chunk } else { Bytes::from([rest, &chunk[..]].concat()) }
}

/// Derives the tables from the log, and returns what they may lack.
fn replay(
    broker: &Broker,
    recorded_start: LogOffset,
    older_branch: Option<String>,
) -> Result<Vec<RestoreWarning>, RestoreError> {
    let store = &broker.log.store;
    let start = store.min_local();
    let snapshot = last_snapshot(store, LogOffset::ZERO).map_err(RestoreError::tables)?;
    let snapshot = snapshot.ok_or(RestoreError::NoSnapshot { start, end: store.end(), older_branch })?;
    broker.replay_restored_log().map_err(RestoreError::tables)?;

    let mut warnings = Vec::new();
    let needed_from = recorded_start.max(snapshot.log_start);
    if needed_from < start {
        warnings.push(RestoreWarning::MissingSegments { from: needed_from, to: start });
    }
    for name in store.topics().iter().map(|name| &**name) {
        let is_unknown = !topic::is_system(name) && broker.metadata.topics.get(name).is_none();
        if is_unknown && store.last_used_queue(name, snapshot.at)?.is_some() {
            warnings.push(RestoreWarning::UnknownTopic(name.to_owned()));
        }
    }
    Ok(warnings)
}
