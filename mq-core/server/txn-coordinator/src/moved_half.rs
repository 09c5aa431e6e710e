//! Tracks open half messages that were moved, that is, appended to the log again. The new record lists earlier log
//! offsets of the message, so a verdict for an old offset still finds it, also on a replica or after a restart. Offsets
//! are used because a sender may reuse a transaction id.

use std::collections::HashMap;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::{ReadError, Store};

use crate::end::EndRequest;
use crate::parked_copy::half_in;
use crate::recovery::half_at;
use crate::types::HalfOffset;

struct HalfOrigin {
    stored_at: UnixMillis,
    /// The original log offset, which the producer's verdict refers to.
    first: LogOffset,
    /// The log offset before the last move, which the response to a check in flight refers to.
    previous: LogOffset,
}

fn origin(half: &StoredMessage) -> Option<HalfOrigin> {
    if half.message.topic == topic::HALF { origin_in(&half.message) } else { None }
}

fn origin_in(message: &Message) -> Option<HalfOrigin> {
    let mut fields = message.property(name::MOVED_FROM)?.split(' ');
    let stored_at = UnixMillis(fields.next()?.parse().ok()?);
    let first = LogOffset(fields.next()?.parse().ok()?);
    let previous = LogOffset(fields.next()?.parse().ok()?);
    Some(HalfOrigin { stored_at, first, previous })
}

/// Returns when a half message was stored first. Its age counts from then.
pub(crate) fn first_stored_at(half: &StoredMessage) -> UnixMillis {
    origin(half).map_or(half.store_timestamp, |origin| origin.stored_at)
}

/// Returns where a half message was stored first. All its records have that in common.
pub(crate) fn first_place(half: &StoredMessage) -> LogOffset {
    origin(half).map_or(half.log_offset, |origin| origin.first)
}

/// Returns true if a half message or a parked copy was sent before the log and the queue of half messages had these
/// ends, even if its record was appended again since.
#[must_use]
pub fn was_sent_before(record: &StoredMessage, log_end: LogOffset, half_end: HalfOffset) -> bool {
    let message = &record.message;
    let source = Some(message.prepared_transaction_offset).filter(|at| *at > LogOffset::ZERO);
    let places = [Some(record.log_offset), source, origin_in(message).map(|origin| origin.first)];
    places.into_iter().flatten().any(|at| at < log_end) || half_in(message).is_some_and(|half| half < half_end)
}

/// Returns the new record of a half message. `None`: its properties have no room for its origin.
pub(crate) fn moved(half: &StoredMessage) -> Option<Message> {
    let first = first_place(half);
    let mut properties = half.message.parsed_properties();
    // With a check count, the record would be mistaken for a resumed half message or for a renewal by Apache's broker.
    properties.remove(name::TRANSACTION_CHECK_TIMES);
    properties.set(name::MOVED_FROM, format!("{} {} {}", first_stored_at(half).0, first.0, half.log_offset.0));
    let message = Message {
        prepared_transaction_offset: LogOffset::ZERO,
        properties: properties.encode(),
        ..half.message.clone()
    };
    (message.properties.len() <= MAX_PROPERTIES_BYTES).then_some(message)
}

/// The moved half messages that are on the disk.
#[derive(Default)]
pub(crate) struct MovedHalfTable {
    by_earlier_place: HashMap<LogOffset, HalfOffset>,
    places: HashMap<HalfOffset, LogOffset>,
}

impl MovedHalfTable {
    /// Indexes the record if it is a moved half message. Recovery may pass the records in any order.
    pub(crate) fn note(&mut self, record: &StoredMessage) {
        let Some(origin) = origin(record) else { return };
        let half = HalfOffset::from(record.queue_offset);
        self.places.insert(half, record.log_offset);
        for earlier in [origin.first, origin.previous].into_iter().filter(|earlier| *earlier < record.log_offset) {
            let newest = self.by_earlier_place.entry(earlier).or_insert(half);
            *newest = half.max(*newest);
        }
    }

    /// Rewrites a verdict to refer to the newest record of its half message. `None`: the message has not moved.
    pub(crate) fn redirect(&self, request: &EndRequest) -> Option<EndRequest> {
        let mut half = self.by_earlier_place.get(&request.log_offset)?;
        while let Some(later) = self.by_earlier_place.get(&self.places[half]) {
            half = later;
        }
        Some(EndRequest { half: *half, log_offset: self.places[half], ..request.clone() })
    }

    /// Reads a half message, even if its moved record is not visible yet. That is safe, because the verdict is appended
    /// after the moved record: a crash that loses the record loses the verdict too, and the earlier record stays open.
    pub(crate) fn read(&self, store: &Store, half: HalfOffset) -> Result<Option<StoredMessage>, ReadError> {
        match self.places.get(&half) {
            Some(at) if *at >= store.visible() => store.scan_written(*at, |_| true).next().transpose(),
            _ => half_at(store, half),
        }
    }

    pub(crate) fn forget_below(&mut self, first: HalfOffset) {
        self.by_earlier_place.retain(|_, half| *half >= first);
        self.places.retain(|half, _| *half >= first);
    }
}
