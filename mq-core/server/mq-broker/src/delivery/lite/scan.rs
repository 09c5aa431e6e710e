//! Reads the visible messages of a parent's queues, merged into log order. So a lite topic keeps its order whichever
//! queues its producers choose. It never waits for the bucket: a step ends at an archived message that was not fetched,
//! and names it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::lite;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_store::{ReadError, Store};
use tracing::error;

use super::LiteName;

/// Limit of the records of one step, because a pop of the parent waits for it.
const STEP_RECORDS: usize = 1024;

pub(super) struct ParentScan {
    /// The first unread offset of each queue.
    next: Vec<QueueOffset>,
    /// The start of the log and the sum of the queues' starts at the last step. They change when messages are removed.
    starts: Option<(LogOffset, u64)>,
    /// All messages below this have been returned.
    end: LogOffset,
    pub(super) fetched: Vec<ArchivedRun>,
    /// The archived messages that the last step has lacked.
    pub(super) missing: Vec<(QueueId, QueueOffset)>,
}

/// What the archive has in a range of a parent's queue, without the bodies.
pub(crate) struct ArchivedRun {
    queue: QueueId,
    offsets: Range<QueueOffset>,
    messages: Vec<(QueueHead, Option<ScannedMessage>)>,
}

impl ArchivedRun {
    pub(crate) fn new(queue: QueueId, offsets: Range<QueueOffset>, records: &[StoredMessage]) -> Self {
        let head = |stored: &StoredMessage| QueueHead { at: stored.log_offset, queue, offset: stored.queue_offset };
        Self { queue, offsets, messages: records.iter().map(|stored| (head(stored), scanned(stored))).collect() }
    }

    fn first_from(&self, from: QueueOffset) -> Option<&(QueueHead, Option<ScannedMessage>)> {
        self.messages.get(self.messages.partition_point(|(head, _)| head.offset < from))
    }
}

/// The queues of a parent.
#[derive(Clone, Copy)]
pub(super) struct ParentQueues<'p> {
    pub(super) store: &'p Store,
    pub(super) topic: &'p str,
    /// The first offset of each queue, local or archived. `None`: the tier is off.
    pub(super) tier_starts: Option<&'p [QueueOffset]>,
}

impl ParentQueues<'_> {
    fn start(self, queue: QueueId) -> QueueOffset {
        match self.tier_starts {
            Some(starts) => starts[queue.0 as usize],
            None => self.store.queue_bounds(self.topic, queue).min,
        }
    }

    fn is_archived(self, at: LogOffset) -> bool {
        self.tier_starts.is_some() && at < self.store.min_local()
    }
}

#[derive(Clone)]
pub(super) struct ScannedMessage {
    pub(super) name: LiteName,
    pub(super) at: LogOffset,
    pub(super) stored: UnixMillis,
}

pub(super) struct ScanStep {
    /// The parent has no message below this any more, after retention or its deletion. `None`: nothing has changed.
    pub(super) floor: Option<LogOffset>,
    pub(super) messages: Vec<ScannedMessage>,
    /// All messages below this have been returned.
    pub(super) end: LogOffset,
    /// True if the step has reached the end of the visible log.
    pub(super) is_complete: bool,
}

/// The next message of a queue. Heads are ordered by their place in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueueHead {
    at: LogOffset,
    queue: QueueId,
    offset: QueueOffset,
}

impl ParentScan {
    pub(super) fn new(queues: usize) -> Self {
        Self {
            next: vec![QueueOffset::ZERO; queues],
            starts: None,
            end: LogOffset::ZERO,
            fetched: Vec::new(),
            missing: Vec::new(),
        }
    }

    pub(super) fn queues(&self) -> usize {
        self.next.len()
    }

    /// Reads the next messages. After an error, the next step reads them again.
    pub(super) fn step(&mut self, parent: ParentQueues<'_>) -> Result<ScanStep, ReadError> {
        // A later message of one queue must not be returned before an earlier one of a queue that was read first.
        let visible = parent.store.visible();
        let queues = (0..self.next.len() as u32).map(QueueId);
        self.missing.clear();

        let log_start = if parent.tier_starts.is_some() { LogOffset::ZERO } else { parent.store.min_readable() };
        let starts = (log_start, queues.clone().map(|queue| parent.start(queue).0).sum::<u64>());
        let mut floor = None;
        if self.starts != Some(starts) {
            let mut first = visible;
            for queue in queues.clone() {
                first = self.head(parent, queue, QueueOffset::ZERO, visible)?.map_or(first, |head| head.at.min(first));
            }
            floor = self.missing.is_empty().then_some(first.max(log_start));
        }
        // New messages do not wait for the floor, so that they are delivered while the bucket is down.
        let missing_for_floor = std::mem::take(&mut self.missing);

        let mut next = self.next.clone();
        let mut heads = BinaryHeap::new();
        for (queue, from) in queues.zip(&next) {
            heads.extend(self.head(parent, queue, *from, visible)?.map(Reverse));
        }
        let mut messages = Vec::new();
        let mut end = self.end;
        for _ in 0..STEP_RECORDS {
            if !self.missing.is_empty() {
                break;
            }
            let Some(Reverse(QueueHead { at, queue, offset })) = heads.pop() else { break };
            if let Some((_, message)) = self.run_with(queue, offset).and_then(|run| run.first_from(offset)) {
                messages.extend(message.clone());
            } else if let Some(message) = read(parent.store, at)? {
                messages.push(message);
            } else if parent.is_archived(at) {
                self.missing.push((queue, offset));
                break;
            }
            end = at.plus(1);
            next[queue.0 as usize] = offset.plus(1);
            heads.extend(self.head(parent, queue, offset.plus(1), visible)?.map(Reverse));
        }
        if self.missing.is_empty() {
            end = heads.peek().map_or(visible, |Reverse(head)| head.at);
        }
        let is_complete = heads.is_empty() && self.missing.is_empty();
        if missing_for_floor.is_empty() {
            self.starts = Some(starts);
            self.fetched.retain(|run| {
                next.get(run.queue.0 as usize).is_some_and(|next| run.offsets.end > parent.start(run.queue).max(*next))
            });
        }
        self.missing.extend(missing_for_floor);
        self.next = next;
        self.end = end;
        Ok(ScanStep { floor, messages, end, is_complete })
    }

    /// Returns a queue's first message from an offset on. If that has to be fetched, notes it and returns `None`.
    fn head(
        &mut self,
        parent: ParentQueues<'_>,
        queue: QueueId,
        from: QueueOffset,
        visible: LogOffset,
    ) -> Result<Option<QueueHead>, ReadError> {
        let mut from = from.max(parent.start(queue));
        while let Some(run) = self.run_with(queue, from) {
            match run.first_from(from) {
                Some((head, _)) => return Ok(Some(*head)),
                None => from = run.offsets.end,
            }
        }
        let local = first_from(parent.store, parent.topic, queue, from)?;
        if parent.tier_starts.is_some() && from < parent.store.queue_bounds(parent.topic, queue).min {
            self.missing.push((queue, from));
            return Ok(None);
        }
        Ok(local.filter(|head| head.at < visible))
    }

    fn run_with(&self, queue: QueueId, offset: QueueOffset) -> Option<&ArchivedRun> {
        self.fetched.iter().find(|run| run.queue == queue && run.offsets.contains(&offset))
    }
}

fn first_from(store: &Store, topic: &str, queue: QueueId, from: QueueOffset) -> Result<Option<QueueHead>, ReadError> {
    loop {
        let offset = from.max(store.queue_bounds(topic, queue).min);
        match store.entry(topic, queue, offset)? {
            // Retention has removed the message just now.
            None if store.queue_bounds(topic, queue).min > offset => {}
            entry => return Ok(entry.map(|entry| QueueHead { at: entry.log_offset, queue, offset })),
        }
    }
}

/// Skips a record that is lost for good, because it must not stop all lite topics of its parent.
fn read(store: &Store, at: LogOffset) -> Result<Option<ScannedMessage>, ReadError> {
    let stored = match store.read(at) {
        Err(error) if error.damaged_at().is_some() => {
            error!(%error, "a message is damaged and is missing in its lite topic");
            None
        }
        stored => stored?,
    };
    Ok(stored.as_ref().and_then(scanned))
}

fn scanned(stored: &StoredMessage) -> Option<ScannedMessage> {
    let name = stored.message.property(name::LITE_TOPIC).filter(|name| lite::is_valid_name(name));
    name.map(|name| ScannedMessage { name: name.into(), at: stored.log_offset, stored: stored.store_timestamp })
}
