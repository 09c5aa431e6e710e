//! Parses and formats points in time for operators.

use std::str::FromStr;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use mq_admin::OffsetResetTarget;
use mq_client::UnixMillis;
pub(super) use mq_client::now;
use serde_json::Value;

/// The length of `2026-11-21 12:00:00.000`.
const LOCAL_CHARS: usize = 23;

/// A position in a queue by time: `start`, `end`, `30m` (ago), milliseconds since 1970, or a date with time and zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeSpec {
    Start,
    End,
    At(UnixMillis),
    Ago(Duration),
}

impl TimeSpec {
    pub(super) fn resolve(self, now: UnixMillis) -> OffsetResetTarget {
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
    pub(super) fn to_consume_from(self, now: UnixMillis) -> String {
        match (self, self.resolve(now)) {
            (Self::Start, _) => "first".into(),
            (_, OffsetResetTarget::End) => "last".into(),
            (_, OffsetResetTarget::Time(time)) => format!("timestamp:{}", time.0),
        }
    }
}

/// Formats a group's attribute `consume.from` for people.
pub(super) fn format_consume_from(attribute: &str) -> Value {
    match attribute.strip_prefix("timestamp:").and_then(|at| at.parse().ok()) {
        Some(at) => format(UnixMillis(at)),
        None => attribute.into(),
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
pub(super) fn parse_future_time(text: &str) -> Result<UnixMillis, String> {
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

/// Formats a time as in RFC 3339, with the local offset from UTC. A time of 0 means never and becomes null.
pub(super) fn format(time: UnixMillis) -> Value {
    if time.0 > 0 { format_local(time, "%Y-%m-%dT%H:%M:%S%.3f%:z").into() } else { Value::Null }
}

/// Like [`format`], but for people: a blank separates the date from the time of day.
pub(super) fn format_readable(time: UnixMillis) -> Value {
    format(time).as_str().map(|text| text.replacen('T', " ", 1)).into()
}

/// Applies [`format`] to the times of a document. A time is a number of milliseconds in a field that is named `at`, `due` or
/// `until`, or whose name ends with `At`.
pub(super) fn format_fields(document: &mut Value) {
    match document {
        Value::Array(elements) => elements.iter_mut().for_each(format_fields),
        Value::Object(fields) => {
            for (name, value) in fields {
                match value.as_i64() {
                    Some(millis) if ["at", "due", "until"].contains(&name.as_str()) || name.ends_with("At") => {
                        *value = format(UnixMillis(millis))
                    }
                    _ => format_fields(value),
                }
            }
        }
        _ => {}
    }
}

/// Returns the local date and time of a text that [`format`] made, without the offset.
pub(super) fn local_text(formatted: &str) -> Option<String> {
    Some(formatted.get(..LOCAL_CHARS)?.replacen('T', " ", 1))
}

/// Returns a topic's retention in the form that `--retention` takes.
pub(super) fn retention_text(hours: Option<u64>) -> String {
    hours.map_or_else(|| "default".to_owned(), |hours| format!("{hours}h"))
}

/// The local date.
pub(super) fn date(time: UnixMillis) -> String {
    format_local(time, "%Y-%m-%d").unwrap_or_default()
}

/// The local time of day, to the millisecond.
pub(super) fn time_of_day(time: UnixMillis) -> String {
    format_local(time, "%H:%M:%S%.3f").unwrap_or_default()
}

fn format_local(time: UnixMillis, pattern: &str) -> Option<String> {
    let stamp = Timestamp::from_millisecond(time.0).ok()?;
    Some(stamp.to_zoned(TimeZone::system()).strftime(pattern).to_string())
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

    #[test]
    fn consume_from_is_formatted_as_a_time() {
        assert_eq!(format_consume_from("first"), Value::from("first"));
        assert_eq!(format_consume_from("timestamp:1700000000123"), format(UnixMillis(1_700_000_000_123)));
    }

    #[test]
    fn zero_timestamp_is_formatted_as_null() {
        assert_eq!(format(UnixMillis(0)), Value::Null);
        assert!(format(UnixMillis(1_700_000_000_123)).as_str().is_some_and(|text| text.contains(":20.123")));
    }
}
