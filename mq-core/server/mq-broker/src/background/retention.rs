//! Deletes the oldest messages: by age at certain hours, by age at any hour if the disk fills up, and younger ones if
//! space runs out and `cleanFileForciblyEnable` is set. With the tier on, a file goes soon after it is archived, and
//! only by force before that. [`decide`] makes the decision, and the store deletes.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::backend::DiskUsage;
use mq_store::{Clock, OldestSegment, ReadError, Store};
use mq_tier::Archive;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use txn_coordinator::{Coordinator, HalfSummary};

use super::pins::{self, LogPin};
use super::unread;
use crate::broker::retention_state::MAX_DRIFT;
use crate::broker::{Broker, ReplicationState};
use crate::config::{BrokerConfig, DeleteHours, LiveConfig};
use crate::error::BrokerError;

/// Limit of parked half messages that are logged when their file is deleted.
const MAX_LOGGED_HALF_MESSAGES: usize = 1_000;
/// Limit of files in one round, so that changed settings apply soon.
pub(crate) const MAX_REMOVED_FILES: usize = 10;
/// How long a round waits for the commit of records that were appended again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Records may be appended again on a full disk if they take this fraction of a file, which the reserve has.
const RESERVE_FRACTION: u64 = 16;
const NOT_ARCHIVED: &str = "it is not archived yet; `mq tier status` shows why";
const CLOCK_JUMPED: &str = "an expired file is kept for now, because the clock has jumped ahead or the broker was down \
    for long; if the clock is right, `mq admin broker clean log` deletes it";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RetentionRules {
    reserved: Duration,
    /// How long an archived file stays on a disk with room. `None`: the tier is off.
    local_reserved: Option<Duration>,
    hours: DeleteHours,
    /// Above this use of the disk, expired messages are deleted at any hour.
    max_used_percent: u8,
    /// With less free space than this and one more segment, younger messages are deleted too, if that is allowed.
    min_free_bytes: u64,
    segment_bytes: u64,
    forcibly: bool,
}

impl RetentionRules {
    fn new(config: &BrokerConfig, live: &LiveConfig) -> Self {
        Self {
            reserved: live.file_reserved_time,
            local_reserved: config.tier.is_enabled().then_some(config.tier.local_retention),
            hours: live.delete_hours,
            max_used_percent: live.max_used_disk_percent,
            min_free_bytes: live.min_free_disk_bytes,
            segment_bytes: config.commit_log_segment_bytes,
            forcibly: live.clean_forcibly,
        }
    }

    fn needs_room(&self, usage: DiskUsage) -> bool {
        let fills =
            u128::from(usage.used_bytes) * 100 > u128::from(usage.limit_bytes) * u128::from(self.max_used_percent);
        fills || !usage.has_room(self.segment_bytes, self.min_free_bytes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RetentionInput {
    /// The time by which messages expire.
    now: UnixMillis,
    /// The wall clock. Archived files go by it, because a wrong clock loses none of their messages.
    wall: UnixMillis,
    /// The hour of the day, local time.
    hour: u32,
    usage: DiskUsage,
    /// True if an operator asked for it, at whatever hour.
    is_manual: bool,
    /// Messages from here on are still to be delivered, or their transaction has no outcome.
    needed_from: LogOffset,
    /// Parked half messages from here on wait for an operator, or a slave has yet to copy the log. They stay while
    /// there is space.
    waiting_from: LogOffset,
    /// The archive has the files that end at or below this.
    archived_until: LogOffset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetentionDecision {
    Keep,
    /// It is due for deletion but still needed.
    Needed,
    /// It is older than the retention time.
    Expired,
    /// It is due, and the archive has it.
    Archived,
    /// It is due, and the archive does not have it yet.
    NotArchived,
    /// It is younger or not archived, but the disk is nearly full.
    Forced,
}

fn decide(rules: &RetentionRules, input: &RetentionInput, segment: OldestSegment) -> RetentionDecision {
    let expired = segment.closed_at.plus(rules.reserved) <= input.now;
    let forced = rules.forcibly && !input.usage.has_room(rules.segment_bytes, rules.min_free_bytes);
    let needs_room = rules.needs_room(input.usage);
    let is_due = match rules.local_reserved {
        Some(local) => expired || needs_room || segment.closed_at.plus(local) <= input.wall,
        None => expired && (rules.hours.has(input.hour) || input.is_manual || needs_room),
    };
    let reason = if is_due && rules.local_reserved.is_none() {
        RetentionDecision::Expired
    } else if is_due && segment.end <= input.archived_until {
        RetentionDecision::Archived
    } else if forced {
        RetentionDecision::Forced
    } else if is_due {
        return RetentionDecision::NotArchived;
    } else {
        return RetentionDecision::Keep;
    };
    let kept_from = if forced { input.needed_from } else { input.needed_from.min(input.waiting_from) };
    if segment.end <= kept_from {
        return reason;
    }
    // A young archived file often stays for a few rounds. That is no cause for a warning.
    if expired || needs_room || input.is_manual { RetentionDecision::Needed } else { RetentionDecision::Keep }
}

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut round = interval(broker.settings.config.clean_interval.max(Duration::from_millis(10)));
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = round.tick() => {}
            () = stop.cancelled() => return,
        }
        let broker = broker.clone();
        let cleaned =
            tokio::task::spawn_blocking(move || (!broker.defers_expiry()).then(|| clean(&broker, false))).await;
        if let Ok(Some(Err(error))) = cleaned {
            error!(%error, "old messages could not be deleted; this will be retried");
        }
    }
}

/// What a round of deleting has done.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogCleanupResult {
    pub(crate) files: usize,
    /// Why the oldest file that is left stays although it is due.
    pub(crate) blocked_because: Option<&'static str>,
}

/// Deletes what is due, oldest first.
pub(crate) fn clean(broker: &Broker, is_manual: bool) -> Result<LogCleanupResult, ReadError> {
    let mut state = broker.log.retention.lock();
    unread::warn_of_expiring(broker, &mut state.unread_scan);
    let mut rules = RetentionRules::new(&broker.settings.config, &broker.settings.live());
    // A replica that has deleted unexpired messages may lead later. So it rather leaves the in-sync set, if its group
    // can continue without it.
    rules.forcibly &= broker.replication.role.replica().is_none_or(|replica| replica.member.is_needed());
    let trusted_now = state.trusted_now(&*broker.clock, rules.reserved);
    renew_pins(broker, &rules)?;
    let mut removed = 0;
    let mut overdue_end = None;
    let mut blocked_because = None;
    let stopped = loop {
        if removed == MAX_REMOVED_FILES {
            break Ok(());
        }
        let Some(segment) = broker.log.store.oldest_segment()? else { break Ok(()) };
        let pins = pins::find(broker)?;
        let input = read_input(broker, &pins, is_manual)?;
        let until = segment.closed_at;
        // An operator's request goes by the wall clock, as the console's preview does.
        let now = if is_manual { input.now } else { trusted_now };
        match decide(&rules, &RetentionInput { now, ..input }, segment) {
            RetentionDecision::Keep => {
                let has_jumped =
                    now.plus(MAX_DRIFT) < input.now && decide(&rules, &input, segment) == RetentionDecision::Expired;
                if has_jumped && state.kept_file.replace(segment.base) != Some(segment.base) {
                    warn!(file = %segment.base, ahead_seconds = input.now.since(now).as_secs(), "{CLOCK_JUMPED}");
                }
                break Ok(());
            }
            RetentionDecision::Needed
                if segment.end <= input.needed_from
                    && renew_parked(
                        &broker.log.store,
                        &broker.replication,
                        &broker.transactions,
                        &*broker.clock,
                        segment,
                    ) =>
            {
                continue;
            }
            RetentionDecision::Needed => {
                let reason = pins.first().expect("a needed file has a pin").kind.reason();
                // An archived file often stays for a round while its records move.
                let has_room = input.usage.has_room(rules.segment_bytes, rules.min_free_bytes);
                let is_overdue = until.plus(rules.reserved) <= now || !has_room;
                if is_overdue && state.kept_file.replace(segment.base) != Some(segment.base) {
                    warn!(file = %segment.base, "expired segment was not deleted: {reason}");
                }
                overdue_end = Some(segment.end);
                blocked_because = Some(reason);
                break Ok(());
            }
            // The task of the archive logs the cause.
            RetentionDecision::NotArchived => {
                blocked_because = Some(NOT_ARCHIVED);
                break Ok(());
            }
            // Until the copies of its records are committed, a crash or a failover needs the file.
            RetentionDecision::Archived if broker.replication.leads() && !commit_log(&broker.log.store) => {
                break Ok(());
            }
            RetentionDecision::Archived => {
                info!(file = %segment.base, %until, "an archived file of the log is removed")
            }
            RetentionDecision::Expired => {
                info!(file = %segment.base, %until, "messages older than fileReservedTime are removed")
            }
            RetentionDecision::Forced => warn!(
                file = %segment.base, %until, used_bytes = input.usage.used_bytes, limit_bytes = input.usage.limit_bytes,
                "the disk is nearly full: messages that are younger than fileReservedTime or not archived are removed \
                 (minFreeDiskBytes, cleanFileForciblyEnable)"
            ),
        }
        if segment.end > input.waiting_from {
            log_lost_transactions(&broker.transactions, segment.end)?;
        }
        let unread_lite = unread::lite_below(broker, segment.end);
        if let Err(error) = broker.log.store.remove_segment(segment) {
            break Err(error);
        }
        unread::record_deleted(broker, unread_lite);
        removed += 1;
    };
    broker.log.store.set_overdue_end(overdue_end.unwrap_or(LogOffset::ZERO));
    if removed > 0 {
        unread::record_expired(broker);
        broker.log.store.sweep()?;
    }
    stopped?;
    Ok(LogCleanupResult { files: removed, blocked_because })
}

/// Lets a master append the records again that keep archived files which are due.
fn renew_pins(broker: &Broker, rules: &RetentionRules) -> Result<(), ReadError> {
    let store = &broker.log.store;
    let (Some(archive), Some(local)) = (&broker.log.archive, rules.local_reserved) else { return Ok(()) };
    let usage = store.disk_usage()?;
    let mut end = LogOffset(archive.removable_until().0 / store.segment_bytes() * store.segment_bytes());
    let is_replica_full = broker.replication.role.replica().is_some_and(|replica| replica.member.is_any_full());
    if !rules.needs_room(usage) && !is_replica_full {
        end = end.min(store.closed_until(broker.clock.now().minus(local.min(rules.reserved)))?);
    }
    if end <= store.min_local() || !broker.replication.leads() {
        return Ok(());
    }
    let spare = usage.free_bytes().saturating_sub(rules.min_free_bytes).saturating_sub(rules.segment_bytes);
    let room = spare.max(rules.segment_bytes / RESERVE_FRACTION);
    let mut pins = pins::find(broker)?;
    pins.retain(|pin| pin.at < end);
    // Without replicas, each round would append the same records.
    if !pins.is_empty()
        && commit_log(store)
        && let Err(error) = pins::renew(broker, &pins, end, room)
    {
        warn!(%error, "records that wait could not be appended again, so an archived file stays");
    }
    Ok(())
}

/// Returns true once all records so far are durable and committed.
fn commit_log(store: &Store) -> bool {
    let end = store.end();
    store.flush().is_ok() && store.wait_for_high_watermark(end, COMMIT_TIMEOUT).is_ok()
}

/// Says why the oldest file is still on the disk of a broker with a tier. `None`: it is the only one.
pub(crate) fn oldest_file_reason(broker: &Broker) -> Result<Option<&'static str>, ReadError> {
    let (Some(archive), Some(segment)) = (&broker.log.archive, broker.log.store.oldest_segment()?) else {
        return Ok(None);
    };
    if segment.end > archive.removable_until() {
        return Ok(Some("it is not archived yet"));
    }
    let pin = pins::find(broker)?.into_iter().find(|pin| pin.at < segment.end);
    Ok(Some(pin.map_or("it waits for tieredStoreLocalReservedTime", |pin| pin.kind.reason())))
}

fn read_input(broker: &Broker, pins: &[LogPin], is_manual: bool) -> Result<RetentionInput, ReadError> {
    let now = broker.clock.now();
    let usage = broker.log.store.disk_usage()?;
    let first = |yields: bool| {
        pins.iter().find(|pin| pin.kind.yields_to_force() == yields).map_or(LogOffset(u64::MAX), |pin| pin.at)
    };
    let needed_from = first(false);
    let waiting_from = first(true);
    let archived_until = broker.log.archive.as_ref().map_or(LogOffset::ZERO, Archive::removable_until);
    let hour = local_hour(now);
    Ok(RetentionInput { now, wall: now, hour, usage, is_manual, needed_from, waiting_from, archived_until })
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

/// Appends the parked half messages of a file again, so that it can be deleted. Returns true if there were any.
fn renew_parked(
    store: &Store,
    replication: &ReplicationState,
    coordinator: &Coordinator,
    clock: &dyn Clock,
    segment: OldestSegment,
) -> bool {
    // They get new numbers, so a retention of 0 must not move them while an operator works on them.
    const MIN_AGE: Duration = Duration::from_secs(3600);
    if !replication.leads() || clock.now().since(segment.closed_at) < MIN_AGE {
        return false;
    }
    let renewed = coordinator.renew_parked(segment.end).inspect_err(|error| {
        warn!(%error, "parked half messages could not be appended again and keep their log file");
    });
    store.flush().is_ok() && renewed.is_ok_and(|renewed| renewed > 0)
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

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: RetentionRules = RetentionRules {
        reserved: Duration::from_secs(3600),
        local_reserved: None,
        hours: DeleteHours::at(4),
        max_used_percent: 75,
        min_free_bytes: 10,
        segment_bytes: 10,
        forcibly: true,
    };
    const INPUT: RetentionInput = RetentionInput {
        now: UnixMillis(7_200_000),
        wall: UnixMillis(7_200_000),
        hour: 3,
        usage: DiskUsage { used_bytes: 50, limit_bytes: 100 },
        is_manual: false,
        needed_from: LogOffset(u64::MAX),
        waiting_from: LogOffset(u64::MAX),
        archived_until: LogOffset(100),
    };

    #[test]
    fn segment_is_deleted_early_once_archived_and_only_by_force_before() {
        use RetentionDecision::{Archived, Forced, Keep, Needed, NotArchived};

        let rules = RetentionRules { local_reserved: Some(Duration::from_secs(600)), forcibly: false, ..RULES };
        let forcing = RetentionRules { forcibly: true, ..rules };
        let used = |used_bytes, input| RetentionInput { usage: DiskUsage { used_bytes, limit_bytes: 100 }, ..input };
        let asked = |input| RetentionInput { is_manual: true, ..input };
        let unarchived = RetentionInput { archived_until: LogOffset(99), ..INPUT };
        let needed = RetentionInput { needed_from: LogOffset(99), ..INPUT };
        let waiting = RetentionInput { waiting_from: LogOffset(99), ..INPUT };
        let [expired, due, fresh] = [3_600_000, 6_600_000, 6_600_001].map(UnixMillis);
        for (what, rules, input, closed_at, decision) in [
            ("due, at any hour", rules, INPUT, due, Archived),
            ("due by the wall clock only", rules, RetentionInput { now: UnixMillis(0), ..INPUT }, due, Archived),
            ("fresh", rules, INPUT, fresh, Keep),
            ("fresh, asked for", rules, asked(INPUT), fresh, Keep),
            ("fresh, over the ratio", rules, used(76, INPUT), fresh, Archived),
            ("fresh, no room", forcing, used(99, INPUT), fresh, Archived),
            ("not archived, fresh", rules, unarchived, fresh, Keep),
            ("not archived, expired, its hour", rules, RetentionInput { hour: 4, ..unarchived }, expired, NotArchived),
            ("not archived, expired, asked for", rules, asked(unarchived), expired, NotArchived),
            ("not archived, expired, no room", rules, used(99, unarchived), expired, NotArchived),
            ("not archived, room, may be forced", forcing, used(80, unarchived), expired, NotArchived),
            ("not archived, no room, may be forced", forcing, used(99, unarchived), fresh, Forced),
            ("needed", rules, needed, due, Keep),
            ("needed, asked for", rules, asked(needed), due, Needed),
            ("needed, over the ratio", rules, used(76, needed), due, Needed),
            ("needed, expired", rules, needed, expired, Needed),
            ("needed, no room, may be forced", forcing, used(99, needed), due, Needed),
            ("a slave lacks it", rules, waiting, due, Keep),
            ("a slave lacks it, no room", rules, used(99, waiting), due, Needed),
        ] {
            let segment = OldestSegment { base: LogOffset(0), end: LogOffset(100), closed_at };
            assert_eq!(decide(&rules, &input, segment), decision, "{what}");
        }
    }

    #[test]
    fn segment_is_deleted_by_age_disk_usage_and_need() {
        let usage = |used_bytes| DiskUsage { used_bytes, limit_bytes: 100 };
        let old = UnixMillis(3_600_000);
        let young = UnixMillis(3_600_001);
        for (what, rules, input, closed_at, decision) in [
            ("old, another hour", RULES, INPUT, old, RetentionDecision::Keep),
            ("old, its hour", RULES, RetentionInput { hour: 4, ..INPUT }, old, RetentionDecision::Expired),
            ("young, its hour", RULES, RetentionInput { hour: 4, ..INPUT }, young, RetentionDecision::Keep),
            ("old, asked for", RULES, RetentionInput { is_manual: true, ..INPUT }, old, RetentionDecision::Expired),
            ("young, asked for", RULES, RetentionInput { is_manual: true, ..INPUT }, young, RetentionDecision::Keep),
            (
                "old, just at the ratio",
                RULES,
                RetentionInput { usage: usage(75), ..INPUT },
                old,
                RetentionDecision::Keep,
            ),
            (
                "old, over the ratio",
                RULES,
                RetentionInput { usage: usage(76), ..INPUT },
                old,
                RetentionDecision::Expired,
            ),
            (
                "young, over the ratio",
                RULES,
                RetentionInput { usage: usage(80), ..INPUT },
                young,
                RetentionDecision::Keep,
            ),
            ("young, no room", RULES, RetentionInput { usage: usage(81), ..INPUT }, young, RetentionDecision::Forced),
            (
                "young, no room, not to be forced",
                RetentionRules { forcibly: false, ..RULES },
                RetentionInput { usage: usage(99), ..INPUT },
                young,
                RetentionDecision::Keep,
            ),
            (
                "old, no room although below the ratio",
                RetentionRules { forcibly: false, min_free_bytes: 45, ..RULES },
                INPUT,
                old,
                RetentionDecision::Expired,
            ),
            (
                "old and needed",
                RULES,
                RetentionInput { hour: 4, needed_from: LogOffset(99), ..INPUT },
                old,
                RetentionDecision::Needed,
            ),
            (
                "old, needed from its end on",
                RULES,
                RetentionInput { hour: 4, needed_from: LogOffset(100), ..INPUT },
                old,
                RetentionDecision::Expired,
            ),
            (
                "old, and an operator has yet to look",
                RULES,
                RetentionInput { hour: 4, usage: usage(80), waiting_from: LogOffset(99), ..INPUT },
                old,
                RetentionDecision::Needed,
            ),
            (
                "no room, and an operator has yet to look",
                RULES,
                RetentionInput { usage: usage(81), waiting_from: LogOffset(99), ..INPUT },
                young,
                RetentionDecision::Forced,
            ),
            (
                "old, no room, and an operator has yet to look",
                RULES,
                RetentionInput { usage: usage(81), waiting_from: LogOffset(99), ..INPUT },
                old,
                RetentionDecision::Expired,
            ),
            (
                "no room and needed",
                RULES,
                RetentionInput { usage: usage(99), needed_from: LogOffset(0), ..INPUT },
                young,
                RetentionDecision::Needed,
            ),
        ] {
            let segment = OldestSegment { base: LogOffset(0), end: LogOffset(100), closed_at };
            assert_eq!(decide(&rules, &input, segment), decision, "{what}");
        }
    }
}
