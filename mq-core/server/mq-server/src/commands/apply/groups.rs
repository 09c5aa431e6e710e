//! A consumer group in the file, and the changes of a group that can lose messages.

use anyhow::{Context, Result, anyhow};
use jiff::Timestamp;
use mq_protocol::body::{RetryPolicy, SubscriptionGroupConfig};
use mq_protocol::delivery::{CONSUME_FROM, CONSUME_ORDER};
use mq_protocol::lite::BIND_TOPIC;
use mq_protocol::retention::{KEEP_UNFINISHED, keeps_unfinished};
use mq_protocol::throttle::{PAUSED, RATE};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::definition::{Attributes, Definition, all_attributes, other_attributes, reasons};
use super::settings::{Settings, flatten};
use super::unique_keys::unique_keys;
use crate::options::retry_intervals::RetryIntervals;

/// The file cannot set a pause, so that a deployment does not end one during an incident.
const ATTRIBUTES_WITH_FIELD: [&str; 5] = [CONSUME_ORDER, CONSUME_FROM, KEEP_UNFINISHED, RATE, PAUSED];

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an object with a group's settings")]
pub(super) struct DeclaredGroup {
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_max_times: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_intervals: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    order: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    orderly: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_unfinished: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consume_timeout_minute: Option<u32>,
    #[serde(default, deserialize_with = "unique_keys", skip_serializing_if = "Attributes::is_empty")]
    attributes: Attributes,
}

impl Definition for SubscriptionGroupConfig {
    const KIND: &'static str = "group";
    type Declared = DeclaredGroup;

    fn blank(name: &str) -> Self {
        Self { group_name: name.to_owned(), ..Self::default() }
    }

    fn name(&self) -> &str {
        &self.group_name
    }

    fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    fn with_attributes(self, attributes: Attributes) -> Self {
        Self { attributes, ..self }
    }

    /// A copy that a consumer has created has only defaults.
    fn rank(&self) -> u32 {
        u32::from(*self != Self::blank(&self.group_name))
    }

    fn declare(&self) -> DeclaredGroup {
        let default = Self::default();
        let timeout = self.consume_timeout_minute;
        DeclaredGroup {
            retry_max_times: (self.retry_max_times != default.retry_max_times).then_some(self.retry_max_times),
            retry_intervals: intervals(self).map(|intervals| intervals.to_string()),
            order: self.attributes.get(CONSUME_ORDER).cloned(),
            orderly: self.consume_message_orderly,
            from: start(self),
            keep_unfinished: self.attributes.get(KEEP_UNFINISHED).and_then(|keeps| keeps.parse().ok()),
            rate: self.attributes.get(RATE).and_then(|rate| rate.parse().ok()),
            consume_timeout_minute: (timeout != default.consume_timeout_minute).then_some(timeout),
            attributes: other_attributes(&self.attributes, &ATTRIBUTES_WITH_FIELD),
        }
    }

    fn resolve(self, declared: &DeclaredGroup) -> Result<Self> {
        let default = Self::default();
        let wanted = declared.retry_intervals.as_deref().map(str::parse::<RetryIntervals>).transpose();
        let wanted = wanted.map_err(|reason| anyhow!("retryIntervals: {reason}"))?;
        let group_retry_policy = if wanted == intervals(&self) {
            self.group_retry_policy.clone()
        } else {
            wanted.as_ref().map_or(default.group_retry_policy, RetryIntervals::to_policy)
        };
        // `end` has become the time at which it was first set.
        let from = if declared.from == start(&self) {
            self.attributes.get(CONSUME_FROM).cloned()
        } else {
            declared.from.as_deref().map(parse_start).transpose()?
        };
        let values = [
            declared.order.clone(),
            from,
            declared.keep_unfinished.map(|keeps| keeps.to_string()),
            declared.rate.map(|rate| rate.to_string()),
            self.attributes.get(PAUSED).cloned(),
        ];
        Ok(Self {
            retry_max_times: declared.retry_max_times.unwrap_or(default.retry_max_times),
            group_retry_policy,
            consume_message_orderly: declared.orderly,
            consume_timeout_minute: declared.consume_timeout_minute.unwrap_or(default.consume_timeout_minute),
            attributes: all_attributes(&declared.attributes, ATTRIBUTES_WITH_FIELD, values)?,
            ..self
        })
    }

    fn settings(&self) -> Settings {
        let policy = &self.group_retry_policy;
        let has_other_policy = intervals(self).is_none() && RetryPolicy::from_json(policy).is_some();
        let without_field = json!({
            "brokerId": self.broker_id,
            "consumeBroadcastEnable": self.consume_broadcast_enable,
            "consumeEnable": self.consume_enable,
            "consumeFromMinEnable": self.consume_from_min_enable,
            "groupRetryPolicy": has_other_policy.then_some(policy),
            "groupSysFlag": self.group_sys_flag,
            "notifyConsumerIdsChangedEnable": self.notify_consumer_ids_changed_enable,
            "paused": self.attributes.get(PAUSED),
            "retryQueueNums": self.retry_queue_nums,
            "whichBrokerWhenConsumeSlowly": self.which_broker_when_consume_slowly,
        });
        flatten([json!(self.declare()), without_field])
    }

    fn losses(&self, held: Option<&Self>) -> Vec<&'static str> {
        let Some(held) = held else { return Vec::new() };
        let from = start(self);
        let is_rebound = self.attributes.get(BIND_TOPIC) != held.attributes.get(BIND_TOPIC);
        reasons(&[
            (keeps_unfinished(held) && !keeps_unfinished(self), "its unread messages and dead letters expire"),
            (
                from != start(held) && from.as_deref() != Some("start"),
                "it may skip messages in queues that it has not read yet",
            ),
            (is_rebound, "it no longer gets the messages of the topics that it has read"),
        ])
    }

    fn mqadmin_fields() -> Value {
        let mut fields = json!(Self::default());
        fields["attributes"] = Value::Null;
        // Only Apache's broker stores it.
        fields["subscriptionDataSet"] = Value::Null;
        fields["groupRetryPolicy"] = json!({
            "type": null,
            "customizedRetryPolicy": {"next": null},
            "exponentialRetryPolicy": {"initial": null, "max": null, "multiplier": null},
        });
        fields
    }
}

/// Returns the group's retry intervals if the file can state them. Apache's tools can also set milliseconds, for example.
fn intervals(group: &SubscriptionGroupConfig) -> Option<RetryIntervals> {
    RetryIntervals::from_policy(&group.group_retry_policy)?.to_string().parse().ok()
}

/// Returns the file's field `from`.
fn start(group: &SubscriptionGroupConfig) -> Option<String> {
    let attribute = group.attributes.get(CONSUME_FROM)?.as_str();
    match attribute.split_once(':').unwrap_or((attribute, "")) {
        ("first", _) => Some("start".to_owned()),
        ("last", _) => Some("end".to_owned()),
        (_, millis) => Some(Timestamp::from_millisecond(millis.parse().ok()?).ok()?.to_string()),
    }
}

/// Returns the attribute for the file's field `from`. A local or relative time would mean something else in each run.
fn parse_start(text: &str) -> Result<String> {
    match text {
        "start" => Ok("first".to_owned()),
        "end" => Ok("last".to_owned()),
        _ => {
            let time = text.parse::<Timestamp>().ok();
            let time = time.context("from: write start, end, or a time such as 2026-11-21T12:00:00+08:00")?;
            Ok(format!("timestamp:{}", time.as_millisecond()))
        }
    }
}
