//! `mq admin message read`: reads a topic's queues. It commits no offset.

use std::ops::ControlFlow;

use anyhow::Result;
use clap::Args;
use mq_admin::{Admin, MessageFilter, OffsetResetTarget};
use mq_client::{ClientError, Filter, MessageQueue, PullConsumer, QueueOffset, ReceivedMessage, UnixMillis};
use mq_protocol::topic::TOOLS_GROUP;

use crate::options::time::{TimeSpec, resolve_span};
use crate::output::timestamp;

/// The limit of one command, which holds all messages in memory.
const MAX_MESSAGES: i64 = 10_000;
/// Messages of one pull.
pub(super) const PULL_BATCH_SIZE: u32 = 32;
/// Messages that are read unless `--count` says more.
const DEFAULT_COUNT: u32 = 32;

#[derive(Clone, Debug, Args)]
pub(super) struct ReadMessagesOptions {
    pub(super) topic: String,
    /// Only this broker, by its name.
    #[arg(long)]
    broker: Option<String>,
    /// Only this queue.
    #[arg(long)]
    queue: Option<u32>,
    /// Begin at this offset of the queue.
    #[arg(long, requires = "queue", conflicts_with = "from")]
    offset: Option<u64>,
    /// Begin with messages that were stored at this time: start, end, 30m (ago), or a time such as "2026-11-21 12:00:00"
    /// [default: start; with --watch: now].
    #[arg(long)]
    pub(super) from: Option<TimeSpec>,
    /// Stop at messages that were stored after this time.
    #[arg(long)]
    pub(super) until: Option<TimeSpec>,
    /// Only these tags, joined by `||`.
    #[arg(long, default_value = "*")]
    tags: String,
    /// Only messages with this property. Without `=VALUE`, any value matches.
    #[arg(long, value_name = "NAME[=VALUE]")]
    property: Option<String>,
    /// Only messages whose body contains this text.
    #[arg(long, value_name = "TEXT")]
    body: Option<String>,
    /// Stop after this many messages [default: 32; with --watch: no limit].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=MAX_MESSAGES))]
    pub(super) count: Option<u32>,
}

/// A consumer of the tools' group, which commits nothing.
pub(super) async fn consumer(admin: &Admin, options: &ReadMessagesOptions) -> Result<PullConsumer, ClientError> {
    let builder = PullConsumer::builder("").client(admin.client().clone()).group(TOOLS_GROUP);
    builder.filter(Filter::tags(options.tags.as_str())).build().await
}

/// The topic's queues that match the options, from the current route.
pub(super) async fn queues(admin: &Admin, options: &ReadMessagesOptions) -> Result<Vec<MessageQueue>, ClientError> {
    let mut queues = admin.readable_queues(&options.topic).await?;
    queues.retain(|it| options.broker.as_ref().is_none_or(|name| it.broker_name == *name));
    queues.retain(|it| options.queue.is_none_or(|id| it.queue_id == id));
    if queues.is_empty() {
        let why = format!("{} has no such queue to read: see `mq admin topic route {}`", options.topic, options.topic);
        return Err(ClientError::Invalid(why));
    }
    Ok(queues)
}

/// The offset at which reading begins. `default_start` applies if the options have neither an offset nor a time.
pub(super) async fn position(
    consumer: &PullConsumer,
    queue: &MessageQueue,
    options: &ReadMessagesOptions,
    default_start: TimeSpec,
) -> Result<QueueOffset, ClientError> {
    match (options.offset, options.from.unwrap_or(default_start).resolve(timestamp::now())) {
        (Some(offset), _) => Ok(QueueOffset(offset)),
        (None, OffsetResetTarget::End) => consumer.max_offset(queue).await,
        (None, OffsetResetTarget::Time(time)) => consumer.offset_at(queue, time).await,
    }
}

impl ReadMessagesOptions {
    /// Selects the first `count` messages of a span of time, in all queues.
    pub(super) fn span(topic: &str, from: TimeSpec, until: TimeSpec, count: u32) -> Self {
        Self {
            topic: topic.to_owned(),
            broker: None,
            queue: None,
            offset: None,
            from: Some(from),
            until: Some(until),
            tags: "*".to_owned(),
            property: None,
            body: None,
            count: Some(count),
        }
    }
}

/// Returns the first messages in the order in which they were stored.
pub(super) async fn read(admin: &Admin, options: &ReadMessagesOptions) -> Result<Vec<ReceivedMessage>> {
    let (_, until) = resolve_span(options.from, options.until)?;
    let consumer = consumer(admin, options).await?;
    let queues = queues(admin, options).await?;
    let mut found = Vec::new();
    for queue in &queues {
        found.extend(read_queue(admin, &consumer, queue, options, until).await?);
    }
    consumer.close().await;
    found.sort_by_key(|message| (message.store_timestamp, message.log_offset));
    found.truncate(options.limit());
    Ok(found)
}

impl ReadMessagesOptions {
    /// Returns the conditions that this process checks. The broker filters by tag.
    pub(super) fn filter(&self) -> MessageFilter {
        MessageFilter { tags: None, property: self.property.clone(), body: self.body.clone() }
    }

    pub(super) fn limit(&self) -> usize {
        self.count.unwrap_or(DEFAULT_COUNT) as usize
    }
}

async fn read_queue(
    admin: &Admin,
    consumer: &PullConsumer,
    queue: &MessageQueue,
    options: &ReadMessagesOptions,
    until: Option<UnixMillis>,
) -> Result<Vec<ReceivedMessage>> {
    let from = position(consumer, queue, options, TimeSpec::Start).await?;
    let limit = options.limit();
    let filter = options.filter();
    let mut found = Vec::new();
    let keep = |message: ReceivedMessage| {
        if until.is_some_and(|until| message.store_timestamp > until) {
            return ControlFlow::Break(());
        }
        if filter.matches(&message) {
            found.push(message);
        }
        if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let expected = if filter == MessageFilter::default() { limit as u32 } else { PULL_BATCH_SIZE };
    admin.scan(queue, from, &Filter::tags(options.tags.as_str()), expected, keep).await?;
    Ok(found)
}
