//! Collects the facts about messages that wait for a timer or a delay level.

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::header::QueryConsumeQueue;
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::topic;

use super::rejection::none_if_rejected;
use super::search::FactCollector;
use crate::explain::facts::{DelayedMessageFacts, SendCause};

/// Topics in which messages wait for delivery to their own topic.
const DELAY_TOPICS: [&str; 2] = [topic::TIMER, topic::SCHEDULE];

impl FactCollector<'_> {
    /// Finds messages of the key that wait for their time, or once did. Retries are included.
    pub(super) async fn waiting(&self) -> Result<Vec<DelayedMessageFacts>, ClientError> {
        let mut waiting: Vec<DelayedMessageFacts> = Vec::new();
        for delay_topic in DELAY_TOPICS {
            for message in self.search(delay_topic, self.key, false).await? {
                let Some(topic) = message.property(name::REAL_TOPIC) else { continue };
                let recalls = message.property(name::TIMER_DELETE_KEY).is_some();
                if recalls || !(topic::is_retry(topic) || self.is_wanted(topic)) {
                    continue;
                }
                // A message that waits for longer than the timer wheel covers is stored again for each round.
                let is_known = |one: &DelayedMessageFacts| {
                    is_delay_of(one, &message) && one.topic == topic && one.number == message.reconsume_times + 1
                };
                if message.property(name::TIMER_ROLL_TIMES).is_some() && waiting.iter().any(is_known) {
                    continue;
                }
                let broker = &message.queue.broker_name;
                if let Some(moved) = waiting.iter_mut().find(|one| is_known(one) && self.can_move(&one.broker, broker))
                {
                    moved.moves.push((message.store_timestamp, broker.clone()));
                    moved.is_archived = self.is_archived(&message);
                    continue;
                }
                waiting.push(DelayedMessageFacts {
                    id: message.message_id.to_string(),
                    fingerprint: message.fingerprint(),
                    topic: topic.to_owned(),
                    broker: broker.clone(),
                    moves: Vec::new(),
                    stored_at: message.store_timestamp,
                    due: self.due(&message).await?,
                    number: message.reconsume_times + 1,
                    error: message.property(name::HANDLER_ERROR).map(str::to_owned),
                    is_archived: self.is_archived(&message),
                    recalled_at: self.recalled(&message).await?,
                    cause: SendCause::of(&message),
                });
            }
        }
        Ok(waiting)
    }

    /// Returns true if a drain links these brokers. Otherwise a copy on each means that the producer has sent twice.
    fn can_move(&self, from: &str, to: &str) -> bool {
        from != to && self.cluster.resolve(from) == self.cluster.resolve(to)
    }

    /// Returns when a message is due. A timer's message has the time in a property. With a delay level it is the tags
    /// code of the queue entry.
    async fn due(&self, message: &ReceivedMessage) -> Result<Option<UnixMillis>, ClientError> {
        // The retry of a timer's message still has the property, with the time of its first delivery.
        if *message.topic == *topic::TIMER
            && let Some(due) = message.property(name::TIMER_OUT_MS).and_then(|due| due.parse().ok())
        {
            return Ok(Some(UnixMillis(due)));
        }
        // The archive has no queue entries.
        if self.is_archived(message) {
            return Ok(None);
        }
        let Some(master) = self.master_of(message) else { return Ok(None) };
        let entry = QueryConsumeQueue {
            topic: message.queue.topic.as_str().into(),
            queue_id: QueueId(message.queue.queue_id),
            index: message.queue_offset.0 as i64,
            count: 1,
            consumer_group: None,
        };
        let view = none_if_rejected(self.admin.queue_entries(master, &entry).await)?.unwrap_or_default();
        Ok(view.queue_data.first().map(|entry| UnixMillis(entry.tags_code)))
    }

    /// Returns when the producer recalled a delayed message. A second message with the same unique key is the recall.
    async fn recalled(&self, message: &ReceivedMessage) -> Result<Option<UnixMillis>, ClientError> {
        if *message.topic != *topic::TIMER {
            return Ok(None);
        }
        let same = self.search(topic::TIMER, &message.message_id, true).await?;
        let recalls = |one: &&ReceivedMessage| one.property(name::TIMER_DELETE_KEY).is_some();
        Ok(same.iter().find(recalls).map(|one| one.store_timestamp))
    }
}

pub(super) fn is_delay_of(delayed: &DelayedMessageFacts, message: &ReceivedMessage) -> bool {
    *delayed.id == *message.message_id && delayed.fingerprint == message.fingerprint()
}
