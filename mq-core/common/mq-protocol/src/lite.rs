//! The names of lite topics, and the attributes that make a topic their parent and a group their consumer.
//!
//! A lite topic is an ordered sequence of its parent's messages: those whose property `__LITE_TOPIC` has its name.

use std::time::Duration;

use crate::body::{SubscriptionGroupConfig, TopicConfig, TopicKind};

/// Limit of a lite topic's name, as in Apache's proxy.
pub const MAX_NAME_BYTES: usize = 64;
/// The topic attribute with the minutes after its last message at which a lite topic expires. -1 means never.
pub const EXPIRATION: &str = "lite.topic.expiration";
/// Limit of [`EXPIRATION`], as in Apache's broker: 30 days.
pub const MAX_EXPIRATION_MINUTES: i64 = 30 * 24 * 60;
/// No lite topic expires earlier, as in Apache's broker, so that its consumers can survive a short outage.
const MIN_EXPIRATION: Duration = Duration::from_secs(15 * 60);

/// The group attribute that names the parent.
pub const BIND_TOPIC: &str = "lite.bind.topic";
const MODEL: &str = "lite.sub.model";
const QUOTA: &str = "lite.sub.client.quota";
const WILDCARD: &str = "lite.sub.wildcard";
const REWIND_ON_TAKEOVER: &str = "lite.sub.reset.offset.exclusive";
const REWIND_ON_UNSUBSCRIBE: &str = "lite.sub.reset.offset.unsubscribe";
/// Sizes a buffer that only Apache's broker has. It is accepted, so that a group can be imported.
const MAX_EVENTS: &str = "lite.sub.client.max.event.cnt";
/// Apache's default of a client's subscriptions.
const DEFAULT_QUOTA: usize = 2000;

#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
}

/// Returns the name by which Apache's tools show a lite topic.
#[must_use]
pub fn qualified_name(parent: &str, name: &str) -> String {
    format!("%LMQ%${parent}${name}")
}

#[must_use]
pub fn is_parent(topic: &TopicConfig) -> bool {
    TopicKind::from_attribute(topic) == TopicKind::Lite
}

/// Returns the parent's attribute [`EXPIRATION`].
#[must_use]
pub fn expiration_minutes(parent: &TopicConfig) -> i32 {
    parent.attributes.get(EXPIRATION).and_then(|minutes| minutes.parse().ok()).unwrap_or(-1)
}

/// Returns how long after its last message a lite topic of this parent expires. `None`: never.
#[must_use]
pub fn expiration(parent: &TopicConfig) -> Option<Duration> {
    let minutes = u64::try_from(expiration_minutes(parent)).ok().filter(|minutes| *minutes > 0)?;
    Some(Duration::from_secs(minutes * 60).max(MIN_EXPIRATION))
}

/// The attributes of a group that consumes lite topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiteGroupSettings {
    pub parent: String,
    /// True if a lite topic has one subscriber in the group: the newest.
    pub is_exclusive: bool,
    /// True if the group receives every lite topic of the parent, without subscriptions.
    pub is_wildcard: bool,
    /// Limit of one client's subscriptions.
    pub quota: usize,
    /// True if the new subscriber of an exclusive lite topic begins at its first message.
    pub rewinds_on_takeover: bool,
    pub rewinds_on_unsubscribe: bool,
}

impl LiteGroupSettings {
    /// `None`: the group is an ordinary one.
    #[must_use]
    pub fn from_group(group: &SubscriptionGroupConfig) -> Option<Self> {
        let value = |key: &str| group.attributes.get(key).map(String::as_str);
        Some(Self {
            parent: value(BIND_TOPIC)?.to_owned(),
            is_exclusive: value(MODEL) == Some("Exclusive"),
            is_wildcard: value(WILDCARD).is_some_and(|wildcard| wildcard != "false"),
            // -1 means no limit.
            quota: value(QUOTA).map_or(DEFAULT_QUOTA, |quota| quota.parse().unwrap_or(usize::MAX)),
            rewinds_on_takeover: value(REWIND_ON_TAKEOVER) == Some("true"),
            rewinds_on_unsubscribe: value(REWIND_ON_UNSUBSCRIBE) == Some("true"),
        })
    }

    /// Checks the value of a group attribute. The error says what is expected. `None`: it is no lite attribute.
    #[must_use]
    pub fn check_attribute(key: &str, value: &str) -> Option<Result<(), &'static str>> {
        let (is_valid, expected) = match key {
            BIND_TOPIC => (crate::topic::check_topic(value).is_ok(), "the name of a topic"),
            MODEL => (matches!(value, "Shared" | "Exclusive"), "Shared or Exclusive"),
            QUOTA | MAX_EVENTS => (value.parse::<i64>().is_ok_and(|number| number >= -1), "a number from -1 on"),
            REWIND_ON_TAKEOVER | REWIND_ON_UNSUBSCRIBE => (matches!(value, "true" | "false"), "true or false"),
            WILDCARD => (!value.is_empty(), "true or false"),
            _ => return None,
        };
        Some(if is_valid { Ok(()) } else { Err(expected) })
    }
}
