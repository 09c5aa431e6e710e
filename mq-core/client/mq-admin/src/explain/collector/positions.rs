//! Collects how far a group is with its messages: its offsets, and what it holds from pops or still waits for.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::body::{
    DeliveryState, DeliveryStateQuery, MessageQueue, PoppedMessageQuery, PoppedMessageState, QueuePlace, to_json,
};
use mq_protocol::codes::request;
use mq_protocol::command::Command;

use super::rejection::none_if_rejected;
use super::search::FactCollector;

impl FactCollector<'_> {
    /// Returns the state of each message, with one request for each broker.
    pub(super) async fn delivery_states(
        &self,
        group: &str,
        messages: &[&ReceivedMessage],
    ) -> Result<Vec<DeliveryState>, ClientError> {
        let mut by_source: BTreeMap<(String, String), Vec<usize>> = BTreeMap::new();
        for (index, message) in messages.iter().enumerate() {
            by_source.entry((message.queue.broker_name.clone(), message.queue.topic.clone())).or_default().push(index);
        }
        let mut states = vec![DeliveryState::default(); messages.len()];
        for indexes in by_source.into_values() {
            let batch: Vec<&ReceivedMessage> = indexes.iter().map(|index| messages[*index]).collect();
            let found = match self.states_at_once(group, &batch).await? {
                Some(found) => found,
                None => self.states_one_by_one(group, &batch).await?,
            };
            for (index, state) in indexes.into_iter().zip(found) {
                states[index] = state;
            }
        }
        Ok(states)
    }

    /// The messages are of one topic and broker. `None`: it has rejected the request, as Apache's broker and 0.1.0 do.
    async fn states_at_once(
        &self,
        group: &str,
        messages: &[&ReceivedMessage],
    ) -> Result<Option<Vec<DeliveryState>>, ClientError> {
        let Some(first) = messages.first() else { return Ok(None) };
        let Some(master) = self.master_of(first) else { return Ok(None) };
        let query = DeliveryStateQuery {
            group: group.to_owned(),
            topic: first.queue.topic.clone(),
            messages: messages.iter().copied().map(place_of).collect(),
        };
        let command = Command::request(request::GET_DELIVERY_STATES).with_body(to_json(&query));
        none_if_rejected(self.admin.read(master, command).await)
    }

    async fn states_one_by_one(
        &self,
        group: &str,
        messages: &[&ReceivedMessage],
    ) -> Result<Vec<DeliveryState>, ClientError> {
        let mut offsets: BTreeMap<u32, Option<u64>> = BTreeMap::new();
        let mut states: Vec<DeliveryState> = Vec::new();
        for message in messages {
            // The offset is read first, because it passes a message as soon as that is popped or begins to wait.
            let committed = match offsets.entry(message.queue.queue_id) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => *unknown.insert(self.committed(group, &message.queue).await?),
            };
            let reports_pops = states.first().is_none_or(|first| first.popped.is_some());
            let popped = if reports_pops { self.popped(group, message).await? } else { None };
            states.push(DeliveryState { committed, popped });
        }
        Ok(states)
    }

    /// Returns whether the group holds the message from a pop, or what it waits for. `None`: the broker does not report it.
    pub(super) async fn popped(
        &self,
        group: &str,
        message: &ReceivedMessage,
    ) -> Result<Option<PoppedMessageState>, ClientError> {
        let Some(master) = self.master_of(message) else { return Ok(None) };
        let query = PoppedMessageQuery {
            group: group.to_owned(),
            topic: message.queue.topic.clone(),
            queue_id: message.queue.queue_id,
            offset: message.queue_offset.0,
        };
        none_if_rejected(self.admin.popped(master, &query).await)
    }

    /// Returns the group's committed offset. `None` if the topic has no route.
    pub(super) async fn committed(&self, group: &str, queue: &MessageQueue) -> Result<Option<u64>, ClientError> {
        match self.admin.client().committed(group, queue).await {
            Err(ClientError::Route(_)) => Ok(None),
            committed => Ok(committed?.map(|next| next.0)),
        }
    }
}

fn place_of(message: &ReceivedMessage) -> QueuePlace {
    QueuePlace { queue_id: message.queue.queue_id, offset: message.queue_offset.0 }
}
