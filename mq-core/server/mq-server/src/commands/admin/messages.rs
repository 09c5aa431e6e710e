//! `mq admin message`: sends, reads, finds and traces messages.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use mq_admin::Admin;
use mq_client::{ReceivedMessage, TRACE_TOPIC, TraceRecord, Verdict, property};
use serde_json::{Map, Value};

use super::dead_letters::{self, ListOptions, ResendOptions, SelectionOptions};
use super::reader::{self, ReadMessagesOptions};
use super::repeat::{self, RepeatMessagesOptions};
use super::sender::{self, SendOptions};
use crate::output::{OutputTable, timestamp};

#[derive(Debug, Subcommand)]
pub(super) enum MessageSubcommand {
    /// Shows one message, found by its offset id (from the send response) or by its unique key and topic.
    Get {
        id: String,
        /// Take the id as a unique key in this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Also write the body to this file, byte for byte.
        #[arg(long, value_name = "FILE")]
        save_body: Option<PathBuf>,
    },
    /// Sends one or several messages, and shows their queues, offsets and times.
    Send(SendOptions),
    /// Shows messages of a topic or of one of its queues, in the order in which they were stored. Commits no offset.
    Read(ReadMessagesOptions),
    /// Finds messages of a topic by a key: the newest 32 on each broker.
    Query { topic: String, key: String },
    /// Lists a group's open dead letters with their errors.
    Dead(ListOptions),
    /// Resends open dead letters to their group, and to no other group. It shows them by error first, and asks.
    ///
    /// It does not ask with --id. With --key it asks only at a terminal, and only for several dead letters.
    ///
    /// Dead letters that arrive after the preview are left out, so a message that fails again is not resent in a loop.
    /// Each is sent once, also if two operators act at the same time. A group that broadcasts or consumes lite topics
    /// cannot get any, because it reads no retry topic.
    ///
    /// Apache's broker takes no --body-file, and closes a dead letter only together with all earlier ones of its queue.
    /// Until then, a second command sends it again.
    Resend(ResendOptions),
    /// Gives up open dead letters. It shows them by error first, and asks.
    ///
    /// Until a dismissed one expires, `message resend` still sends it with --id and --dismissed. To dismiss one that is
    /// damaged on disk, repair the others, and then give no condition. Consuming the group's %DLQ% topic closes no dead
    /// letter.
    Dismiss(SelectionOptions),
    /// Delivers a stored message again, to one group alone. An inbox that has the message skips it.
    Redeliver {
        /// The consumer group.
        group: String,
        /// The message's offset id.
        id: String,
    },
    /// Repeats messages that a group's inbox has already recorded. Without --apply it only shows them.
    ///
    /// This needs a connected consumer of the Rust SDK, because the other libraries cannot bypass their inbox. The
    /// command waits 10 s for each handler. A slower one may still commit, so check its database before you try again.
    Repeat(RepeatMessagesOptions),
    /// Shows who sent a message, who handled it and how its transaction ended, as far as clients write traces.
    Trace {
        /// The message's unique key, or one of its KEYS.
        #[arg(long)]
        id: String,
        /// The topic to which clients write traces.
        #[arg(long, default_value = TRACE_TOPIC)]
        trace_topic: String,
    },
}

impl MessageSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        match self {
            Self::Repeat(options) => options.apply,
            _ => matches!(self, Self::Send(_) | Self::Resend(_) | Self::Dismiss(_) | Self::Redeliver { .. }),
        }
    }
}

pub(super) async fn message(admin: &Admin, command: &MessageSubcommand) -> Result<OutputTable> {
    match command {
        MessageSubcommand::Get { id, topic, save_body } => {
            let message = find(admin, id, topic.as_deref()).await?;
            if let Some(path) = save_body {
                write_private(path, &message.body)
                    .with_context(|| format!("cannot write the body to {}", path.display()))?;
            }
            Ok(details(&message))
        }
        MessageSubcommand::Send(options) => sender::send(admin, options).await,
        MessageSubcommand::Read(options) => {
            let found = reader::read(admin, options).await?;
            if found.len() < options.limit() {
                return Ok(list(&found));
            }
            Ok(list(&found).remark(format!("the limit of {} was reached; raise --count to look for more", found.len())))
        }
        MessageSubcommand::Query { topic, key } => {
            let found = admin.messages_by_key(topic, key, false).await?;
            ensure!(!found.is_empty(), "no message of {topic} has the key {key}");
            Ok(list(&found))
        }
        MessageSubcommand::Dead(options) => Box::pin(dead_letters::letters(admin, options)).await,
        MessageSubcommand::Resend(options) => Box::pin(dead_letters::resend(admin, options)).await,
        MessageSubcommand::Dismiss(options) => Box::pin(dead_letters::dismiss(admin, options)).await,
        MessageSubcommand::Redeliver { group, id } => {
            let message = admin.message_by_offset_id(id).await?;
            admin.redeliver(group, &message).await?;
            Ok(OutputTable::done(format!("group {group} gets the message again")))
        }
        MessageSubcommand::Repeat(options) => repeat::repeat(admin, options).await,
        MessageSubcommand::Trace { id, trace_topic } => {
            let found = admin.traces(trace_topic, id).await?;
            ensure!(!found.is_empty(), "{trace_topic} has no trace of {id}");
            Ok(traces(&found))
        }
    }
}

/// Takes `id` as a unique key if there is a topic, and otherwise as an offset id.
async fn find(admin: &Admin, id: &str, topic: Option<&str>) -> Result<ReceivedMessage> {
    let Some(topic) = topic else { return Ok(admin.message_by_offset_id(id).await?) };
    let mut found = admin.messages_by_key(topic, id, true).await?;
    ensure!(!found.is_empty(), "no message of {topic} has the unique key {id}");
    // A failed delivery is stored again under the same key, so the first message is the one that was sent.
    Ok(found.swap_remove(0))
}

/// A body may have personal data, so only its owner can read a new file. The path may be a pipe, so it is not replaced.
fn write_private(path: &Path, body: &[u8]) -> std::io::Result<()> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(body)
}

/// The columns of a list of messages.
const COLUMNS: [&str; 10] =
    ["unique key", "offset id", "topic", "broker", "queue", "offset", "tags", "keys", "stored", "body"];

fn list(messages: &[ReceivedMessage]) -> OutputTable {
    let mut table = OutputTable::new(&COLUMNS).times(&["stored"]).truncated(&["body"]).optional(&[
        "offset id",
        "broker",
        "tags",
        "topic",
        "unique key",
    ]);
    messages.iter().for_each(|message| table.row(row(message)));
    table
}

/// A message as a JSON object with the columns of a list.
pub(super) fn object(message: &ReceivedMessage) -> Value {
    OutputTable::object(&COLUMNS, &row(message))
}

fn row(message: &ReceivedMessage) -> [Value; COLUMNS.len()] {
    [
        message.message_id.to_string().into(),
        message.offset_message_id.to_string().into(),
        message.topic.to_string().into(),
        message.queue.broker_name.as_str().into(),
        message.queue.queue_id.into(),
        message.queue_offset.0.into(),
        message.tags().into(),
        message.property(property::KEYS).into(),
        timestamp::format(message.store_timestamp),
        String::from_utf8_lossy(&message.body).into(),
    ]
}

fn traces(records: &[TraceRecord]) -> OutputTable {
    let mut table = OutputTable::new(&["event", "at", "group", "took ms", "outcome", "topic", "broker"]).times(&["at"]);
    for record in records {
        let [event, group, took, outcome, topic, broker] = trace(record);
        table.row([event, timestamp::format(record.at()), group, took, outcome, topic, broker]);
    }
    table
}

fn trace(record: &TraceRecord) -> [Value; 6] {
    let word = |text: &str| Value::from(text);
    let outcome = |success| word(if success { "success" } else { "failed" });
    match record {
        TraceRecord::Sent { group, message, cost_ms, success, .. } => [
            word("sent"),
            word(group),
            (*cost_ms).into(),
            outcome(*success),
            word(&message.topic),
            word(&message.broker),
        ],
        TraceRecord::Begun { group, failed_before, .. } => {
            let before =
                if *failed_before > 0 { format!("failed {failed_before} times before").into() } else { Value::Null };
            [word("begun"), word(group), Value::Null, before, Value::Null, Value::Null]
        }
        TraceRecord::Handled { group, cost_ms, success, .. } => {
            [word("handled"), word(group), (*cost_ms).into(), outcome(*success), Value::Null, Value::Null]
        }
        TraceRecord::Ended { group, message, verdict, by_check, .. } => {
            let verdict = match verdict {
                Verdict::Commit => "committed",
                Verdict::Rollback => "rolled back",
                Verdict::Unknown => "unknown",
            };
            let event = if *by_check { "checked" } else { "ended" };
            [word(event), word(group), Value::Null, word(verdict), word(&message.topic), word(&message.broker)]
        }
    }
}

fn details(message: &ReceivedMessage) -> OutputTable {
    let mut table = OutputTable::new(&["field", "value"]);
    let mut field = |name: &str, value: Value| table.row([name.into(), value]);
    field("unique key", message.message_id.to_string().into());
    field("offset id", message.offset_message_id.to_string().into());
    field("topic", message.topic.to_string().into());
    field("queue", message.queue.queue_id.into());
    field("queue offset", message.queue_offset.0.into());
    field("log offset", message.log_offset.0.into());
    field("born", timestamp::format_readable(message.born_timestamp));
    field("stored", timestamp::format_readable(message.store_timestamp));
    field("failed deliveries", message.reconsume_times.into());
    let mut properties = Map::new();
    for (name, value) in message.properties.iter() {
        field(name, value.to_string().into());
        properties.insert(name.to_string(), value.to_string().into());
    }
    // A cell is one line, so each line of the body gets a row.
    for (number, line) in String::from_utf8_lossy(&message.body).lines().enumerate() {
        field(if number == 0 { "body" } else { "" }, line.into());
    }
    let mut document = object(message);
    document["log_offset"] = message.log_offset.0.into();
    document["born"] = timestamp::format(message.born_timestamp);
    document["failed_deliveries"] = message.reconsume_times.into();
    document["properties"] = properties.into();
    table.document(document)
}
