//! Finds pins: records that are still needed and so keep their log file on disk, such as a timer that is due next week.
//! A master appends them again if they are few, so that it and its slaves can remove files that are due. The local log
//! then still has all that a start, a new replica and a restore need.

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;
use mq_store::{ReadError, Store};

use super::carry::{self, MIN_FREED_PER_COPIED_BYTE};
use crate::broker::Broker;
use crate::broker::needed::NeededMessages;
use crate::control::SchedulerRecord;
use crate::delivery::scheduled_messages::first_at;

/// The size of waiting records is estimated from so many of each queue.
const SIZE_SAMPLES: u64 = 64;
/// About how much larger than its original a copy is.
const COPY_OVERHEAD_BYTES: u64 = 256;

type RenewalError = Box<dyn std::error::Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PinKind {
    Timers,
    SuspendedTimers,
    UnexportedTimers,
    DelayLevels,
    OpenHalves,
    ParkedHalves,
    PopCheckpoints,
    NeededMessages,
    DeadLetterStates,
    Schedulers,
    Snapshot,
    Slave,
    Master,
}

impl PinKind {
    /// Says why the oldest file stays.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Timers => "it has timers that are not delivered yet",
            Self::SuspendedTimers => "it has timers that wait for timerWheelEnable=true",
            Self::UnexportedTimers => "it has timers that have not moved to the successor yet",
            Self::DelayLevels => "it has delayed messages or retries that are not delivered yet",
            Self::OpenHalves => "it has half messages without a verdict (`mq admin txn list`)",
            Self::ParkedHalves => "it has parked half messages (`mq admin txn list --parked`)",
            Self::PopCheckpoints => "it has pops that are not acknowledged yet",
            Self::NeededMessages => "it has messages that a consumer group has not finished (`mq admin group list`)",
            Self::DeadLetterStates => "it records which dead letters are resent or dismissed",
            Self::Schedulers => "it records which messages are in flight, or wait for a retry or for their key",
            Self::Snapshot => "it has the last snapshot of the tables",
            Self::Slave => "a connected slave has not copied it yet",
            Self::Master => "the master has not deleted it yet",
        }
    }

    /// Returns true if `cleanFileForciblyEnable` deletes the file all the same.
    pub(super) fn yields_to_force(self) -> bool {
        matches!(self, Self::ParkedHalves | Self::NeededMessages | Self::DeadLetterStates | Self::Slave | Self::Master)
    }
}

/// The first record of a kind that is still needed.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogPin {
    pub(super) kind: PinKind,
    pub(super) at: LogOffset,
}

/// Returns the pins, oldest first. It looks for `needed` messages only below `end`.
pub(super) fn find(broker: &Broker, needed: &NeededMessages, end: LogOffset) -> Result<Vec<LogPin>, ReadError> {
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
        (PinKind::NeededMessages, carry::first_below(broker, needed, end)?),
        (PinKind::DeadLetterStates, broker.dead_letters.needed_from(&broker.log)?),
        (PinKind::Schedulers, SchedulerRecord::needed_from(store)?),
        (PinKind::Master, kept_by_master(broker)?),
        (PinKind::Snapshot, broker.replication.role.replica().map(|replica| replica.needed_from(store))),
        (PinKind::Slave, broker.replication.role.uncopied_from()),
    ];
    for kind in [
        PinKind::DelayLevels,
        PinKind::OpenHalves,
        PinKind::ParkedHalves,
        PinKind::PopCheckpoints,
        PinKind::UnexportedTimers,
    ] {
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
        PinKind::UnexportedTimers => only(topic::TIMER, broker.timer_export().map(|export| export.next_record)),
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
        PinKind::Timers
        | PinKind::SuspendedTimers
        | PinKind::NeededMessages
        | PinKind::DeadLetterStates
        | PinKind::Schedulers
        | PinKind::Snapshot
        | PinKind::Slave
        | PinKind::Master => Vec::new(),
    }
}

/// Only a leader knows which messages are needed. So any other node keeps what its master keeps: every file, or with the
/// tier on those from the first pack on, because the archive has all other messages.
fn kept_by_master(broker: &Broker) -> Result<Option<LogOffset>, ReadError> {
    if broker.replication.leads() {
        return Ok(None);
    }
    let start = broker.replication.role.master_log_start().unwrap_or(LogOffset::ZERO);
    if broker.log.archive.is_some() { broker.log.carried.first_pack_from(start) } else { Ok(Some(start)) }
}

/// Returns the end of the files whose pinned records are worth appending again: `end`, or if those are too many, the
/// end of the oldest pinned file. `room` is how many bytes the disk can take.
pub(super) fn worth_renewing(
    broker: &Broker,
    needed: &NeededMessages,
    pins: &[LogPin],
    end: LogOffset,
    room: u64,
) -> Result<Option<LogOffset>, RenewalError> {
    let store = &broker.log.store;
    let Some(start) = pins.first().map(|pin| file_of(store, pin.at)) else { return Ok(None) };
    // Files are removed oldest first, so copying records beyond an immovable pin would free nothing.
    let end =
        pins.iter().filter(|pin| !can_move(broker, pin.kind)).map(|pin| file_of(store, pin.at)).fold(end, Ord::min);
    if end <= start {
        return Ok(None);
    }
    for end in [end, start.plus(store.segment_bytes())] {
        let limit = room.min((end.0 - start.0) / MIN_FREED_PER_COPIED_BYTE);
        let mut bytes = 0;
        for pin in pins.iter().filter(|pin| pin.at < end) {
            bytes += bytes_below(broker, needed, pin.kind, end, limit)?;
        }
        if bytes <= limit {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

/// Appends the pinned records below `end` again, or asks their threads to.
pub(super) fn renew(
    broker: &Broker,
    needed: &NeededMessages,
    pins: &[LogPin],
    mut end: LogOffset,
) -> Result<(), RenewalError> {
    for pin in pins {
        if pin.at < end {
            end = move_below(broker, needed, *pin, end)?;
        }
    }
    Ok(())
}

pub(super) fn file_of(store: &Store, at: LogOffset) -> LogOffset {
    LogOffset(at.0 - at.0 % store.segment_bytes())
}

fn can_move(broker: &Broker, kind: PinKind) -> bool {
    match kind {
        PinKind::Timers
        | PinKind::OpenHalves
        | PinKind::ParkedHalves
        | PinKind::PopCheckpoints
        | PinKind::NeededMessages
        | PinKind::DeadLetterStates
        | PinKind::Schedulers => true,
        PinKind::DelayLevels => broker.delivery.timers().is_ok(),
        PinKind::SuspendedTimers | PinKind::Snapshot | PinKind::UnexportedTimers | PinKind::Slave | PinKind::Master => {
            false
        }
    }
}

/// Returns about how many bytes [`move_below`] would append. It may stop counting above `limit`.
fn bytes_below(
    broker: &Broker,
    needed: &NeededMessages,
    kind: PinKind,
    end: LogOffset,
    limit: u64,
) -> Result<u64, RenewalError> {
    match kind {
        PinKind::Timers => return Ok(broker.delivery.timers()?.roll_bytes(end, limit)?),
        PinKind::NeededMessages => return Ok(carry::bytes_below(broker, needed, end, limit)?),
        PinKind::DeadLetterStates => return Ok(broker.dead_letters.renewal_bytes()),
        PinKind::Schedulers => return Ok(broker.schedulers.renewal_bytes()),
        _ => {}
    }
    let store = &broker.log.store;
    let queues = queues_of(broker, kind);
    let mut records = 0;
    for &(topic, queue, from) in &queues {
        let from = from.max(store.queue_bounds(topic, queue).min);
        let stored = store.count_below(topic, queue, from, end)?;
        records += match kind {
            PinKind::OpenHalves => broker.transactions.pending_below(from.plus(stored)) as u64,
            PinKind::ParkedHalves => stored.min(broker.transactions.stats().waiting_copies as u64),
            PinKind::PopCheckpoints => broker.delivery.pops.checkpoints_below(queue, from.plus(stored)) as u64,
            _ => stored,
        };
    }
    Ok(records * (mean_record_bytes(store, &queues)? + COPY_OVERHEAD_BYTES))
}

/// Appends the records of a pin's kind below `end` again, or asks their thread to. Returns the end of the freed files.
fn move_below(
    broker: &Broker,
    needed: &NeededMessages,
    pin: LogPin,
    end: LogOffset,
) -> Result<LogOffset, RenewalError> {
    let store = &broker.log.store;
    let delivery = &broker.delivery;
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
            if let Some(left) = broker.transactions.first_pending()
                && let Some(at) = first_at(store, topic::HALF, QueueId(0), left)?
            {
                return Ok(end.min(file_of(store, at)));
            }
        }
        PinKind::ParkedHalves => _ = broker.transactions.renew_parked(end)?,
        PinKind::PopCheckpoints => delivery.pops.renew(end, &broker.metadata.offsets, broker.clock.now())?,
        PinKind::NeededMessages => return Ok(carry::carry_below(broker, needed, file_of(store, pin.at)..end)?),
        PinKind::DeadLetterStates => broker.dead_letter_writer().renew()?,
        PinKind::Schedulers => broker.renew_schedulers()?,
        PinKind::SuspendedTimers | PinKind::Snapshot | PinKind::UnexportedTimers | PinKind::Slave | PinKind::Master => {
        }
    }
    Ok(end)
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
