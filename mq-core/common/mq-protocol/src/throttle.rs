//! The attributes of a consumer group that limit its rate or pause it. Only Checkback's brokers have them.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::body::SubscriptionGroupConfig;
use crate::ids::UnixMillis;

/// Messages a second for the whole group, on all brokers together.
pub const RATE: &str = "consume.rate";
/// `true`, or the end of the pause in Unix milliseconds.
pub const PAUSED: &str = "consume.paused";

/// The rate and the pause of a group on one broker. The default has neither.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct GroupThrottle {
    /// Messages a second on all brokers together.
    pub rate: Option<u32>,
    pub pause: Option<Pause>,
}

/// A longer pause compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pause {
    Until(UnixMillis),
    Indefinite,
}

impl GroupThrottle {
    /// Returns what applies to a group at `now`. A pause that has ended is left out.
    #[must_use]
    pub fn from_group(group: &SubscriptionGroupConfig, now: UnixMillis) -> Self {
        let value = |key: &str| group.attributes.get(key).map(String::as_str);
        let rate = value(RATE).and_then(parse_rate);
        Self { rate, pause: value(PAUSED).and_then(parse_pause).filter(|pause| *pause > Pause::Until(now)) }
    }

    /// Checks the value of an attribute. The error says what is expected. `None`: the key is not one of this module.
    #[must_use]
    pub fn check_attribute(key: &str, value: &str) -> Option<Result<(), &'static str>> {
        let (is_valid, expected) = match key {
            RATE => (parse_rate(value).is_some(), "a whole number above 0 (`mq admin group pause` stops a group)"),
            PAUSED => (parse_pause(value).is_some(), "true or a time in milliseconds since 1970"),
            _ => return None,
        };
        Some(if is_valid { Ok(()) } else { Err(expected) })
    }

    /// Returns true if the group has a rate or is paused.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.rate.is_some() || self.pause.is_some()
    }

    /// Returns how long the whole rate takes for `backlog` messages if no more arrive, including the rest of
    /// a pause. `None`: the group has no rate, or its pause has no end.
    #[must_use]
    pub fn drain_time(&self, backlog: u64, now: UnixMillis) -> Option<Duration> {
        let delivery = Duration::try_from_secs_f64(backlog as f64 / f64::from(self.rate?)).ok()?;
        match self.pause {
            Some(Pause::Indefinite) => None,
            Some(Pause::Until(end)) if backlog > 0 => delivery.checked_add(end.since(now)),
            _ => Some(delivery),
        }
    }
}

fn parse_rate(text: &str) -> Option<u32> {
    text.parse().ok().map(NonZeroU32::get)
}

fn parse_pause(text: &str) -> Option<Pause> {
    if text == "true" { Some(Pause::Indefinite) } else { text.parse().ok().map(UnixMillis).map(Pause::Until) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_time_is_the_backlog_at_the_rate_plus_the_rest_of_the_pause() {
        let now = UnixMillis(5_000);
        for (attributes, backlog, seconds) in [
            (vec![], 100, None),
            (vec![(RATE, "10")], 100, Some(10)),
            (vec![(RATE, "10"), (PAUSED, "true")], 100, None),
            (vec![(RATE, "10"), (PAUSED, "8000")], 100, Some(13)),
            (vec![(RATE, "10"), (PAUSED, "8000")], 0, Some(0)),
            (vec![(RATE, "10"), (PAUSED, "4000")], 100, Some(10)),
        ] {
            let attributes = attributes.into_iter().map(|(key, value): (&str, &str)| (key.into(), value.into()));
            let group = SubscriptionGroupConfig { attributes: attributes.collect(), ..Default::default() };
            let time = GroupThrottle::from_group(&group, now).drain_time(backlog, now);
            assert_eq!(time, seconds.map(Duration::from_secs), "{:?}", group.attributes);
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (key, value) in [(RATE, "0"), (RATE, "-1"), (PAUSED, "no")] {
            assert!(matches!(GroupThrottle::check_attribute(key, value), Some(Err(_))), "{key}={value}");
        }
    }
}
