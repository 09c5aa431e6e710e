//! Reads the visible messages of a parent's queues, merged into log order. So a lite topic keeps its order whichever
//! queues its producers choose. A step ends at a message whose read is pending.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::task::Poll;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::lite;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_store::ReadError;

use super::LiteName;

/// Limit of the records of one step, because a pop of the parent waits for it.
const STEP_RECORDS: usize = 1024;

pub(super) struct ParentScan {
    /// The first unread offset of each queue.
    next: Vec<QueueOffset>,
    /// The highest start of each queue so far. The scan may have skipped the messages below it.
    highest_starts: Vec<QueueOffset>,
    /// The start of the log and the sum of the queues' starts at the last step. They change when messages are removed.
    starts: Option<(LogOffset, u64)>,
    /// All messages below this have been returned.
    end: LogOffset,
}

/// The queues of a parent for one step. The broker's reader implements it. A later step repeats a pending read.
pub(crate) trait ParentQueues {
    /// Returns a place in the log below which no message can be read.
    fn log_start(&self) -> LogOffset;

    /// `None`: it is not known yet.
    fn start(&self, queue: QueueId) -> Option<QueueOffset>;

    /// Returns a queue's first message from an offset on.
    fn head(&mut self, queue: QueueId, from: QueueOffset) -> Result<Poll<Option<QueueHead>>, ReadError>;

    /// `None`: the message is lost, or belongs to no lite topic.
    fn message(&mut self, head: QueueHead) -> Result<Poll<Option<ScannedMessage>>, ReadError>;

    /// Takes the lowest offset of each queue that the next step reads.
    fn end_step(&mut self, needed_from: &[QueueOffset]);
}

#[derive(Clone)]
pub(crate) struct ScannedMessage {
    pub(super) name: LiteName,
    pub(super) at: LogOffset,
    pub(super) stored: UnixMillis,
}

impl ScannedMessage {
    /// `None`: the message belongs to no lite topic.
    pub(crate) fn of(stored: &StoredMessage) -> Option<Self> {
        let name = stored.message.property(name::LITE_TOPIC).filter(|name| lite::is_valid_name(name))?;
        Some(Self { name: name.into(), at: stored.log_offset, stored: stored.store_timestamp })
    }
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
pub(crate) struct QueueHead {
    pub(crate) at: LogOffset,
    pub(crate) queue: QueueId,
    pub(crate) offset: QueueOffset,
}

impl ParentScan {
    pub(super) fn new(queues: usize) -> Self {
        let zeros = vec![QueueOffset::ZERO; queues];
        Self { next: zeros.clone(), highest_starts: zeros, starts: None, end: LogOffset::ZERO }
    }

    /// Returns true if the parent may have messages that belong between those which the scan has returned. An added
    /// queue may have old ones, and a longer retention brings expired ones back.
    pub(super) fn is_stale(&self, parent: &impl ParentQueues, queues: usize) -> bool {
        let has_fallen = |(queue, highest)| parent.start(QueueId(queue)).is_some_and(|start| start < highest);
        self.next.len() != queues || (0..).zip(self.highest_starts.iter().copied()).any(has_fallen)
    }

    /// Reads the next messages that lie below `visible`. After an error, the next step reads them again.
    pub(super) fn step(&mut self, parent: &mut impl ParentQueues, visible: LogOffset) -> Result<ScanStep, ReadError> {
        let queues = (0..self.next.len() as u32).map(QueueId);
        let log_start = parent.log_start();
        let firsts: Vec<QueueOffset> = queues.map(|queue| parent.start(queue).unwrap_or_default()).collect();
        self.highest_starts.iter_mut().zip(&firsts).for_each(|(highest, first)| *highest = *first.max(highest));
        let starts = (log_start, firsts.iter().map(|first| first.0).sum::<u64>());
        // New messages do not wait for a floor that is pending.
        let mut floor = None;
        if self.starts != Some(starts) {
            let oldest = QueueHeads::read(parent, &firsts, visible)?;
            floor = oldest.first_place().map(|first| first.max(log_start));
        }

        let unread = |next: &[QueueOffset]| -> Vec<QueueOffset> {
            next.iter().zip(&firsts).map(|(next, first)| *next.max(first)).collect()
        };
        let mut next = self.next.clone();
        let mut heads = QueueHeads::read(parent, &unread(&next), visible)?;
        let mut messages = Vec::new();
        let mut end = self.end;
        for _ in 0..STEP_RECORDS {
            let Some(head) = heads.pop() else { break };
            let Poll::Ready(message) = parent.message(head)? else {
                heads.is_pending = true;
                break;
            };
            messages.extend(message);
            end = head.at.plus(1);
            next[head.queue.0 as usize] = head.offset.plus(1);
            heads.push(parent.head(head.queue, head.offset.plus(1))?);
        }
        if floor.is_some() {
            self.starts = Some(starts);
        }
        let needed_from = if self.starts == Some(starts) { unread(&next) } else { firsts };
        parent.end_step(&needed_from);
        self.next = next;
        self.end = heads.first_place().unwrap_or(end);
        Ok(ScanStep { floor, messages, end: self.end, is_complete: heads.first_place() == Some(visible) })
    }
}

/// The next message of each queue.
struct QueueHeads {
    heap: BinaryHeap<Reverse<QueueHead>>,
    /// A later message of one queue must not be returned before an earlier one of a queue that was read first.
    visible: LogOffset,
    /// True if a queue's next message is unknown, so that no other one may be returned.
    is_pending: bool,
}

impl QueueHeads {
    fn read(parent: &mut impl ParentQueues, from: &[QueueOffset], visible: LogOffset) -> Result<Self, ReadError> {
        let mut heads = Self { heap: BinaryHeap::new(), visible, is_pending: false };
        for (queue, from) in (0..).map(QueueId).zip(from) {
            heads.push(parent.head(queue, *from)?);
        }
        Ok(heads)
    }

    fn push(&mut self, head: Poll<Option<QueueHead>>) {
        match head {
            Poll::Ready(Some(head)) if head.at < self.visible => self.heap.push(Reverse(head)),
            Poll::Ready(_) => {}
            Poll::Pending => self.is_pending = true,
        }
    }

    fn pop(&mut self) -> Option<QueueHead> {
        if self.is_pending { None } else { self.heap.pop().map(|Reverse(head)| head) }
    }

    /// Returns where the next message lies, or else the end of the visible log. `None`: that is pending.
    fn first_place(&self) -> Option<LogOffset> {
        if self.is_pending { None } else { Some(self.heap.peek().map_or(self.visible, |Reverse(head)| head.at)) }
    }
}
