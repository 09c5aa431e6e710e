//! Orderly pops. After a pop, a queue delivers no more messages until these are acknowledged or expire. The state is
//! kept in `config/consumerOrderInfo.json`, in Apache's form. The caller passes the time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use mq_protocol::body::Redeliveries;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_store::CLOCK_TOLERANCE;
use serde::{Deserialize, Serialize};

use super::engine::GroupQueue;
use crate::limits::MAX_INVISIBLE;

/// The state of a queue is removed after this time without an orderly pop.
const STATE_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The messages of one pop from a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OrderInfo {
    #[serde(rename = "popTime")]
    pop_time: UnixMillis,
    #[serde(rename = "i", skip_serializing_if = "Option::is_none")]
    invisible_time: Option<i64>,
    /// The first queue offset, then each offset's distance from it.
    #[serde(rename = "o")]
    offsets: Vec<u64>,
    /// Times that a consumer changed, by queue offset.
    #[serde(rename = "ot", skip_serializing_if = "BTreeMap::is_empty")]
    visible_at: BTreeMap<u64, UnixMillis>,
    /// The number of earlier deliveries, by queue offset.
    #[serde(rename = "oc", skip_serializing_if = "BTreeMap::is_empty")]
    consumed: BTreeMap<u64, i32>,
    #[serde(rename = "l")]
    last_consumed: UnixMillis,
    /// Bit `i` is set once the `i`th offset is acknowledged.
    #[serde(rename = "cm")]
    acked: i64,
    #[serde(rename = "a", skip_serializing_if = "Option::is_none")]
    attempt_id: Option<String>,
    /// Our own field: the queue offsets whose next delivery does not count as another attempt.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    suspended: BTreeSet<u64>,
    /// Our own field, about the first message. Unlike `consumed`, it includes suspended deliveries.
    #[serde(skip_serializing_if = "Option::is_none")]
    redeliveries: Option<Redeliveries>,
    /// The last failure that a consumer has reported. It stays in memory, because each change writes the whole table.
    #[serde(skip)]
    failure: Option<HandlerFailure>,
}

/// The error of a message's handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HandlerFailure {
    offset: QueueOffset,
    pub(super) error: String,
    /// True if the message has been delivered again since.
    pub(super) is_redelivered: bool,
}

impl OrderInfo {
    /// Returns true if a pop can have written this: each offset has its bit. The messages of other entries are
    /// delivered again.
    fn is_valid(&self) -> bool {
        (1..=i64::BITS as usize).contains(&self.offsets.len())
            && self.offsets.iter().all(|offset| *offset <= i64::MAX as u64)
    }

    fn offsets(&self) -> impl Iterator<Item = QueueOffset> + '_ {
        let first = self.offsets.first().copied().unwrap_or(0);
        self.offsets
            .iter()
            .enumerate()
            .map(move |(at, offset)| QueueOffset(if at == 0 { first } else { first + offset }))
    }

    fn open(&self) -> impl Iterator<Item = QueueOffset> + '_ {
        self.offsets().enumerate().filter(|(at, _)| self.acked >> at & 1 == 0).map(|(_, offset)| offset)
    }

    /// Returns when the last open message expires. `None`: no message is open.
    fn blocked_until(&self) -> Option<UnixMillis> {
        let all = UnixMillis(self.pop_time.0.saturating_add(self.invisible_time.unwrap_or(0)));
        self.open().map(|offset| self.visible_at.get(&offset.0).copied().unwrap_or(all)).max()
    }

    /// Returns a time that the clock had reached when this was last changed.
    fn changed_at(&self) -> UnixMillis {
        let latest = self.visible_at.values().max();
        let longest = UnixMillis(0).plus(MAX_INVISIBLE).0;
        latest.map_or(self.last_consumed, |latest| self.last_consumed.max(UnixMillis(latest.0.saturating_sub(longest))))
    }

    /// Moves all times back by `ahead_ms`. The pop time stays, because it identifies the consumer's handles.
    fn move_back(&mut self, ahead_ms: i64) {
        self.invisible_time = Some(self.invisible_time.unwrap_or(0).saturating_sub(ahead_ms));
        self.visible_at.values_mut().for_each(|at| at.0 = at.0.saturating_sub(ahead_ms));
        self.last_consumed.0 = self.last_consumed.0.saturating_sub(ahead_ms);
    }

    fn held(&self, offset: QueueOffset) -> Option<(UnixMillis, Option<UnixMillis>)> {
        let all = UnixMillis(self.pop_time.0.saturating_add(self.invisible_time.unwrap_or(0)));
        let until = self.visible_at.get(&offset.0).copied().unwrap_or(all);
        self.open().any(|open| open == offset).then_some((self.pop_time, Some(until)))
    }

    fn redeliveries(&self, offset: QueueOffset) -> Option<Redeliveries> {
        if self.offsets.first() == Some(&offset.0) { self.redeliveries } else { None }
    }

    /// Returns the failure that the next pop keeps. It is stale once a later attempt has ended without an error.
    fn failure_for_next_pop(&self) -> Option<HandlerFailure> {
        let failure = self.failure.as_ref()?;
        let is_stale = failure.is_redelivered && !self.suspended.contains(&failure.offset.0);
        if is_stale || self.held(failure.offset).is_none() {
            return None;
        }
        Some(HandlerFailure { is_redelivered: true, ..failure.clone() })
    }

    fn next_offset(&self) -> Option<QueueOffset> {
        self.open().next().or_else(|| self.offsets().last().map(|last| last.plus(1)))
    }
}

/// How often the messages of a pop were delivered before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeliveryCounts {
    /// Has only messages with an earlier delivery.
    pub(crate) by_offset: Vec<(QueueOffset, i32)>,
    /// The smallest number of all messages, for clients that know only this.
    pub(crate) min: i32,
}

impl DeliveryCounts {
    pub(crate) fn get(&self, offset: QueueOffset) -> i32 {
        self.by_offset.iter().find(|(known, _)| *known == offset).map_or(0, |(_, times)| *times)
    }
}

/// The effect of an acknowledgement on the group's offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderlyAckOutcome {
    UpTo(QueueOffset),
    /// The pop no longer counts. Its messages were delivered again or will be, after a crash or an operator's reset.
    Stale,
    /// The message does not belong to that pop.
    Unknown,
}

#[derive(Default)]
pub(crate) struct OrderlyPops {
    table: HashMap<GroupQueue, OrderInfo>,
    /// When queues open because their messages expire.
    expiries: BTreeSet<(UnixMillis, GroupQueue)>,
    /// No entry was changed later.
    latest_change: UnixMillis,
    dirty: bool,
    /// True if the table has changed since a group's master last recorded it.
    unrecorded: bool,
}

/// The file `config/consumerOrderInfo.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OrderInfoFile {
    table: BTreeMap<String, BTreeMap<u32, OrderInfo>>,
}

impl OrderlyPops {
    pub(crate) fn load(file: OrderInfoFile) -> Self {
        let mut orders = Self::default();
        for (key, queues) in file.table {
            let Some((topic, group)) = key.split_once('@') else { continue };
            for (queue, info) in queues.into_iter().filter(|(_, info)| info.is_valid()) {
                let topic = ByteString::from(topic);
                let group = ByteString::from(group);
                orders.put(GroupQueue { topic, group, queue_id: QueueId(queue) }, info);
            }
        }
        orders.dirty = false;
        orders
    }

    /// Returns the table to write if it changed since the last call. `exists` says whether a topic and group still
    /// exist.
    pub(crate) fn take_unsaved(
        &mut self,
        now: UnixMillis,
        exists: impl Fn(&GroupQueue) -> bool,
    ) -> Option<OrderInfoFile> {
        let old = |info: &OrderInfo| now.since(info.last_consumed) > STATE_RETENTION;
        let gone: Vec<GroupQueue> = self
            .table
            .iter()
            .filter(|(group_queue, info)| old(info) || !exists(group_queue))
            .map(|(group_queue, _)| group_queue.clone())
            .collect();
        gone.iter().for_each(|group_queue| drop(self.take(group_queue)));
        std::mem::take(&mut self.dirty).then(|| self.file())
    }

    pub(crate) fn file(&self) -> OrderInfoFile {
        let mut file = OrderInfoFile::default();
        for (group_queue, info) in &self.table {
            let key = format!("{}@{}", group_queue.topic, group_queue.group);
            file.table.entry(key).or_default().insert(group_queue.queue_id.0, info.clone());
        }
        file
    }

    /// Returns the table if it has changed since the last call.
    pub(crate) fn take_unrecorded(&mut self) -> Option<OrderInfoFile> {
        std::mem::take(&mut self.unrecorded).then(|| self.file())
    }

    /// Takes a master's table on its slave.
    pub(crate) fn copy(&mut self, master: OrderInfoFile) {
        *self = Self { dirty: true, ..Self::load(master) };
    }

    /// Makes [`Self::take_unsaved`] return the table again after a failed write.
    pub(crate) fn mark_unsaved(&mut self) {
        self.dirty = true;
    }

    /// Returns true if the queue is blocked. A repeated attempt passes, because its first response may be lost.
    pub(crate) fn is_blocked(&self, group_queue: &GroupQueue, attempt_id: Option<&str>, now: UnixMillis) -> bool {
        self.table.get(group_queue).is_some_and(|info| {
            let again = attempt_id.is_some() && info.attempt_id.as_deref() == attempt_id;
            !again && info.blocked_until().is_some_and(|until| now < until)
        })
    }

    pub(crate) fn popped(
        &mut self,
        group_queue: &GroupQueue,
        attempt_id: Option<&str>,
        offsets: &[QueueOffset],
        pop_time: UnixMillis,
        invisible_time: i64,
    ) -> DeliveryCounts {
        let before = self.take(group_queue);
        let first = offsets.first().map_or(0, |first| first.0);
        let distances = offsets.iter().skip(1).map(|offset| offset.0 - first);
        let mut info = OrderInfo {
            pop_time,
            invisible_time: Some(invisible_time),
            offsets: std::iter::once(first).chain(distances).collect(),
            last_consumed: pop_time,
            attempt_id: attempt_id.map(str::to_owned),
            ..OrderInfo::default()
        };
        if let Some(before) = before {
            let again = attempt_id.is_some() && before.attempt_id.as_deref() == attempt_id;
            info.redeliveries = before.redeliveries(QueueOffset(first));
            if !again && before.held(QueueOffset(first)).is_some() {
                let redeliveries = info.redeliveries.get_or_insert(Redeliveries { count: 0, since: pop_time });
                redeliveries.count = redeliveries.count.saturating_add(1);
            }
            info.failure = if again { before.failure.clone() } else { before.failure_for_next_pop() };
            info.consumed = if again { before.consumed } else { counted(&before, offsets) };
        }
        let attempts = DeliveryCounts {
            by_offset: info.consumed.iter().map(|(offset, times)| (QueueOffset(*offset), *times)).collect(),
            min: offsets.iter().map(|offset| info.consumed.get(&offset.0).copied().unwrap_or(0)).min().unwrap_or(0),
        };
        self.put(group_queue.clone(), info);
        attempts
    }

    pub(crate) fn ack(
        &mut self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
        pop_time: UnixMillis,
    ) -> OrderlyAckOutcome {
        let Some(info) = self.table.get(group_queue).filter(|info| info.pop_time == pop_time) else {
            return OrderlyAckOutcome::Stale;
        };
        let Some(index) = info.offsets().position(|known| known == offset) else { return OrderlyAckOutcome::Unknown };
        let mut info = self.take(group_queue).expect("looked at above");
        info.acked |= 1 << index;
        let next = info.next_offset();
        self.put(group_queue.clone(), info);
        next.map_or(OrderlyAckOutcome::Unknown, OrderlyAckOutcome::UpTo)
    }

    /// Changes when the message is visible again, for a consumer. The next delivery of a suspended message does not
    /// count as another attempt.
    pub(crate) fn change(
        &mut self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
        pop_time: UnixMillis,
        visible_at: UnixMillis,
        is_suspended: bool,
    ) {
        if self
            .table
            .get(group_queue)
            .is_some_and(|info| info.pop_time == pop_time && info.offsets().any(|o| o == offset))
        {
            let mut info = self.take(group_queue).expect("looked at above");
            info.visible_at.insert(offset.0, visible_at);
            info.suspended.remove(&offset.0);
            info.suspended.extend(is_suspended.then_some(offset.0));
            self.put(group_queue.clone(), info);
        }
    }

    /// Notes the error of a message's handler. A queue keeps only its last one.
    pub(crate) fn note_error(
        &mut self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
        pop_time: UnixMillis,
        error: &str,
    ) {
        if let Some(info) = self.table.get_mut(group_queue)
            && info.pop_time == pop_time
            && info.held(offset).is_some()
        {
            info.failure = Some(HandlerFailure { offset, error: error.to_owned(), is_redelivered: false });
        }
    }

    /// Returns the last failure of an unacknowledged message.
    pub(super) fn failure(&self, group_queue: &GroupQueue, offset: QueueOffset) -> Option<&HandlerFailure> {
        let info = self.table.get(group_queue)?;
        info.held(offset)?;
        info.failure.as_ref().filter(|failure| failure.offset == offset)
    }

    /// Removes a queue's state, so that its next pop waits for nothing.
    pub(crate) fn forget(&mut self, group_queue: &GroupQueue) {
        self.take(group_queue);
    }

    /// Lets the time of pops that lie in the future begin now. They come from a clock that was ahead.
    pub(crate) fn adjust_to_clock(&mut self, now: UnixMillis) {
        if self.latest_change <= now.plus(CLOCK_TOLERANCE) {
            return;
        }
        self.latest_change = now;
        let ahead = self.table.iter().filter(|(_, info)| info.changed_at() > now);
        let ahead: Vec<GroupQueue> = ahead.map(|(group_queue, _)| group_queue.clone()).collect();
        for group_queue in ahead {
            let mut info = self.take(&group_queue).expect("looked at above");
            info.move_back(info.changed_at().0 - now.0);
            self.put(group_queue, info);
        }
    }

    pub(crate) fn messages_in_flight(&self) -> impl Iterator<Item = (Arc<GroupQueue>, QueueOffset)> {
        self.table.iter().flat_map(|(group_queue, info)| {
            let group_queue = Arc::new(group_queue.clone());
            info.open().map(move |offset| (group_queue.clone(), offset))
        })
    }

    pub(crate) fn next_expiry(&self) -> Option<UnixMillis> {
        self.expiries.first().map(|(at, _)| *at)
    }

    /// Returns the queues whose messages became visible again since the last call.
    pub(crate) fn expired(&mut self, now: UnixMillis) -> Vec<GroupQueue> {
        let mut open = Vec::new();
        while let Some((at, _)) = self.expiries.first()
            && *at <= now
        {
            open.extend(self.expiries.pop_first().map(|(_, group_queue)| group_queue));
        }
        open
    }

    /// Returns how often the first message of a queue's last pop has come again.
    pub(crate) fn redeliveries(&self, group_queue: &GroupQueue, offset: QueueOffset) -> Option<Redeliveries> {
        self.table.get(group_queue)?.redeliveries(offset)
    }

    /// Returns the number of unacknowledged messages.
    pub(crate) fn in_flight(&self, group_queue: &GroupQueue) -> usize {
        self.table.get(group_queue).map_or(0, |info| info.open().count())
    }

    /// Returns when an unacknowledged message was popped, and when its time ends.
    pub(crate) fn held(
        &self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
    ) -> Option<(UnixMillis, Option<UnixMillis>)> {
        self.table.get(group_queue)?.held(offset)
    }

    fn take(&mut self, group_queue: &GroupQueue) -> Option<OrderInfo> {
        let info = self.table.remove(group_queue)?;
        if let Some(until) = info.blocked_until() {
            self.expiries.remove(&(until, group_queue.clone()));
        }
        (self.dirty, self.unrecorded) = (true, true);
        Some(info)
    }

    fn put(&mut self, group_queue: GroupQueue, info: OrderInfo) {
        if let Some(until) = info.blocked_until() {
            self.expiries.insert((until, group_queue.clone()));
        }
        self.latest_change = self.latest_change.max(info.changed_at());
        self.table.insert(group_queue, info);
        (self.dirty, self.unrecorded) = (true, true);
    }
}

/// Returns the delivery counts, increased for messages that the last pop had and that were not suspended.
fn counted(before: &OrderInfo, offsets: &[QueueOffset]) -> BTreeMap<u64, i32> {
    let known: BTreeSet<QueueOffset> = before.offsets().collect();
    let again = offsets.iter().filter(|offset| known.contains(offset));
    let count = |offset: u64| {
        before.consumed.get(&offset).copied().unwrap_or(0) + i32::from(!before.suspended.contains(&offset))
    };
    again.map(|offset| (offset.0, count(offset.0))).filter(|(_, times)| *times > 0).collect()
}

#[cfg(test)]
#[path = "order_cases.rs"]
mod cases;
