//! Deletes the log of a slave that ends before its master's files begin, so that it copies the master's anew. With the
//! tier on, a master keeps few files, and a short outage is enough for this. The archive has to have the slave's log.

use std::time::Duration;
use std::{fs, io};

use futures_util::TryStreamExt;
use mq_process::spawn_blocking;
use mq_protocol::ids::LogOffset;
use mq_store::Backend;
use mq_store::backend::{open_if_exists, replace_file};
use mq_tier::{Archive, Backup, TierError};
use tokio::time::sleep;
use tracing::warn;

use super::Node;
use super::directory::remove_files_in;
use crate::broker::role::COMMITTED;
use crate::broker::{Broker, RunError, StartError};
use crate::config::BrokerConfig;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// This file exists while the log is being deleted, so that a start finishes the deletion after a crash.
const MARKER: &str = "checkback/replica/deleting-log";
/// The log and all that is derived from it. The replica's identity, the audit, the users and the settings stay.
const LOG_DIRECTORIES: [&str; 6] =
    ["commitlog", "consumequeue", "index", "timerlog", "checkback/checksums", "checkback/tier"];
const LOG_FILES: [&str; 12] = [
    "abort",
    "checkpoint",
    "timerwheel",
    "config/timercheck",
    "checkback/checks",
    "checkback/durable-mark",
    "checkback/offset-journal",
    "checkback/parked",
    "checkback/queues",
    "checkback/verdicts",
    "checkback/replica/topics-copied",
    COMMITTED,
];
/// The beginnings of the names of the files in `config` that have positions in the log or its queues.
const PROGRESS_FILES: [&str; 5] =
    ["consumerOffset.json", "consumerOrderInfo.json", "delayOffset.json", "offsetResets.json", "timermetrics"];

/// Returns true if the tier is on, and this slave would lose nothing with its log. It waits for as long as the bucket
/// is down. `equal_until` is where the epochs of a group show that the log leaves the master's.
pub(super) async fn is_archived(broker: &Broker, equal_until: Option<LogOffset>) -> bool {
    let Some(archive) = &broker.log.archive else { return false };
    let store = &broker.log.store;
    let (end, last_record) = match equal_until {
        Some(end) if end < store.visible() => return false,
        Some(end) => (end, None),
        // A plain slave has no epochs. A former master may have messages that no other broker has.
        None => match store.last_record() {
            Ok(Some((at, record))) => (at.plus(record.len() as u64), Some(record)),
            Ok(None) | Err(_) => return false,
        },
    };
    loop {
        match Box::pin(has_log(archive, store.min_local(), end, last_record.as_deref())).await {
            Ok(has_log) => return has_log,
            Err(error @ TierError::Request { .. }) => {
                warn!(%error, "the master's files begin after this log; waiting for the bucket");
            }
            Err(error) => {
                warn!(%error, "the archive cannot replace the log of this slave");
                return false;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns true if the archive has the log from `start` to `end`, as far as that has not expired, and if `last_record`
/// ends at `end` there.
async fn has_log(
    archive: &Archive,
    start: LogOffset,
    end: LogOffset,
    last_record: Option<&[u8]>,
) -> Result<bool, TierError> {
    let backup = Backup::open(archive.bucket().clone(), None).await?;
    let archived = backup.range();
    if end <= archived.start {
        return Ok(last_record.is_none());
    }
    let gapless_from = backup.contiguous_start(end);
    if archived.end < end || gapless_from > start.max(archived.start) {
        return Ok(false);
    }
    let Some(own) = last_record else { return Ok(true) };
    let chunks: Vec<_> = backup.log(LogOffset(end.0 - own.len() as u64)..end).try_collect().await?;
    Ok(chunks.iter().flat_map(|(_, bytes)| bytes.iter()).eq(own))
}

impl Node {
    /// Deletes the log of a closed store.
    pub(super) async fn delete_stale_log(&self) -> Result<(), RunError> {
        warn!("the master's files begin after this slave's log, which the archive has; the log is deleted");
        let backend = self.backend.clone();
        let node = self.handle();
        let deleting = spawn_blocking(move || delete_log(&*backend, node.config()));
        let deleted = deleting.await.expect("deleting files does not panic");
        deleted.map_err(|error| RunError::Start(Box::new(deletion_error(&error))))
    }
}

/// Finishes a deletion that a crash has interrupted.
pub(super) fn finish_deletion(backend: &dyn Backend, config: &BrokerConfig) -> Result<(), StartError> {
    let is_pending = open_if_exists(backend, MARKER).map_err(|error| deletion_error(&error))?.is_some();
    if is_pending { delete_log(backend, config).map_err(|error| deletion_error(&error)) } else { Ok(()) }
}

fn deletion_error(error: &io::Error) -> StartError {
    StartError::Directory(format!("the stale log of this slave cannot be deleted ({MARKER}): {error}"))
}

fn delete_log(backend: &dyn Backend, config: &BrokerConfig) -> io::Result<()> {
    let _lock = backend.lock("lock")?;
    replace_file(backend, MARKER, b"\n")?;
    LOG_DIRECTORIES.into_iter().try_for_each(|directory| remove_files_in(backend, directory))?;
    for path in LOG_FILES {
        match backend.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    for entry in fs::read_dir(config.config_directory())? {
        let entry = entry?;
        if PROGRESS_FILES.iter().any(|name| entry.file_name().to_string_lossy().starts_with(name)) {
            fs::remove_file(entry.path())?;
        }
    }
    backend.sync_all()?;
    backend.remove(MARKER)?;
    backend.sync_all()
}
