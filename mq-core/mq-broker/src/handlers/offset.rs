//! Reads and writes consumer offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_protocol::body::{self, CorrectionOffsets};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::header::{
    CloneGroupOffset, CorrectionOffset, OffsetResponse, QueryConsumerOffset, UncountedDeliveries, UpdateConsumerOffset,
};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::topic;

use super::on_lane;
use crate::broker::Broker;
use crate::delivery::schedule_progress;
use crate::messages::reading::{self, starts_young};
use crate::peers::connection::Connection;
use crate::refusal::Refusal;
use crate::reply::{Handled, Reply};
use crate::tables::groups::Start;

/// Code 14. A group without an offset starts where its settings say. Without such a setting it starts at 0 if the
/// queue's first message is still young, whatever the consumer asks for, so that messages sent during its setup are
/// not skipped.
pub(crate) fn query(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: QueryConsumerOffset = request.header()?;
    let QueryConsumerOffset { consumer_group, topic, queue_id, set_zero_if_not_found, .. } = &header;
    let answer = request.response(response::SUCCESS);
    if let Some(offset) = broker.offsets.get(consumer_group, topic, *queue_id) {
        return Ok(Reply::Now(answer.with_header(&OffsetResponse { offset })));
    }
    if *set_zero_if_not_found == Some(false) {
        return Err(Refusal::no_offset(consumer_group, topic));
    }
    if let Some(start) = broker.groups.start_of(consumer_group).filter(|_| has_queue(broker, topic, *queue_id)) {
        return Ok(begin(broker, request, header, start));
    }
    // The first message may have to be read from disk.
    Ok(on_lane(broker, move |broker| {
        if starts_young(broker, &header.topic, header.queue_id)? {
            return Ok(Reply::Now(answer.with_header(&OffsetResponse { offset: QueueOffset::ZERO })));
        }
        Err(Refusal::no_offset(&header.consumer_group, &header.topic))
    }))
}

fn begin(broker: &Arc<Broker>, request: &Command, header: QueryConsumerOffset, start: Start) -> Reply {
    let answer = request.response(response::SUCCESS);
    on_lane(broker, move |broker| {
        let offset = reading::begin(broker, start, &header.consumer_group, &header.topic, header.queue_id)?;
        Ok(Reply::Now(answer.with_header(&OffsetResponse { offset })))
    })
}

fn has_queue(broker: &Broker, topic: &str, queue: QueueId) -> bool {
    broker.topics.get(topic).is_some_and(|config| queue.0 < config.read_queue_nums)
}

/// Code 15. Consumers can only increase an offset. A sender outside of the group that waits for the answer is a tool,
/// and may set any offset at a master.
pub(crate) fn update(broker: &Arc<Broker>, from: &Connection, request: &Command) -> Handled {
    let header: UpdateConsumerOffset = request.header()?;
    let UpdateConsumerOffset { consumer_group: group, topic, queue_id, commit_offset, .. } = &header;
    broker.groups.get(group).ok_or_else(|| Refusal::no_such_group(group))?;
    let config = broker.topics.get(topic).ok_or_else(|| Refusal::no_such_topic(topic))?;
    let queues = config.read_queue_nums.max(config.write_queue_nums);
    if queue_id.0 >= queues {
        return Err(Refusal::no_such_queue(topic, i32::try_from(queue_id.0).unwrap_or(i32::MAX), queues));
    }
    broker.offsets.admit(group, topic, *queue_id)?;
    // Go's client commits -1 for a queue that it has not read yet.
    if let Ok(offset) = u64::try_from(*commit_offset) {
        if request.is_oneway() || broker.clients.is_member(group, from.id()) || broker.role.slave().is_some() {
            let end = broker.store.queue_bounds(topic, *queue_id).max;
            broker.offsets.commit(group, topic, *queue_id, QueueOffset(offset), end);
        } else {
            let request = request.clone();
            return Ok(on_lane(broker, move |broker| {
                let UpdateConsumerOffset { consumer_group: group, topic, queue_id, .. } = &header;
                broker.reset_offset(group, topic, *queue_id, QueueOffset(offset));
                Reply::ok(&request)
            }));
        }
    }
    Reply::ok(request)
}

/// Code 43: returns all offsets for tools.
pub(crate) fn all(broker: &Broker, request: &Command) -> Handled {
    Reply::body(request, body::to_json(&broker.offsets.snapshot()))
}

/// Code 45: returns the last saved progress of each delay level.
pub(crate) fn delays(broker: &Arc<Broker>, request: &Command) -> Handled {
    let request = request.clone();
    Ok(on_lane(broker, move |broker| {
        let (offsets, from) = schedule_progress::saved(&broker.config.config_directory());
        Ok(Reply::body(&request, body::to_json(&offsets))?.with_header(&UncountedDeliveries { from }))
    }))
}

/// Code 314: copies the offsets of one group to another.
pub(crate) fn clone_group(broker: &Broker, request: &Command) -> Handled {
    let CloneGroupOffset { src_group, dest_group, topic, offline } = request.header()?;
    topic::check_group(&dest_group)?;
    let named = topic.filter(|topic| !topic.trim().is_empty()).map(|topic| vec![topic.to_string()]);
    let subscribed = broker.clients.consumer(&src_group, |group| {
        group.subscriptions().map(|subscription| subscription.topic.clone()).collect::<Vec<_>>()
    });
    for topic in named.unwrap_or_else(|| broker.offsets.topics_of(&src_group)) {
        // A connected group no longer uses topics without a subscription, so they are skipped unless the tool says
        // that the group is offline.
        let past = subscribed.as_ref().is_some_and(|topics| !topics.contains(&topic));
        if broker.topics.get(&topic).is_some() && (offline == Some(true) || !past) {
            broker.offsets.copy(&src_group, &dest_group, &topic)?;
        }
    }
    Reply::ok(request)
}

/// Code 308: returns the lowest offset of a topic's other groups for each queue, or `i64::MAX` if the compared group
/// is not ahead of it.
pub(crate) fn correction(broker: &Broker, request: &Command) -> Handled {
    let CorrectionOffset { filter_groups, compare_group, topic } = request.header()?;
    let left_out: Vec<&str> = filter_groups.as_deref().unwrap_or_default().split(',').map(str::trim).collect();
    let mut slowest: BTreeMap<QueueId, QueueOffset> = BTreeMap::new();
    for group in broker.offsets.groups_of(&topic).iter().filter(|group| !left_out.contains(&group.as_str())) {
        for (queue, offset) in broker.offsets.of(group, &topic) {
            slowest.entry(queue).and_modify(|least| *least = offset.min(*least)).or_insert(offset);
        }
    }
    let compared = broker.offsets.of(&compare_group, &topic);
    let corrected = |(queue, least): (QueueId, QueueOffset)| {
        let ahead = compared.get(&queue).is_none_or(|offset| least <= *offset);
        (queue.0, if ahead { i64::try_from(least.0).unwrap_or(i64::MAX) } else { i64::MAX })
    };
    let correction_offsets = slowest.into_iter().map(corrected).collect();
    Reply::body(request, body::to_json(&CorrectionOffsets { correction_offsets }))
}
