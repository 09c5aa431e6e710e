//! The entries of lite topics in the table of offsets, which journals, saves and replicates them like all others.
//!
//! Their topic is `%LITE%PARENT$NAME`, which no real topic can be. Their values are offsets in the commit log.

use std::collections::HashSet;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};

use super::changes::OffsetChange;
use super::{OffsetTable, TooManyOffsets};

const PREFIX: &str = "%LITE%";
/// The group under which anchors are kept. The queue id of an anchor is its number of messages.
const ANCHOR_GROUP: &str = "CID_RMQ_SYS_LITE";
const POSITION_QUEUE: QueueId = QueueId(0);
/// Lite topics may fill the table only this far. Producers make them at will, and ordinary groups must still commit.
const MAX_FILL_PERCENT: usize = 75;

/// States that a lite topic had so many messages below a log offset. It numbers the messages once the first are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiteAnchor {
    pub(crate) below: LogOffset,
    pub(crate) messages: u64,
}

/// The entries of one parent.
#[derive(Clone, Copy)]
pub(crate) struct LiteOffsets<'t> {
    table: &'t OffsetTable,
    parent: &'t str,
}

/// Returns the parent and the name if `topic` is the key of a lite topic.
pub(crate) fn parse_lite_key(topic: &str) -> Option<(&str, &str)> {
    topic.strip_prefix(PREFIX)?.split_once('$')
}

impl OffsetTable {
    pub(crate) fn lite<'t>(&'t self, parent: &'t str) -> LiteOffsets<'t> {
        LiteOffsets { table: self, parent }
    }

    /// Deletes the positions and anchors for which `is_obsolete(parent, name, log offset)` holds.
    pub(crate) fn forget_lite(&self, is_obsolete: impl Fn(&str, &str, LogOffset) -> bool) {
        let snapshot = self.table.lock().snapshot();
        for change in snapshot.changes() {
            if let OffsetChange::Offset { group, topic, queue, offset } = change
                && parse_lite_key(topic).is_some_and(|(parent, name)| is_obsolete(parent, name, LogOffset(offset.0)))
            {
                // The lite topic may have begun again since the snapshot.
                let mut table = self.table.lock();
                if table.get(group, topic, queue) == Some(offset) {
                    table.change(OffsetChange::OffsetDeleted { group, topic, queue });
                }
            }
        }
    }
}

impl LiteOffsets<'_> {
    fn key(&self, name: &str) -> String {
        format!("{PREFIX}{}${name}", self.parent)
    }

    /// Returns an error if there is no room for a new entry. Existing ones can always change.
    fn admit(&self, is_new: bool) -> Result<(), TooManyOffsets> {
        let limit = self.table.limit * MAX_FILL_PERCENT / 100;
        if is_new && self.table.table.lock().count >= limit { Err(TooManyOffsets { limit }) } else { Ok(()) }
    }

    /// Returns the log offset below which the group has consumed a lite topic.
    pub(crate) fn position(&self, group: &str, name: &str) -> Option<LogOffset> {
        self.table.get(group, &self.key(name), POSITION_QUEUE).map(|offset| LogOffset(offset.0))
    }

    /// Returns the lite topics in which the group has a position.
    pub(crate) fn begun_by(&self, group: &str) -> HashSet<Arc<str>> {
        let Some(topics) = self.table.table.lock().offsets.get(group).cloned() else { return HashSet::new() };
        let keys = topics.iter().filter_map(|(topic, _)| parse_lite_key(topic));
        keys.filter(|(parent, _)| *parent == self.parent).map(|(_, name)| Arc::from(name)).collect()
    }

    pub(crate) fn set_position(&self, group: &str, name: &str, at: LogOffset) -> Result<(), TooManyOffsets> {
        let key = self.key(name);
        self.admit(self.table.get(group, &key, POSITION_QUEUE).is_none())?;
        self.table.reset(group, &key, POSITION_QUEUE, QueueOffset(at.0));
        Ok(())
    }

    pub(crate) fn anchor(&self, name: &str) -> Option<LiteAnchor> {
        let (messages, below) = self.table.queue_offsets(ANCHOR_GROUP, &self.key(name)).pop_last()?;
        Some(LiteAnchor { below: LogOffset(below.0), messages: messages.0.into() })
    }

    /// Adds the new anchor before it deletes the old one. Each is true by itself, so a crash in between does no harm.
    pub(crate) fn set_anchor(&self, name: &str, anchor: LiteAnchor) {
        let Ok(messages) = u32::try_from(anchor.messages).map(QueueId) else { return };
        let key = self.key(name);
        let former = self.table.queue_offsets(ANCHOR_GROUP, &key);
        if self.admit(former.is_empty()).is_err() {
            return;
        }
        self.table.reset(ANCHOR_GROUP, &key, messages, QueueOffset(anchor.below.0));
        for queue in former.into_keys().filter(|queue| *queue != messages) {
            self.table.forget(ANCHOR_GROUP, &key, queue);
        }
    }
}
