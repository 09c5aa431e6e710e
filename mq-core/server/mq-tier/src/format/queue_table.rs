//! Carries the table of all queues from one part to the next, and sorts a part's records into their queues.

use std::sync::Arc;

use foldhash::HashMap;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_store::QueueEnd;

use super::directory::{Directory, QueueSummary};
use super::records::Record;

pub(crate) struct QueueRecords {
    pub(crate) summary: QueueSummary,
    /// The numbers of the queue's records in this part, in log order.
    pub(crate) records: Vec<u32>,
    pub(crate) bytes: usize,
}

pub(crate) struct QueueTable {
    part: LogOffset,
    topics: HashMap<Arc<str>, HashMap<QueueId, QueueRecords>>,
}

impl QueueTable {
    /// Begins the table of the part at `part`. Queues that have not changed since `expired` drop out.
    pub(crate) fn continuing(previous: Option<&Directory>, part: LogOffset, expired: LogOffset) -> Self {
        let mut topics: HashMap<_, HashMap<_, _>> = HashMap::default();
        for summary in previous.iter().flat_map(|previous| &previous.queues).filter(|it| it.last_part >= expired) {
            let queue = QueueRecords { summary: summary.clone(), records: Vec::new(), bytes: 0 };
            topics.entry(summary.topic.clone()).or_default().insert(summary.id, queue);
        }
        Self { part, topics }
    }

    pub(crate) fn add(&mut self, number: u32, record: &Record<'_>) {
        let part = self.part;
        let offset = record.view.queue_offset;
        let add = |queue: &mut QueueRecords| {
            let summary = &mut queue.summary;
            // A queue that uses its offsets again hides its earlier records.
            if offset < summary.end || summary.first == summary.end {
                summary.first = offset;
                summary.first_part = part;
            }
            summary.end = offset.plus(1);
            summary.newest = record.view.store_timestamp;
            summary.last_part = part;
            queue.records.push(number);
            queue.bytes += record.bytes.len();
        };
        match self.topics.get_mut(record.view.topic).and_then(|queues| queues.get_mut(&record.view.queue_id)) {
            Some(queue) => add(queue),
            None => add(self.get_or_insert(record.view.topic, record.view.queue_id)),
        }
    }

    /// Hides all records so far of a deleted topic. `ends` are the ends of its queues.
    pub(crate) fn delete(&mut self, ends: &[QueueEnd]) {
        for (topic, id, end) in ends {
            let summary = &mut self.get_or_insert(topic, *id).summary;
            summary.end = summary.end.max(*end);
        }
        for ends in ends.chunk_by(|one, next| one.0 == next.0) {
            for queue in self.topics.get_mut(ends[0].0.as_str()).into_iter().flat_map(|queues| queues.values_mut()) {
                queue.summary.first = queue.summary.end;
                queue.summary.first_part = self.part;
                queue.summary.last_part = self.part;
            }
        }
    }

    fn get_or_insert(&mut self, topic: &str, id: QueueId) -> &mut QueueRecords {
        let topic = self.topics.get_key_value(topic).map_or_else(|| topic.into(), |(known, _)| known.clone());
        let summary = QueueSummary {
            topic: topic.clone(),
            id,
            first: QueueOffset::ZERO,
            end: QueueOffset::ZERO,
            newest: UnixMillis(0),
            first_part: self.part,
            last_part: self.part,
            runs: 0..0,
        };
        self.topics.entry(topic).or_default().entry(id).or_insert(QueueRecords {
            summary,
            records: Vec::new(),
            bytes: 0,
        })
    }

    pub(crate) fn into_sorted(self) -> Vec<QueueRecords> {
        let mut queues: Vec<_> = self.topics.into_values().flat_map(HashMap::into_values).collect();
        queues.sort_unstable_by(|a, b| (&a.summary.topic, a.summary.id).cmp(&(&b.summary.topic, b.summary.id)));
        queues
    }
}
