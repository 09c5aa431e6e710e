//! Long polling of pops and notifications: requests that found nothing wait here, with limits for each queue, each
//! connection and the broker.
//!
//! When a message arrives or the wait ends, a request returns to its connection, which tries it again. Nothing here
//! reads the store.

use std::sync::Arc;

use bytestring::ByteString;
use mq_protocol::ids::QueueId;
use mq_protocol::pop::PopTopicKind;
use mq_store::MessageArrival;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::limits::MAX_HELD_PER_CONNECTION;
use crate::peers::connection::{Connection, ConnectionId, PollResumeTarget, ReadyPoll};
use crate::peers::long_polls::{LongPoll, LongPollId, LongPollKey, LongPollTable, LongPolls};
use crate::peers::selector::MessageSelector;

/// A pop or notification that may be tried several times. It owns its strings, because it may be held for long.
#[derive(Clone, Debug)]
pub(crate) struct PopRequest {
    pub(crate) topic: ByteString,
    pub(crate) group: ByteString,
    /// `None`: any queue.
    pub(crate) queue_id: Option<QueueId>,
    pub(crate) order: bool,
    pub(crate) key_order: KeyOrderSupport,
    pub(crate) attempt_id: Option<ByteString>,
    /// `None`: a notification, which only checks whether a message is available.
    pub(crate) pop: Option<PopOptions>,
}

/// What a member can do in a group whose deliveries the broker schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOrderSupport {
    /// It builds its own receipt handles, as remoting clients do, so it reads past the scheduler.
    None,
    /// It gets one message of a key at a time.
    Single,
    /// It runs several messages of a key in their order, and asks for a scheduler.
    Runs,
}

/// How a pop takes messages.
#[derive(Clone, Debug)]
pub(crate) struct PopOptions {
    pub(crate) max_messages: usize,
    pub(crate) max_retries: Option<u32>,
    pub(crate) invisible_time: i64,
    /// If true, a group without an offset starts at the last message, otherwise at the first.
    pub(crate) from_last: bool,
    pub(crate) selector: Arc<MessageSelector>,
}

impl PopRequest {
    /// Makes a request that takes no messages and ignores their order.
    pub(crate) fn new(group: &str, topic: &str, queue_id: Option<QueueId>) -> Self {
        Self {
            topic: topic.into(),
            group: group.into(),
            queue_id,
            order: false,
            key_order: KeyOrderSupport::None,
            attempt_id: None,
            pop: None,
        }
    }

    fn wants(&self, tags_code: i64) -> bool {
        self.pop.as_ref().is_none_or(|options| options.selector.may_match(tags_code))
    }
}

pub(crate) struct PendingPop {
    pub(crate) waiter: PollResumeTarget,
    pub(crate) request: PopRequest,
    pub(crate) since: Instant,
    /// `None`: it does not wait.
    pub(crate) until: Option<Instant>,
    /// True while it waits for its group's rate or pause. A new message does not wake it then.
    pub(crate) is_throttled: bool,
    /// The consumer's filter. `None`: a notification that has none.
    pub(crate) filter: Option<Arc<MessageSelector>>,
    /// True if its group had another filter when it was held.
    pub(crate) has_conflict: bool,
}

pub(crate) struct HeldPop {
    pub(crate) connection: Connection,
    pub(crate) poll: Box<PendingPop>,
    /// The task that awaits the poll. `None`: the connection's session gets it back.
    pub(crate) task: Option<oneshot::Sender<Box<PendingPop>>>,
}

impl LongPoll for HeldPop {
    fn connection(&self) -> &Connection {
        &self.connection
    }

    fn wake(self) {
        match self.task {
            Some(task) => _ = task.send(self.poll),
            None => self.connection.wake([ReadyPoll::Pop(self.poll)]),
        }
    }
}

/// The queue and group that requests have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PopLongPollKey {
    topic: ByteString,
    group: ByteString,
    queue_id: Option<QueueId>,
    pops: bool,
}

impl PopLongPollKey {
    fn new(request: &PopRequest) -> Self {
        let PopRequest { topic, group, queue_id, .. } = request.clone();
        Self { topic, group, queue_id, pops: request.pop.is_some() }
    }
}

impl LongPollKey for PopLongPollKey {
    /// Returns the topics whose new messages can wake the requests.
    fn watches(&self) -> Vec<ByteString> {
        [PopTopicKind::Normal, PopTopicKind::RetryV1, PopTopicKind::RetryV2]
            .map(|mark| mark.topic(&self.topic, &self.group).into())
            .into()
    }
}

/// A limit of waiting requests is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PollLimitError {
    #[error("{0} requests wait for this queue, its limit (popPollingSize); retry later")]
    Queue(usize),
    #[error("{0} pops and notifications of this connection wait, its limit; retry later")]
    Connection(usize),
    #[error("{0} pops and notifications wait on this broker, its limit (maxPopPollingSize); retry later")]
    Broker(usize),
}

pub(crate) struct HeldPops {
    polls: LongPolls<PopLongPollKey, HeldPop>,
    max_per_queue: usize,
    max_total: usize,
}

impl HeldPops {
    pub(crate) fn new(max_per_queue: usize, max_total: usize) -> Self {
        Self { polls: LongPolls::default(), max_per_queue, max_total }
    }

    /// Holds a request until `until`. The caller must then check the queue once more, because a message may have
    /// arrived before.
    pub(crate) fn hold(&self, held: HeldPop, until: Instant) -> Result<LongPollId, (PollLimitError, HeldPop)> {
        let key = PopLongPollKey::new(&held.poll.request);
        let connection = held.connection.clone();
        let held_key = key.clone();
        let admit = |table: &LongPollTable<_, _>| match () {
            () if table.len() >= self.max_total => Err(PollLimitError::Broker(self.max_total)),
            () if table.at(&held_key).len() >= self.max_per_queue => Err(PollLimitError::Queue(self.max_per_queue)),
            () if table.count_for_connection(&connection) >= MAX_HELD_PER_CONNECTION => {
                Err(PollLimitError::Connection(MAX_HELD_PER_CONNECTION))
            }
            () => Ok(()),
        };
        self.polls.hold(key, held, until, admit)
    }

    /// Removes a request. `None`: it was woken meanwhile.
    pub(crate) fn take(&self, request: &PopRequest, id: LongPollId) -> Option<HeldPop> {
        self.polls.take(&PopLongPollKey::new(request), id)
    }

    /// Removes a request whose caller has left. If a message has woken it already, another request is woken instead.
    pub(crate) fn cancel(&self, request: &PopRequest, id: LongPollId) {
        if self.take(request, id).is_none() {
            self.wake(&request.topic, &request.group, request.queue_id);
        }
    }

    pub(crate) fn forget(&self, connection: ConnectionId) {
        self.polls.forget(connection);
    }

    /// Wakes requests for messages that became visible.
    pub(crate) fn arrived(&self, arrivals: &[MessageArrival]) {
        if self.polls.is_empty() {
            return;
        }
        self.polls.change(|table| {
            for MessageArrival { topic, queue_id, tags_code, .. } in arrivals {
                let concerns =
                    |key: &&PopLongPollKey| key.topic != *topic || key.queue_id.is_none_or(|queue| queue == *queue_id);
                let keys: Vec<PopLongPollKey> = table.watching(topic).iter().filter(concerns).cloned().collect();
                for key in keys {
                    // A retry that no member wants goes to any of them, so its tag does not count.
                    let is_retry = key.topic != *topic;
                    wake(table, &key, |request| is_retry || request.wants(*tags_code));
                }
            }
        });
    }

    /// Wakes one pop of the group, because messages of a topic are available again or left over.
    pub(crate) fn wake(&self, topic: &ByteString, group: &ByteString, queue_id: Option<QueueId>) {
        if self.polls.is_empty() {
            return;
        }
        self.polls.change(|table| {
            for (queue_id, pops) in [(None, true), (queue_id, true), (None, false), (queue_id, false)] {
                wake(table, &PopLongPollKey { topic: topic.clone(), group: group.clone(), queue_id, pops }, |_| true);
            }
            if mq_protocol::topic::is_retry(topic) {
                let reads_retries = |key: &&PopLongPollKey| key.group == *group && key.topic != *topic;
                let keys: Vec<PopLongPollKey> = table.watching(topic).iter().filter(reads_retries).cloned().collect();
                for key in keys {
                    wake(table, &key, |_| true);
                }
            }
        });
    }

    /// Wakes all requests of a group for a topic, except throttled ones.
    pub(crate) fn wake_all(&self, topic: &ByteString, group: &ByteString) {
        self.polls.change(|table| {
            let mut waiting = Vec::new();
            for key in table.watching(topic).iter().filter(|key| key.group == *group) {
                waiting
                    .extend(table.at(key).filter(|(_, held)| !held.poll.is_throttled).map(|(id, _)| (key.clone(), id)));
            }
            for (key, id) in waiting {
                if let Some(held) = table.remove(&key, id) {
                    held.wake();
                }
            }
        });
    }

    /// Returns how many pops wait for a queue, or for any queue.
    pub(crate) fn waiting(&self, topic: &ByteString, group: &ByteString, queue_id: Option<QueueId>) -> usize {
        let key = PopLongPollKey { topic: topic.clone(), group: group.clone(), queue_id, pops: true };
        self.polls.waiting(&key)
    }

    /// Wakes requests whose wait has ended, for as long as this is polled.
    pub(crate) async fn expire(&self) {
        self.polls.expire().await;
    }
}

/// Wakes the connected pop that has waited longest, and all notifications, because they take no messages. If the
/// group's filters differ, it wakes one pop for each filter, because the next message may be for any of them.
fn wake(table: &mut LongPollTable<PopLongPollKey, HeldPop>, key: &PopLongPollKey, wants: impl Fn(&PopRequest) -> bool) {
    let mut woken: Vec<Arc<MessageSelector>> = Vec::new();
    loop {
        let is_woken = |filter: &MessageSelector| woken.iter().any(|other| other.has_same_filter(filter));
        let is_next = |poll: &PendingPop| {
            !poll.is_throttled && wants(&poll.request) && !poll.filter.as_deref().is_some_and(is_woken)
        };
        let wanting = table.at(key).find(|(_, held)| is_next(&held.poll)).map(|(id, _)| id);
        let Some(held) = wanting.and_then(|id| table.remove(key, id)) else { return };
        let has_receiver = !held.connection.is_closed() && !held.task.as_ref().is_some_and(oneshot::Sender::is_closed);
        let conflicting = if held.poll.has_conflict { held.poll.filter.clone() } else { None };
        held.wake();
        if key.pops && has_receiver {
            let Some(filter) = conflicting else { return };
            woken.push(filter);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn hold(polls: &HeldPops, connection: &Connection, group: &str) -> Option<PollLimitError> {
        let request = PopRequest::new(group, "T", None);
        let poll = Box::new(PendingPop {
            waiter: PollResumeTarget::Session(0),
            request,
            since: Instant::now(),
            until: None,
            is_throttled: false,
            filter: None,
            has_conflict: false,
        });
        let held = HeldPop { connection: connection.clone(), poll, task: None };
        polls.hold(held, Instant::now() + Duration::from_secs(20)).err().map(|(full, _)| full)
    }

    #[test]
    fn held_pops_are_limited_per_connection_and_removed_on_close() {
        let connection = |id| Connection::new(ConnectionId(id), ([127, 0, 0, 1], 1).into());
        let greedy = connection(1);
        let other = connection(2);
        let polls = HeldPops::new(MAX_HELD_PER_CONNECTION, 100_000);
        for nth in 0..MAX_HELD_PER_CONNECTION {
            assert_eq!(hold(&polls, &greedy, &format!("g{}", nth % 100)), None);
        }
        assert_eq!(hold(&polls, &greedy, "g0"), Some(PollLimitError::Connection(MAX_HELD_PER_CONNECTION)));
        assert_eq!(hold(&polls, &other, "g0"), None, "the others are not concerned");
        polls.wake(&"T".into(), &"g0".into(), None);
        assert_eq!((hold(&polls, &greedy, "g0"), other.take_posted().len()), (None, 1), "a woken poll makes room");
        polls.wake(&PopTopicKind::RetryV2.topic("T", "g1").into(), &"g1".into(), Some(QueueId(0)));
        assert_eq!(hold(&polls, &greedy, "g1"), None, "a group's retry topic wakes a poll of its topic");
        greedy.close();
        polls.forget(greedy.id());
        assert_eq!(hold(&polls, &greedy, "g0"), None, "the connection is closed");
        assert!(polls.polls.is_empty() && polls.polls.change(|table| table.has_no_entries()));
    }
}
