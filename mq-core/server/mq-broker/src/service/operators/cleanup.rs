//! Deletes files on an operator's request.

use crate::background::retention;
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Operation, PendingResult, Service};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManualLogCleanupReport {
    pub removed_files: usize,
    /// Why the oldest file stays although it is due.
    pub blocked_because: Option<&'static str>,
}

impl Service {
    /// Deletes queue and index files of messages that the log no longer has.
    pub fn clean_queues(&self, from: &Connection) -> PendingResult<'_, ()> {
        self.run_blocking(from, Operation::CleanStore, |broker| {
            broker.log.store.sweep()?;
            ready(())
        })
    }

    /// Deletes the messages of topics that do not exist any more. Returns the number of topics.
    pub fn clean_unused_topics(&self, from: &Connection) -> PendingResult<'_, usize> {
        self.run_blocking(from, Operation::CleanTopics, |broker| ready(retention::forget_unused_topics(broker)?))
    }

    /// Deletes the files of the log that are older than `fileReservedTime`, at any hour. With the tier on, it deletes
    /// the archived files that are due.
    pub fn clean_log(&self, from: &Connection) -> PendingResult<'_, ManualLogCleanupReport> {
        self.run_blocking(from, Operation::CleanStore, |broker| {
            let retention::LogCleanupResult { files, blocked_because, .. } = retention::clean(broker, true)?;
            ready(ManualLogCleanupReport { removed_files: files, blocked_because })
        })
    }
}
