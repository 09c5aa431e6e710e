//! Repeated messages and inboxes. An inbox skips messages whose effects it has already; `mq admin message repeat` repeats the
//! effects on purpose.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::{Admin, GroupConsumers, InboxRepeatOutcome, InboxSkipCounts, QueueOffsetReset};
use mq_client::{InboxStatus, ReceivedMessage, property};
use mq_protocol::topic;
use serde_json::Value;

use super::reader::{self, ReadMessagesOptions};
use super::transactions::OperatorName;
use crate::options::time::TimeSpec;
use crate::output::{OutputTable, timestamp};

/// The limit of one command, which waits for each message before it sends the next one.
const MAX_MESSAGES: u32 = 1000;

#[derive(Debug, Args)]
pub(super) struct RepeatMessagesOptions {
    group: String,
    /// Repeat messages with this key: one of their KEYS, or a unique key.
    #[arg(long, required_unless_present = "from", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Only this topic [default: all that the group consumes].
    #[arg(long)]
    topic: Option<String>,
    /// Repeat messages of the topic that were stored since then: start, 30m (ago), or a time such as "2026-11-21 12:00:00".
    #[arg(long, requires = "topic", conflicts_with = "key")]
    from: Option<TimeSpec>,
    /// Stop at messages that were stored after this time.
    #[arg(long, requires = "from", default_value = "end")]
    until: TimeSpec,
    /// Repeat the effects [default: only show the messages].
    #[arg(long)]
    pub(super) apply: bool,
    #[command(flatten)]
    by: OperatorName,
}

fn outcome_text(repeated: &InboxRepeatOutcome) -> String {
    match repeated {
        InboxRepeatOutcome::Handled => "handled again".to_owned(),
        InboxRepeatOutcome::Failed(why) => format!("failed: {why}"),
        InboxRepeatOutcome::NoResponse(why) => {
            format!("no response; it may have been handled, so check before you repeat it ({why})")
        }
    }
}

fn messages(count: usize) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{count} messages") }
}

pub(super) async fn repeat(admin: &Admin, options: &RepeatMessagesOptions) -> Result<OutputTable> {
    let group = &options.group;
    let found = find(admin, options).await?;
    ensure!(!found.is_empty(), "no message was found for {group} to repeat");
    let consumers = GroupConsumers::fetch(admin, group).await?;
    ensure!(
        !consumers.is_empty(),
        "no consumer of {group} is connected: start one, because a consumer repeats the effects"
    );
    let mut table = OutputTable::new(&["unique key", "topic", "keys", "stored", "inbox", "result"]).times(&["stored"]);
    let count = found.len();
    let mut failed = 0;
    let mut without_response = 0;
    for message in found {
        let inbox = consumers.inbox(&message).await;
        let result = match options.apply {
            false => Value::Null,
            true => {
                let repeated = consumers.repeat(&message, options.by.name()).await;
                failed += usize::from(matches!(repeated, InboxRepeatOutcome::Failed(_)));
                without_response += usize::from(matches!(repeated, InboxRepeatOutcome::NoResponse(_)));
                outcome_text(&repeated).into()
            }
        };
        table.row([
            message.message_id.to_string().into(),
            message.topic.to_string().into(),
            message.property(property::KEYS).into(),
            timestamp::format(message.store_timestamp),
            inbox_text(inbox.as_ref()).into(),
            result,
        ]);
    }
    if !options.apply {
        return Ok(table.remark(format!(
            "group {group} would handle {} again, whatever its inbox has, and their effects would happen again. \
             Nothing was done; run it with --apply to repeat them",
            messages(count)
        )));
    }
    let mut remark = format!("group {group} has handled {} again", messages(count - failed - without_response));
    if failed > 0 {
        remark.push_str(&format!("; {failed} failed"));
    }
    if without_response > 0 {
        remark.push_str(&format!(
            "; {without_response} had no response and may have been handled, so check before you repeat them"
        ));
    }
    Ok(table.remark(remark))
}

/// Leaves only the first of several copies of a message, because an inbox takes them for one message.
fn deduplicate(messages: &mut Vec<ReceivedMessage>) {
    let mut known = BTreeSet::new();
    messages.retain(|message| known.insert((message.topic.clone(), message.message_id.to_string())));
}

/// Finds the messages to repeat, each once, in the order in which they were stored.
async fn find(admin: &Admin, options: &RepeatMessagesOptions) -> Result<Vec<ReceivedMessage>> {
    if let (Some(from), Some(topic)) = (options.from, &options.topic) {
        let span = ReadMessagesOptions::span(topic, from, options.until, MAX_MESSAGES + 1);
        let mut found = reader::read(admin, &span).await?;
        ensure!(
            found.len() <= MAX_MESSAGES as usize,
            "more than {MAX_MESSAGES} messages were stored in that time: repeat them in parts, with --until"
        );
        deduplicate(&mut found);
        return Ok(found);
    }
    let key = options.key.as_deref().context("--key or --from is needed")?;
    let topics = match &options.topic {
        Some(topic) => BTreeSet::from([topic.clone()]),
        None => {
            let queues = admin.progress(&options.group, None).await?.queues;
            queues.into_iter().map(|queue| queue.queue.topic).filter(|topic| !topic::is_retry(topic)).collect()
        }
    };
    let mut found = Vec::new();
    for topic in topics {
        found.extend(admin.all_messages_by_key(&topic, key, MAX_MESSAGES as usize).await?);
    }
    found.sort_by_key(|message| message.store_timestamp);
    deduplicate(&mut found);
    Ok(found)
}

fn inbox_text(inbox: Option<&InboxStatus>) -> String {
    match inbox {
        None => "no inbox responded".to_owned(),
        Some(InboxStatus::Done { at, .. }) => {
            timestamp::format_readable(*at).as_str().map_or_else(|| "done".to_owned(), |at| format!("done at {at}"))
        }
        Some(InboxStatus::KeyTaken { key, .. }) => format!("skipped: another message had the effect of {key}"),
        Some(InboxStatus::NotThere { .. }) => "not done".to_owned(),
        Some(InboxStatus::Unknown { reason }) => reason.clone(),
    }
}

/// Says how many messages the group's inbox will skip after this reset. Returns `None` if no message comes again, or if none is
/// skipped. The inbox is queried only if `queries_inbox` is set, because that can take seconds.
pub(super) async fn inbox_skip_remark(
    admin: &Admin,
    group: &str,
    resets: &[QueueOffsetReset],
    queries_inbox: bool,
) -> Option<String> {
    let again: u64 = resets.iter().map(QueueOffsetReset::redelivered).sum();
    if again == 0 {
        return None;
    }
    let unknown =
        |more: &str| Some(format!("if {group} has an inbox, it skips messages that it has already done; {more}"));
    if !queries_inbox {
        return unknown(&repeat_hint(group));
    }
    match GroupConsumers::fetch(admin, group).await {
        Err(error) => unknown(&format!("querying it failed: {error}")),
        Ok(consumers) => match consumers.sample(resets).await {
            InboxSkipCounts { sampled: 0, .. } if consumers.is_empty() => {
                unknown("no consumer is connected to query it")
            }
            InboxSkipCounts { sampled: 0, .. } => unknown("no inbox responded"),
            sample => sample_text(sample, group, again),
        },
    }
}

fn repeat_hint(group: &str) -> String {
    format!("`mq admin message repeat {group} --help` says how to repeat them on purpose")
}

/// `again` is the number of messages that come again.
fn sample_text(InboxSkipCounts { sampled, skips }: InboxSkipCounts, group: &str, again: u64) -> Option<String> {
    let which = match (skips == sampled, sampled == again) {
        _ if skips == 0 => return None,
        (_, false) => format!("{skips} of the {sampled} sampled messages ({again} come again)"),
        (true, true) if again == 1 => "the message".to_owned(),
        (true, true) => format!("all {again} messages"),
        (false, true) => format!("{skips} of the {again} messages"),
    };
    Some(format!("the inbox of {group} skips {which}, because it has done them already; {}", repeat_hint(group)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_is_singular() {
        assert_eq!([0, 1, 2].map(messages), ["0 messages", "1 message", "2 messages"]);
    }

    #[test]
    fn a_sample_is_not_reported_as_the_total() {
        for (sampled, skips, again, part) in [
            (1, 1, 1, Some("skips the message, ")),
            (3, 3, 3, Some("skips all 3 messages, ")),
            (3, 2, 3, Some("skips 2 of the 3 messages, ")),
            (2, 2, 3, Some("skips 2 of the 2 sampled messages (3 come again), ")),
            (200, 180, 5000, Some("skips 180 of the 200 sampled messages (5000 come again), ")),
            (200, 0, 5000, None),
        ] {
            let text = sample_text(InboxSkipCounts { sampled, skips }, "packets", again);
            assert_eq!(text.is_some(), part.is_some(), "{text:?}");
            assert!(text.unwrap_or_default().contains(part.unwrap_or_default()));
        }
    }
}
