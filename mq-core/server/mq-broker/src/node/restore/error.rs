//! Why a restore fails, and what a restored store may lack.

use std::io;
use std::path::PathBuf;

use jiff::Timestamp;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::RecordError;
use mq_store::{DiskError, PoisonedError, ReadError, ReplicaAppendError};
use mq_tier::TierError;

use crate::broker::{RunError, StartError};

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the settings name no archive; set objectStoreBucket or tieredStoreFilePath as the broker had them")]
    NoBucket,
    #[error("the store directory is not empty: it has {0}; move its contents away, or restore into another directory")]
    NotEmpty(String),
    #[error("another process has {} open", .0.display())]
    InUse(PathBuf),
    #[error("{}: {error}", directory.display())]
    Directory { directory: PathBuf, error: io::Error },
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error(
        "the archive has no complete snapshot of the broker's tables in log offsets {start}..{end}, and no earlier \
         part of the log adjoins them; {}",
        later_point_remedy(.older_branch.as_deref())
    )]
    NoSnapshot { start: LogOffset, end: LogOffset, older_branch: Option<String> },
    #[error(
        "the time precedes the archive{}; {}",
        oldest_record_clause(.oldest.as_ref()),
        later_point_remedy(.older_branch.as_deref())
    )]
    BeforeArchive { oldest: Option<Timestamp>, older_branch: Option<String> },
    #[error("the archive has no valid record at log offset {at}: {error}; run `mq tier verify`")]
    Record { at: LogOffset, error: RecordError },
    #[error("the archived log ends at offset {found} instead of {expected}; run `mq tier verify`")]
    Incomplete { found: LogOffset, expected: LogOffset },
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("the log cannot be written: {0}")]
    Write(#[from] ReplicaAppendError),
    #[error(transparent)]
    Sync(#[from] PoisonedError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("the restored log cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("the tables cannot be restored: {0}")]
    Tables(String),
    #[error(transparent)]
    Close(Box<RunError>),
}

fn oldest_record_clause(oldest: Option<&Timestamp>) -> String {
    oldest.map(|time| format!(", whose oldest record was stored at {time}")).unwrap_or_default()
}

fn later_point_remedy(older_branch: Option<&str>) -> String {
    match older_branch {
        Some(id) => format!("choose a later point, or restore the older branch with `--branch {id}`"),
        None => "choose a later point".to_owned(),
    }
}

impl RestoreError {
    pub(super) fn tables(error: impl std::error::Error) -> Self {
        Self::Tables(error.to_string())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreWarning {
    #[error(
        "the broker had log offsets {from}..{to} on its disk at this point, and a part of them has expired or was never \
         archived; the open half messages, timers, delayed messages and pops that began there are lost"
    )]
    MissingSegments { from: LogOffset, to: LogOffset },
    #[error("the archive has a gap before log offset {end}, so the log before it was not downloaded")]
    Gap { end: LogOffset },
    #[error(
        "topic {0} has messages and is not in the recorded tables, because it was deleted, or created while the tier \
         was off; create it to read them"
    )]
    UnknownTopic(String),
}
