//! Reads facts about the control records of a store that no broker has open.

use mq_protocol::topic;
use mq_store::{Backend, DiskError, saved_queue_offsets};

use super::record::{PACKS, SCHEDULERS};

/// Returns true if the log has packs of carried messages, which Apache RocketMQ does not read.
pub fn has_carried_messages(backend: &dyn Backend) -> Result<bool, DiskError> {
    Ok(saved_queue_offsets(backend, topic::CONTROL, PACKS)?.is_some_and(|offsets| !offsets.is_empty()))
}

/// Returns true if the log has records of schedulers, whose unfinished messages Apache RocketMQ would not deliver.
pub fn has_scheduled_groups(backend: &dyn Backend) -> Result<bool, DiskError> {
    Ok(saved_queue_offsets(backend, topic::CONTROL, SCHEDULERS)?.is_some_and(|offsets| !offsets.is_empty()))
}
