//! `mq admin offset`: moves the offsets from which a group continues.

use anyhow::Result;
use clap::Subcommand;
use mq_admin::{Admin, QueueOffsetReset};
use mq_client::{MessageQueue, QueueOffset};
use mq_protocol::topic;
use serde_json::Value;

use super::groups::ensure_group_exists;
use super::repeat;
use crate::options::time::TimeSpec;
use crate::output::{OutputTable, timestamp};

const DRY_RUN_REMARK: &str = "nothing was changed; run it with --apply to change it";

#[derive(Debug, Subcommand)]
pub(super) enum OffsetSubcommand {
    /// Moves a group's offsets back or forward. Without --apply it only shows the change.
    ///
    /// Offsets do not cover pending retries, messages that wait for their order key, or the unacknowledged messages of
    /// unordered pop and gRPC consumers. These stay after a reset to a time, so they may arrive twice. No dead letter
    /// changes its state.
    Reset {
        group: String,
        topic: String,
        /// start, end, 30m (ago), a local time such as "2026-11-21 12:00:00" or 20261121120000, 2026-11-21T12:00:00+08:00, or
        /// seconds or milliseconds since 1970.
        ///
        /// A local time is in this machine's time zone, or in TZ. If daylight saving time skips or repeats it, add the
        /// offset from UTC. A time before the year 2000 or more than a year ahead is rejected.
        #[arg(long)]
        to: TimeSpec,
        #[arg(long)]
        apply: bool,
    },
    /// Skips all messages that a group has not consumed yet, like `reset --to end`.
    ///
    /// This also drops the messages that are in flight, or wait for a retry or for their order key. Pull consumers keep
    /// their retries, unless you also skip the topic %RETRY%GROUP once they are due.
    Skip {
        group: String,
        topic: String,
        #[arg(long)]
        apply: bool,
    },
    /// Skips the one message at which a group is stuck, and makes it a dead letter. Without --apply it only shows the change.
    ///
    /// In a group with order by key, you can skip any message that is in flight or waits for a retry. Otherwise you can
    /// skip only the oldest unconsumed message of a queue. An unordered consumer then receives the later messages
    /// again, even those that it has handled.
    ///
    /// The broker needs useServerSideResetOffset=true, which Apache's brokers before 5.x lack. Apache's broker only
    /// moves the group, and makes no dead letter.
    SkipOne {
        group: String,
        topic: String,
        /// The broker's name.
        #[arg(long)]
        broker: String,
        #[arg(long)]
        queue: u32,
        /// The message's offset, as `group stuck` or `group progress` shows it.
        #[arg(long)]
        offset: u64,
        #[arg(long)]
        apply: bool,
    },
    /// Copies a group's offsets to another group. Without --apply it only shows the change.
    ///
    /// Pending retries and unacknowledged messages stay with the original group.
    Clone {
        from: String,
        to: String,
        /// Only this topic [default: all that the first group consumes].
        #[arg(long)]
        topic: Option<String>,
        #[arg(long)]
        apply: bool,
    },
}

impl OffsetSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        let (Self::Reset { apply, .. }
        | Self::Skip { apply, .. }
        | Self::SkipOne { apply, .. }
        | Self::Clone { apply, .. }) = self;
        *apply
    }

    pub(super) fn changes_every_broker(&self) -> bool {
        self.is_mutating() && !matches!(self, Self::SkipOne { .. })
    }
}

pub(super) async fn offset(admin: &Admin, command: &OffsetSubcommand) -> Result<OutputTable> {
    match command {
        OffsetSubcommand::Reset { group, topic, to, apply } => reset(admin, group, topic, *to, *apply).await,
        OffsetSubcommand::Skip { group, topic, apply } => reset(admin, group, topic, TimeSpec::End, *apply).await,
        OffsetSubcommand::SkipOne { group, topic, broker, queue, offset, apply } => {
            let queue = MessageQueue { topic: topic.clone(), broker_name: broker.clone(), queue_id: *queue };
            let skip = admin.plan_skip(group, queue, QueueOffset(*offset)).await?;
            if !apply {
                return Ok(plan(vec![skip]).remark(DRY_RUN_REMARK));
            }
            admin.skip_message(group, &skip.queue, QueueOffset(*offset)).await?;
            Ok(plan(vec![skip]).remark(format!("group {group} skips the message")))
        }
        OffsetSubcommand::Clone { from, to, topic, apply } => clone(admin, from, to, topic.as_deref(), *apply).await,
    }
}

async fn reset(admin: &Admin, group: &str, topic: &str, to: TimeSpec, apply: bool) -> Result<OutputTable> {
    ensure_group_exists(admin, group).await?;
    let to = to.resolve(timestamp::now());
    let resets = admin.plan_reset(group, topic, to).await?;
    let outcome = if apply { format!("group {group} continues from there in {topic}") } else { DRY_RUN_REMARK.into() };
    let mut remarks = vec![outcome];
    remarks.extend(repeat::inbox_skip_remark(admin, group, &resets, !apply).await);
    let dropped = admin.retries_dropped_by_reset(group, topic, to).await?;
    if dropped > 0 {
        remarks.push(format!("this also skips the messages that are in flight or wait for a retry: {dropped}"));
    }
    let left = admin.retries_left_by_skip(group, topic, to).await?;
    if left > 0 {
        let retries = topic::retry_topic(group);
        remarks.push(format!(
            "retries that still come: {left}; `mq admin offset skip {group} {retries}` skips them once they are due"
        ));
    }
    if apply {
        admin.reset(group, topic, to).await?;
    }
    Ok(plan(resets).remarks(remarks))
}

async fn clone(admin: &Admin, from: &str, to: &str, topic: Option<&str>, apply: bool) -> Result<OutputTable> {
    let mut resets = Vec::new();
    for queue in admin.progress(from, topic).await?.queues {
        // Each group has its own retry topic.
        if topic::is_retry(&queue.queue.topic) {
            continue;
        }
        let committed = admin.client().committed(to, &queue.queue).await?;
        resets.push(QueueOffsetReset { queue: queue.queue, from: committed, to: queue.oldest });
    }
    if resets.is_empty() {
        ensure_group_exists(admin, from).await?;
    }
    let table = plan(resets);
    if !apply {
        return Ok(table.remark(DRY_RUN_REMARK));
    }
    admin.clone_offsets(from, to, topic).await?;
    Ok(table.remark(format!("group {to} continues where {from} is")))
}

fn plan(resets: Vec<QueueOffsetReset>) -> OutputTable {
    let mut table = OutputTable::new(&["topic", "broker", "queue", "from", "to", "messages"]);
    for QueueOffsetReset { queue, from, to } in resets {
        let moved = from.map_or(Value::Null, |from| (to.0 as i64 - from.0 as i64).into());
        table.row([
            queue.topic.into(),
            queue.broker_name.into(),
            queue.queue_id.into(),
            from.map_or(Value::Null, |from| from.0.into()),
            to.0.into(),
            moved,
        ]);
    }
    table
}
