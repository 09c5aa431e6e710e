//! The requests of operators about the archive.

use std::time::Duration;

use mq_protocol::body::TierStatus;
use tokio::time::timeout;

use crate::background::retention;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;

/// A stop waits for the requests that have begun, so a bucket that does not respond must not keep one open.
const FORK_TIMEOUT: Duration = Duration::from_secs(20);

impl Service {
    pub fn tier_status(&self, from: &Connection) -> PendingResult<'_, TierStatus> {
        self.run_blocking(from, Operation::DescribeBroker, |broker| {
            let kept_because = match retention::oldest_file_reason(broker) {
                Ok(reason) => reason.map(str::to_owned),
                Err(error) => Some(error.to_string()),
            };
            ready(TierStatus { kept_because, ..broker.tier_status() })
        })
    }

    /// Begins a new branch of the archive at the last part that equals this log. Returns the status afterwards.
    pub fn fork_tier_branch(&self, from: &Connection) -> PendingResult<'_, TierStatus> {
        let by = from.audit_name();
        self.run_blocking(from, Operation::ForkTierBranch, move |broker| {
            let archive = broker.log.archive.clone().ok_or_else(tier_is_off)?;
            let branch = archive.status().branch.map(|branch| format!("from branch {branch}"));
            let entry = AuditEntry::new("fork archive", &archive.bucket().to_string());
            let entry = entry.with_change(branch.unwrap_or_default());
            broker.audit(&by, &entry).map_err(|error| BrokerError::not_audited(&error))?;
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                // The branch of a deposed master would stop the uploads of its successor.
                if !broker.confirm_leadership().await {
                    return Err(BrokerError::unconfirmed_master(broker.settings.config.replication.slave_timeout));
                }
                timeout(FORK_TIMEOUT, Box::pin(archive.fork())).await.map_err(|_| fork_timeout())??;
                Ok(Completion::blocking(&broker, |broker| ready(broker.tier_status())))
            }))
        })
    }
}

fn tier_is_off() -> BrokerError {
    let message = "this broker has no archive; objectStoreBucket or tieredStoreFilePath turns the tier on";
    BrokerError::new(ErrorKind::FailedPrecondition, message)
}

fn fork_timeout() -> BrokerError {
    let message =
        format!("the fork has not ended within {FORK_TIMEOUT:?}; `mq tier status` shows whether it has taken effect");
    BrokerError::new(ErrorKind::Unavailable, message)
}
