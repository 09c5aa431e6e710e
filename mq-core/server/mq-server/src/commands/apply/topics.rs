//! A topic in the file, and the changes of a topic that can lose messages.

use anyhow::{Result, anyhow};
use mq_admin::TopicSettings;
use mq_protocol::body::{TopicConfig, TopicKind, perm};
use mq_protocol::lite;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::definition::{Attributes, Definition, all_attributes, other_attributes, reasons};
use super::settings::{Settings, flatten};
use super::unique_keys::unique_keys;
use crate::options::time::parse_retention_hours;

const ATTRIBUTES_WITH_FIELD: [&str; 2] = [TopicKind::ATTRIBUTE, TopicSettings::RETENTION_ATTRIBUTE];

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an object with a topic's settings")]
pub(super) struct DeclaredTopic {
    queues: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    write_queues: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    perm: Option<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention: Option<String>,
    #[serde(default, deserialize_with = "unique_keys", skip_serializing_if = "Attributes::is_empty")]
    attributes: Attributes,
}

impl Definition for TopicConfig {
    const KIND: &'static str = "topic";
    type Declared = DeclaredTopic;

    fn blank(name: &str) -> Self {
        Self::new(name, 0, perm::READ_WRITE)
    }

    fn name(&self) -> &str {
        &self.topic_name
    }

    fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    fn with_attributes(self, attributes: Attributes) -> Self {
        Self { attributes, ..self }
    }

    fn rank(&self) -> u32 {
        self.read_queue_nums
    }

    fn declare(&self) -> DeclaredTopic {
        let is_restricted = (self.perm & perm::READ_WRITE) != perm::READ_WRITE;
        DeclaredTopic {
            queues: self.read_queue_nums,
            write_queues: (self.write_queue_nums != self.read_queue_nums).then_some(self.write_queue_nums),
            perm: is_restricted.then(|| perm::letters(self.perm).to_owned()),
            kind: self.attributes.get(TopicKind::ATTRIBUTE).cloned(),
            retention: TopicSettings::retention_hours(self).map(retention_text),
            attributes: other_attributes(&self.attributes, &ATTRIBUTES_WITH_FIELD),
        }
    }

    fn resolve(self, declared: &DeclaredTopic) -> Result<Self> {
        let access = match declared.perm.as_deref() {
            None => perm::READ_WRITE,
            Some("none") => 0,
            Some(letters) => perm::parse(letters).map_err(|reason| anyhow!("perm: {reason}"))?,
        };
        let hours = declared.retention.as_deref().map(parse_retention_hours).transpose();
        let hours = hours.map_err(|reason| anyhow!("retention: {reason}"))?.filter(|hours| *hours > 0);
        let values = [declared.kind.clone(), hours.map(|hours| hours.to_string())];
        Ok(Self {
            read_queue_nums: declared.queues,
            write_queue_nums: declared.write_queues.unwrap_or(declared.queues),
            perm: (self.perm & !perm::READ_WRITE) | access,
            attributes: all_attributes(&declared.attributes, ATTRIBUTES_WITH_FIELD, values)?,
            ..self
        })
    }

    fn settings(&self) -> Settings {
        let without_field = json!({
            "otherPermBits": self.perm & !perm::READ_WRITE,
            "order": self.order,
            "topicFilterType": self.topic_filter_type,
            "topicSysFlag": self.topic_sys_flag,
        });
        flatten([json!(self.declare()), without_field])
    }

    fn losses(&self, held: Option<&Self>) -> Vec<&'static str> {
        let has_unread_queues = unread_queues(self) > held.map_or(0, unread_queues);
        let mut losses = reasons(&[(has_unread_queues, "producers write to queues that nobody reads")]);
        let Some(held) = held else { return losses };
        let (old_hours, new_hours) = (TopicSettings::retention_hours(held), TopicSettings::retention_hours(self));
        losses.extend(reasons(&[
            (self.read_queue_nums < held.read_queue_nums, "nobody reads what is left in the removed queues"),
            (is_shorter(old_hours, new_hours), "older messages expire, even if a group has not finished them"),
            (old_hours.is_some() && new_hours.is_none(), "older messages expire if the broker's retention is shorter"),
            (
                lite::is_parent(self) != lite::is_parent(held),
                "the groups of lite topics and of others keep different offsets",
            ),
            (is_shorter(lite::expiration(held), lite::expiration(self)), "idle lite topics expire sooner"),
        ]));
        losses
    }

    fn mqadmin_fields() -> Value {
        let mut fields = json!(Self::default());
        fields["attributes"] = Value::Null;
        fields
    }
}

fn retention_text(hours: u64) -> String {
    if hours.is_multiple_of(24) { format!("{}d", hours / 24) } else { format!("{hours}h") }
}

fn unread_queues(topic: &TopicConfig) -> u32 {
    topic.write_queue_nums.saturating_sub(topic.read_queue_nums)
}

/// `None` is no limit.
fn is_shorter<T: Ord>(old: Option<T>, new: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}
