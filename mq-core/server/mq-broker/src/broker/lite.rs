//! Gives the parents of lite topics what they need of the broker's other parts.

use mq_protocol::body::TopicConfig;
use mq_protocol::ids::LogOffset;
use mq_protocol::lite::LiteGroupSettings;
use mq_store::ReadError;

use super::Broker;
use super::retention_state::MAX_DRIFT;
use crate::delivery::lite::{LiteBacklog, LiteContext, LiteParent};

impl Broker {
    pub(crate) fn lite_context<'b>(&'b self, parent: &'b str) -> LiteContext<'b> {
        let offsets = self.metadata.offsets.lite(parent);
        LiteContext { store: &self.log.store, offsets, now: self.clock.now(), leads: self.replication.leads() }
    }

    /// Advances a parent's index by one step. Returns true if that has reached the end of the log.
    pub(crate) fn advance_lite_index(&self, parent: &LiteParent, config: &TopicConfig) -> Result<bool, ReadError> {
        let retention = self.settings.live().file_reserved_time;
        // The margin lets a slave whose clock is a little behind decide as its master does.
        let latest_trusted = || self.log.retention_clock.now(&*self.clock, retention).plus(MAX_DRIFT);
        let queues = self.log.parent_queues(&config.topic_name);
        parent.advance(self.lite_context(&config.topic_name), config, queues, latest_trusted)
    }

    /// Returns the parent of a lite group and its backlog there. It visits each of the group's lite topics, and may
    /// wait for the disk. `None`: the group is an ordinary one, or the index cannot be read.
    pub(crate) fn lite_backlog(&self, group: &str) -> Option<(String, LiteBacklog)> {
        let settings = self.metadata.lite_group(group)?;
        let parent = self.delivery.lite.get(&settings.parent)?;
        let backlog = parent.backlog(self.lite_context(&settings.parent), group, settings.is_wildcard).ok()?;
        Some((settings.parent, backlog))
    }

    /// Like [`Self::lite_backlog`], but counts only the unconsumed messages that lie below `end`.
    pub(crate) fn lite_unread_below(&self, group: &str, end: LogOffset) -> Option<(String, u64)> {
        let settings = self.metadata.lite_group(group)?;
        let parent = self.delivery.lite.get(&settings.parent)?;
        let context = self.lite_context(&settings.parent);
        // The index may not know yet that a file is gone.
        let start = self.log.min_readable();
        if end <= start {
            return None;
        }
        let mut count = 0;
        for progress in parent.all_progress(context, group, settings.is_wildcard).ok()? {
            let first = parent.offset_at(context, &progress.name, start).ok()?;
            count += parent.offset_at(context, &progress.name, end).ok()?.saturating_sub(progress.consumed.max(first));
        }
        Some((settings.parent, count))
    }

    /// `None`: the group does not consume the lite topics of this topic.
    pub(crate) fn lite_binding(&self, group: &str, topic: &str) -> Option<LiteGroupSettings> {
        self.metadata.lite_group(group).filter(|settings| settings.parent == topic)
    }
}
