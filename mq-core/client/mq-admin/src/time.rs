//! Parses the times and durations that operators give to `mq`, the console and the shop.

use std::str::FromStr;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use mq_client::{UnixMillis, now};

use crate::OffsetResetTarget;

/// The start of the year 2000. An earlier time is a number that was meant as something else, such as an offset or a date.
pub const EARLIEST: UnixMillis = UnixMillis(946_684_800_000);
/// A time that lies further ahead is a mistake, and a reset to it would skip every message.
pub const MAX_AHEAD: Duration = Duration::from_secs(366 * 86_400);
/// The length of RocketMQ's `yyyyMMddHHmmss`. Milliseconds since 1970 get this long in the year 2286.
const COMPACT_DIGITS: usize = 14;
/// The length of seconds since 1970. Milliseconds were this short until April 1970.
const SECONDS_DIGITS: usize = 10;
/// The forms of a point in time, for errors.
const FORMS: &str = "a local time such as \"2026-11-21 12:00:00\" or 20261121120000, 2026-11-21T12:00:00+08:00, or seconds or \
                     milliseconds since 1970";

/// A position in a queue by time: `start`, `end`, `30m` (ago), or a point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    Start,
    End,
    At(UnixMillis),
    Ago(Duration),
}

impl TimeSpec {
    pub fn resolve(self, now: UnixMillis) -> OffsetResetTarget {
        match self {
            Self::Start => OffsetResetTarget::Time(UnixMillis(0)),
            Self::End => OffsetResetTarget::End,
            Self::At(time) => OffsetResetTarget::Time(time),
            Self::Ago(ago) => OffsetResetTarget::Time(before(now, ago)),
        }
    }

    /// The value of the group attribute `consume.from`.
    pub fn to_consume_from(self, now: UnixMillis) -> String {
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
            _ => match parse_duration(text) {
                Ok(ago) => Ok(Self::Ago(ago)),
                Err(_) => parse_local_point(text, "start, end, 30m (ago)").map(Self::At),
            },
        }
    }
}

/// Parses a time. A duration counts back from now.
pub fn parse_time(text: &str) -> Result<UnixMillis, String> {
    parse_duration(text).map(|ago| before(now(), ago)).or_else(|_| parse_local_point(text, "30m (ago)"))
}

/// Parses a time. A duration counts from now on.
pub fn parse_future_time(text: &str) -> Result<UnixMillis, String> {
    parse_duration(text).map(|duration| now().plus(duration)).or_else(|_| parse_local_point(text, "30m (from now)"))
}

/// Returns the time itself if it is plausible, and else the nearest one that is.
#[must_use]
pub fn nearest_plausible(time: UnixMillis) -> UnixMillis {
    UnixMillis(time.0.min(now().plus(MAX_AHEAD).0).max(EARLIEST.0))
}

/// Writes a time in UTC, in a form that people and [`parse_point`] read.
#[must_use]
pub fn format_point(time: UnixMillis) -> String {
    Timestamp::from_millisecond(time.0).map_or_else(|_| time.0.to_string(), |time| time.to_string())
}

/// Stops at 0, because a broker takes a negative time for the end of a queue.
fn before(now: UnixMillis, ago: Duration) -> UnixMillis {
    UnixMillis(now.0.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)).max(0))
}

/// Calls [`parse_point`] with this machine's clock and zone. `other_forms` is what the flag takes besides.
fn parse_local_point(text: &str, other_forms: &str) -> Result<UnixMillis, String> {
    parse_point(text, now(), &TimeZone::system()).map_err(|reason| format!("{reason}; write {other_forms}, {FORMS}"))
}

/// Parses a plausible point in time. One without an offset from UTC is in `zone`, as are those that `mq` prints.
pub fn parse_point(text: &str, now: UnixMillis, zone: &TimeZone) -> Result<UnixMillis, String> {
    let text = text.trim();
    let time = match (parse_absolute(text), parse_civil(text)) {
        (Some(time), _) => time,
        (None, Some(civil)) => zone
            .to_ambiguous_timestamp(civil)
            .unambiguous()
            .map_err(|_| format!("{civil} needs its offset from UTC, because the local clock skips or repeats it"))?,
        (None, None) => return Err("this is not a time".into()),
    };
    match UnixMillis(time.as_millisecond()) {
        millis if millis < EARLIEST => Err(format!("this means {time}, which is before the year 2000")),
        millis if millis > now.plus(MAX_AHEAD) => Err(format!("this means {time}, which is more than a year ahead")),
        millis => Ok(millis),
    }
}

/// Parses the forms that need no time zone.
fn parse_absolute(text: &str) -> Option<Timestamp> {
    match text.parse::<i64>() {
        Ok(seconds) if text.len() <= SECONDS_DIGITS => Timestamp::from_second(seconds).ok(),
        Ok(millis) if text.len() < COMPACT_DIGITS => Timestamp::from_millisecond(millis).ok(),
        Ok(_) => None,
        Err(_) => text.parse().ok(),
    }
}

/// Parses the forms without an offset from UTC. A date alone means its midnight.
fn parse_civil(text: &str) -> Option<DateTime> {
    match text.len() {
        COMPACT_DIGITS if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            DateTime::strptime("%Y%m%d%H%M%S", text).ok()
        }
        // `DateTime` would ignore a zone such as `[Asia/Shanghai]`.
        _ if text.contains('[') => None,
        _ => text.parse().ok(),
    }
}

/// Parses `90s`, `30m`, `2h` or `1d`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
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

    /// 2023-11-14T22:13:20Z.
    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);
    const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
    const SHANGHAI: &str = "CST-8";

    #[test]
    fn time_spec_parses_every_notation() {
        for (text, expected) in [
            ("start", Some(OffsetResetTarget::Time(UnixMillis(0)))),
            ("end", Some(OffsetResetTarget::End)),
            ("1700000000000", Some(OffsetResetTarget::Time(NOW))),
            ("90s", Some(OffsetResetTarget::Time(UnixMillis(NOW.0 - 90_000)))),
            ("2d", Some(OffsetResetTarget::Time(UnixMillis(NOW.0 - 172_800_000)))),
            ("99999d", Some(OffsetResetTarget::Time(UnixMillis(0)))),
            ("2023-11-14T23:13:20+01:00", Some(OffsetResetTarget::Time(NOW))),
            ("99999999999999999999d", None),
            ("yesterday", None),
            ("5w", None),
            ("", None),
        ] {
            let read = text.parse::<TimeSpec>().ok().map(|spec| spec.resolve(NOW));
            assert_eq!(read, expected, "{text:?}");
        }
    }

    #[test]
    fn time_spec_converts_to_consume_from() {
        for (text, expected) in [
            ("start", "first"),
            ("end", "last"),
            ("1600000000005", "timestamp:1600000000005"),
            ("2s", "timestamp:1699999998000"),
        ] {
            assert_eq!(text.parse::<TimeSpec>().map(|spec| spec.to_consume_from(NOW)), Ok(expected.into()));
        }
    }

    #[test]
    fn date_alone_means_its_local_midnight() {
        let zone = TimeZone::posix(SHANGHAI).unwrap();
        assert_eq!(parse_point("2023-11-15", NOW, &zone), Ok(UnixMillis(1_699_977_600_000)));
    }

    #[test]
    fn implausible_or_ambiguous_time_is_rejected() {
        let zone = TimeZone::posix(BERLIN).unwrap();
        for text in [
            "0",
            "-1",
            "17",
            "1970-01-01T01:00:00+01:00",
            "2612-05-02T00:00:00Z",
            // Parts of RocketMQ's form, that form with a 13th month, and microseconds.
            "20231114",
            "2023111422",
            "202311142213",
            "20231314221320",
            "1700000000000000",
            // The clock skips the first and repeats the second.
            "2023-03-26 02:30:00",
            "2023-10-29 02:30:00",
            "2023-11-14T12:00:00[Asia/Shanghai]",
        ] {
            let read = parse_point(text, NOW, &zone);
            assert!(read.is_err(), "{text}: {read:?}");
        }
    }
}
