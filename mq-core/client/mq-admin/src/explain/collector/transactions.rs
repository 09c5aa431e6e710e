//! Collects the facts about transactions: their half messages, their parked copies and their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::body::{MessageQueue, TxnDetails, TxnSelector};
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::name;
use mq_protocol::topic;

use super::rejection::{default_if_unknown, none_if_rejected};
use super::search::FactCollector;
use crate::explain::facts::{ArchivedOutcome, TransactionFacts};

impl FactCollector<'_> {
    /// Finds the transactions. One may have several half messages, because its client sent it again, or an operator
    /// resumed it. Each broker decides only the half messages that it stores.
    pub(super) async fn transactions(&self) -> Result<Vec<TransactionFacts>, ClientError> {
        let parked = self.search(topic::CHECK_MAX_TIME, self.key, false).await?;
        let mut half_messages: BTreeMap<_, Vec<ReceivedMessage>> = BTreeMap::new();
        for half in self.search(topic::HALF, self.key, false).await? {
            if half.property(name::REAL_TOPIC).is_some_and(|topic| self.is_wanted(topic)) {
                let group = half.property(name::PRODUCER_GROUP).unwrap_or_default().to_owned();
                let topic = half.property(name::REAL_TOPIC).map(str::to_owned);
                half_messages
                    .entry((
                        group,
                        half.message_id.to_string(),
                        topic,
                        half.fingerprint(),
                        half.queue.broker_name.clone(),
                    ))
                    .or_default()
                    .push(half);
            }
        }
        let mut transactions = Vec::new();
        let mut attempts = Vec::new();
        for (key, half_messages) in half_messages {
            attempts.extend(
                self.split_by_outcome(half_messages)
                    .await?
                    .into_iter()
                    .map(|half_messages| (key.clone(), half_messages)),
            );
        }
        for ((group, id, _, fingerprint, broker), half_messages) in attempts {
            let (Some(first), Some(last)) = (half_messages.first(), half_messages.last()) else { continue };
            let is_it = |copy: &&ReceivedMessage| {
                // Apache's copies do not name their half.
                let named = copy.property(name::PARKED_HALF).and_then(|half| half.parse::<u64>().ok());
                let is_of_these = copy.queue.broker_name == broker
                    && named.is_none_or(|named| half_messages.iter().any(|half| half.queue_offset.0 == named));
                *copy.message_id == *id && copy.fingerprint() == fingerprint && is_of_these
            };
            let is_moved = |half: &&ReceivedMessage| half.property(name::MOVED_FROM).is_some();
            let copies: Vec<&ReceivedMessage> = parked.iter().filter(is_it).collect();
            let (shown, archived) = match copies.last().copied() {
                _ if !self.is_archived(last) => (self.shown(first, last).await?, None),
                // A copy stays on the disk until an operator has ended it.
                Some(copy) if !self.is_archived(copy) => (self.shown_copy(copy).await?, None),
                _ => (None, Some(self.archived_outcome(last).await?)),
            };
            transactions.push(TransactionFacts {
                producers: self.producers(&group).await?,
                topic: last.property(name::REAL_TOPIC).unwrap_or_default().to_owned(),
                broker,
                half: first.queue_offset.0,
                stored_at: first.store_timestamp,
                resent: half_messages[1..].iter().map(time_and_offset).collect(),
                moved: half_messages.iter().filter(is_moved).map(|half| half.queue_offset.0).collect(),
                parked: copies.into_iter().map(time_and_offset).collect(),
                shown,
                archived,
                sdk_transaction: last.property(name::SDK_TRANSACTION).map(str::to_owned),
                is_from_outbox: last.property(name::SDK_OUTBOX_TRANSACTION).is_some(),
                order_key: last.property(name::ORDER_KEY).map(str::to_owned),
                predecessor: last.property(name::ORDER_AFTER).map(str::to_owned),
                id,
                fingerprint,
                group,
            });
        }
        Ok(transactions)
    }

    /// Splits equal half messages where their outcome changes, because a producer may send a message again after its
    /// verdict.
    async fn split_by_outcome(
        &self,
        half_messages: Vec<ReceivedMessage>,
    ) -> Result<Vec<Vec<ReceivedMessage>>, ClientError> {
        if half_messages.len() == 1 {
            return Ok(vec![half_messages]);
        }
        let mut attempts: Vec<Vec<ReceivedMessage>> = Vec::new();
        let mut previous = None;
        for half in half_messages {
            let state = self.shown_half(&half).await?.map(|shown| shown.half.state);
            // Only brokers write a count of checks, when they renew or resume a half.
            let continues = state == previous
                || half.property(name::TRANSACTION_CHECK_TIMES).is_some()
                || half.property(name::MOVED_FROM).is_some();
            previous = state;
            match attempts.last_mut() {
                Some(attempt) if continues => attempt.push(half),
                _ => attempts.push(vec![half]),
            }
        }
        Ok(attempts)
    }

    /// Asks the broker about the last half, with the history of the first. `None`: the broker does not know this
    /// request.
    async fn shown(&self, first: &ReceivedMessage, last: &ReceivedMessage) -> Result<Option<TxnDetails>, ClientError> {
        let Some(mut shown) = self.shown_half(last).await? else { return Ok(None) };
        if first.queue_offset != last.queue_offset {
            let before = self.shown_half(first).await?.unwrap_or_default().history;
            let new = before.into_iter().filter(|event| !shown.history.contains(event)).collect::<Vec<_>>();
            shown.history.splice(0..0, new);
        }
        Ok(Some(shown))
    }

    async fn shown_half(&self, half: &ReceivedMessage) -> Result<Option<TxnDetails>, ClientError> {
        let Some(master) = self.master_of(half) else { return Ok(None) };
        let name = TxnSelector { half: Some(half.queue_offset.0), ..TxnSelector::default() };
        none_if_rejected(self.admin.transaction(master, &name).await).map(Option::flatten)
    }

    async fn shown_copy(&self, copy: &ReceivedMessage) -> Result<Option<TxnDetails>, ClientError> {
        let Some(master) = self.master_of(copy) else { return Ok(None) };
        let name = TxnSelector { parked: Some(copy.queue_offset.0), ..TxnSelector::default() };
        none_if_rejected(self.admin.transaction(master, &name).await).map(Option::flatten)
    }

    /// Derives the outcome from the messages, because an OP record names none and has no key by which to find it.
    async fn archived_outcome(&self, half: &ReceivedMessage) -> Result<ArchivedOutcome, ClientError> {
        let real_topic = half.property(name::REAL_TOPIC).unwrap_or_default();
        let is_published = |copy: &ReceivedMessage| {
            copy.queue.broker_name == half.queue.broker_name && copy.store_timestamp >= half.store_timestamp
        };
        for topic in [real_topic, topic::TIMER, topic::SCHEDULE] {
            if self.copies(topic, half).await?.iter().any(is_published) {
                return Ok(ArchivedOutcome::Committed);
            }
        }
        if self.brokers_with_gaps.contains(&half.queue.broker_name) {
            return Ok(ArchivedOutcome::Unknown);
        }
        let queue = MessageQueue {
            topic: real_topic.to_owned(),
            broker_name: half.queue.broker_name.clone(),
            queue_id: half.property(name::REAL_QUEUE_ID).and_then(|queue| queue.parse().ok()).unwrap_or(0),
        };
        let min = match self.admin.0.min_offset(&queue).await {
            Err(ClientError::Route(_)) => return Ok(ArchivedOutcome::Unknown),
            min => min?,
        };
        // A queue loses its oldest messages first, and never uses an offset again.
        let is_complete = min.0 == 0 || self.admin.offset_at(&queue, half.store_timestamp).await? > min;
        Ok(if is_complete { ArchivedOutcome::RolledBack } else { ArchivedOutcome::Unknown })
    }

    async fn producers(&self, group: &str) -> Result<usize, ClientError> {
        let brokers = default_if_unknown(self.admin.producers(group).await)?;
        let clients = brokers.into_iter().flat_map(|(_, producers)| producers.connection_set);
        Ok(clients.map(|client| client.client_id).collect::<BTreeSet<_>>().len())
    }
}

fn time_and_offset(record: &ReceivedMessage) -> (UnixMillis, u64) {
    (record.store_timestamp, record.queue_offset.0)
}
