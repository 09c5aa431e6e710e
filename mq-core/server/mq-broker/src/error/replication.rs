//! Errors of masters, slaves and replicas of a group.

use std::time::Duration;

use mq_protocol::rejections::IN_DOUBT;

use super::{BrokerError, ErrorKind};

impl BrokerError {
    pub(crate) fn slave(name: &str, id: u64) -> Self {
        let message =
            format!("this broker is slave {id} of {name} and only serves reads; use its master, which has brokerId 0");
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn too_few_replicas(replicas: usize, min: usize) -> Self {
        let message = format!(
            "sends are rejected: minInSyncReplicas is {min}, and the replicas in sync are only {replicas}; \
             `mq admin cluster status` shows the slaves"
        );
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn unconfirmed_log(min: usize) -> Self {
        let message = format!(
            "this master has restarted, and waits until {min} replicas have all of its log (minInSyncReplicas); \
             `mq admin cluster status` shows the slaves"
        );
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn replication_timeout(limit: Duration) -> Self {
        let message = format!(
            "{IN_DOUBT} the request was not on the disks of all replicas within {} ms (slaveTimeout); it takes effect \
             if it gets there later, so a message that is sent again may arrive twice",
            limit.as_millis()
        );
        Self::new(ErrorKind::InDoubt, message)
    }

    pub(crate) fn under_replicated() -> Self {
        Self::new(
            ErrorKind::UnderReplicated,
            "the message is stored, but on fewer replicas than inSyncReplicas requires; `mq admin cluster status` shows \
             the slaves, and inSyncReplicas=1 allows a single copy",
        )
    }

    /// A replica has had nobody to pass a request on to.
    #[must_use]
    pub fn no_master(waited: Duration) -> Self {
        let message = format!(
            "this replica has reached no master of its group within {} ms (slaveTimeout); `mq admin cluster status` \
             shows why",
            waited.as_millis()
        );
        Self::new(ErrorKind::Unavailable, message)
    }

    /// A request was open at a master that has gone.
    #[must_use]
    pub fn master_changed() -> Self {
        let message = format!(
            "{IN_DOUBT} the master has changed before it confirmed the request, which may have taken effect; a message \
             that is sent again may arrive twice"
        );
        Self::new(ErrorKind::InDoubt, message)
    }

    pub(crate) fn unconfirmed_master(limit: Duration) -> Self {
        let message = format!(
            "the replicas have not confirmed within {} ms (slaveTimeout) that this broker is still their master; retry \
             the request",
            limit.as_millis()
        );
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn store_closed() -> Self {
        Self::new(ErrorKind::Unavailable, "this replica is opening its store or stopping; retry the request")
    }

    pub(crate) fn stops_serving() -> Self {
        Self::new(ErrorKind::Unavailable, "this broker is stopping or is no longer the master; retry the request")
    }

    pub(crate) fn store_failed() -> Self {
        let message =
            format!("{IN_DOUBT} the log could not be synced, and the broker stops; the request may have taken effect");
        Self::new(ErrorKind::InDoubt, message)
    }

    pub(crate) fn not_a_replica() -> Self {
        Self::new(ErrorKind::FailedPrecondition, "this broker is not a replica of a group (enableControllerMode)")
    }

    pub(crate) fn no_log_range(reason: impl std::fmt::Display) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            format!("the request names no range of the log that this broker can read: {reason}"),
        )
    }
}
