//! Tells the archive what it has to know about control records, whose format it does not know.

use mq_protocol::record::StoredMessage;
use mq_store::QueueEnd;
use mq_tier::LogRules;

use super::record::{ControlRecord, DELETIONS, RECORDS};
use super::replay::names_user;

pub(crate) struct ControlRecordRules;

impl LogRules for ControlRecordRules {
    fn deleted_queues(&self, record: &StoredMessage) -> Vec<QueueEnd> {
        let message = &record.message;
        match (message.queue_id == DELETIONS).then(|| ControlRecord::read(message)) {
            Some(Ok(ControlRecord::TopicDeleted(_, ends))) => ends,
            _ => Vec::new(),
        }
    }

    /// A record that this version cannot read may have signing keys, too.
    fn is_secret(&self, record: &StoredMessage) -> bool {
        let message = &record.message;
        message.queue_id == RECORDS && ControlRecord::read(message).ok().is_none_or(|record| names_user(&record))
    }
}
