//! Makes sure that a slave's log is the beginning of its master's. The port for slaves only compares their lengths.

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use mq_replica::ReplicationConnectionError;
use mq_store::Store;
use tokio::time::sleep;

use super::master::MasterClient;
use super::{FollowError, RETRY_INTERVAL};

/// A master responds with the same code if no record begins at an offset, and if it has failed to read one.
const ATTEMPTS: usize = 3;

/// Compares the last record, which contains its offset and its time. The log is never truncated.
pub(super) async fn compare_logs(store: &Store, master: &mut MasterClient) -> Result<(), FollowError> {
    // Otherwise this would show at the end of the first file, maybe days later.
    if let Some(other) = master.segment_bytes().await?.filter(|bytes| *bytes != store.segment_bytes()) {
        return Err(FollowError::SegmentBytes { own: store.segment_bytes(), master: other });
    }
    let log = master.log().await?;
    if store.end() == store.min_local() {
        return begin_log(store, master, log.start).await;
    }
    ReplicationConnectionError::check_end(store.end(), log.start, log.end)?;
    let Some((at, own)) =
        store.last_record().map_err(ReplicationConnectionError::from)?.filter(|(at, _)| *at >= log.start)
    else {
        return Ok(());
    };
    for _ in 0..ATTEMPTS {
        match master.record(at).await? {
            Some(record) if record == own => return Ok(()),
            Some(_) => break,
            None => sleep(RETRY_INTERVAL).await,
        }
    }
    Err(FollowError::Diverged(at))
}

/// Begins an empty log at the `start` of the master's. The slave then asks for exactly that offset, so that the starts
/// of the queues fit its log. If the file expires in between, the request fails, and the slave is still empty and
/// begins again.
async fn begin_log(store: &Store, master: &mut MasterClient, mut start: LogOffset) -> Result<(), FollowError> {
    let mut first = Bytes::new();
    // Asking for offset 0 lets the master choose, and Apache 5.5.0 sends only its last file.
    // The first record avoids that.
    if start == LogOffset::ZERO {
        match master.record(start).await? {
            Some(record) => first = record,
            None => start = master.log().await?.start,
        }
    }
    store.receive(start, &first).map_err(ReplicationConnectionError::from)?;
    Ok(())
}
