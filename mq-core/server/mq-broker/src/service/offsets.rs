//! Reads and writes consumer offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_protocol::body::{ConsumeType, ConsumerOffsetTable, CorrectionOffsets};
use mq_protocol::header::{CloneGroupOffset, CorrectionOffset, QueryConsumerOffset, UpdateConsumerOffset};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::topic;

use super::barrier::PreResponseCheck;
use super::completion::{after_read, ready};
use super::lite::binding;
use super::read_rules::{self, young_queue_start};
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::clients::ConsumerGroup;
use crate::peers::connection::Connection;
use crate::tables::offsets::{OffsetCommit, OffsetCommitOutcome, OffsetTable, RewindPolicy};
use crate::tables::topics::TopicTable;

/// Whether the sender of a commit reads its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetCommitAckMode {
    Acknowledged,
    OneWay,
}

impl Service {
    /// Returns a group's committed offset in a queue. A group without one starts where its settings say.
    ///
    /// Without such a setting, the group starts at the queue's first message if that is recent (`young_queue_start`),
    /// even if the consumer wants to start at the end. Otherwise it would skip the messages that were sent while it was
    /// starting up. In an empty queue it starts at the next message.
    pub fn fetch_offset(&self, from: &Connection, header: QueryConsumerOffset) -> PendingResult<'_, QueueOffset> {
        self.begin(from, Operation::FetchOffset, [Target::GroupAndTopic(&header.consumer_group, &header.topic)])
            .run(|broker| fetch(broker, from, header))
    }

    /// Applies a consumer's commit or a tool's reset.
    pub fn commit_offset(
        &self,
        from: &Connection,
        header: UpdateConsumerOffset,
        mode: OffsetCommitAckMode,
    ) -> PendingResult<'_, ()> {
        let target = Target::GroupAndTopic(&header.consumer_group, &header.topic);
        // A caller that may pull can commit offsets with its pulls. So it may also commit here, even if its access list
        // denies Update.
        let is_consumer = self.broker.allows(from, Operation::Pull.requirement(), target);
        let operation = if is_consumer { Operation::Pull } else { Operation::CommitOffset };
        self.begin(from, operation, [target]).run(|broker| commit(broker, from, header, mode))
    }

    /// Leaves out the entries of lite topics if the table's JSON would exceed `max_bytes`, so that a slave still gets
    /// all others.
    pub fn all_offsets(&self, from: &Connection, max_bytes: usize) -> PendingResult<'_, ConsumerOffsetTable> {
        self.run_blocking(from, Operation::DescribeCluster, move |broker| {
            ready(broker.metadata.offsets.snapshot_within(max_bytes))
        })
    }

    /// Copies the offsets of one group to another.
    pub fn clone_offsets(&self, from: &Connection, header: CloneGroupOffset) -> PendingResult<'_, ()> {
        self.begin(from, Operation::ChangeGroup, [Target::Group(&header.dest_group)]).run(|broker| {
            broker.authorize(from, Operation::DescribeGroup.requirement(), [Target::Group(&header.src_group)])?;
            Ok(Completion::blocking(broker, move |broker| clone_group(broker, header)))
        })
    }

    /// Returns the lowest offset of a topic's other groups for each queue, or `i64::MAX` if the compared group
    /// is not ahead of it.
    pub fn correction_offsets(
        &self,
        from: &Connection,
        header: CorrectionOffset,
    ) -> PendingResult<'_, CorrectionOffsets> {
        self.begin(from, Operation::DescribeGroup, [Target::GroupAndTopic(&header.compare_group, &header.topic)])
            .run(|broker| ready(correction(&broker.metadata.offsets, header)))
    }
}

fn fetch(broker: &Arc<Broker>, from: &Connection, header: QueryConsumerOffset) -> CompletionResult<QueueOffset> {
    let QueryConsumerOffset { consumer_group: group, topic, queue_id, set_zero_if_not_found, .. } = header;
    // Tools that only look at the offset set this flag.
    let is_read_only = set_zero_if_not_found == Some(false);
    let is_configured = has_queue(&broker.metadata.topics, &topic, queue_id);
    if !is_read_only && is_configured {
        broker.metadata.offsets.note_query(&group, &topic, queue_id, from.id().into());
    }
    if let Some(offset) = broker.metadata.offsets.get(&group, &topic, queue_id) {
        return ready(offset);
    }
    if is_read_only {
        return Err(BrokerError::no_offset(&group, &topic));
    }
    let start = if is_configured { broker.metadata.groups.start_of(&group) } else { None };
    // Messages may have to be read from disk.
    Ok(Completion::blocking(broker, move |broker| match start {
        Some(start) => {
            let read = read_rules::start_offset(&broker.log, start, &topic, queue_id)?;
            after_read(broker, read, move |broker, offset| {
                ready(read_rules::begin(&broker.metadata.offsets, &group, &topic, queue_id, offset)?)
            })
        }
        None => {
            let stored = broker.log.store.queue_bounds(&topic, queue_id);
            // The store reports a missing queue as empty, but only an existing queue has a start offset.
            let exists = has_queue(&broker.metadata.topics, &topic, queue_id) || stored.min < stored.max;
            let start = if exists { young_queue_start(&broker.log, &topic, queue_id)? } else { None };
            ready(start.ok_or_else(|| BrokerError::no_offset(&group, &topic))?)
        }
    }))
}

fn has_queue(topics: &TopicTable, topic: &str, queue: QueueId) -> bool {
    topics.get(topic).is_some_and(|config| queue.0 < config.read_queue_nums)
}

/// What the broker knows about the sender of a commit.
#[derive(Clone, Copy, Debug)]
struct OffsetCommitterInfo {
    /// True if the sender waits for the response.
    waits: bool,
    is_at_master: bool,
    is_member: bool,
    has_pulled: bool,
    /// The result of [`may_seek`], or true if the group has no members.
    may_seek: bool,
}

/// Who may lower an offset.
#[derive(Debug, PartialEq, Eq)]
enum OffsetRewindAuthority {
    /// A tool may set any offset.
    Tool,
    /// The table of offsets decides about a consumer's commit.
    Consumer(RewindPolicy),
}

impl OffsetCommitterInfo {
    fn authority(self) -> OffsetRewindAuthority {
        match self {
            Self { waits: true, is_at_master: true, is_member: false, has_pulled: false, .. } => {
                OffsetRewindAuthority::Tool
            }
            Self { may_seek: false, .. } => OffsetRewindAuthority::Consumer(RewindPolicy::Never),
            Self { waits: true, .. } => OffsetRewindAuthority::Consumer(RewindPolicy::UnlessDisplaced),
            Self { waits: false, .. } => OffsetRewindAuthority::Consumer(RewindPolicy::IfOwner),
        }
    }
}

fn commit(
    broker: &Arc<Broker>,
    from: &Connection,
    header: UpdateConsumerOffset,
    mode: OffsetCommitAckMode,
) -> CompletionResult<()> {
    let UpdateConsumerOffset { consumer_group: group, topic, queue_id, commit_offset, .. } = &header;
    broker.metadata.group(group)?;
    let config = broker.metadata.topic(topic)?;
    let queues = config.read_queue_nums.max(config.write_queue_nums);
    if queue_id.0 >= queues {
        return Err(BrokerError::no_such_queue(topic, i32::try_from(queue_id.0).unwrap_or(i32::MAX), queues));
    }
    broker.metadata.offsets.admit(group, topic, *queue_id)?;
    let Ok(offset) = u64::try_from(*commit_offset).map(QueueOffset) else {
        // Clients commit -1 for a queue that they have not read yet.
        return Err(BrokerError::new(ErrorKind::InvalidOffset, "commitOffset must not be negative"));
    };
    let consumer = from.id().into();
    let waits = mode == OffsetCommitAckMode::Acknowledged;
    let sender = OffsetCommitterInfo {
        waits,
        is_at_master: broker.replication.role.slave().is_none(),
        // These two only tell a tool from a consumer, and each takes a lock. A one-way commit never comes from a tool.
        is_member: waits && broker.peers.clients.is_member(group, from.id()),
        has_pulled: waits && broker.metadata.offsets.has_pulled(group, topic, *queue_id, consumer),
        may_seek: broker.peers.clients.consumer(group, |members| may_seek(members, from, topic)).unwrap_or(true),
    };
    let OffsetRewindAuthority::Consumer(rewind) = sender.authority() else {
        if broker.lite_binding(group, topic).is_some() {
            return Err(BrokerError::lite_queue_reset(group, topic));
        }
        return persist(broker, move |broker| {
            broker.reset_offset(&header.consumer_group, &header.topic, header.queue_id, offset)
        });
    };
    let end = broker.log.store.queue_bounds(topic, *queue_id).max;
    match broker.metadata.offsets.commit_for_consumer(
        group,
        topic,
        *queue_id,
        OffsetCommit { consumer, offset, rewind },
        end,
    ) {
        Ok(OffsetCommitOutcome::Unchanged | OffsetCommitOutcome::Stored) => ready(()),
        // Losing a higher offset repeats messages, but losing a lower one skips them. So it is written at once.
        Ok(OffsetCommitOutcome::Lowered) => persist(broker, |broker| {
            broker.metadata.offsets.write_journal_blocking();
            Ok(())
        }),
        Err(error) => {
            let message = format!("offset {offset} of group [{group}] in topic[{topic}] is not committed: {error}");
            Err(BrokerError::new(ErrorKind::StaleOffset, message))
        }
    }
}

/// Writes an offset to disk, and waits until the other replicas have it.
fn persist(
    broker: &Arc<Broker>,
    write: impl FnOnce(&Broker) -> Result<(), BrokerError> + Send + 'static,
) -> CompletionResult<()> {
    let writing = Completion::blocking(broker, move |broker| {
        write(broker)?;
        ready(())
    });
    PreResponseCheck::Tables.apply(broker, Ok(writing))
}

/// Returns false for push consumers, which cannot seek, and for a client outside of the group that shares the topic.
fn may_seek(members: &ConsumerGroup, from: &Connection, topic: &str) -> bool {
    members.consume_type == ConsumeType::ConsumeActively
        && (members.has(from.id()) || members.subscription(topic).is_none())
}

fn clone_group(broker: &Broker, header: CloneGroupOffset) -> CompletionResult<()> {
    let metadata = &broker.metadata;
    let CloneGroupOffset { src_group, dest_group, topic, offline } = header;
    topic::check_group(&dest_group)?;
    let named = topic.filter(|topic| !topic.trim().is_empty()).map(|topic| vec![topic.to_string()]);
    let subscribed = broker.peers.clients.consumer(&src_group, |group| {
        group.subscriptions().map(|subscription| subscription.topic.clone()).collect::<Vec<_>>()
    });
    let mut consumed = metadata.offsets.topics_of(&src_group);
    // Offsets in the source group's retry topics are useless to the target group, which has its own.
    consumed.retain(|name| !topic::is_retry(name));
    consumed.extend(metadata.lite_group(&src_group).map(|settings| settings.parent));
    for topic in named.unwrap_or(consumed) {
        // A connected group no longer uses topics without a subscription, so they are skipped unless the tool says
        // that the group is offline.
        let past = subscribed.as_ref().is_some_and(|topics| !topics.contains(&topic));
        if metadata.topics.get(&topic).is_some() && (offline == Some(true) || !past) {
            clone_topic(broker, &src_group, &dest_group, &topic)?;
        }
    }
    metadata.offsets.write_journal_blocking();
    ready(())
}

fn clone_topic(broker: &Broker, source: &str, target: &str, topic: &str) -> Result<(), BrokerError> {
    if broker.lite_binding(source, topic).is_none() && broker.lite_binding(target, topic).is_none() {
        let mut offsets = broker.metadata.offsets.queue_offsets(source, topic);
        // The target has no scheduler that would know the unfinished messages before these offsets.
        for (queue, offset) in &mut offsets {
            *offset = broker.finished_offset(source, topic, *queue, *offset);
        }
        return broker.redirect(target, topic, &offsets);
    }
    // Both groups must be bound to this lite topic parent, because queue offsets cannot be converted to positions in
    // lite topics, or back.
    binding(broker, source, topic)?;
    binding(broker, target, topic)?;
    let parent = broker.delivery.lite.get_or_create(topic);
    let context = broker.lite_context(topic);
    for name in context.offsets.begun_by(source).union(&context.offsets.begun_by(target)) {
        parent.seek(context, target, name, context.offsets.position(source, name).unwrap_or_default())?;
    }
    Ok(())
}

fn correction(offsets: &OffsetTable, header: CorrectionOffset) -> CorrectionOffsets {
    let CorrectionOffset { filter_groups, compare_group, topic } = header;
    let excluded: Vec<&str> = filter_groups.as_deref().unwrap_or_default().split(',').map(str::trim).collect();
    let mut slowest: BTreeMap<QueueId, QueueOffset> = BTreeMap::new();
    for group in offsets.groups_of(&topic).iter().filter(|group| !excluded.contains(&group.as_str())) {
        for (queue, offset) in offsets.queue_offsets(group, &topic) {
            slowest.entry(queue).and_modify(|lowest| *lowest = offset.min(*lowest)).or_insert(offset);
        }
    }
    let compared = offsets.queue_offsets(&compare_group, &topic);
    let corrected = |(queue, lowest): (QueueId, QueueOffset)| {
        let ahead = compared.get(&queue).is_none_or(|offset| lowest <= *offset);
        (queue.0, if ahead { i64::try_from(lowest.0).unwrap_or(i64::MAX) } else { i64::MAX })
    };
    CorrectionOffsets { correction_offsets: slowest.into_iter().map(corrected).collect() }
}

#[cfg(test)]
mod tests {
    use super::OffsetRewindAuthority::{Consumer, Tool};
    use super::{OffsetCommitterInfo, RewindPolicy};

    #[test]
    fn only_a_tool_at_a_master_may_set_any_offset() {
        let tool = OffsetCommitterInfo {
            waits: true,
            is_at_master: true,
            is_member: false,
            has_pulled: false,
            may_seek: true,
        };
        for (sender, expected) in [
            (tool, Tool),
            (OffsetCommitterInfo { may_seek: false, ..tool }, Tool),
            (OffsetCommitterInfo { is_at_master: false, ..tool }, Consumer(RewindPolicy::UnlessDisplaced)),
            (OffsetCommitterInfo { is_member: true, ..tool }, Consumer(RewindPolicy::UnlessDisplaced)),
            (OffsetCommitterInfo { has_pulled: true, ..tool }, Consumer(RewindPolicy::UnlessDisplaced)),
            (OffsetCommitterInfo { waits: false, ..tool }, Consumer(RewindPolicy::IfOwner)),
            (OffsetCommitterInfo { is_member: true, may_seek: false, ..tool }, Consumer(RewindPolicy::Never)),
            (OffsetCommitterInfo { waits: false, may_seek: false, ..tool }, Consumer(RewindPolicy::Never)),
        ] {
            assert_eq!(sender.authority(), expected, "{sender:?}");
        }
    }
}
