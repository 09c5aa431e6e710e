//! Counts and reads the dead letters of each group, and closes those that an operator has dealt with.
//!
//! The offset of `TOOLS_CONSUMER` in a queue of dead letters says where the open ones begin. Every broker keeps and
//! replicates such an offset, also Apache's.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use mq_client::{ClientError, Filter, QueueOffset, ReceivedMessage};
use mq_protocol::body::{ConsumeTimeSpans, MessageQueue, TopicStats};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{ConsumeTimeSpan, TopicName};
use mq_protocol::ids::UnixMillis;
use mq_protocol::topic;

use crate::{Admin, DeadLetterIdentity, DeadLetterSummary, Master};

/// A batch ends once it has this many dead letters, or once their bodies have `MAX_BATCH_BYTES`.
const MAX_BATCH_LETTERS: u32 = 200;
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The dead letters of one group on one broker's disk. It includes those that were sent again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterStats {
    pub group: String,
    pub count: u64,
    /// When the oldest of them became a dead letter. `None`: the broker does not report it.
    pub oldest: Option<UnixMillis>,
    pub newest: Option<UnixMillis>,
}

/// One queue of a group's dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterQueue {
    pub queue: MessageQueue,
    /// The oldest dead letter on disk.
    pub first: QueueOffset,
    /// The oldest dead letter that no operator has closed, or `end`.
    pub open: QueueOffset,
    pub end: QueueOffset,
}

impl Admin {
    /// Returns the queues of a group's dead letters. A group that never had one has none.
    pub async fn dead_letter_queues(&self, group: &str) -> Result<Vec<DeadLetterQueue>, ClientError> {
        let stats = match self.topic_stats(&topic::dead_letter_topic(group)).await {
            Err(ClientError::Call(error)) if error.code() == Some(response::TOPIC_NOT_EXIST) => return Ok(Vec::new()),
            stats => stats?,
        };
        let mut queues = Vec::new();
        for (queue, offsets) in stats.offset_table {
            let first = QueueOffset(offsets.min_offset);
            let end = QueueOffset(offsets.max_offset);
            let closed = match self.client().committed(topic::TOOLS_GROUP, &queue.0).await {
                // The name servers do not know a new topic yet, so nobody has closed its letters.
                Err(ClientError::Route(_)) => None,
                closed => closed?,
            };
            queues.push(DeadLetterQueue {
                queue: queue.0,
                first,
                open: closed.unwrap_or(first).max(first).min(end),
                end,
            });
        }
        Ok(queues)
    }

    /// Closes the dead letters of a queue below `until`. They stay on disk, and can still be resent.
    pub async fn close_dead_letters(&self, queue: &MessageQueue, until: QueueOffset) -> Result<(), ClientError> {
        self.0.commit(topic::TOOLS_GROUP, queue, until).await
    }

    /// Closes the dead letters of each queue up to the first one that was not resent. `just_resent` counts as resent,
    /// because the broker's index may not have those copies yet.
    ///
    /// Read `queues` before the resend, so that a message that fails again lies behind their ends and stays open.
    pub async fn close_resent(
        &self,
        group: &str,
        queues: &[DeadLetterQueue],
        just_resent: &BTreeSet<DeadLetterIdentity>,
    ) -> Result<(), ClientError> {
        for queue in queues {
            let mut until = queue.open;
            'batches: while until < queue.end {
                let (dead_letters, after) = self.dead_letter_batch(queue, until).await?;
                for dead_letter in dead_letters {
                    until = dead_letter.queue_offset;
                    let summary = DeadLetterSummary::from(&dead_letter);
                    if !just_resent.contains(&summary.identity) && !self.was_resent(group, &summary).await? {
                        break 'batches;
                    }
                }
                until = after;
            }
            if until > queue.open {
                self.close_dead_letters(&queue.queue, until).await?;
            }
        }
        Ok(())
    }

    /// Reads the next dead letters below `queue.end`, and returns the offset behind them.
    pub async fn dead_letter_batch(
        &self,
        queue: &DeadLetterQueue,
        from: QueueOffset,
    ) -> Result<(Vec<ReceivedMessage>, QueueOffset), ClientError> {
        let mut dead_letters = Vec::new();
        let mut bytes = 0;
        let mut after = queue.end;
        let keep = |dead_letter: ReceivedMessage| {
            if dead_letter.queue_offset >= queue.end {
                return ControlFlow::Break(());
            }
            let next = dead_letter.queue_offset.plus(1);
            bytes += dead_letter.body.len();
            dead_letters.push(dead_letter);
            if next < queue.end && dead_letters.len() < MAX_BATCH_LETTERS as usize && bytes < MAX_BATCH_BYTES {
                return ControlFlow::Continue(());
            }
            after = next;
            ControlFlow::Break(())
        };
        if from < queue.end {
            self.scan(&queue.queue, from, &Filter::all(), MAX_BATCH_LETTERS, keep).await?;
        }
        Ok((dead_letters, after))
    }

    /// Returns every group that has dead letters on this broker, by name.
    pub async fn dead_letters(&self, broker: &Master) -> Result<Vec<DeadLetterStats>, ClientError> {
        let mut found = Vec::new();
        for name in self.topics().await? {
            let Some(group) = name.strip_prefix(topic::DLQ_PREFIX) else { continue };
            let stats =
                Command::request_with(request::GET_TOPIC_STATS_INFO, &TopicName { topic: name.as_str().into() });
            let stats: TopicStats = match self.read(broker, stats).await {
                Ok(stats) => stats,
                // The topic is on another broker. Apache's brokers have no separate code for this.
                Err(ClientError::Call(error))
                    if matches!(error.code(), Some(response::TOPIC_NOT_EXIST | response::SYSTEM_ERROR)) =>
                {
                    continue;
                }
                Err(error) => return Err(error),
            };
            let queues = stats.offset_table.values();
            let count = queues.clone().map(|queue| queue.max_offset.saturating_sub(queue.min_offset)).sum();
            if count == 0 {
                continue;
            }
            let newest = queues.map(|queue| queue.last_update_timestamp).max();
            let oldest = self.oldest(broker, &name, group).await?;
            found.push(DeadLetterStats { group: group.to_owned(), count, oldest, newest: newest.and_then(known) });
        }
        Ok(found)
    }

    /// Returns the newest dead letters of a group, newest first. Those that were sent again are among them.
    pub async fn newest_dead_letters(&self, group: &str, limit: u32) -> Result<Vec<ReceivedMessage>, ClientError> {
        let stats = self.topic_stats(&topic::dead_letter_topic(group)).await?;
        let mut dead_letters = Vec::new();
        for (queue, offsets) in stats.offset_table {
            let from = offsets.max_offset.saturating_sub(limit.into()).max(offsets.min_offset);
            let keep = |dead_letter: ReceivedMessage| {
                let is_last = dead_letter.queue_offset.0 + 1 >= offsets.max_offset;
                dead_letters.push(dead_letter);
                if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            self.scan(&queue.0, QueueOffset(from), &Filter::all(), limit, keep).await?;
        }
        dead_letters.sort_by_key(|dead_letter| Reverse(dead_letter.store_timestamp));
        dead_letters.truncate(limit as usize);
        Ok(dead_letters)
    }

    async fn oldest(&self, broker: &Master, topic: &str, group: &str) -> Result<Option<UnixMillis>, ClientError> {
        let header = ConsumeTimeSpan { topic: topic.into(), group: group.into() };
        let command = Command::request_with(request::QUERY_CONSUME_TIME_SPAN, &header);
        match self.read::<ConsumeTimeSpans>(broker, command).await {
            Ok(spans) => Ok(spans.consume_time_span_set.iter().filter_map(|queue| known(queue.min_time_stamp)).min()),
            Err(ClientError::Call(error)) if error.code().is_some() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Brokers write 0 or -1 where there is no time.
fn known(millis: i64) -> Option<UnixMillis> {
    (millis > 0).then_some(UnixMillis(millis))
}
