//! Reads popped messages again for their revival, whose thread polls for them.

use std::collections::HashMap;
use std::task::Poll;
use std::time::{Duration, Instant};

use mq_protocol::ids::QueueOffset;
use mq_protocol::record::StoredMessage;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tracing::{error, warn};

use super::LogRead;
use crate::broker::Log;
use crate::delivery::pop::PopCheckpointId;
use crate::error::BrokerError;

/// Limit of the messages that are being read from the archive or wait for their round.
const MAX_ARCHIVE_READS: usize = 64;
/// A finished read is dropped after this time, because its message may have been acknowledged meanwhile.
const ARCHIVE_READ_LIFETIME: Duration = Duration::from_secs(10);

type ArchiveReadResult = Result<Option<StoredMessage>, BrokerError>;

/// Reads popped messages. Archived ones are read by tasks, so that the bucket never delays the revival of others.
#[derive(Default)]
pub(crate) struct PoppedMessageReads(
    HashMap<(PopCheckpointId, QueueOffset), (Instant, oneshot::Receiver<ArchiveReadResult>)>,
);

impl PoppedMessageReads {
    /// Reads a message, or begins to. If it is lost for good, logs that and returns `None`.
    pub(crate) fn poll(
        &mut self,
        log: &Log,
        id: &PopCheckpointId,
        offset: QueueOffset,
    ) -> Result<Poll<Option<StoredMessage>>, BrokerError> {
        let group_queue = &id.group_queue;
        let key = (id.clone(), offset);
        let found = if let Some((since, mut result)) = self.0.remove(&key) {
            match result.try_recv() {
                Ok(found) => found?,
                Err(TryRecvError::Closed) => return Err(BrokerError::internal()),
                Err(TryRecvError::Empty) => {
                    self.0.insert(key, (since, result));
                    return Ok(Poll::Pending);
                }
            }
        } else {
            match log.message_in_queue(&group_queue.topic, group_queue.queue_id, offset) {
                Ok(LogRead::Local(found)) => found,
                Ok(LogRead::Pending(read)) => {
                    if self.0.len() < MAX_ARCHIVE_READS {
                        let (sender, result) = oneshot::channel();
                        mq_process::spawn(async move { drop(sender.send(read.await)) });
                        self.0.insert(key, (Instant::now(), result));
                    }
                    return Ok(Poll::Pending);
                }
                Err(error) if error.damaged_at().is_some() => {
                    error!(%error, "a popped message is damaged and dropped");
                    return Ok(Poll::Ready(None));
                }
                Err(error) => return Err(error.into()),
            }
        };
        if found.is_none() {
            warn!(
                topic = %group_queue.topic, group = %group_queue.group, queue = %group_queue.queue_id, %offset,
                "an unacknowledged message is no longer in the log and is not delivered again"
            );
        }
        Ok(Poll::Ready(found))
    }

    pub(crate) fn drop_unclaimed(&mut self) {
        self.0.retain(|_, (since, result)| result.is_empty() || since.elapsed() < ARCHIVE_READ_LIFETIME);
    }
}
