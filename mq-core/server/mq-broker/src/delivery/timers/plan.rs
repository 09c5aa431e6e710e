//! Decides when a message is delivered, and rejects times that cannot be kept. Pure: the caller passes the time.

use std::time::Duration;

use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::name;

/// What the timer properties of a message ask for. If it has several, the first variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DeliveryTime<'t> {
    InSeconds(&'t str),
    InMillis(&'t str),
    At(&'t str),
}

impl<'t> DeliveryTime<'t> {
    pub(crate) fn from_property(key: &str, value: &'t str) -> Option<Self> {
        match key {
            name::TIMER_DELAY_SEC => Some(Self::InSeconds(value)),
            name::TIMER_DELAY_MS => Some(Self::InMillis(value)),
            name::TIMER_DELIVER_MS => Some(Self::At(value)),
            _ => None,
        }
    }

    fn time(self, now: UnixMillis) -> Option<i64> {
        match self {
            Self::InSeconds(text) => now.0.checked_add(text.parse::<i64>().ok()?.checked_mul(1000)?),
            Self::InMillis(text) => now.0.checked_add(text.parse().ok()?),
            Self::At(text) => text.parse().ok(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimerAdmissionRules {
    pub(crate) enabled: bool,
    pub(crate) precision_ms: i64,
    pub(crate) max_delay: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TimerRejection {
    #[error("delivery at an arbitrary time is switched off here (timerWheelEnable=false); use a delay level")]
    Off,
    #[error("the timer property is not a number, or is too large: {0:?}")]
    Malformed(String),
    #[error("delivery is requested in {requested_ms} ms, the limit is {limit_ms} ms (timerMaxDelaySec)")]
    TooFar { requested_ms: i64, limit_ms: i64 },
    #[error("the delay from the commit is {requested_ms} ms, the limit is {limit_ms} ms (transactionMaxDelaySec)")]
    TooFarFromCommit { requested_ms: i64, limit_ms: i64 },
    #[error(
        "[FLOW_CONTROL] {messages} messages are to be delivered in that slot already, the limit is {limit} \
         (timerCongestNumEachSlot); choose a time a slot earlier or later"
    )]
    SlotFull { messages: u64, limit: u64 },
    #[error("a recall (TIMER_DEL_UNIQKEY) must have the delivery time of its message, in the future")]
    TooLate,
}

impl TimerAdmissionRules {
    /// Returns the slot in which a message waits. It ends at the requested time, or up to one slot's length later.
    /// `None`: the time has passed, deliver now.
    pub(crate) fn slot(
        &self,
        requested: DeliveryTime<'_>,
        is_recall: bool,
        now: UnixMillis,
    ) -> Result<Option<UnixMillis>, TimerRejection> {
        if !self.enabled {
            return Err(TimerRejection::Off);
        }
        let malformed = || match requested {
            DeliveryTime::InSeconds(text) | DeliveryTime::InMillis(text) | DeliveryTime::At(text) => {
                TimerRejection::Malformed(text.to_owned())
            }
        };
        let time = requested.time(now).ok_or_else(malformed)?;
        if time <= now.0 {
            return if is_recall { Err(TimerRejection::TooLate) } else { Ok(None) };
        }
        let limit_ms = i64::try_from(self.max_delay.as_millis()).unwrap_or(i64::MAX);
        let requested_ms = time - now.0;
        if requested_ms > limit_ms {
            return Err(TimerRejection::TooFar { requested_ms, limit_ms });
        }
        Ok(Some(UnixMillis((time - 1) / self.precision_ms * self.precision_ms)))
    }

    /// Checks the delay of a half message. It has its own limit, because inboxes count only other delays as age.
    pub(crate) fn check_delay_from_commit(
        self,
        delay_ms: &str,
        limit: Duration,
        now: UnixMillis,
    ) -> Result<(), TimerRejection> {
        let rules = Self { max_delay: limit, ..self };
        match rules.slot(DeliveryTime::InMillis(delay_ms), false, now) {
            Err(TimerRejection::TooFar { requested_ms, limit_ms }) => {
                Err(TimerRejection::TooFarFromCommit { requested_ms, limit_ms })
            }
            checked => checked.map(drop),
        }
    }
}

/// Returns the entry's own slot, or an earlier one in which it is rolled if its own is too far away. `window_ms` is
/// Apache's roll window. If little of the window would remain, the message first waits for half of it.
pub(crate) fn slot_in_window(slot: UnixMillis, now_slot: UnixMillis, window_ms: i64, precision_ms: i64) -> UnixMillis {
    let ahead = slot.0 - now_slot.0;
    if ahead < window_ms {
        return slot;
    }
    let step = if ahead - window_ms < window_ms / 3 { window_ms / 2 } else { window_ms };
    UnixMillis(now_slot.0 + (step / precision_ms).max(1) * precision_ms)
}

/// Like [`slot_in_window`], for a message of a delay level whose delay began in the slot `begin`. It is rolled at whole
/// windows after that. So messages of one level and slot move together, and keep their order.
pub(crate) fn slot_of_level(slot: UnixMillis, now_slot: UnixMillis, window_ms: i64, begin: UnixMillis) -> UnixMillis {
    slot.min(UnixMillis(now_slot.0 + window_ms - (now_slot.0 - begin.0).rem_euclid(window_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_700_000_000_300);
    const RULES: TimerAdmissionRules =
        TimerAdmissionRules { enabled: true, precision_ms: 1000, max_delay: Duration::from_secs(60) };

    #[test]
    fn slot_ends_at_the_requested_time_or_less_than_its_length_later() {
        use DeliveryTime::*;
        let malformed = |text: &str| Err(TimerRejection::Malformed(text.into()));
        let slot = |ms: i64| Ok(Some(UnixMillis(1_700_000_000_000 + ms)));
        for (requested, expected) in [
            (At("1700000005000"), slot(4000)),
            (At("1700000005001"), slot(5000)),
            (At("1700000005999"), slot(5000)),
            (At("1700000000301"), slot(0)),
            (At("1700000000300"), Ok(None)),
            (At("-5"), Ok(None)),
            (InMillis("700"), slot(0)),
            (InMillis("701"), slot(1000)),
            (InSeconds("2"), slot(2000)),
            (InSeconds("0"), Ok(None)),
            (InSeconds("-3"), Ok(None)),
            (InSeconds("60"), slot(60_000)),
            (InMillis("60001"), Err(TimerRejection::TooFar { requested_ms: 60_001, limit_ms: 60_000 })),
            (InSeconds("soon"), malformed("soon")),
            (At(""), malformed("")),
            (InSeconds("9223372036854775807"), malformed("9223372036854775807")),
            (InMillis("9223372036854775807"), malformed("9223372036854775807")),
        ] {
            assert_eq!(RULES.slot(requested, false, NOW), expected, "{requested:?}");
        }
        assert_eq!(RULES.slot(At("1"), true, NOW), Err(TimerRejection::TooLate));
        let off = TimerAdmissionRules { enabled: false, ..RULES };
        assert_eq!(off.slot(At("1"), false, NOW), Err(TimerRejection::Off));
    }

    #[test]
    fn finest_precision_is_as_exact() {
        let rules = TimerAdmissionRules { precision_ms: 100, ..RULES };
        for (requested, expected) in [("1700000000400", 300), ("1700000000401", 400)] {
            let slot = rules.slot(DeliveryTime::At(requested), false, NOW);
            assert_eq!(slot, Ok(Some(UnixMillis(1_700_000_000_000 + expected))));
        }
    }

    #[test]
    fn slot_beyond_the_window_is_replaced_by_a_roll_slot() {
        for (ahead, expected) in [(0, 0), (8999, 8999), (9000, 4000), (11_999, 4000), (12_000, 9000), (90_000, 9000)] {
            let slot = slot_in_window(UnixMillis(ahead), UnixMillis(0), 9000, 1000);
            assert_eq!(slot, UnixMillis(expected), "{ahead}");
        }
    }
}
