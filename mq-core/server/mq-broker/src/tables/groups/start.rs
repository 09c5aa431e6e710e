//! The attribute `consume.from`, which sets where a group begins to consume.
//!
//! Without it each client decides this when it first asks for a queue. With it, the group begins every queue at the
//! same time, also one that is added or first read later, so that no message in between is skipped.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::delivery::{self, CONSUME_FROM, CONSUME_ORDER};
use mq_protocol::ids::UnixMillis;
use mq_protocol::lite::LiteGroupSettings;
use mq_protocol::retention::{self, KEEP_UNFINISHED};
use mq_protocol::throttle::{GroupThrottle, PAUSED, RATE};

/// The value of the attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsumeStart {
    First,
    /// Begins with messages stored after the attribute was set.
    Last(UnixMillis),
    Time(UnixMillis),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GroupAttributeError {
    #[error("{0}: write +{0} to set a group's attribute and -{0} to remove it")]
    Unsigned(String),
    #[error(
        "{0} is not an attribute of groups on this broker, which has {CONSUME_FROM}, {RATE}, {PAUSED}, {CONSUME_ORDER}, \
         {KEEP_UNFINISHED} and those of lite topics"
    )]
    Unknown(String),
    #[error("{CONSUME_FROM}={0}: first, last, or timestamp:<milliseconds since 1970> is expected")]
    Value(String),
    #[error("{0}: {1} is expected")]
    InvalidValue(String, &'static str),
}

impl ConsumeStart {
    pub(crate) fn from_group(group: &SubscriptionGroupConfig) -> Option<Self> {
        group.attributes.get(CONSUME_FROM)?.parse().ok()
    }

    /// Returns the new value. A `last` that is already set keeps its time, so that setting it twice skips nothing.
    fn set(requested: &str, held: Option<Self>, now: UnixMillis) -> Result<Self, GroupAttributeError> {
        match (requested, held) {
            ("last", Some(held @ Self::Last(_))) => Ok(held),
            ("last", _) => Ok(Self::Last(now)),
            _ => requested.parse(),
        }
    }
}

impl FromStr for ConsumeStart {
    type Err = GroupAttributeError;

    fn from_str(text: &str) -> Result<Self, GroupAttributeError> {
        let wrong = || GroupAttributeError::Value(text.to_owned());
        let (kind, time) = match text.split_once(':') {
            None if text == "first" => return Ok(Self::First),
            None => return Err(wrong()),
            Some((kind, time)) => (kind, UnixMillis(time.parse().map_err(|_| wrong())?)),
        };
        match kind {
            "last" => Ok(Self::Last(time)),
            "timestamp" => Ok(Self::Time(time)),
            _ => Err(wrong()),
        }
    }
}

impl fmt::Display for ConsumeStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => f.write_str("first"),
            Self::Last(since) => write!(f, "last:{}", since.0),
            Self::Time(time) => write!(f, "timestamp:{}", time.0),
        }
    }
}

type Attributes = BTreeMap<String, String>;

/// Applies a tool's `changes` (`+key` sets, `-key` removes) to the group's attributes.
pub(crate) fn altered(
    held: &Attributes,
    changes: &Attributes,
    now: UnixMillis,
) -> Result<Attributes, GroupAttributeError> {
    let mut altered = held.clone();
    for (signed, value) in changes {
        // Tools that read a group and write it back send its unchanged attributes without `+` or `-`.
        if held.get(signed) == Some(value) {
            continue;
        }
        let (set, key) = match (signed.strip_prefix('+'), signed.strip_prefix('-')) {
            (Some(key), _) => (true, key),
            (_, Some(key)) => (false, key),
            _ => return Err(GroupAttributeError::Unsigned(signed.clone())),
        };
        let check = LiteGroupSettings::check_attribute(key, value)
            .or_else(|| GroupThrottle::check_attribute(key, value))
            .or_else(|| delivery::check_attribute(key, value))
            .or_else(|| retention::check_attribute(key, value));
        if key != CONSUME_FROM && check.is_none() {
            return Err(GroupAttributeError::Unknown(key.to_owned()));
        }
        if !set {
            altered.remove(key);
        } else if let Some(check) = check {
            check.map_err(|expected| GroupAttributeError::InvalidValue(format!("{key}={value}"), expected))?;
            altered.insert(key.to_owned(), value.clone());
        } else {
            let held = held.get(key).and_then(|held| held.parse().ok());
            altered.insert(key.to_owned(), ConsumeStart::set(value, held, now)?.to_string());
        }
    }
    Ok(altered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_set_kept_and_removed() {
        let all = |text: &str| -> Attributes {
            let pair = |pair: &str| pair.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
            text.split_whitespace().filter_map(pair).collect()
        };
        for (held, changes, expected) in [
            ("", "", Ok("")),
            ("", "+consume.from=first", Ok("consume.from=first")),
            ("", "+consume.from=last", Ok("consume.from=last:7")),
            ("consume.from=last:3", "+consume.from=last", Ok("consume.from=last:3")),
            ("consume.from=first", "+consume.from=last", Ok("consume.from=last:7")),
            ("consume.from=last:3", "+consume.from=timestamp:5", Ok("consume.from=timestamp:5")),
            ("consume.from=last:3", "", Ok("consume.from=last:3")),
            ("consume.from=last:3", "consume.from=last:3", Ok("consume.from=last:3")),
            ("consume.from=last:3", "-consume.from=", Ok("")),
            ("", "-consume.from=", Ok("")),
            ("other=1", "+consume.from=first", Ok("other=1 consume.from=first")),
            ("", "consume.from=first", Err(GroupAttributeError::Unsigned("consume.from".into()))),
            ("lite.sub.model=Shared", "+lite.bind.topic=T -lite.sub.model=", Ok("lite.bind.topic=T")),
            (
                "",
                "+lite.sub.model=x",
                Err(GroupAttributeError::InvalidValue("lite.sub.model=x".into(), "Shared or Exclusive")),
            ),
            ("", "+consume.rate=8", Ok("consume.rate=8")),
            ("consume.rate=8", "+consume.rate=2", Ok("consume.rate=2")),
            ("consume.rate=8", "-consume.rate=", Ok("")),
            ("consume.rate=8", "consume.rate=8", Ok("consume.rate=8")),
            ("consume.rate=8", "consume.rate=2", Err(GroupAttributeError::Unsigned(RATE.into()))),
            ("", "consume.rate=8", Err(GroupAttributeError::Unsigned(RATE.into()))),
            ("", "consume.paused=true", Err(GroupAttributeError::Unsigned(PAUSED.into()))),
            ("", "+keep.unfinished=false", Ok("keep.unfinished=false")),
            (
                "",
                "+keep.unfinished=no",
                Err(GroupAttributeError::InvalidValue("keep.unfinished=no".into(), "true or false")),
            ),
            ("", "+other=1", Err(GroupAttributeError::Unknown("other".into()))),
            ("", "+consume.from=timestamp:noon", Err(GroupAttributeError::Value("timestamp:noon".into()))),
            ("", "+consume.from=never:1", Err(GroupAttributeError::Value("never:1".into()))),
            ("", "+consume.from=", Err(GroupAttributeError::Value(String::new()))),
        ] {
            let outcome = altered(&all(held), &all(changes), UnixMillis(7));
            assert_eq!(outcome, expected.map(all), "{held} then {changes}");
        }
    }
}
