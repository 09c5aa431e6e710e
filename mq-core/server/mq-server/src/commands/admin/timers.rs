//! `mq admin broker timers`: what timers and delay levels deliver next.

use anyhow::Result;
use mq_admin::Admin;
use mq_client::UnixMillis;
use mq_protocol::body::ScheduledMessageSummary;
use serde_json::Map;

use crate::output::{OutputTable, timestamp};

/// Returns a row for each of the next messages, and the numbers of all waiting ones as remarks.
pub(super) async fn table(admin: &Admin, broker: Option<&str>) -> Result<OutputTable> {
    let columns = ["broker", "due", "messages", "topic", "level", "keys", "unique key"];
    let mut table = OutputTable::new(&columns).times(&["due"]).optional(&["broker", "unique key"]);
    let mut remarks = Vec::new();
    let mut document = Map::new();
    for master in admin.masters_named(broker).await? {
        let due = admin.due(&master).await?;
        remarks.extend(summary_lines(&due).map(|line| format!("{}: {line}", master.name)));
        document.insert(master.name.clone(), serde_json::to_value(&due)?);
        for message in due.next {
            table.row([
                master.name.as_str().into(),
                timestamp::format(UnixMillis(message.due_at)),
                message.messages.into(),
                message.topic.into(),
                message.level.into(),
                message.keys.into(),
                message.id.into(),
            ]);
        }
    }
    if remarks.is_empty() {
        remarks.push("no message waits for a later time".to_owned());
    }
    Ok(table.remarks(remarks).document(document.into()))
}

fn summary_lines(due: &ScheduledMessageSummary) -> impl Iterator<Item = String> {
    let ranges = due.ranges.iter().filter(|range| range.messages > 0).map(|range| match range.within_seconds {
        Some(seconds) => format!("timers to deliver or roll within {seconds} s: {}", range.messages),
        None => format!("timers to deliver or roll later: {}", range.messages),
    });
    let topics = due.topics.iter().map(|topic| format!("timers for {}: {}", topic.topic, topic.messages));
    let levels = due.levels.iter().filter(|level| level.messages > 0);
    let levels =
        levels.map(|it| format!("messages in delay level {} ({} s): {}", it.level, it.delay_ms / 1000, it.messages));
    ranges.chain(topics).chain(levels)
}
