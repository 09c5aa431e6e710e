//! `mq admin group dead` and `mq admin message dead`: lists dead letters by group, by error, or one by one.

use std::cmp::Reverse;

use anyhow::Result;
use clap::Args;
use mq_admin::{Admin, DeadLetter, shell};
use mq_protocol::dead_letter::{DeadLetterErrorGroup, DeadLetterState};
use serde_json::Value;

use super::filter::DeadLetterFlags;
use crate::commands::admin::health::missing_masters_warning;
use crate::output::{OutputTable, timestamp};

/// The limit of one command, which holds all rows in memory.
const MAX_ROWS: i64 = 100_000;

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// The consumer group.
    group: String,
    #[command(flatten)]
    flags: DeadLetterFlags,
    /// Also list those that were resent or dismissed.
    #[arg(long)]
    all: bool,
    /// Stop after this many dead letters.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=MAX_ROWS))]
    count: u32,
}

/// A row for each group with open dead letters; the group with the newest comes first.
pub(crate) async fn groups(admin: &Admin, flags: &DeadLetterFlags) -> Result<OutputTable> {
    let mut groups = Vec::new();
    for group in admin.groups_that_may_have_open_dead_letters().await? {
        let errors = summarize(admin, &group, flags).await?;
        let kinds = errors.len();
        let sum = errors.into_iter().reduce(|mut sum, error| {
            sum.merge(error);
            sum
        });
        groups.extend(sum.map(|sum| (group, kinds, sum)));
    }
    groups.sort_by_key(|(_, _, sum)| Reverse(sum.newest));
    let remark = match groups.first() {
        None => "no group has open dead letters".to_owned(),
        Some((group, ..)) => format!("`mq admin group dead {}` shows those of {group} by error", shell::quoted(group)),
    };
    let mut table = OutputTable::new(&["group", "dead letters", "newest", "oldest", "errors", "main error"])
        .times(&["newest", "oldest"])
        .truncated(&["main error"])
        .optional(&["oldest"]);
    for (group, kinds, sum) in groups {
        table.row([
            group.into(),
            sum.count.into(),
            timestamp::format(sum.newest),
            timestamp::format(sum.oldest),
            kinds.into(),
            text_or_null(&sum.pattern),
        ]);
    }
    Ok(table.remark(missing_masters_warning(admin).await?.unwrap_or(remark)))
}

/// A row for each error of a group's open dead letters.
pub(crate) async fn errors(admin: &Admin, group: &str, flags: &DeadLetterFlags) -> Result<OutputTable> {
    let errors = summarize(admin, group, flags).await?;
    let quoted = shell::quoted(group);
    let remark = if errors.is_empty() {
        nothing_selected(group)
    } else {
        format!(
            "`mq admin message resend {quoted} --error TEXT` resends those whose error contains TEXT. `message dismiss` gives \
             them up, and `message dead` lists them"
        )
    };
    Ok(error_table(&errors).remark(missing_masters_warning(admin).await?.unwrap_or(remark)))
}

/// A row for each dead letter.
pub(crate) async fn letters(admin: &Admin, options: &ListOptions) -> Result<OutputTable> {
    let mut filter = options.flags.filter(admin, &options.group).await?;
    if options.all {
        filter.states = DeadLetterState::ALL.into();
    }
    let mut found = admin.dead_letters(&options.group, filter).await?.next_rows(options.count).await?;
    found.sort_by_key(|dead_letter| dead_letter.row.stored_at);
    let is_full = found.len() == options.count as usize;
    let remark = is_full.then(|| format!("the limit of {} was reached; raise --count to look for more", options.count));
    let columns = ["offset id", "unique key", "broker", "topic", "keys", "state", "stored", "error"];
    let mut table = OutputTable::new(&columns)
        .times(&["stored"])
        .lists(&["keys"], " ")
        .truncated(&["error"])
        .json_only(&["unique key", "broker"])
        .optional(&["topic", "stored"]);
    for DeadLetter { broker, row } in found {
        table.row([
            row.offset_message_id.into(),
            row.unique_key.into(),
            broker.name.into(),
            row.topic.into(),
            row.keys.into(),
            row.state.label().into(),
            timestamp::format(row.stored_at),
            row.error.into(),
        ]);
    }
    let warning = missing_masters_warning(admin).await?;
    Ok(table.remarks(remark.into_iter().chain(warning).collect()))
}

async fn summarize(admin: &Admin, group: &str, flags: &DeadLetterFlags) -> Result<Vec<DeadLetterErrorGroup>> {
    let filter = flags.filter(admin, group).await?;
    Ok(admin.dead_letters(group, filter).await?.summarize().await?)
}

pub(super) fn nothing_selected(group: &str) -> String {
    format!(
        "group {group} has no open dead letter that matches; `mq admin message dead {} --all` also lists the closed ones",
        shell::quoted(group)
    )
}

pub(super) fn error_table(errors: &[DeadLetterErrorGroup]) -> OutputTable {
    let mut table = OutputTable::new(&["dead letters", "topics", "newest", "oldest", "error", "example"])
        .times(&["newest", "oldest"])
        .lists(&["topics"], " ")
        .prose(&["error"])
        .json_only(&["example"])
        .optional(&["oldest"]);
    for error in errors {
        table.row([
            error.count.into(),
            error.topics.clone().into(),
            timestamp::format(error.newest),
            timestamp::format(error.oldest),
            text_or_null(&error.pattern),
            text_or_null(&error.example),
        ]);
    }
    table
}

fn text_or_null(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { text.into() }
}
