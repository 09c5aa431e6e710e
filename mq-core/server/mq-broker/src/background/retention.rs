//! Deletes the oldest messages: by age at certain hours, by age at any hour if the disk fills up, and younger ones if
//! space runs out and `cleanFileForciblyEnable` is set. With the tier on, a file goes soon after it is archived, and
//! only by force before that. A file with needed messages stays until they are finished or carried forward. [`decide`]
//! makes the decision, and this file carries it out.

mod decision;

use std::sync::Arc;
use std::time::Duration;

use decision::{KeepReason, RemovalReason, RetentionAction, RetentionInput, RetentionRules, assert_removable, decide};
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::{OldestSegment, ReadError};
use mq_tier::Archive;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use txn_coordinator::{Coordinator, HalfSummary};

use super::carry::commit_log;
use super::pins::PinKind;
use super::{holders, pins, unread};
use crate::broker::holders::HolderReport;
use crate::broker::needed::NeededMessages;
use crate::broker::retention_state::RetentionState;
use crate::broker::{Broker, Log};
use crate::error::BrokerError;

/// Limit of parked half messages that are logged when their file is deleted.
const MAX_LOGGED_HALF_MESSAGES: usize = 1_000;
/// Limit of files in one round, so that changed settings apply soon.
pub(crate) const MAX_REMOVED_FILES: usize = 10;
/// A parked half message gets a new number when it is appended again. This minimum age keeps the numbers stable while
/// an operator uses them, even with a retention of 0.
const MIN_PARKED_AGE: Duration = Duration::from_secs(3600);
/// Even on a full disk, copies of pinned records may take 1/16 of a log file, which fits into the disk reserve.
const RESERVE_FRACTION: u64 = 16;
/// A round reads about 20 µs for each range of needed messages. So this pause keeps idle rounds at 0.5% of a core.
const PAUSE_PER_RANGE: Duration = Duration::from_millis(4);
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// A pause ends early once the log has taken 1/32 of the free space.
const PAUSE_SPACE_FRACTION: u64 = 32;
const NOT_ARCHIVED: &str = "it is not archived yet; `mq tier status` shows why";
const CLOCK_JUMPED: &str = "an expired file is kept for now, because the clock has jumped ahead or the broker was down \
    for long; if the clock is right, `mq admin broker clean log` deletes it";

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut round = interval(broker.settings.config.clean_interval.max(Duration::from_millis(10)));
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut pause: Option<RoundPause> = None;
    loop {
        tokio::select! {
            _ = round.tick() => {}
            () = stop.cancelled() => return,
        }
        if pause.is_some_and(|pause| Instant::now() < pause.until && broker.log.store.end() < pause.log_end) {
            continue;
        }
        let broker = broker.clone();
        let cleaned =
            mq_process::spawn_blocking(move || (!broker.defers_expiry()).then(|| clean(&broker, false))).await;
        match cleaned {
            Ok(Some(Ok(result))) => pause = result.pause,
            Ok(Some(Err(error))) => error!(%error, "old messages could not be deleted; this will be retried"),
            Ok(None) | Err(_) => {}
        }
    }
}

/// Leaves out the rounds after one that has found many needed messages and nothing to delete.
#[derive(Clone, Copy, Debug)]
struct RoundPause {
    until: Instant,
    log_end: LogOffset,
}

impl RoundPause {
    /// `None`: sends may be waiting for room.
    fn after(log: &Log, rules: &RetentionRules, needed: &NeededMessages) -> Option<Self> {
        let usage = log.store.disk_usage().ok()?;
        if rules.is_full(usage) || rules.is_any_replica_full || log.holders.load().shortage.is_some() {
            return None;
        }
        let ranges: usize = needed.of_groups.iter().map(|(_, ranges)| ranges.len()).sum();
        let duration = PAUSE_PER_RANGE.saturating_mul(ranges.try_into().unwrap_or(u32::MAX)).min(MAX_PAUSE);
        let log_end = log.store.end().plus(usage.free_bytes() / PAUSE_SPACE_FRACTION);
        Some(Self { until: Instant::now() + duration, log_end })
    }
}

/// What a round of deleting has done.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogCleanupResult {
    pub(crate) files: usize,
    /// Why the oldest file that is left stays although it is due.
    pub(crate) blocked_because: Option<&'static str>,
    pause: Option<RoundPause>,
}

/// Deletes what is due, oldest first.
pub(crate) fn clean(broker: &Broker, is_manual: bool) -> Result<LogCleanupResult, ReadError> {
    let mut state = broker.log.retention.lock();
    broker.log.carried.catch_up()?;
    unread::warn_of_expiring(broker, &mut state.unread_scan);
    let store = &broker.log.store;
    let rules = read_rules(broker);
    let trusted_now = state.trusted_now(&*broker.clock, rules.reserved);
    let leads = broker.replication.leads();
    let needed = needed_messages(broker, leads)?;
    let expired_until =
        store.closed_until(if is_manual { broker.clock.now() } else { trusted_now }.minus(rules.reserved))?;
    renew_pins(broker, &mut state, &rules, &needed, expired_until, is_manual)?;
    let mut files = 0;
    let kept = loop {
        if files == MAX_REMOVED_FILES {
            break Ok(None);
        }
        let Some(segment) = store.oldest_segment()?.filter(|oldest| oldest.end <= needed.until) else { break Ok(None) };
        // With the tier on, the archive's task carries messages, too.
        let may_have_copies = leads && (segment.base < state.renewed_below || rules.local_reserved.is_some());
        let mut input = read_input(broker, segment, trusted_now, is_manual, may_have_copies)?;
        // Pins only ever keep a file, and finding them reads an entry for each range of needed messages.
        if decide(&rules, &input) != RetentionAction::Keep(KeepReason::NotDue) {
            input.pins = pins::find(broker, &needed, segment.end)?;
        }
        if broker.replication.leads() != leads {
            break Ok(None);
        }
        match decide(&rules, &input) {
            RetentionAction::Keep(reason) => break Ok(Some((segment, reason))),
            RetentionAction::CommitAndRemove(_) if !commit_log(store) => break Ok(None),
            RetentionAction::CommitAndRemove(reason) | RetentionAction::Remove(reason) => {
                assert_removable(&rules, &input);
                if let Err(error) = remove(broker, &input, reason) {
                    break Err(error);
                }
                files += 1;
            }
        }
    };
    store.set_overdue_end(match kept {
        Ok(Some((segment, KeepReason::Pinned(_) | KeepReason::Overdue(_)))) => segment.end,
        _ => LogOffset::ZERO,
    });
    if files > 0 {
        unread::record_expired(broker);
        store.sweep()?;
        broker.log.carried.catch_up()?;
    }
    report_holders(broker, &rules, &needed, expired_until)?;
    let blocked_because = kept?.and_then(|(segment, reason)| report_kept(&mut state, segment.base, reason));
    let pause = if files == 0 { RoundPause::after(&broker.log, &rules, &needed) } else { None };
    Ok(LogCleanupResult { files, blocked_because, pause })
}

/// A node that does not lead deletes only what its master has deleted, so it needs no message of its own accord.
fn needed_messages(broker: &Broker, leads: bool) -> Result<NeededMessages, ReadError> {
    if leads { broker.needed_messages() } else { Ok(NeededMessages::none()) }
}

/// Tells operators and producers which groups hold disk space.
fn report_holders(
    broker: &Broker,
    rules: &RetentionRules,
    needed: &NeededMessages,
    expired_until: LogOffset,
) -> Result<(), ReadError> {
    let store = &broker.log.store;
    let mut report = HolderReport { holders: holders::find(broker, needed, expired_until)?, shortage: None };
    // The tier and force make room by themselves.
    if rules.local_reserved.is_none() && !rules.forcibly {
        let new_files = store.disk_usage()?.free_bytes().saturating_sub(rules.min_free_bytes) / rules.segment_bytes;
        let room =
            new_files.saturating_add(1).saturating_mul(rules.segment_bytes) - store.end().0 % rules.segment_bytes;
        report.shortage = holders::ack_shortage(broker, needed, room);
    }
    broker.log.holders.store(Arc::new(report));
    Ok(())
}

fn remove(broker: &Broker, input: &RetentionInput, reason: RemovalReason) -> Result<(), ReadError> {
    let OldestSegment { base: file, end, closed_at: until, .. } = input.segment;
    match reason {
        RemovalReason::Archived => info!(%file, %until, "an archived file of the log is removed"),
        RemovalReason::Expired => info!(%file, %until, "messages older than fileReservedTime are removed"),
        RemovalReason::Forced => warn!(
            %file, %until, used_bytes = input.usage.used_bytes, limit_bytes = input.usage.limit_bytes,
            "the disk is nearly full: messages that are younger than fileReservedTime or not archived are removed \
             (minFreeDiskBytes, cleanFileForciblyEnable)"
        ),
    }
    if input.segment_pins().next().is_some() {
        log_lost_transactions(&broker.transactions, end)?;
    }
    unread::record_packed_below(broker, end);
    let unread_lite = unread::lite_below(broker, end);
    broker.log.store.remove_segment(input.segment)?;
    unread::record_deleted(broker, unread_lite);
    Ok(())
}

/// Warns once of a file that stays too long. Returns [`LogCleanupResult::blocked_because`].
fn report_kept(state: &mut RetentionState, file: LogOffset, reason: KeepReason) -> Option<&'static str> {
    match reason {
        KeepReason::NotDue => None,
        // The task of the archive logs the cause.
        KeepReason::NotArchived => Some(NOT_ARCHIVED),
        KeepReason::Pinned(pin) => Some(pin.reason()),
        KeepReason::Overdue(pin) => {
            if state.kept_file.replace(file) != Some(file) {
                warn!(%file, "expired segment was not deleted: {}", pin.reason());
            }
            Some(pin.reason())
        }
        KeepReason::ClockJump(ahead) => {
            if state.kept_file.replace(file) != Some(file) {
                warn!(%file, ahead_seconds = ahead.as_secs(), "{CLOCK_JUMPED}");
            }
            None
        }
    }
}

/// Lets a master copy pinned records to the end of the log, so that the due files that hold them can be removed.
fn renew_pins(
    broker: &Broker,
    state: &mut RetentionState,
    rules: &RetentionRules,
    needed: &NeededMessages,
    expired_until: LogOffset,
    is_manual: bool,
) -> Result<(), ReadError> {
    let store = &broker.log.store;
    let now = broker.clock.now();
    let usage = store.disk_usage()?;
    let mut end = match (&broker.log.archive, rules.local_reserved) {
        (Some(archive), Some(local)) => {
            let archived = pins::file_of(store, archive.removable_until());
            if rules.needs_room(usage) {
                archived
            } else {
                archived.min(store.closed_until(now.minus(local.min(rules.reserved)))?)
            }
        }
        _ if rules.deletes_expired(local_hour(now), is_manual, usage) => expired_until,
        _ if store.oldest_segment()?.is_some_and(|oldest| rules.is_late(oldest, now)) => expired_until,
        _ => return Ok(()),
    };
    if end <= store.min_local() || !broker.replication.leads() {
        return Ok(());
    }
    let mut pins = pins::find(broker, needed, end)?;
    if rules.local_reserved.is_none()
        && let Some(parked) = pins.iter().find(|pin| pin.kind == PinKind::ParkedHalves)
    {
        end = end.min(store.closed_until(now.minus(MIN_PARKED_AGE))?.max(pins::file_of(store, parked.at)));
    }
    pins.retain(|pin| pin.at < end);
    let spare = usage.free_bytes().saturating_sub(rules.min_free_bytes).saturating_sub(rules.segment_bytes);
    let mut room = spare.max(rules.segment_bytes / RESERVE_FRACTION);
    // A full replica cannot begin another file, so copies in one might never be committed.
    if rules.is_any_replica_full {
        room = room.min(rules.segment_bytes - store.end().0 % rules.segment_bytes);
    }
    let mut renew = || {
        let Some(end) = pins::worth_renewing(broker, needed, &pins, end, room)? else { return Ok(()) };
        state.renewed_below = state.renewed_below.max(end);
        pins::renew(broker, needed, &pins, end)
    };
    // Without replicas, each round would append the same records.
    if !pins.is_empty()
        && commit_log(store)
        && let Err(error) = renew()
    {
        warn!(%error, "a log file that is due was not deleted: cannot copy its needed records to the end of the log");
    }
    Ok(())
}

/// Says why the oldest file is still on the disk of a broker with a tier. `None`: it is the only one.
pub(crate) fn oldest_file_reason(broker: &Broker) -> Result<Option<&'static str>, ReadError> {
    let (Some(archive), Some(segment)) = (&broker.log.archive, broker.log.store.oldest_segment()?) else {
        return Ok(None);
    };
    if segment.end > archive.removable_until() {
        return Ok(Some("it is not archived yet"));
    }
    let needed = needed_messages(broker, broker.replication.leads())?;
    let pin = pins::find(broker, &needed, segment.end)?.into_iter().find(|pin| pin.at < segment.end);
    Ok(Some(pin.map_or("it waits for tieredStoreLocalReservedTime", |pin| pin.kind.reason())))
}

fn read_rules(broker: &Broker) -> RetentionRules {
    let config = &broker.settings.config;
    let live = broker.settings.live();
    // A replica that has deleted unexpired messages may lead later. So it rather leaves the in-sync set, if its group
    // can continue without it.
    let is_needed = broker.replication.role.replica().is_none_or(|replica| replica.member.is_needed());
    RetentionRules {
        reserved: live.file_reserved_time,
        local_reserved: config.tier.is_enabled().then_some(config.tier.local_retention),
        hours: live.delete_hours,
        max_used_percent: live.max_used_disk_percent,
        min_free_bytes: live.min_free_disk_bytes,
        segment_bytes: config.commit_log_segment_bytes,
        forcibly: live.clean_forcibly && is_needed,
        is_any_replica_full: broker.replication.role.is_any_replica_full(),
    }
}

/// Leaves the pins out.
fn read_input(
    broker: &Broker,
    segment: OldestSegment,
    trusted_now: UnixMillis,
    is_manual: bool,
    may_have_copies: bool,
) -> Result<RetentionInput, ReadError> {
    let wall = broker.clock.now();
    let usage = broker.log.store.disk_usage()?;
    let archived_until = broker.log.archive.as_ref().map_or(LogOffset::ZERO, Archive::removable_until);
    Ok(RetentionInput {
        segment,
        pins: Vec::new(),
        archived_until,
        trusted_now,
        wall,
        hour: local_hour(wall),
        usage,
        is_manual,
        may_have_copies,
    })
}

/// Logs transactions that have no verdict and can no longer get one.
fn log_lost_transactions(coordinator: &Coordinator, end: LogOffset) -> Result<(), ReadError> {
    for lost in coordinator.waiting_copies(end, MAX_LOGGED_HALF_MESSAGES)? {
        let HalfSummary { group, transaction_id, topic, keys, .. } = lost.summary;
        error!(
            copy = %lost.copy, group, transaction = transaction_id, topic, keys,
            "a parked half message that was neither resumed nor resolved is deleted: the disk is nearly full"
        );
    }
    Ok(())
}

/// Deletes the messages of topics that do not exist any more. Returns the number of topics.
pub(crate) fn forget_unused_topics(broker: &Broker) -> Result<usize, BrokerError> {
    let is_used = |name: &str| topic::is_system(name) || broker.metadata.topics.get(name).is_some();
    let unused: Vec<_> = broker.log.store.topics().into_iter().filter(|name| !is_used(name)).collect();
    for name in &unused {
        warn!(topic = %name, "the messages of a topic that does not exist any more are removed");
        broker.forget_topic(name)?;
    }
    Ok(unused.len())
}

fn local_hour(now: UnixMillis) -> u32 {
    let time = jiff::Timestamp::from_millisecond(now.0).unwrap_or_default().to_zoned(jiff::tz::TimeZone::system());
    time.hour().unsigned_abs().into()
}
