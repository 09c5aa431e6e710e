//! Which consumer groups keep their unfinished messages beyond the retention. Only Checkback's brokers do that.

use serde::{Deserialize, Serialize};

use crate::body::SubscriptionGroupConfig;
use crate::ids::{QueueId, QueueOffset, UnixMillis};
use crate::topic;

/// The attribute of a group. With `false`, its unread messages and dead letters expire like all others.
pub const KEEP_UNFINISHED: &str = "keep.unfinished";
/// The prefixes of groups that live as long as one process: Spring Cloud Stream's anonymous ones, and those of `mq bench`.
const TRANSIENT_PREFIXES: [&str; 2] = ["anonymous_", "mq-bench-"];

/// Returns true if the broker deletes no message that this group has not finished.
#[must_use]
pub fn keeps_unfinished(group: &SubscriptionGroupConfig) -> bool {
    let chosen = group.attributes.get(KEEP_UNFINISHED).and_then(|value| value.parse().ok());
    let is_transient = TRANSIENT_PREFIXES.iter().any(|prefix| group.group_name.starts_with(prefix));
    !topic::is_system_group(&group.group_name) && chosen.unwrap_or(!is_transient)
}

/// Checks the value of a group's attribute. The error says what is expected. `None`: the key is not one of this module.
#[must_use]
pub fn check_attribute(key: &str, value: &str) -> Option<Result<(), &'static str>> {
    (key == KEEP_UNFINISHED).then(|| value.parse::<bool>().map(drop).map_err(|_| "true or false"))
}

/// The messages of a topic that are stored beyond the retention, because a group has not finished them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeldMessages {
    pub topic: String,
    pub messages: u64,
    /// An estimate.
    pub bytes: u64,
    /// True if the group has connected consumers, and none of them subscribes to the topic.
    pub is_abandoned: bool,
}

/// The body of `LIST_NEEDED_TIMES` (7046), by which an inbox's cleaner learns which old messages may still arrive. The
/// response is a [`NeededTimesPage`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NeededTimesRequest {
    /// The hashes of a group and a topic, as in an inbox's rows. A relay does not know their names.
    pub subscription_id: i64,
    pub before: UnixMillis,
    /// `None`: the first page.
    pub cursor: Option<NeededTimesCursor>,
}

/// Where a listing continues. It has no name, because any user may ask.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NeededTimesCursor {
    pub topic_hash: u32,
    pub queue: QueueId,
    pub offset: QueueOffset,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NeededTimesPage {
    /// The born times of unfinished messages, each plus its delay from the commit.
    pub times: Vec<UnixMillis>,
    /// `None`: this is the last page.
    pub rest: Option<NeededTimesCursor>,
}
