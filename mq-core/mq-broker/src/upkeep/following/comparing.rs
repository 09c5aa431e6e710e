//! Makes sure that a slave's log is the beginning of its master's. The port for slaves only compares their lengths.

use mq_replica::LinkError;
use mq_store::Store;
use tokio::time::sleep;

use super::master::MasterRequests;
use super::{FollowError, RETRY_AFTER};

/// A master refuses with the same code if no record begins at an offset, and if it has failed to read one.
const ATTEMPTS: usize = 3;

/// Compares the last record, which has its offset and its time in it. Nothing is ever cut.
pub(super) async fn meet(store: &Store, master: &mut MasterRequests) -> Result<(), FollowError> {
    // Otherwise this would show at the end of the first file, maybe days later.
    if let Some(other) = master.segment_bytes().await?.filter(|bytes| *bytes != store.segment_bytes()) {
        return Err(FollowError::SegmentBytes { own: store.segment_bytes(), master: other });
    }
    let log = master.log().await?;
    if store.end() == store.min() {
        // Apache's master sends an empty slave only its last file. A slave that has the first record gets all of them.
        if let Some(first) = master.record(log.start).await? {
            store.receive(log.start, &first).map_err(LinkError::from)?;
        }
        return Ok(());
    }
    LinkError::check_end(store.end(), log.start, log.end)?;
    let Some((at, own)) = store.last_record().map_err(LinkError::from)?.filter(|(at, _)| *at >= log.start) else {
        return Ok(());
    };
    for _ in 0..ATTEMPTS {
        match master.record(at).await? {
            Some(record) if record == own => return Ok(()),
            Some(_) => break,
            None => sleep(RETRY_AFTER).await,
        }
    }
    Err(FollowError::Parted(at))
}
