//! Formats points in time for operators.

use std::time::SystemTime;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use mq_client::UnixMillis;
pub(crate) use mq_client::now;
use serde_json::Value;

/// The length of `2026-11-21 12:00:00.000`.
const LOCAL_CHARS: usize = 23;

/// Formats a group's attribute `consume.from` for people.
pub(crate) fn format_consume_from(attribute: &str) -> Value {
    match attribute.strip_prefix("timestamp:").and_then(|at| at.parse().ok()) {
        Some(at) => format(UnixMillis(at)),
        None => attribute.into(),
    }
}

/// Formats a time as in RFC 3339, with the local offset from UTC. A time of 0 means never and becomes null.
pub(crate) fn format(time: UnixMillis) -> Value {
    if time.0 > 0 { format_in(time, &TimeZone::system()).into() } else { Value::Null }
}

/// Formats a time as in RFC 3339, with the offset of `zone`.
pub(crate) fn format_in(time: UnixMillis, zone: &TimeZone) -> Option<String> {
    format_zoned(time, zone.clone(), "%Y-%m-%dT%H:%M:%S%.3f%:z")
}

/// Like [`format`], but for people: a blank separates the date from the time of day.
pub(crate) fn format_readable(time: UnixMillis) -> Value {
    format(time).as_str().map(|text| text.replacen('T', " ", 1)).into()
}

/// Applies [`format`] to the times of a document. A time is a number of milliseconds in a field that is named `at`, `due` or
/// `until`, or whose name ends with `At`.
pub(crate) fn format_fields(document: &mut Value) {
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
pub(crate) fn local_text(formatted: &str) -> Option<String> {
    Some(formatted.get(..LOCAL_CHARS)?.replacen('T', " ", 1))
}

/// Returns a topic's retention in the form that `--retention` takes.
pub(crate) fn retention_text(hours: Option<u64>) -> String {
    hours.map_or_else(|| "default".to_owned(), |hours| format!("{hours}h"))
}

/// The local date.
pub(crate) fn date(time: UnixMillis) -> String {
    format_local(time, "%Y-%m-%d").unwrap_or_default()
}

/// The date in UTC.
pub(crate) fn utc_date(time: SystemTime) -> String {
    Timestamp::try_from(time).map_or_else(|_| "the year 9999".into(), |time| time.strftime("%Y-%m-%d").to_string())
}

/// The local time of day, to the millisecond.
pub(crate) fn time_of_day(time: UnixMillis) -> String {
    format_local(time, "%H:%M:%S%.3f").unwrap_or_default()
}

fn format_local(time: UnixMillis, pattern: &str) -> Option<String> {
    format_zoned(time, TimeZone::system(), pattern)
}

fn format_zoned(time: UnixMillis, zone: TimeZone, pattern: &str) -> Option<String> {
    let stamp = Timestamp::from_millisecond(time.0).ok()?;
    Some(stamp.to_zoned(zone).strftime(pattern).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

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
