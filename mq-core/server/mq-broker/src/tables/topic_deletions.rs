//! When each topic was last deleted. The log's record of a deletion can leave the disk long before the last copies of
//! the topic's messages do, so the cluster's table keeps these marks.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use mq_protocol::ids::{LogOffset, QueueOffset};
use serde::{Deserialize, Serialize};

/// Limit of marks, because each snapshot has all of them. The oldest one goes first.
const MAX_MARKS: usize = 4096;

/// The ends of the log and of the queue of half messages at a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeletionMark {
    pub(crate) log_end: LogOffset,
    pub(crate) half_end: QueueOffset,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct DeletionMarks(Arc<BTreeMap<String, DeletionMark>>);

/// The current marks, for readers that take no lock.
pub(crate) type SharedDeletionMarks = Arc<ArcSwap<DeletionMarks>>;

impl DeletionMarks {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, topic: &str) -> Option<DeletionMark> {
        self.0.get(topic).copied()
    }

    pub(super) fn insert(&mut self, topic: &str, mark: DeletionMark) {
        let marks = Arc::make_mut(&mut self.0);
        marks.insert(topic.to_owned(), mark);
        if marks.len() > MAX_MARKS
            && let Some(oldest) = marks.iter().min_by_key(|(_, mark)| mark.log_end).map(|(topic, _)| topic.clone())
        {
            marks.remove(&oldest);
        }
    }

    /// Moves the marks beyond `end` back to it. Returns true if there were any.
    pub(super) fn clamp_to(&mut self, end: DeletionMark) -> bool {
        let is_beyond = |mark: &DeletionMark| mark.log_end > end.log_end;
        let has_any = self.0.values().any(is_beyond);
        if has_any {
            Arc::make_mut(&mut self.0).values_mut().filter(|mark| is_beyond(mark)).for_each(|mark| *mark = end);
        }
        has_any
    }
}
