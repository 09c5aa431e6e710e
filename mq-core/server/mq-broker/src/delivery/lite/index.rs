//! The lite topics of one parent: which exist, where their messages are, and which offsets those have.
//!
//! It is a function of the log, the parent's expiration and the anchors, so every replica and every restart agree.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use tracing::warn;

use super::LiteName;
use super::queue::{LiteQueue, PageFile};
use super::scan::ScannedMessage;
use crate::error::BrokerError;
use crate::tables::offsets::{LiteAnchor, LiteOffsets};

pub(super) struct LiteIndex {
    queues: HashMap<LiteName, LiteQueue>,
    file: PageFile,
    /// The messages below this are gone. A queue may still have their entries.
    pub(super) floor: LogOffset,
    /// All messages below this are indexed.
    pub(super) end: LogOffset,
    /// True once the index has reached the end of the log. Until then it may have lite topics that expired later.
    pub(super) is_loaded: bool,
    /// The time of the last call of [`Self::expire`].
    pub(super) expired_at: UnixMillis,
}

/// One lite topic. Offsets count its messages from 0.
#[derive(Clone, Copy)]
pub(super) struct LiteTopic<'i> {
    queue: &'i LiteQueue,
    index: &'i LiteIndex,
    /// The offset of the queue's first entry.
    base: u64,
}

impl LiteIndex {
    pub(super) fn new(directory: PathBuf) -> Self {
        let file = PageFile::new(directory);
        Self {
            queues: HashMap::new(),
            file,
            floor: LogOffset::ZERO,
            end: LogOffset::ZERO,
            is_loaded: false,
            expired_at: UnixMillis(0),
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.queues.contains_key(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &LiteName> {
        self.queues.keys()
    }

    pub(super) fn topic(&self, name: &str, offsets: LiteOffsets<'_>) -> Result<Option<LiteTopic<'_>>, BrokerError> {
        let Some(queue) = self.queues.get(name) else { return Ok(None) };
        Ok(Some(LiteTopic { queue, index: self, base: base(queue, offsets.anchor(name), &self.file)? }))
    }

    /// Adds messages, and returns the names that are new. A message that comes after its lite topic's `expiration`
    /// begins it anew. A store time after `latest_trusted` comes from a clock that has jumped, and does not prove that
    /// so much time has passed.
    pub(super) fn add(
        &mut self,
        messages: &[ScannedMessage],
        expiration: Option<Duration>,
        latest_trusted: UnixMillis,
    ) -> Vec<LiteName> {
        let mut new_names = Vec::new();
        let mut written = Ok(());
        for ScannedMessage { name, at, stored } in messages {
            let queue = self.queues.entry(name.clone()).or_insert_with(|| {
                new_names.push(name.clone());
                LiteQueue::default()
            });
            if queue.last < self.floor || is_expired(queue, expiration, latest_trusted.min(*stored)) {
                queue.clear(&mut self.file);
            }
            written = written.and(queue.push(*at, *stored, &mut self.file));
        }
        if let Err(error) = written {
            warn!(%error, "the index of lite topics cannot be written, and stays in memory");
        }
        new_names
    }

    /// Removes and returns the lite topics that have expired, or that have no message left.
    pub(super) fn expire(&mut self, expiration: Option<Duration>, now: UnixMillis) -> Vec<LiteName> {
        self.expired_at = now;
        let floor = self.floor;
        let mut removed = Vec::new();
        for (name, mut queue) in
            self.queues.extract_if(|_, queue| queue.last < floor || is_expired(queue, expiration, now))
        {
            queue.clear(&mut self.file);
            removed.push(name);
        }
        removed
    }

    /// Drops the entries below `floor`. A leading broker passes `anchors`, which keep the offsets of the others.
    pub(super) fn trim(&mut self, floor: LogOffset, anchors: Option<LiteOffsets<'_>>) {
        self.floor = floor;
        for (name, queue) in self.queues.iter_mut().filter(|(_, queue)| queue.first < floor && floor <= queue.last) {
            if let Some(anchors) = anchors
                && let former = anchors.anchor(name)
                && former.is_none_or(|former| former.below < floor)
                && let Ok(base) = base(queue, former, &self.file)
            {
                anchors.set_anchor(name, LiteAnchor { below: queue.last.plus(1), messages: base + queue.count() });
            }
            queue.trim(floor, &mut self.file);
        }
    }
}

fn is_expired(queue: &LiteQueue, expiration: Option<Duration>, now: UnixMillis) -> bool {
    expiration.is_some_and(|expiration| now.since(queue.last_stored) > expiration)
}

/// Returns the offset of a queue's first entry.
fn base(queue: &LiteQueue, anchor: Option<LiteAnchor>, file: &PageFile) -> Result<u64, BrokerError> {
    let Some(anchor) = anchor else { return Ok(0) };
    Ok(anchor.messages.saturating_sub(queue.rank(anchor.below, file)?))
}

impl LiteTopic<'_> {
    /// Returns the offset of the first readable message at or after a place in the log.
    pub(super) fn offset_at(&self, position: LogOffset) -> Result<u64, BrokerError> {
        Ok(self.base + self.queue.rank(position.max(self.index.floor), &self.index.file)?)
    }

    /// Returns the offset after the last message.
    pub(super) fn end(&self) -> u64 {
        self.base + self.queue.count()
    }

    pub(super) fn last_stored(&self) -> UnixMillis {
        self.queue.last_stored
    }

    /// Returns the places of at most `limit` messages from an offset on.
    pub(super) fn messages(&self, offset: u64, limit: usize) -> Result<Vec<LogOffset>, BrokerError> {
        self.queue.entries(offset.saturating_sub(self.base), limit, &self.index.file)
    }

    /// Returns the place of the message at an offset. `None`: the offset is after the last message.
    pub(super) fn place(&self, offset: u64) -> Result<Option<LogOffset>, BrokerError> {
        Ok(self.messages(offset, 1)?.pop())
    }
}
