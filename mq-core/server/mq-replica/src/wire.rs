//! The bytes between master and slave, as Apache RocketMQ's `DefaultHAService` has them. All numbers are big-endian.
//!
//! ```text
//! slave → master   end of its log i64            first: where to begin, 0 if it has nothing; later: an acknowledgement
//! master → slave   at i64, size i32, bytes       a piece of one segment, which may end within a record; size 0: a heartbeat
//! ```

use std::io;
use std::time::Duration;

use mq_protocol::ids::{Epoch, LogOffset};
use mq_store::{ReadError, ReplicaAppendError};
use tokio::time::timeout;

/// Limit of the bytes in a frame that is sent.
pub(crate) const FRAME_BYTES: usize = 1 << 20;
/// Limit of the bytes in a frame that is received. Apache's slave has room for this much.
pub(crate) const MAX_FRAME_BYTES: u32 = 4 << 20;
/// An idle side sends a heartbeat after this time.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Apache's `haHousekeepingInterval`. Its heartbeats come every 5 s.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a connection between master and slave ended.
#[derive(Debug, thiserror::Error)]
pub enum ReplicationConnectionError {
    #[error("the connection was closed")]
    Closed,
    #[error(transparent)]
    Io(io::Error),
    #[error("nothing has arrived for {0:?}")]
    Timeout(Duration),
    #[error("a frame has {0} bytes, the limit is {MAX_FRAME_BYTES}; is this the master's haListenPort?")]
    FrameTooLarge(u32),
    #[error("a frame begins at log offset {at} instead of {expected}")]
    FrameMisplaced { at: LogOffset, expected: LogOffset },
    #[error(
        "the slave's log ends at {end}, and the master's files begin at {min}; start the slave with an empty store directory"
    )]
    TooOld { end: LogOffset, min: LogOffset },
    #[error(
        "the slave's log ends at {end}, behind the master's end {master_end}; if the master has lost messages, make the slave \
         the master, otherwise start the slave with an empty store directory"
    )]
    Ahead { end: LogOffset, master_end: LogOffset },
    #[error("the slave acknowledges log offset {acknowledged}, but was only sent the log below {sent}")]
    NeverSent { acknowledged: LogOffset, sent: LogOffset },
    #[error("the frame at log offset {0} does not match its checksum")]
    FrameDamaged(LogOffset),
    #[error("another connection of the same slave has replaced this one")]
    Replaced,
    #[error("it leads epoch {0}")]
    OtherEpoch(Epoch),
    #[error("the master rejects this replica: {0}")]
    Rejected(String),
    #[error(
        "the master's log differs from log offset {cut} on, and this replica has committed bytes up to {visible}: an operator has \
         accepted their loss, or this is another group's directory; keep it if its last messages matter, and start with an empty one"
    )]
    Diverged { cut: LogOffset, visible: LogOffset },
    #[error("the log cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("the master's bytes cannot be stored: {0}")]
    Receive(#[from] ReplicaAppendError),
}

impl ReplicationConnectionError {
    /// Returns true if another connection would end in the same way, so that an operator has to act.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        matches!(
            self,
            Self::TooOld { .. }
                | Self::Ahead { .. }
                | Self::Rejected(_)
                | Self::Diverged { .. }
                | Self::Receive(ReplicaAppendError::SegmentBytes { .. } | ReplicaAppendError::QueueOffset { .. })
        )
    }

    /// Checks whether a slave whose log ends at `end` can continue with a master that has `min..master_end`.
    pub fn check_end(end: LogOffset, min: LogOffset, master_end: LogOffset) -> Result<(), Self> {
        match end {
            _ if end < min => Err(Self::TooOld { end, min }),
            _ if end > master_end => Err(Self::Ahead { end, master_end }),
            _ => Ok(()),
        }
    }
}

impl From<io::Error> for ReplicationConnectionError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Closed } else { Self::Io(error) }
    }
}

/// Waits for something from the other side.
pub(crate) async fn read_with_timeout<T>(
    read: impl Future<Output = io::Result<T>>,
) -> Result<T, ReplicationConnectionError> {
    read_within(READ_TIMEOUT, read).await
}

pub(crate) async fn read_within<T>(
    limit: Duration,
    read: impl Future<Output = io::Result<T>>,
) -> Result<T, ReplicationConnectionError> {
    Ok(timeout(limit, read).await.map_err(|_| ReplicationConnectionError::Timeout(limit))??)
}
