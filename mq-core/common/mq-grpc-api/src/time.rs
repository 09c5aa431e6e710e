//! Converts protobuf's durations and timestamps. A peer may send any numbers, so nothing here overflows.

use std::time::Duration;

pub use prost_types::{Duration as ProtoDuration, Timestamp};

const NANOS_PER_MILLI: i32 = 1_000_000;
/// The years 1 to 9999. Java's protobuf library throws on a timestamp outside of them.
const MIN_UNIX_MILLIS: i64 = -62_135_596_800_000;
const MAX_UNIX_MILLIS: i64 = 253_402_300_799_999;

/// Returns `None` for a negative duration.
#[must_use]
pub fn from_proto_duration(duration: ProtoDuration) -> Option<Duration> {
    let seconds = Duration::from_secs(duration.seconds.try_into().ok()?);
    Some(seconds.saturating_add(Duration::from_nanos(duration.nanos.try_into().ok()?)))
}

#[must_use]
pub fn to_proto_duration(duration: Duration) -> ProtoDuration {
    let seconds = duration.as_secs().try_into().unwrap_or(i64::MAX);
    ProtoDuration { seconds, nanos: duration.subsec_nanos().cast_signed() }
}

/// Returns the milliseconds since 1970, or the nearest value that an `i64` holds.
#[must_use]
pub fn to_unix_millis(timestamp: Timestamp) -> i64 {
    timestamp.seconds.saturating_mul(1000).saturating_add((timestamp.nanos / NANOS_PER_MILLI).into())
}

/// Returns the nearest valid timestamp. A producer may name any time, and its consumers must not fail on it.
#[must_use]
pub fn from_unix_millis(millis: i64) -> Timestamp {
    let millis = millis.clamp(MIN_UNIX_MILLIS, MAX_UNIX_MILLIS);
    Timestamp { seconds: millis.div_euclid(1000), nanos: millis.rem_euclid(1000) as i32 * NANOS_PER_MILLI }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_survive_a_round_trip() {
        for millis in [0, 1, 999, 1_798_331_161_042, -1] {
            assert_eq!(to_unix_millis(from_unix_millis(millis)), millis);
        }
        for duration in [Duration::ZERO, Duration::from_millis(10), Duration::new(43_200, 1)] {
            assert_eq!(from_proto_duration(to_proto_duration(duration)), Some(duration));
        }
    }

    #[test]
    fn extreme_numbers_do_not_overflow() {
        assert_eq!(from_proto_duration(ProtoDuration { seconds: -1, nanos: 0 }), None);
        assert_eq!(from_proto_duration(ProtoDuration { seconds: 0, nanos: -1 }), None);
        assert!(from_proto_duration(ProtoDuration { seconds: i64::MAX, nanos: i32::MAX }).is_some());
        assert_eq!(to_unix_millis(Timestamp { seconds: i64::MAX, nanos: i32::MAX }), i64::MAX);
        assert_eq!(to_unix_millis(Timestamp { seconds: i64::MIN, nanos: i32::MIN }), i64::MIN);
        let nearest = [i64::MIN, i64::MAX].map(|millis| from_unix_millis(millis).to_string());
        assert_eq!(nearest, ["0001-01-01T00:00:00Z", "9999-12-31T23:59:59.999Z"]);
    }
}
