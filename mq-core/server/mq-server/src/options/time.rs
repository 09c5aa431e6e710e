//! Parses the times and durations that flags take.

use std::str::FromStr;
use std::time::Duration;

use jiff::Timestamp;
use mq_admin::OffsetResetTarget;
use mq_client::{UnixMillis, now};

/// A position in a queue by time: `start`, `end`, `30m` (ago), milliseconds since 1970, or a date with time and zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeSpec {
    Start,
    End,
    At(UnixMillis),
    Ago(Duration),
}

impl TimeSpec {
    pub(crate) fn resolve(self, now: UnixMillis) -> OffsetResetTarget {
        match self {
            Self::Start => OffsetResetTarget::Time(UnixMillis(0)),
            Self::End => OffsetResetTarget::End,
            Self::At(time) => OffsetResetTarget::Time(time),
            Self::Ago(ago) => {
                OffsetResetTarget::Time(UnixMillis(now.0.saturating_sub_unsigned(ago.as_millis() as u64)))
            }
        }
    }

    /// The value of the group attribute `consume.from`.
    pub(crate) fn to_consume_from(self, now: UnixMillis) -> String {
        match (self, self.resolve(now)) {
            (Self::Start, _) => "first".into(),
            (_, OffsetResetTarget::End) => "last".into(),
            (_, OffsetResetTarget::Time(time)) => format!("timestamp:{}", time.0),
        }
    }
}

impl FromStr for TimeSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "start" => Ok(Self::Start),
            "end" => Ok(Self::End),
            _ => None
                .or_else(|| text.parse().ok().map(|millis| Self::At(UnixMillis(millis))))
                .or_else(|| parse_duration(text).ok().map(Self::Ago))
                .or_else(|| text.parse::<Timestamp>().ok().map(|time| Self::At(UnixMillis(time.as_millisecond()))))
                .ok_or_else(|| "write start, end, 30m (ago), milliseconds, or 2026-11-21T12:00:00+08:00".into()),
        }
    }
}

/// Parses a [`TimeSpec`] that names a time.
pub(crate) fn parse_time(text: &str) -> Result<UnixMillis, String> {
    let spec = text.parse::<TimeSpec>().ok().filter(|spec| *spec != TimeSpec::Start);
    match spec.map(|spec| spec.resolve(now())) {
        Some(OffsetResetTarget::Time(time)) => Ok(time),
        _ => Err("write 30m (ago), milliseconds, or 2026-11-21T12:00:00+08:00".into()),
    }
}

/// Parses a time. A duration counts from now on.
pub(crate) fn parse_future_time(text: &str) -> Result<UnixMillis, String> {
    match text.parse::<TimeSpec>() {
        Ok(TimeSpec::At(time)) => Ok(time),
        Ok(TimeSpec::Ago(duration)) => Ok(now().plus(duration)),
        _ => Err("write 30m (from now), milliseconds since 1970, or 2026-11-21T12:00:00+08:00".into()),
    }
}

/// Parses `90s`, `30m`, `2h` or `1d`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let unit = |text: &str| match text {
        "s" => Some(1),
        "m" => Some(60),
        "h" => Some(3600),
        "d" => Some(86_400),
        _ => None,
    };
    let read = || {
        let digits = text.find(|character: char| !character.is_ascii_digit())?;
        let (number, rest) = text.split_at(digits);
        number.parse::<u64>().ok()?.checked_mul(unit(rest)?).map(Duration::from_secs)
    };
    read().ok_or_else(|| "write 90s, 30m, 2h or 1d".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spec_parses_every_notation() {
        let now = UnixMillis(10_000_000_000);
        for (text, expected) in [
            ("start", Some(OffsetResetTarget::Time(UnixMillis(0)))),
            ("end", Some(OffsetResetTarget::End)),
            ("1700000000000", Some(OffsetResetTarget::Time(UnixMillis(1_700_000_000_000)))),
            ("90s", Some(OffsetResetTarget::Time(UnixMillis(now.0 - 90_000)))),
            ("2d", Some(OffsetResetTarget::Time(UnixMillis(now.0 - 172_800_000)))),
            ("1970-01-01T01:00:00+01:00", Some(OffsetResetTarget::Time(UnixMillis(0)))),
            ("99999999999999999999d", None),
            ("yesterday", None),
            ("5w", None),
            ("", None),
        ] {
            let read = text.parse::<TimeSpec>().ok().map(|spec| spec.resolve(now));
            assert_eq!(read, expected, "{text:?}");
        }
    }

    #[test]
    fn time_spec_converts_to_consume_from() {
        let now = UnixMillis(10_000);
        for (text, expected) in [("start", "first"), ("end", "last"), ("5", "timestamp:5"), ("2s", "timestamp:8000")] {
            assert_eq!(text.parse::<TimeSpec>().map(|spec| spec.to_consume_from(now)), Ok(expected.into()));
        }
    }
}
