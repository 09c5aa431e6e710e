//! The messages that a group holds beyond the retention, and the commands that release them.

use mq_protocol::retention::HeldMessages;
use schemars::JsonSchema;
use serde::Serialize;

use crate::command_lines::CommandLineFactory;

/// The messages of one topic that brokers store beyond the retention, because a group has not finished them.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct HeldTopic {
    topic: String,
    messages: u64,
    /// An estimate.
    bytes: u64,
    /// True if the group has connected consumers, and none of them subscribes to the topic.
    is_abandoned: bool,
    /// The command that gives the messages up.
    release: String,
}

impl HeldTopic {
    pub(super) fn new(group: &str, held: HeldMessages, lines: &CommandLineFactory) -> Self {
        let release = release_command(group, &held, lines);
        let HeldMessages { topic, messages, bytes, is_abandoned } = held;
        Self { topic, messages, bytes, is_abandoned, release }
    }
}

/// A running group gives up only a topic that it has left, so that it still keeps its other ones.
pub(super) fn release_command(group: &str, held: &HeldMessages, lines: &CommandLineFactory) -> String {
    if held.is_abandoned {
        lines.admin("group unsubscribe").argument(group).argument(&held.topic).end()
    } else {
        lines.admin("group update").argument(group).option("keep-unfinished", false).end()
    }
}
