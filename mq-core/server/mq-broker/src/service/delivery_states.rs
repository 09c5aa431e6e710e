//! Tells an operator how far a group is with several messages of a topic.

use mq_protocol::body::{DeliveryState, DeliveryStateQuery, QueuePlace};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::record::StoredMessage;

use super::completion::{after_read, ready};
use super::pop::describe_pop;
use super::{Operation, PendingResult, Service, scheduled_state};
use crate::broker::{Broker, LogRead, Target};
use crate::delivery::pop::GroupQueue;
use crate::delivery::scheduler::Place;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;

impl Service {
    /// Returns for each message the group's offset in its queue, and what [`Service::is_popped`] reports.
    pub fn delivery_states(
        &self,
        from: &Connection,
        query: DeliveryStateQuery,
    ) -> PendingResult<'_, Vec<DeliveryState>> {
        let admission = self.begin(from, Operation::DescribePop, [Target::GroupAndTopic(&query.group, &query.topic)]);
        admission.run_blocking(move |broker| {
            if query.messages.len() > DeliveryStateQuery::MAX_MESSAGES {
                let reason = format!("a request may name at most {} messages", DeliveryStateQuery::MAX_MESSAGES);
                return Err(BrokerError::new(ErrorKind::InvalidArgument, reason));
            }
            let mut reads = Vec::new();
            for place in &query.messages {
                let queue_id = QueueId(place.queue_id);
                // Only a scheduler needs the message, for its order key.
                reads.push(match broker.scheduler_of(&query.group, &query.topic, queue_id) {
                    Some(_) => broker.log.message_in_queue(&query.topic, queue_id, QueueOffset(place.offset))?,
                    None => LogRead::Local(None),
                });
            }
            after_read(broker, LogRead::all(reads), move |broker, messages: Vec<Option<StoredMessage>>| {
                let mut states = Vec::new();
                for (place, stored) in query.messages.iter().zip(&messages) {
                    states.push(describe(broker, &query, *place, stored.as_ref())?);
                }
                ready(states)
            })
        })
    }
}

fn describe(
    broker: &Broker,
    query: &DeliveryStateQuery,
    place: QueuePlace,
    stored: Option<&StoredMessage>,
) -> Result<DeliveryState, BrokerError> {
    let (group, topic) = (query.group.as_str(), query.topic.as_str());
    let (queue_id, offset) = (QueueId(place.queue_id), QueueOffset(place.offset));
    // The offset is read first, because it passes a message as soon as that is popped or begins to wait.
    let committed = broker.metadata.offsets.get(group, topic, queue_id).map(|next| next.0);
    let scheduled = broker.scheduler_of(group, topic, queue_id).and_then(|(subscription, source)| {
        scheduled_state::describe(broker, &subscription, Place { source, offset }, stored)
    });
    let popped = match scheduled {
        Some(state) => state,
        None => describe_pop(broker, &GroupQueue { topic: topic.into(), group: group.into(), queue_id }, offset)?,
    };
    Ok(DeliveryState { committed, popped: Some(popped) })
}
