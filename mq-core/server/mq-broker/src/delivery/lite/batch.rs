//! The messages of one lite topic that a group has in flight. They block the lite topic, which keeps its order.

use mq_protocol::ids::{LogOffset, UnixMillis};

/// One delivery of a message, as its receipt handle names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiteDeliveryId {
    pub(crate) log_offset: LogOffset,
    pub(crate) pop_time: UnixMillis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InFlightMessage {
    pub(crate) id: LiteDeliveryId,
    /// The offset in the lite topic.
    pub(crate) offset: u64,
    pub(crate) attempts: u32,
    /// True if the last delivery does not count as an attempt.
    is_suspended: bool,
    pub(crate) visible_at: UnixMillis,
}

pub(super) struct Batch {
    /// The unacknowledged messages, in order.
    messages: Vec<InFlightMessage>,
    /// The group's position once all are acknowledged.
    end: LogOffset,
}

impl Batch {
    /// Makes a batch of the messages at `places`, whose offsets begin at `offset`. `None`: there are none.
    pub(super) fn new(offset: u64, places: &[LogOffset]) -> Option<Self> {
        let message = |(offset, log_offset): (u64, &LogOffset)| InFlightMessage {
            id: LiteDeliveryId { log_offset: *log_offset, pop_time: UnixMillis(0) },
            offset,
            attempts: 0,
            is_suspended: false,
            visible_at: UnixMillis(0),
        };
        let end = places.last()?.plus(1);
        Some(Self { messages: (offset..).zip(places).map(message).collect(), end })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns true while a consumer may be working on a message.
    pub(super) fn blocks(&self, now: UnixMillis) -> bool {
        self.in_flight(now) > 0
    }

    /// Returns the number of messages on which a consumer may be working.
    pub(super) fn in_flight(&self, now: UnixMillis) -> u64 {
        self.messages.iter().filter(|message| message.visible_at > now).count() as u64
    }

    /// Delivers the first `limit` messages. Earlier deliveries of all messages no longer count.
    pub(super) fn deliver(&mut self, limit: usize, now: UnixMillis, visible_at: UnixMillis) -> &[InFlightMessage] {
        for message in &mut self.messages {
            // The time must differ from the last, so that the two handles do.
            message.id.pop_time = now.max(UnixMillis(message.id.pop_time.0 + 1));
            message.visible_at = UnixMillis(0);
        }
        let count = limit.min(self.messages.len());
        for message in &mut self.messages[..count] {
            message.attempts += u32::from(!std::mem::take(&mut message.is_suspended));
            message.visible_at = visible_at;
        }
        &self.messages[..count]
    }

    pub(super) fn contains(&self, id: LiteDeliveryId) -> bool {
        self.messages.iter().any(|message| message.id == id)
    }

    /// Returns the group's position after a message is acknowledged.
    pub(super) fn position_without(&self, id: LiteDeliveryId) -> LogOffset {
        self.messages.iter().find(|message| message.id != id).map_or(self.end, |message| message.id.log_offset)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(LiteDeliveryId) -> bool) {
        self.messages.retain(|message| is_kept(message.id));
    }

    /// Changes when a message is delivered again. Returns false if the delivery is not in flight.
    pub(super) fn change(&mut self, id: LiteDeliveryId, visible_at: UnixMillis, is_suspended: bool) -> bool {
        let Some(message) = self.messages.iter_mut().find(|message| message.id == id) else { return false };
        message.visible_at = visible_at;
        message.is_suspended = is_suspended;
        true
    }
}
