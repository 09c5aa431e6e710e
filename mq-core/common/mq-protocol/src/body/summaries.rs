//! What operators see of a whole broker in one response: our own codes 7008 to 7011. Times are in Unix milliseconds.

use serde::{Deserialize, Serialize};

use super::TopicConfig;
use crate::topic;

/// What a topic is for. Topics of users have the kind of their attribute `message.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum TopicKind {
    Normal,
    Fifo,
    Delay,
    Transaction,
    Priority,
    Lite,
    Mixed,
    Unspecified,
    Retry,
    DeadLetter,
    System,
}

impl TopicKind {
    pub const USER_KINDS: [Self; 8] = [
        Self::Normal,
        Self::Fifo,
        Self::Delay,
        Self::Transaction,
        Self::Priority,
        Self::Lite,
        Self::Mixed,
        Self::Unspecified,
    ];
    pub const ATTRIBUTE: &str = "message.type";

    /// Returns the kind of a topic on the broker with this name in this cluster.
    #[must_use]
    pub fn from_config(config: &TopicConfig, cluster: &str, broker: &str) -> Self {
        let name = config.topic_name.as_str();
        if topic::is_retry(name) {
            return Self::Retry;
        }
        if topic::is_dead_letter(name) {
            return Self::DeadLetter;
        }
        if topic::is_system(name) || name.starts_with("RMQ_SYS_") || topic::is_named_after(name, cluster, broker) {
            return Self::System;
        }
        Self::from_attribute(config)
    }

    /// Returns the kind that a topic's attribute names, whatever the topic's name is.
    #[must_use]
    pub fn from_attribute(config: &TopicConfig) -> Self {
        let wanted = config.attributes.get(Self::ATTRIBUTE).map(String::as_str);
        Self::USER_KINDS.into_iter().find(|kind| kind.attribute() == wanted).unwrap_or(Self::Unspecified)
    }

    /// Returns the value of [`Self::ATTRIBUTE`]. `None`: users cannot choose this kind.
    #[must_use]
    pub fn attribute(self) -> Option<&'static str> {
        match self {
            Self::Normal => Some("NORMAL"),
            Self::Fifo => Some("FIFO"),
            Self::Delay => Some("DELAY"),
            Self::Transaction => Some("TRANSACTION"),
            Self::Priority => Some("PRIORITY"),
            Self::Lite => Some("LITE"),
            Self::Mixed => Some("MIXED"),
            Self::Unspecified => Some("UNSPECIFIED"),
            Self::Retry | Self::DeadLetter | Self::System => None,
        }
    }
}

/// LIST_TOPICS (7008): a page of the topics, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicListQuery {
    /// Without kinds, topics of all kinds are listed.
    pub kinds: Vec<TopicKind>,
    /// A part of the name, in any case.
    pub search: String,
    pub skip: u32,
    pub limit: u32,
}

impl TopicListQuery {
    /// Selects the page from the topics of one broker. The rows have no statistics of the store yet.
    pub fn page<'t>(
        &self,
        topics: impl Iterator<Item = &'t TopicConfig>,
        cluster: &str,
        broker: &str,
    ) -> TopicSummaries {
        let mut found: Vec<(&TopicConfig, TopicKind)> = topics
            .filter(|config| name_matches(&config.topic_name, &self.search))
            .map(|config| (config, TopicKind::from_config(config, cluster, broker)))
            .filter(|(_, kind)| self.kinds.is_empty() || self.kinds.contains(kind))
            .collect();
        let total = found.len();
        let end = self.skip.saturating_add(self.limit) as usize;
        if end < total {
            found.select_nth_unstable_by_key(end, |&(config, _)| &config.topic_name);
            found.truncate(end);
        }
        found.sort_unstable_by_key(|&(config, _)| &config.topic_name);
        let row = |(config, kind): (&TopicConfig, TopicKind)| TopicSummary {
            name: config.topic_name.clone(),
            kind,
            queues: config.read_queue_nums.max(config.write_queue_nums),
            perm: config.perm,
            messages: None,
            rate: None,
        };
        TopicSummaries { rows: found.into_iter().skip(self.skip as usize).map(row).collect(), total }
    }
}

/// Returns true if the name of a topic or group has this part, in any case.
#[must_use]
pub fn name_matches(name: &str, part: &str) -> bool {
    part.is_empty() || name.as_bytes().windows(part.len()).any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

/// The response to 7008.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicSummaries {
    pub rows: Vec<TopicSummary>,
    /// The number of topics on all pages.
    pub total: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicSummary {
    pub name: String,
    pub kind: TopicKind,
    pub queues: u32,
    pub perm: u32,
    /// The messages on disk.
    pub messages: Option<u64>,
    /// Messages a second, over the last minute.
    pub rate: Option<f64>,
}

/// A row of the response to LIST_GROUPS (7009), which has all groups. Most values of most groups are zero, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupSummary {
    pub name: String,
    /// The connected consumers. `None`: nobody has asked for them yet.
    pub members: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub lag: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub in_flight: u64,
    /// The store time of the oldest message that the group has not consumed.
    #[serde(skip_serializing_if = "is_default")]
    pub waiting_since: Option<i64>,
    /// Messages a second, over the last minute.
    #[serde(skip_serializing_if = "is_default")]
    pub rate: f64,
    /// The dead letters on disk.
    #[serde(skip_serializing_if = "is_default")]
    pub dead_letters: u64,
    /// The dead letters that are neither resent nor dismissed.
    #[serde(skip_serializing_if = "is_default")]
    pub open_dead_letters: u64,
    /// The unconsumed messages that are not kept for the group, and have reached three quarters of their retention.
    #[serde(skip_serializing_if = "is_default")]
    pub expiring: u64,
    /// The open dead letters of that kind.
    #[serde(skip_serializing_if = "is_default")]
    pub expiring_dead_letters: u64,
    /// True if the broker deletes no message that the group has not finished.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_unfinished: bool,
    /// What the broker stores beyond the retention, because the group has not finished it.
    #[serde(skip_serializing_if = "is_default")]
    pub held: Vec<crate::retention::HeldMessages>,
    /// True if the group has a rate or is paused.
    #[serde(skip_serializing_if = "is_default")]
    pub is_throttled: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub is_paused: bool,
    /// True if the group's `consumeEnable` is off.
    #[serde(skip_serializing_if = "is_default")]
    pub is_disabled: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The response to LIST_DUE (7010): messages that wait for a later time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledMessageSummary {
    /// For how long the oldest timer has been overdue.
    pub late_seconds: u64,
    /// Timers by the time that is left.
    pub ranges: Vec<DueTimeBucket>,
    /// Timers by their topic; the topic with the most comes first.
    pub topics: Vec<TopicTimerCount>,
    pub levels: Vec<DelayLevelBacklog>,
    /// The first messages of timers and delay levels.
    pub next: Vec<DueMessage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DueTimeBucket {
    /// The range begins where the previous one ends. The last one has no end.
    pub within_seconds: Option<u64>,
    pub messages: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicTimerCount {
    pub topic: String,
    pub messages: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DelayLevelBacklog {
    pub level: u32,
    pub delay_ms: u64,
    pub messages: u64,
    pub next_due_at: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DueMessage {
    pub due_at: i64,
    /// The row of a single message has 1. A slot with too many timers to read has one row with their number, and no texts.
    pub messages: u64,
    pub topic: String,
    /// The unique key.
    pub id: String,
    pub keys: String,
    pub offset_id: String,
    /// The delay level. A timer has none.
    pub level: Option<u32>,
}

/// A row of the response to LIST_AUDIT (7011), which has the newest lines of the audit file, newest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AuditLine {
    pub at: i64,
    /// The operator's name and address.
    pub by: String,
    pub action: String,
    /// What the action changed in a user or an access list. Only a Super user gets it.
    pub change: Option<String>,
    pub group: Option<String>,
    pub transaction: Option<String>,
    pub outcome: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(name: &str, kind: Option<&str>) -> TopicConfig {
        let attributes = kind.map(|kind| (TopicKind::ATTRIBUTE.to_owned(), kind.to_owned())).into_iter().collect();
        TopicConfig { attributes, ..TopicConfig::new(name, 4, 6) }
    }

    #[test]
    fn a_topic_has_the_kind_of_its_name_or_of_its_attribute() {
        for (name, attribute, kind) in [
            ("orders", None, TopicKind::Unspecified),
            ("orders", Some("FIFO"), TopicKind::Fifo),
            ("orders", Some("PRIORITY"), TopicKind::Priority),
            ("orders", Some("LITE"), TopicKind::Lite),
            ("orders", Some("MIXED"), TopicKind::Mixed),
            ("%RETRY%packers", None, TopicKind::Retry),
            ("%DLQ%packers", None, TopicKind::DeadLetter),
            ("TBW102", None, TopicKind::System),
            ("RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC", None, TopicKind::System),
            ("broker-a", None, TopicKind::System),
            ("C_REPLY_TOPIC", None, TopicKind::System),
            ("other_REPLY_TOPIC", None, TopicKind::Unspecified),
        ] {
            assert_eq!(TopicKind::from_config(&typed(name, attribute), "C", "broker-a"), kind, "{name}");
        }
    }

    #[test]
    fn pages_have_every_wanted_topic_once_and_in_order() {
        let names = (0..25).rev().map(|number| format!("Orders-{number:02}")).chain(["%DLQ%orders".into(), "x".into()]);
        let topics: Vec<TopicConfig> = names.map(|name| typed(&name, None)).collect();
        let page = |skip| {
            let query =
                TopicListQuery { kinds: TopicKind::USER_KINDS.into(), search: "oRDERS".into(), skip, limit: 10 };
            query.page(topics.iter(), "C", "broker-a")
        };
        let listed: Vec<String> =
            [0, 10, 20, 30].into_iter().flat_map(|skip| page(skip).rows).map(|row| row.name).collect();
        assert_eq!(listed, (0..25).map(|number| format!("Orders-{number:02}")).collect::<Vec<_>>());
        assert_eq!(page(20).total, 25);
    }
}
