//! What `mq admin group` says about the messages that a group holds beyond the retention.

use anyhow::Result;
use mq_admin::Admin;
use mq_admin::shell::quoted;
use mq_protocol::body::{GroupSummary, SubscriptionGroupConfig};
use mq_protocol::retention::{HeldMessages, KEEP_UNFINISHED};

use crate::options::confirmation::ConfirmationFlag;

pub(super) fn bytes(held: &[HeldMessages]) -> u64 {
    held.iter().map(|held| held.bytes).sum()
}

fn describe(HeldMessages { topic, messages, bytes, .. }: &HeldMessages) -> String {
    format!("{messages} messages of {topic} (about {bytes} bytes)")
}

/// Names the group that holds the most, because a narrow table hides that column. It is empty if no group holds any.
pub(super) fn holders_remark(groups: &[GroupSummary]) -> String {
    let holders = groups.iter().filter(|group| !group.held.is_empty());
    holders.max_by_key(|group| bytes(&group.held)).map_or_else(String::new, |group| {
        let name = &group.name;
        format!("group {name} holds the most bytes beyond the retention; see `mq admin group show {}`", quoted(name))
    })
}

/// Returns a line for each topic, with the command that releases it.
pub(super) fn remarks(group: &str, held: &[HeldMessages]) -> Vec<String> {
    let name = quoted(group);
    let line = |held: &HeldMessages| {
        let advice = if held.is_abandoned {
            format!(
                "none of its consumers subscribes to that topic; give it up with `mq admin group unsubscribe {name} {}`",
                quoted(&held.topic)
            )
        } else {
            format!("let it finish them, or give them up with `mq admin group update {name} --keep-unfinished false`")
        };
        format!("group {group} holds {} beyond the retention: {advice}", describe(held))
    };
    held.iter().map(line).collect()
}

/// Asks for a confirmation if this request makes the brokers delete messages that the group holds.
pub(super) async fn confirm_release(
    admin: &Admin,
    request: &SubscriptionGroupConfig,
    confirmation: &ConfirmationFlag,
) -> Result<()> {
    if request.attributes.get(&format!("+{KEEP_UNFINISHED}")).is_none_or(|keeps| keeps != "false") {
        return Ok(());
    }
    let group = &request.group_name;
    let held = admin.held_messages(&admin.masters().await?, group).await?;
    if held.is_empty() {
        return Ok(());
    }
    let lost = Vec::from_iter(held.iter().map(describe)).join(", ");
    confirmation.wait_for(&format!("group {group} will lose what it holds beyond the retention: {lost}"), group)
}
