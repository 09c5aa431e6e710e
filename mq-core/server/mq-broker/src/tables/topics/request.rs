//! Validates a tool's request for a topic and applies it to the topic's settings.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use mq_protocol::body::{TopicConfig, TopicKind, perm};
use mq_protocol::{lite, topic};

use super::TopicError;
use crate::config::MAX_QUEUES_PER_TOPIC;

/// The attributes of a topic and their values: Apache's, without those that would change how messages are stored.
/// Apache's tools fail on a topic with any other value.
const ATTRIBUTES: [(&str, AllowedAttributeValues); 5] = [
    (
        TopicKind::ATTRIBUTE,
        AllowedAttributeValues::Words(&[
            "NORMAL",
            "FIFO",
            "DELAY",
            "TRANSACTION",
            "PRIORITY",
            "LITE",
            "MIXED",
            "UNSPECIFIED",
        ]),
    ),
    ("queue.type", AllowedAttributeValues::Words(&["SimpleCQ"])),
    ("cleanup.policy", AllowedAttributeValues::Words(&["DELETE"])),
    (RESERVE_TIME, AllowedAttributeValues::FromMinusOne),
    (lite::EXPIRATION, AllowedAttributeValues::Minutes(lite::MAX_EXPIRATION_MINUTES)),
];

pub(super) const RESERVE_TIME: &str = "reserve.time";

/// The values that an attribute may have.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AllowedAttributeValues {
    Words(&'static [&'static str]),
    /// -1 means the broker's own setting.
    FromMinusOne,
    /// At most so many minutes. -1 means never.
    Minutes(i64),
}

impl AllowedAttributeValues {
    fn has(self, value: &str) -> bool {
        match self {
            Self::Words(words) => words.contains(&value),
            Self::FromMinusOne => value.parse::<i64>().is_ok_and(|number| number >= -1),
            Self::Minutes(max) => value.parse::<i64>().is_ok_and(|minutes| (-1..=max).contains(&minutes)),
        }
    }
}

impl fmt::Display for AllowedAttributeValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Words(words) => f.write_str(&words.join(", ")),
            Self::FromMinusOne => f.write_str("a number from -1 on"),
            Self::Minutes(max) => write!(f, "minutes from -1 (never) to {max}"),
        }
    }
}

pub(super) fn attribute_names() -> String {
    ATTRIBUTES.map(|(name, _)| name).join(", ")
}

/// A tool's request for a topic (17).
#[derive(Clone, Debug)]
pub(crate) struct CreateTopicRequest<'r> {
    pub(crate) topic: &'r str,
    pub(crate) read_queues: i64,
    pub(crate) write_queues: i64,
    pub(crate) perm: i64,
    pub(crate) filter_type: Option<&'r str>,
    pub(crate) sys_flag: i32,
    pub(crate) order: bool,
    /// Changes in the form `+key=value,-key`.
    pub(crate) attributes: &'r str,
}

impl CreateTopicRequest<'_> {
    /// Returns the topic's new settings, based on its old ones.
    pub(crate) fn apply_to(&self, held: Option<&TopicConfig>) -> Result<TopicConfig, TopicError> {
        topic::check_topic(self.topic)?;
        if topic::is_system(self.topic) {
            return Err(TopicError::System(self.topic.to_owned()));
        }
        let queues = |field, value: i64| {
            let within = u32::try_from(value).ok().filter(|queues| (1..=MAX_QUEUES_PER_TOPIC).contains(queues));
            within.ok_or_else(|| TopicError::Queues { topic: self.topic.to_owned(), field, value })
        };
        let bits = perm::PRIORITY | perm::READ_WRITE | perm::INHERIT;
        let perm = u32::try_from(self.perm).ok().filter(|perm| perm & !bits == 0);
        Ok(TopicConfig {
            attributes: self.attributes(held)?,
            order: self.order,
            perm: perm.ok_or_else(|| TopicError::Permission { topic: self.topic.to_owned(), value: self.perm })?,
            read_queue_nums: queues("readQueueNums", self.read_queues)?,
            topic_filter_type: self.filter_type.filter(|kind| !kind.is_empty()).unwrap_or("SINGLE_TAG").to_owned(),
            topic_name: self.topic.to_owned(),
            topic_sys_flag: self.sys_flag,
            write_queue_nums: queues("writeQueueNums", self.write_queues)?,
        })
    }

    /// Fails if the request sets a retention that the local files do not reach. It is for a broker without a tier.
    pub(crate) fn check_reserve_time(&self, file_reserved_time: Duration) -> Result<(), TopicError> {
        let limit = file_reserved_time.as_secs() / 3600;
        match self.attributes(None)?.get(RESERVE_TIME).and_then(|hours| hours.parse::<u64>().ok()) {
            Some(hours) if hours > limit => Err(TopicError::ReserveTime { topic: self.topic.to_owned(), hours, limit }),
            _ => Ok(()),
        }
    }

    fn attributes(&self, held: Option<&TopicConfig>) -> Result<BTreeMap<String, String>, TopicError> {
        let mut attributes = held.map(|held| held.attributes.clone()).unwrap_or_default();
        for attribute in self.attributes.split(',').map(str::trim).filter(|attribute| !attribute.is_empty()) {
            let wrong = || TopicError::Attribute { topic: self.topic.to_owned(), attribute: attribute.to_owned() };
            let known = |name: &str| ATTRIBUTES.into_iter().find(|(known, _)| *known == name).ok_or_else(wrong);
            if let Some(name) = attribute.strip_prefix('-') {
                attributes.remove(known(name)?.0);
            } else {
                let (name, value) =
                    attribute.strip_prefix('+').and_then(|pair| pair.split_once('=')).ok_or_else(wrong)?;
                let (name, allowed) = known(name)?;
                if !allowed.has(value) {
                    let topic = self.topic.to_owned();
                    let value = value.to_owned();
                    return Err(TopicError::AttributeValue { topic, name, value, allowed });
                }
                attributes.insert(name.to_owned(), value.to_owned());
            }
        }
        Ok(attributes)
    }
}
