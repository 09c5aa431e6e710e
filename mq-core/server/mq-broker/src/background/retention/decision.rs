//! Decides what happens to the oldest file of the log. Pure: `decision_cases.txt` lists its cases.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::OldestSegment;
use mq_store::backend::DiskUsage;

use crate::background::pins::{LogPin, PinKind};
use crate::broker::retention_state::MAX_DRIFT;
use crate::config::DeleteHours;

/// An expired file waits for `deleteWhen` only until its first message has been expired this long.
const MAX_DELAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug)]
pub(super) struct RetentionRules {
    pub(super) reserved: Duration,
    /// How long an archived file stays on a disk with room. `None`: the tier is off.
    pub(super) local_reserved: Option<Duration>,
    pub(super) hours: DeleteHours,
    /// Above this use of the disk, expired messages are deleted at any hour.
    pub(super) max_used_percent: u8,
    /// With less free space than this and one more segment, younger messages are deleted too, if that is allowed.
    pub(super) min_free_bytes: u64,
    pub(super) segment_bytes: u64,
    pub(super) forcibly: bool,
    /// A replica deletes only what its master has deleted, so the master makes room for it.
    pub(super) is_any_replica_full: bool,
}

impl RetentionRules {
    pub(super) fn needs_room(&self, usage: DiskUsage) -> bool {
        let fills =
            u128::from(usage.used_bytes) * 100 > u128::from(usage.limit_bytes) * u128::from(self.max_used_percent);
        fills || self.is_full(usage) || self.is_any_replica_full
    }

    /// Returns true if a broker without the tier deletes expired files now.
    pub(super) fn deletes_expired(&self, hour: u32, is_manual: bool, usage: DiskUsage) -> bool {
        self.hours.has(hour) || is_manual || self.needs_room(usage)
    }

    pub(super) fn is_late(&self, segment: OldestSegment, now: UnixMillis) -> bool {
        segment.opened_at.plus(self.reserved).plus(MAX_DELAY) <= now
    }

    pub(super) fn is_full(&self, usage: DiskUsage) -> bool {
        !usage.has_room(self.segment_bytes, self.min_free_bytes)
    }
}

#[derive(Debug)]
pub(super) struct RetentionInput {
    pub(super) segment: OldestSegment,
    /// The pins of the whole log, oldest first.
    pub(super) pins: Vec<LogPin>,
    /// The archive has the files that end at or below this.
    pub(super) archived_until: LogOffset,
    /// The time without recent jumps of the wall clock.
    pub(super) trusted_now: UnixMillis,
    /// The wall clock. Archived files go by it, because a wrong clock loses none of their messages.
    pub(super) wall: UnixMillis,
    /// The hour of the day, local time.
    pub(super) hour: u32,
    pub(super) usage: DiskUsage,
    /// True if an operator asked for it, at whatever hour.
    pub(super) is_manual: bool,
    /// True if this broker leads, and may have appended records of the file again.
    pub(super) may_have_copies: bool,
}

impl RetentionInput {
    pub(super) fn segment_pins(&self) -> impl Iterator<Item = PinKind> {
        self.pins.iter().filter(|pin| pin.at < self.segment.end).map(|pin| pin.kind)
    }

    /// The time by which messages expire. An operator's request goes by the wall clock, as the console's preview does.
    fn now(&self) -> UnixMillis {
        if self.is_manual { self.wall } else { self.trusted_now }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetentionAction {
    Keep(KeepReason),
    /// Commit the log first. Until the copies of the file's records are committed, a crash or a failover needs it.
    CommitAndRemove(RemovalReason),
    Remove(RemovalReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeepReason {
    NotDue,
    /// The file has expired only by a wall clock that is this far ahead.
    ClockJump(Duration),
    NotArchived,
    Pinned(PinKind),
    /// The file is pinned although it has expired or the disk is full.
    Overdue(PinKind),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovalReason {
    Expired,
    Archived,
    /// The file is young or not archived, but the disk is nearly full.
    Forced,
}

pub(super) fn decide(rules: &RetentionRules, input: &RetentionInput) -> RetentionAction {
    let action = decide_at(rules, input, input.now());
    let ahead = input.wall.since(input.now());
    if action == RetentionAction::Keep(KeepReason::NotDue)
        && ahead > MAX_DRIFT
        && decide_at(rules, input, input.wall) == removal(RemovalReason::Expired, input)
    {
        return RetentionAction::Keep(KeepReason::ClockJump(ahead));
    }
    action
}

fn decide_at(rules: &RetentionRules, input: &RetentionInput, now: UnixMillis) -> RetentionAction {
    let OldestSegment { end, closed_at, .. } = input.segment;
    let is_expired = closed_at.plus(rules.reserved) <= now;
    let is_full = rules.is_full(input.usage);
    let is_forced = rules.forcibly && is_full;
    let needs_room = rules.needs_room(input.usage);
    let is_due = match rules.local_reserved {
        Some(local) => is_expired || needs_room || closed_at.plus(local) <= input.wall,
        None => {
            is_expired
                && (rules.deletes_expired(input.hour, input.is_manual, input.usage)
                    || rules.is_late(input.segment, now))
        }
    };
    let action = if is_due && rules.local_reserved.is_none() {
        removal(RemovalReason::Expired, input)
    } else if is_due && end <= input.archived_until {
        removal(RemovalReason::Archived, input)
    } else if is_forced {
        RetentionAction::Remove(RemovalReason::Forced)
    } else {
        return RetentionAction::Keep(if is_due { KeepReason::NotArchived } else { KeepReason::NotDue });
    };

    let Some(pin) = input.segment_pins().next() else { return action };
    if is_forced && input.segment_pins().all(PinKind::yields_to_force) {
        return action;
    }
    // A young archived file often stays for a few rounds while its records move.
    if !is_expired && !needs_room && !input.is_manual {
        return RetentionAction::Keep(KeepReason::NotDue);
    }
    // A slave always deletes a little later than its master.
    let is_overdue = is_full || is_expired && pin != PinKind::Master;
    RetentionAction::Keep(if is_overdue { KeepReason::Overdue(pin) } else { KeepReason::Pinned(pin) })
}

fn removal(reason: RemovalReason, input: &RetentionInput) -> RetentionAction {
    if input.may_have_copies { RetentionAction::CommitAndRemove(reason) } else { RetentionAction::Remove(reason) }
}

/// Asserts what every removal promises. It sees the same values as [`decide`], so only a mistake there can fail it.
pub(super) fn assert_removable(rules: &RetentionRules, input: &RetentionInput) {
    let is_forced = rules.forcibly && rules.is_full(input.usage);
    let is_dispensable = match rules.local_reserved {
        Some(_) => input.segment.end <= input.archived_until,
        None => input.segment.closed_at.plus(rules.reserved) <= input.now(),
    };
    assert!(is_dispensable || is_forced, "only force removes a young or unarchived file: {rules:?}, {input:?}");
    assert!(input.segment_pins().all(|pin| is_forced && pin.yields_to_force()), "a pinned file stays: {input:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_file_is_kept_or_removed_as_the_table_says() {
        mq_test_support::assert_cases(include_str!("decision_cases.txt"), |case| {
            let rules = RetentionRules {
                reserved: Duration::from_secs(3600),
                local_reserved: case.flag("tier").then_some(Duration::from_secs(600)),
                hours: DeleteHours::at(4),
                max_used_percent: 75,
                min_free_bytes: case.value("reserve").unwrap_or(10),
                segment_bytes: 10,
                forcibly: case.flag("force"),
                is_any_replica_full: case.flag("full_replica"),
            };
            let mut pins = Vec::new();
            for (name, kind) in [
                ("parked", PinKind::ParkedHalves),
                ("slave", PinKind::Slave),
                ("timer", PinKind::Timers),
                ("needed", PinKind::NeededMessages),
                ("master_start", PinKind::Master),
            ] {
                pins.extend(case.value(name).map(|at| LogPin { kind, at }));
            }
            let wall = UnixMillis(0).plus(Duration::from_secs_f64(case.value("age").unwrap()));
            let input = RetentionInput {
                segment: OldestSegment {
                    base: LogOffset(0),
                    end: LogOffset(100),
                    opened_at: UnixMillis(0).minus(Duration::from_secs(case.value("span").unwrap_or(0))),
                    closed_at: UnixMillis(0),
                },
                pins,
                archived_until: case.value("archived").unwrap_or_default(),
                trusted_now: wall.minus(Duration::from_secs(case.value("jump").unwrap_or(0))),
                wall,
                hour: case.value("hour").unwrap_or(3),
                usage: DiskUsage { used_bytes: case.value("used").unwrap_or(50), limit_bytes: 100 },
                is_manual: case.flag("manual"),
                may_have_copies: case.flag("copies"),
            };
            let action = decide(&rules, &input);
            if matches!(action, RetentionAction::Remove(_) | RetentionAction::CommitAndRemove(_)) {
                assert_removable(&rules, &input);
            }
            format!("{action:?}")
        });
    }
}
