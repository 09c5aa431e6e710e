//! The attributes of a consumer group that limit its rate or pause it. Only Checkback's brokers have them.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use crate::body::SubscriptionGroupConfig;
use crate::ids::UnixMillis;

/// Messages a second for the whole group, on all broker names together.
pub const RATE: &str = "consume.rate";
/// The part of [`RATE`] that one broker name delivers, in messages a second. It defaults to the whole rate.
pub const SHARE: &str = "consume.rate.share";
/// The [`SHARE`] of every broker name, as in `a:150;b:50`. It lets one definition of a group serve the whole cluster.
pub const SHARES: &str = "consume.rate.shares";
/// `true`, or the end of the pause in Unix milliseconds.
pub const PAUSED: &str = "consume.paused";

/// The rate and the pause of a group on one broker name. The default has neither.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct GroupThrottle {
    pub rate: Option<RateLimit>,
    pub pause: Option<Pause>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimit {
    /// Messages a second on all broker names together.
    pub per_second: u32,
    /// Messages a second on this broker name. It is greater than zero.
    pub share: f64,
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
        let rate = value(RATE).and_then(parse_rate).map(|per_second| RateLimit {
            per_second,
            share: value(SHARE).and_then(parse_share).unwrap_or(f64::from(per_second)),
        });
        Self { rate, pause: value(PAUSED).and_then(parse_pause).filter(|pause| *pause > Pause::Until(now)) }
    }

    /// Checks the value of an attribute. The error says what is expected. `None`: the key is not one of this module.
    #[must_use]
    pub fn check_attribute(key: &str, value: &str) -> Option<Result<(), &'static str>> {
        let (is_valid, expected) = match key {
            RATE => (parse_rate(value).is_some(), "a whole number above 0 (`mq admin group pause` stops a group)"),
            SHARE => (parse_share(value).is_some(), "a number above 0"),
            SHARES => (parse_shares(value).is_some(), "a list such as broker-a:150;broker-b:50"),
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

    /// Returns how long this broker name needs to deliver `backlog` messages if no more arrive, including the rest of
    /// a pause. `None`: the group has no rate, or its pause has no end.
    #[must_use]
    pub fn drain_time(&self, backlog: u64, now: UnixMillis) -> Option<Duration> {
        let delivery = Duration::try_from_secs_f64(backlog as f64 / self.rate?.share).ok()?;
        match self.pause {
            Some(Pause::Indefinite) => None,
            Some(Pause::Until(end)) if backlog > 0 => delivery.checked_add(end.since(now)),
            _ => Some(delivery),
        }
    }
}

/// Sets a group's [`SHARE`] from its [`SHARES`], if it has them. A broker name that is not listed gets the average.
pub fn select_share(group: &mut SubscriptionGroupConfig, broker: &str) {
    let Some(shares) = group.attributes.get(SHARES).map(String::as_str).and_then(parse_shares) else { return };
    let average = shares.values().sum::<f64>() / shares.len() as f64;
    let share = shares.get(broker).copied().unwrap_or(average);
    group.attributes.insert(SHARE.to_owned(), share.to_string());
}

fn parse_shares(text: &str) -> Option<BTreeMap<String, f64>> {
    let mut shares = BTreeMap::new();
    for part in text.split(';') {
        let (broker, share) = part.rsplit_once(':')?;
        shares.insert(broker.to_owned(), parse_share(share)?);
    }
    Some(shares)
}

fn parse_rate(text: &str) -> Option<u32> {
    text.parse().ok().map(NonZeroU32::get)
}

fn parse_share(text: &str) -> Option<f64> {
    text.parse::<f64>().ok().filter(|share| *share > 0.0 && *share <= f64::from(u32::MAX))
}

fn parse_pause(text: &str) -> Option<Pause> {
    if text == "true" { Some(Pause::Indefinite) } else { text.parse().ok().map(UnixMillis).map(Pause::Until) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_name_gets_its_listed_share_or_the_average() {
        let attributes = [(SHARES.to_owned(), "a:150;b:50".to_owned())].into();
        let mut group = SubscriptionGroupConfig { attributes, ..SubscriptionGroupConfig::default() };
        for (broker, share) in [("a", "150"), ("b", "50"), ("c", "100")] {
            select_share(&mut group, broker);
            assert_eq!(group.attributes[SHARE], share);
        }
    }

    #[test]
    fn drain_time_is_the_backlog_at_the_share_plus_the_rest_of_the_pause() {
        let now = UnixMillis(5_000);
        for (attributes, backlog, seconds) in [
            (vec![], 100, None),
            (vec![(RATE, "10")], 100, Some(10)),
            (vec![(RATE, "10"), (SHARE, "0.5")], 100, Some(200)),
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
        for (key, value) in [(RATE, "0"), (RATE, "-1"), (SHARE, "0"), (SHARE, "NaN"), (SHARE, "inf"), (PAUSED, "no")] {
            assert!(matches!(GroupThrottle::check_attribute(key, value), Some(Err(_))), "{key}={value}");
        }
    }
}
