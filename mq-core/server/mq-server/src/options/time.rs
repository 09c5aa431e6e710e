//! The times and durations that flags take. A flag accepts each time that `mq` prints.

use anyhow::{Result, ensure};
use mq_admin::OffsetResetTarget;
pub(crate) use mq_admin::time::{TimeSpec, parse_duration, parse_future_time, parse_time};
use mq_client::UnixMillis;

use crate::output::timestamp;

/// Returns the times of `--from` and `--until`. Rejects a span that ends before it begins, because its empty result would look
/// like an answer.
pub(crate) fn resolve_span(
    from: Option<TimeSpec>,
    until: Option<TimeSpec>,
) -> Result<(Option<UnixMillis>, Option<UnixMillis>)> {
    let now = timestamp::now();
    let time = |spec: TimeSpec| match spec.resolve(now) {
        OffsetResetTarget::Time(time) => time,
        OffsetResetTarget::End => UnixMillis(i64::MAX),
    };
    let (from, until) = (from.map(time), until.map(time));
    ensure!(
        from.zip(until).is_none_or(|(from, until)| from <= until),
        "--from is after --until; a duration counts back from now, as in --from 2h --until 30m"
    );
    Ok((from, until))
}

/// Parses a topic's retention. Returns 0 for the broker's default.
pub(crate) fn parse_retention_hours(text: &str) -> Result<u64, String> {
    if text == "default" {
        return Ok(0);
    }
    match parse_duration(text).map(|retention| retention.as_secs()) {
        Ok(seconds) if seconds > 0 && seconds.is_multiple_of(3600) => Ok(seconds / 3600),
        _ => Err("write whole hours or days, such as 12h or 90d, or default".into()),
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::tz::TimeZone;
    use mq_admin::time::{EARLIEST, MAX_AHEAD, parse_point};
    use mq_client::UnixMillis;
    use mq_test_support::case_seed;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::{TimeSpec, resolve_span};
    use crate::output::timestamp;

    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);
    const ZONES: [&str; 4] = ["UTC0", "CST-8", "CET-1CEST,M3.5.0,M10.5.0/3", "NST3:30NDT,M3.2.0,M11.1.0"];

    #[test]
    fn span_is_rejected_only_if_it_ends_before_it_begins() {
        let is_valid =
            |from: &str, until: &str| resolve_span(from.parse::<TimeSpec>().ok(), until.parse().ok()).is_ok();
        assert!(!is_valid("30m", "1h"));
        assert!(!is_valid("end", "1h"));
        assert!(is_valid("1h", "30m"));
        assert!(is_valid("1h", "1h"));
        assert!(is_valid("start", "end"));
    }

    #[test]
    fn printed_time_parses_back() {
        let zones = ZONES.map(|zone| TimeZone::posix(zone).unwrap());
        for case in 0..2000 {
            let mut rng = StdRng::seed_from_u64(case_seed(case));
            let zone = &zones[rng.random_range(0..zones.len())];
            let time = UnixMillis(rng.random_range(EARLIEST.0..=NOW.plus(MAX_AHEAD).0));
            let second = UnixMillis(time.0 - time.0 % 1000);
            let stamp = Timestamp::from_millisecond(time.0).unwrap();
            let civil = zone.to_datetime(stamp);
            let is_repeated = zone.to_ambiguous_timestamp(civil).is_ambiguous();
            let json = timestamp::format_in(time, zone).unwrap();
            for (text, expected) in [
                (time.0.to_string(), Some(time)),
                ((time.0 / 1000).to_string(), Some(second)),
                (stamp.to_string(), Some(time)),
                (json.clone(), Some(time)),
                (json.replacen('T', " ", 1), Some(time)),
                (timestamp::local_text(&json).unwrap(), (!is_repeated).then_some(time)),
                (civil.strftime("%Y%m%d%H%M%S").to_string(), (!is_repeated).then_some(second)),
            ] {
                assert_eq!(parse_point(&text, NOW, zone).ok(), expected, "case {case}: {text} in {zone:?}");
            }
        }
    }
}
