//! Makes every message of a slave readable once its master is gone. The master may have added topics and queues after
//! the slave's last copy of the table. Their messages lie behind the offset in `checkback/replica/topics-copied`.

use std::error::Error;
use std::io;
use std::net::SocketAddr;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::topic;
use mq_replica::OffsetCheckpointFile;
use mq_store::backend::open_if_exists;
use mq_store::{Backend, Store};
use tracing::warn;

use super::role::RoleState;
use crate::control::TopicDeletionTracker;
use crate::tables::topics::TopicTable;

const PATH: &str = "checkback/replica/topics-copied";

/// Stores the end of the master's log before the last copy of the topics.
pub(crate) struct TopicSyncOffsetFile(pub(crate) OffsetCheckpointFile);

impl TopicSyncOffsetFile {
    /// Completes the topics of a directory that is or was a slave's. Returns `None` for a master.
    pub(super) fn open(
        backend: &dyn Backend,
        role: &RoleState,
        store: &Store,
        topics: &TopicTable,
        host: SocketAddr,
        now: UnixMillis,
    ) -> io::Result<Option<Self>> {
        let is_slave = role.slave().is_some();
        if !is_slave && open_if_exists(backend, PATH)?.is_none() {
            return Ok(None);
        }
        let copied = Self(OffsetCheckpointFile::open(backend, PATH)?);
        copied.complete(store, topics, now)?;
        if role.master().is_some()
            && let Err(error) = record_deletions(store, topics, host, now)
        {
            warn!(
                %error,
                "deletions of topics are not recorded, so a new slave may fail until their messages have expired"
            );
        }
        if is_slave { Ok(Some(copied)) } else { backend.remove(PATH).map(|()| None) }
    }

    /// Removes the file of a closed slave whose topics are complete, so that its next start adds none.
    pub(crate) fn remove(backend: &dyn Backend) -> io::Result<()> {
        backend.remove(PATH)
    }

    /// Adds the topics and queues that have got messages since the last copy.
    pub(crate) fn complete(&self, store: &Store, topics: &TopicTable, now: UnixMillis) -> io::Result<()> {
        let copied_at = self.0.read();
        // Another master may continue this log, with messages that the copy does not account for.
        if copied_at > store.end() {
            self.0.write(store.end());
        }
        for topic in store.topics().into_iter().filter(|topic| !topic::is_system(topic)) {
            if let Some(last) = store.last_used_queue(&topic, copied_at).map_err(io::Error::other)? {
                topics.ensure_queues(&topic, last.0.saturating_add(1), now).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

/// Records the deletions that a former slave has only seen in the table of topics, because Apache's master records
/// none.
fn record_deletions(
    store: &Store,
    topics: &TopicTable,
    host: SocketAddr,
    now: UnixMillis,
) -> Result<(), Box<dyn Error>> {
    let recorded = TopicDeletionTracker::topics(store)?;
    for topic in store.topics().iter().map(|topic| &**topic) {
        let is_unrecorded = !topic::is_system(topic) && topics.get(topic).is_none() && !recorded.contains(topic);
        if is_unrecorded && store.last_used_queue(topic, LogOffset::ZERO)?.is_none() {
            TopicDeletionTracker::append(store, topic, host, now)?;
        }
    }
    Ok(())
}
