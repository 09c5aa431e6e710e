//! Learns where the master's log starts, because a slave deletes only the files that its master has deleted.
//!
//! A master copies needed records to the end of its log before it deletes their file. So a start counts once the slave
//! has the log up to the end that the master has reported with it. A slave with a full disk cannot wait for that,
//! because it has to delete files before it can take more of the log.

use std::ops::Range;

use mq_protocol::ids::LogOffset;
use mq_replica::ReplicationSlave;
use mq_store::Store;

use super::FollowError;
use super::master::MasterClient;

#[derive(Default)]
pub(super) struct SlaveLogStartSync {
    /// The master's log in a report that does not count yet.
    waiting: Option<Range<LogOffset>>,
}

impl SlaveLogStartSync {
    pub(super) async fn advance(
        &mut self,
        store: &Store,
        slave: &ReplicationSlave,
        master: &mut MasterClient,
    ) -> Result<(), FollowError> {
        self.apply_if_due(store, slave);
        if self.waiting.is_none() {
            self.waiting = Some(master.log().await?);
            self.apply_if_due(store, slave);
        }
        Ok(())
    }

    fn apply_if_due(&mut self, store: &Store, slave: &ReplicationSlave) {
        if let Some(log) = self.waiting.take_if(|log| log.end <= store.durable() || !store.has_room()) {
            slave.set_master_log_start(log.start);
        }
    }
}
