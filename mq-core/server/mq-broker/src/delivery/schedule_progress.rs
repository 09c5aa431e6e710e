//! The delivery progress of each delay level, and its recovery after a crash.
//!
//! `config/delayOffset.json` is Apache's file with an additional key, `logOffset`. Every delivery that the offsets do
//! not include lies at or after this log offset. A start reads the log from there and skips scheduled messages whose
//! copy it finds, so that a crash delivers nothing twice. Apache's broker drops the key when it writes the file. Then
//! only the offsets count.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::{Duration, Instant};

use mq_protocol::body::{DataVersion, DelayOffsetTable};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{ReadError, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{error, info, warn};
use txn_coordinator::DelayedDeliveryPolicy;

use crate::config::delay_levels::DelayLevels;
use crate::delivery::scheduled_messages::{corrected, identity, is_delivered_copy, scheduled_at};
use crate::tables::config_file::ConfigFile;

const FILE: &str = "delayOffset.json";
/// Limits how much log a start after a crash reads again.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Saves after this much new log, even if no delayed message was delivered.
const SAVE_INTERVAL_BYTES: u64 = 256 << 20;

#[derive(Clone, Debug, Default)]
pub(crate) struct DelayProgress {
    offsets: BTreeMap<u32, QueueOffset>,
    /// The end of the last copy. The offsets may be saved once the log is committed up to here.
    delivered: LogOffset,
}

impl DelayProgress {
    pub(crate) fn offset(&self, level: u32) -> QueueOffset {
        self.offsets.get(&level).copied().unwrap_or(QueueOffset::ZERO)
    }

    pub(crate) fn advance(&mut self, level: u32, next: QueueOffset) {
        self.offsets.insert(level, next);
    }

    pub(crate) fn delivered_up_to(&mut self, end: LogOffset) {
        self.delivered = end;
    }
}

/// The progress, as other threads read it.
#[derive(Debug, Default)]
pub(crate) struct SharedDelayProgress {
    offsets: Mutex<BTreeMap<u32, QueueOffset>>,
    /// Retention wants to remove the files below this, so their messages go on waiting as timers.
    pub(crate) move_below: Mutex<LogOffset>,
}

impl SharedDelayProgress {
    pub(crate) fn publish(&self, progress: &DelayProgress) {
        let mut published = self.offsets.lock();
        if *published != progress.offsets {
            published.clone_from(&progress.offsets);
        }
    }

    /// Returns the first undelivered message of each level.
    pub(crate) fn waiting(&self, levels: &DelayLevels) -> Vec<(QueueId, QueueOffset)> {
        let published = self.offsets.lock();
        let first = |(level, queue)| (queue, published.get(&level).copied().unwrap_or(QueueOffset::ZERO));
        levels.queues().map(first).collect()
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StoredDelayOffsets {
    data_version: DataVersion,
    log_offset: Option<LogOffset>,
    offset_table: BTreeMap<u32, u64>,
}

pub(crate) struct DelayProgressFile {
    file: ConfigFile,
    version: DataVersion,
    saved: BTreeMap<u32, QueueOffset>,
    saved_log_offset: LogOffset,
    saved_at: Instant,
}

impl DelayProgressFile {
    pub(crate) fn in_directory(config_directory: &Path) -> Self {
        Self {
            file: ConfigFile::new(config_directory, FILE),
            version: DataVersion::default(),
            saved: BTreeMap::new(),
            saved_log_offset: LogOffset::ZERO,
            saved_at: Instant::now(),
        }
    }

    /// Recovers the progress at a start, from the file and from the log after it.
    pub(crate) fn recover(
        &mut self,
        store: &Store,
        levels: &DelayLevels,
        placement: &dyn DelayedDeliveryPolicy,
    ) -> Result<DelayProgress, ReadError> {
        let saved = self.read();
        let mut progress = DelayProgress::default();
        for (level, _) in levels.queues() {
            let offset = QueueOffset(saved.offset_table.get(&level).copied().unwrap_or(0));
            progress.advance(level, corrected(store, level, offset));
        }
        self.version = saved.data_version;
        if let Some(from) = saved.log_offset
            && levels
                .queues()
                .any(|(level, queue)| store.queue_bounds(topic::SCHEDULE, queue).max > progress.offset(level))
        {
            skip_delivered(store, levels, placement, from, &mut progress)?;
        }
        progress.delivered_up_to(store.end());
        self.save(&progress, store);
        Ok(progress)
    }

    /// Reads the file. If it is missing, the store never saved one, and all of its log counts.
    fn read(&self) -> StoredDelayOffsets {
        let saved = self.file.load().unwrap_or_else(|error| {
            error!(%error, "the delay offsets cannot be read and are recovered from the log");
            None
        });
        saved.unwrap_or_else(|| StoredDelayOffsets {
            log_offset: Some(LogOffset::ZERO),
            ..StoredDelayOffsets::default()
        })
    }

    /// Saves at intervals. Returns when to call again if something is unsaved.
    pub(crate) fn save_if_due(&mut self, progress: &DelayProgress, store: &Store) -> Option<Duration> {
        if progress.offsets == self.saved && store.end().0 - self.saved_log_offset.0 < SAVE_INTERVAL_BYTES {
            return None;
        }
        let since = self.saved_at.elapsed();
        if since >= SAVE_INTERVAL {
            self.save(progress, store);
        }
        Some(SAVE_INTERVAL.saturating_sub(since).max(Duration::from_millis(100)))
    }

    /// Saves, unless copies are not committed yet: a lost copy must be delivered again.
    pub(crate) fn save(&mut self, progress: &DelayProgress, store: &Store) {
        // The log after this mark may be truncated, and get another master's deliveries.
        let high_watermark = store.high_watermark();
        if high_watermark >= progress.delivered {
            self.write(progress, high_watermark);
        }
    }

    /// Saves a master's progress on its slave. Deliveries that it does not count lie at or after `uncounted_from`.
    pub(crate) fn save_copy(&mut self, progress: &DelayProgress, uncounted_from: LogOffset) {
        if progress.offsets != self.saved || uncounted_from >= self.saved_log_offset.plus(SAVE_INTERVAL_BYTES) {
            self.write(progress, uncounted_from.max(self.saved_log_offset));
        }
    }

    fn write(&mut self, progress: &DelayProgress, log_offset: LogOffset) {
        self.version.counter += 1;
        let saved = StoredDelayOffsets {
            data_version: self.version,
            log_offset: Some(log_offset),
            offset_table: progress.offsets.iter().map(|(level, offset)| (*level, offset.0)).collect(),
        };
        match self.file.save(&saved) {
            Ok(()) => {
                self.saved.clone_from(&progress.offsets);
                self.saved_log_offset = log_offset;
                self.saved_at = Instant::now();
            }
            Err(error) => warn!(%error, "the delay offsets could not be saved and will be retried"),
        }
    }
}

/// Returns the offsets that were saved last, and where the deliveries begin that they do not count.
pub(crate) fn saved(config_directory: &Path) -> (DelayOffsetTable, Option<LogOffset>) {
    let StoredDelayOffsets { data_version, offset_table, log_offset } =
        DelayProgressFile::in_directory(config_directory).read();
    (DelayOffsetTable { data_version, offset_table }, log_offset)
}

/// Finds the copies in the log from `from` on, and skips the messages from which they were made. A level delivers in
/// order, so these are its next messages. Those of deleted topics may lie between them without a copy.
fn skip_delivered(
    store: &Store,
    levels: &DelayLevels,
    placement: &dyn DelayedDeliveryPolicy,
    from: LogOffset,
    progress: &mut DelayProgress,
) -> Result<(), ReadError> {
    let mut copies: HashMap<String, usize> = HashMap::new();
    for stored in store.scan(from) {
        // The mark may point into a record that replaced a tail lost in a crash. Then no delivery follows it.
        let Ok(StoredMessage { message, .. }) = stored else {
            warn!(%from, "the log is not readable from the mark of the delay offsets; some may be delivered twice");
            break;
        };
        if let Some(identity) = is_delivered_copy(&message).then(|| identity(&message)).flatten() {
            *copies.entry(identity).or_default() += 1;
        }
    }
    let mut skipped = 0u64;
    for (level, queue_id) in levels.queues() {
        let mut next = progress.offset(level);
        while let Some(entry) = store.entry(topic::SCHEDULE, queue_id, next)? {
            next = next.plus(1);
            let Some(scheduled) = scheduled_at(store, entry.log_offset)? else {
                progress.advance(level, next);
                continue;
            };
            match identity(&scheduled.message).and_then(|identity| copies.get_mut(&identity)) {
                Some(left) if *left > 0 => *left -= 1,
                _ if placement.is_deleted(&scheduled) => continue,
                _ => break,
            }
            progress.advance(level, next);
            skipped += 1;
        }
    }
    if skipped > 0 {
        info!(skipped, "delayed messages were delivered before the last stop and are not delivered again");
    }
    Ok(())
}
