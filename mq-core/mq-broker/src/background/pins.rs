//! Finds the records that keep files of the log on the disk. With the tier on, a master appends them again, so that it
//! and its slaves can remove archived files. The local log then still has all that a start, a new replica and a restore
//! need.

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;
use mq_store::{ReadError, Store};

use crate::broker::Broker;
use crate::delivery::scheduled_messages::first_at;
use crate::limits::MAX_RENEWAL;

/// Records are appended again only if that frees this many times their size. So they cannot keep the log growing.
const MIN_FREED_PER_COPIED_BYTE: u64 = 4;
/// The size of waiting records is estimated from so many of each queue.
const SIZE_SAMPLES: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PinKind {
    Timers,
    SuspendedTimers,
    DelayLevels,
    OpenHalves,
    ParkedHalves,
    PopCheckpoints,
    PoppedMessages,
    Snapshot,
    Slave,
}

impl PinKind {
    /// Says why the oldest file stays.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Timers => "it has timers that are not delivered yet",
            Self::SuspendedTimers => "it has timers that wait for timerWheelEnable=true",
            Self::DelayLevels => "it has delayed messages or retries that are not delivered yet",
            Self::OpenHalves => "it has half messages without a verdict (`mq admin txn list`)",
            Self::ParkedHalves => "it has parked half messages (`mq admin txn list --parked`)",
            Self::PopCheckpoints | Self::PoppedMessages => "it has pops that are not acknowledged yet",
            Self::Snapshot => "it has the last snapshot of the tables",
            Self::Slave => "a connected slave has not copied it yet",
        }
    }

    /// Returns true if `cleanFileForciblyEnable` deletes the file all the same.
    pub(super) fn yields_to_force(self) -> bool {
        matches!(self, Self::ParkedHalves | Self::Slave)
    }
}

/// The first record of a kind that is still needed.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogPin {
    pub(super) kind: PinKind,
    pub(super) at: LogOffset,
}

/// Returns the pins, oldest first.
pub(super) fn find(broker: &Broker) -> Result<Vec<LogPin>, ReadError> {
    let store = &broker.log.store;
    let first_of = |queues: &[QueueTail<'_>]| {
        let mut first = None;
        for (topic, queue, offset) in queues {
            first = first.into_iter().chain(first_at(store, topic, *queue, *offset)?).min();
        }
        Ok::<Option<LogOffset>, ReadError>(first)
    };
    broker.transactions.catch_up()?;
    let timers = broker.delivery.timers().ok().map(|timers| timers.needed_from(store)).transpose()?.flatten();
    let mut found = vec![
        (PinKind::Timers, timers),
        (PinKind::SuspendedTimers, broker.delivery.first_suspended_timer()),
        (PinKind::PoppedMessages, popped_from(broker, &queues_of(broker, PinKind::PopCheckpoints))?),
        (PinKind::Snapshot, broker.replication.role.replica().map(|replica| replica.needed_from(store))),
        (PinKind::Slave, broker.replication.role.uncopied_from()),
    ];
    for kind in [PinKind::DelayLevels, PinKind::OpenHalves, PinKind::ParkedHalves, PinKind::PopCheckpoints] {
        found.push((kind, first_of(&queues_of(broker, kind))?));
    }
    let mut pins: Vec<_> = found.into_iter().filter_map(|(kind, at)| Some(LogPin { kind, at: at? })).collect();
    pins.sort_by_key(|pin| pin.at);
    Ok(pins)
}

/// A queue from an offset on.
type QueueTail<'b> = (&'b str, QueueId, QueueOffset);

/// Returns the parts of system queues in which records of this kind may wait.
fn queues_of(broker: &Broker, kind: PinKind) -> Vec<QueueTail<'_>> {
    let only =
        |topic: &'static str, from: Option<QueueOffset>| Vec::from_iter(from.map(|from| (topic, QueueId(0), from)));
    match kind {
        PinKind::Timers => only(topic::TIMER, Some(QueueOffset::ZERO)),
        PinKind::OpenHalves => only(topic::HALF, broker.transactions.first_pending()),
        PinKind::ParkedHalves => only(topic::CHECK_MAX_TIME, broker.transactions.first_waiting_copy()),
        PinKind::DelayLevels => {
            let waiting = broker.delivery.delivered.waiting(&broker.settings.config.delay_levels);
            waiting.into_iter().map(|(queue, offset)| (topic::SCHEDULE, queue, offset)).collect()
        }
        PinKind::PopCheckpoints => {
            let pops: &str = broker.delivery.pops.revive_topic();
            let done = broker.metadata.offsets.queue_offsets(topic::REVIVE_GROUP, pops);
            let queues = (0..).take_while(|queue| broker.delivery.pops.is_revive_queue(*queue)).map(QueueId);
            queues.map(|queue| (pops, queue, done.get(&queue).map_or(QueueOffset::ZERO, |done| done.plus(1)))).collect()
        }
        PinKind::SuspendedTimers | PinKind::PoppedMessages | PinKind::Snapshot | PinKind::Slave => Vec::new(),
    }
}

/// Returns where the first popped message lies that may have to be delivered again. Pops of messages that had long
/// expired do not count, or a consumer that stays behind would keep the log forever. `open` has the first unfinished
/// record of each revive queue.
fn popped_from(broker: &Broker, open: &[QueueTail<'_>]) -> Result<Option<LogOffset>, ReadError> {
    let Some(oldest) = broker.log.store.oldest_segment()? else { return Ok(None) };
    if broker.log.archive.as_ref().is_some_and(|archive| oldest.end <= archive.removable_until()) {
        // They are delivered again from the archive.
        return Ok(None);
    }
    let expires_at = oldest.closed_at.plus(broker.settings.live().file_reserved_time);
    if broker.replication.leads() {
        return broker.delivery.pops.needed_from(expires_at.plus(MAX_RENEWAL), &broker.metadata.offsets);
    }
    if expires_at > broker.clock.now() {
        return Ok(None);
    }
    // A slave does not know which messages are in flight. It keeps the file for any pop that began before it was due.
    for (topic, queue, offset) in open {
        let record =
            first_at(&broker.log.store, topic, *queue, *offset)?.and_then(|at| broker.log.store.read(at).ok()?);
        if record.is_some_and(|record| record.store_timestamp < expires_at) {
            return Ok(Some(oldest.base));
        }
    }
    Ok(None)
}

/// Appends the records of a pin below `end` again, or asks their thread to, unless they are too many. `room` is how
/// many bytes the disk can take.
pub(super) fn renew(broker: &Broker, pin: LogPin, end: LogOffset, room: u64) -> Result<(), Box<dyn std::error::Error>> {
    let store = &broker.log.store;
    let delivery = &broker.delivery;
    let queues = queues_of(broker, pin.kind);
    let records: u64 = match pin.kind {
        PinKind::Timers => broker.pending_timers()?.values().sum(),
        PinKind::DelayLevels => queues
            .iter()
            .map(|(topic, queue, from)| store.count_below(topic, *queue, *from, end))
            .sum::<Result<u64, _>>()?,
        PinKind::OpenHalves => broker.transactions.stats().pending_half_messages as u64,
        PinKind::ParkedHalves => broker.transactions.stats().waiting_copies as u64,
        PinKind::PopCheckpoints => delivery.pops.in_flight_in_total() as u64,
        PinKind::SuspendedTimers | PinKind::PoppedMessages | PinKind::Snapshot | PinKind::Slave => return Ok(()),
    };
    let freed = (end.0 - pin.at.0).next_multiple_of(store.segment_bytes());
    if records.saturating_mul(mean_record_bytes(store, &queues)?) > room.min(freed / MIN_FREED_PER_COPIED_BYTE) {
        return Ok(());
    }
    match pin.kind {
        PinKind::Timers => {
            delivery.timers()?.request_roll(end);
            broker.leader_state.notifiers.timers.notify();
        }
        PinKind::DelayLevels => {
            *delivery.delivered.move_below.lock() = end;
            broker.leader_state.notifiers.schedule.notify();
        }
        PinKind::OpenHalves => {
            while let Some(count) = broker.transactions.renew_oldest_open(end)? {
                broker.replication.record_checks(&[count]);
            }
        }
        PinKind::ParkedHalves => _ = broker.transactions.renew_parked(end)?,
        PinKind::PopCheckpoints => delivery.pops.renew(end, &broker.metadata.offsets, broker.clock.now())?,
        PinKind::SuspendedTimers | PinKind::PoppedMessages | PinKind::Snapshot | PinKind::Slave => {}
    }
    Ok(())
}

fn mean_record_bytes(store: &Store, queues: &[QueueTail<'_>]) -> Result<u64, ReadError> {
    let mut sizes = Vec::new();
    for (topic, queue, from) in queues {
        let bounds = store.queue_bounds(topic, *queue);
        let from = bounds.min.max(*from).0;
        let step = bounds.max.0.saturating_sub(from) / SIZE_SAMPLES + 1;
        for offset in (from..bounds.max.0).step_by(step as usize) {
            sizes.extend(store.entry(topic, *queue, QueueOffset(offset))?.map(|entry| u64::from(entry.size)));
        }
    }
    Ok(sizes.iter().sum::<u64>() / sizes.len().max(1) as u64)
}
