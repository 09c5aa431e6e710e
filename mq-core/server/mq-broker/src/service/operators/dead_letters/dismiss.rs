//! Dismisses dead letters: on request, and when their group or topic goes away.

use std::ops::Range;

use mq_protocol::dead_letter::{DeadLetterChange, DeadLetterFilter, DeadLetterSelection};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic::dead_letter_topic;
use tracing::{info, warn};

use super::{finish, read_step, with_scan};
use crate::broker::dead_letters::{DeadLetterScan, MAX_SCANNED_LETTERS};
use crate::broker::{Broker, QueueReader, Target};
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::service::{CompletionResult, Operation, PendingResult, Service};

impl Service {
    /// Dismisses the next open dead letters of a selection. It works on a full disk.
    pub fn dismiss_dead_letters(
        &self,
        from: &Connection,
        selection: DeadLetterSelection,
    ) -> PendingResult<'_, DeadLetterChange> {
        let by = from.audit_name();
        let topic = dead_letter_topic(&selection.group);
        let admission =
            self.begin(from, Operation::DismissDeadLetters, [Target::GroupAndTopic(&selection.group, &topic)]);
        admission.run(|broker| {
            with_scan(broker, selection, move |broker, mut scan| {
                if scan.reads_messages() {
                    return read_step(broker, scan, MAX_SCANNED_LETTERS, move |broker, scan, letters| {
                        let (queue, ranges) = places(&letters);
                        dismiss(broker, &by, scan, queue, &ranges)
                    });
                }
                // Nothing is read, so a damaged dead letter can be dismissed too.
                let read = scan.next_read(broker, MAX_SCANNED_LETTERS)?;
                scan.advance(None);
                dismiss(broker, &by, scan, read.queue, &read.ranges)
            })
        })
    }
}

fn dismiss(
    broker: &Broker,
    by: &str,
    scan: DeadLetterScan,
    queue: QueueId,
    ranges: &[Range<QueueOffset>],
) -> CompletionResult<DeadLetterChange> {
    let changed = broker.dead_letter_writer().dismiss(&scan.group, queue, ranges)?;
    Ok(finish(broker, by, "dismiss", scan, DeadLetterChange { changed, ..DeadLetterChange::default() }))
}

/// Returns the queue and the offsets of one step's dead letters.
fn places(letters: &[StoredMessage]) -> (QueueId, Vec<Range<QueueOffset>>) {
    let queue = letters.first().map_or(QueueId(0), |stored| stored.message.queue_id);
    (queue, letters.iter().map(|stored| stored.queue_offset..stored.queue_offset.plus(1)).collect())
}

/// Dismisses all dead letters of a deleted group. It waits for the disk.
pub(crate) fn dismiss_group(broker: &Broker, group: &str) -> Result<(), BrokerError> {
    let mut dismissed = 0;
    for (_, queue, end) in broker.log.store.queue_ends(&dead_letter_topic(group)) {
        let all = QueueOffset::ZERO..end;
        dismissed += broker.dead_letter_writer().dismiss(group, queue, std::slice::from_ref(&all))?;
    }
    flush(broker, dismissed)
}

/// Dismisses the dead letters that these groups have of a topic which they no longer read. It waits for the disk. An
/// error leaves some of them open, and is only logged, because it must not keep the topic.
pub(crate) fn dismiss_topic(broker: &Broker, groups: &[String], topic: &str) {
    for group in groups {
        if let Err(error) = dismiss_topic_of(broker, group, topic) {
            warn!(%error, group, topic, "dead letters stay open although their group no longer reads their topic");
        }
    }
}

fn dismiss_topic_of(broker: &Broker, group: &str, topic: &str) -> Result<(), BrokerError> {
    let filter = DeadLetterFilter { topic: Some(topic.to_owned()), ..DeadLetterFilter::default() };
    let mut scan = DeadLetterScan::new(broker, DeadLetterSelection { group: group.to_owned(), filter, cursor: None })?;
    let mut dismissed = 0;
    while !scan.rest.is_done() {
        let batch = scan
            .next_read(broker, MAX_SCANNED_LETTERS)?
            .run_in_place(&broker.log, QueueReader::with_deleted_copies())?;
        let (queue, ranges) = places(&scan.take(batch, MAX_SCANNED_LETTERS));
        dismissed += broker.dead_letter_writer().dismiss(group, queue, &ranges)?;
    }
    if dismissed > 0 {
        info!(group, topic, dismissed, "dead letters are dismissed, because their group no longer reads their topic");
    }
    flush(broker, dismissed)
}

/// The table that has lost the group or the topic is on disk already.
fn flush(broker: &Broker, dismissed: u64) -> Result<(), BrokerError> {
    if dismissed > 0 {
        broker.log.store.flush().map_err(|_| BrokerError::store_failed())?;
    }
    Ok(())
}
