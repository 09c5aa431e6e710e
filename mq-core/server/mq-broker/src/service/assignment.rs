//! Assigns queues to the members of a group, and keeps whether a group pulls or pops.

use std::collections::BTreeSet;

use mq_protocol::body::{
    AssignedQueue, MessageModel, MessageQueue, QueryAssignmentRequestBody, QueueAssignment, QueueAssignments,
    RequestMode, RequestModeSetting,
};
use mq_protocol::topic;

use super::access::list_filter;
use super::catalog::{self, GroupDefinition};
use super::completion::ready;
use super::read_rules::check_topic_name;
use super::{Completion, Operation, PendingResult, Service};
use crate::broker::{Broker, MetadataTables, PeerRegistries, Settings, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::clients::{Clients, ConsumerGroup};
use crate::peers::connection::Connection;
use crate::tables::assignment::{AssignmentStrategy, MessageRequestModeMap, to_pop, to_pull};
use crate::tables::topics::TopicTable;

impl Service {
    /// Returns a member's queues. It asks a name server for the topic's other brokers.
    pub fn query_assignment(
        &self,
        from: &Connection,
        query: QueryAssignmentRequestBody,
    ) -> PendingResult<'_, QueueAssignments> {
        self.begin(from, Operation::QueryAssignment, [Target::GroupAndTopic(&query.consumer_group, &query.topic)]).run(
            |broker| {
                // The cache of routes also keeps the names of unknown topics.
                check_topic_name(&broker.metadata.topics, &query.topic)?;
                let broker = broker.clone();
                Ok(Completion::from_future(async move {
                    let mode = mode_of(&broker.settings, &broker.metadata, &query);
                    let assigned = assign(&broker.settings, &broker.metadata.topics, &broker.peers, &query, &mode)
                        .await
                        .map(|queues| {
                            queues
                                .into_iter()
                                .map(|message_queue| QueueAssignment { message_queue, mode: mode.mode })
                                .collect()
                        });
                    ready(QueueAssignments { message_queue_assignments: assigned })
                }))
            },
        )
    }

    /// Sets whether a group pulls or pops a topic.
    pub fn set_request_mode(&self, from: &Connection, mode: RequestModeSetting) -> PendingResult<'_, ()> {
        let writes_catalog = self.writes_catalog;
        self.begin(from, Operation::ChangeGroup, [Target::Group(&mode.consumer_group)]).run_blocking(move |broker| {
            if topic::is_retry(&mode.topic) {
                return Err(BrokerError::retry_topics_are_pulled(&mode.topic));
            }
            let known = broker.metadata.request_modes.get(&mode.topic, &mode.consumer_group);
            let current = known.map_or(broker.settings.config.pop.default_mode, |known| known.mode);
            if current == RequestMode::Pop && mode.mode == RequestMode::Pull {
                check_pops_finished(broker, &mode.consumer_group, &mode.topic)?;
            }
            if writes_catalog {
                catalog::write(broker, || {
                    broker.metadata.topic(&mode.topic)?;
                    let config = broker.metadata.group(&mode.consumer_group)?;
                    let mut group = GroupDefinition::new(broker, (*config).clone());
                    group.modes.insert(mode.topic.clone(), mode.clone());
                    Ok(vec![group.encode()])
                })?;
                return ready(());
            }
            broker.metadata.topic(&mode.topic)?;
            broker.metadata.group(&mode.consumer_group)?;
            broker.metadata.request_modes.set(mode)?;
            ready(())
        })
    }

    pub fn request_modes(&self, from: &Connection) -> PendingResult<'_, MessageRequestModeMap> {
        self.run(from, Operation::List, |broker| {
            let is_listed = list_filter(broker, from);
            let mut modes = broker.metadata.request_modes.all();
            modes.retain(|topic, group| is_listed(Target::Topic(topic)) && is_listed(Target::Group(group)));
            ready(modes)
        })
    }

    /// Returns a warning for the members of a group if some of them pull and others pop.
    #[must_use]
    pub fn mixed_group_warning(&self, group: &str) -> Option<String> {
        mixed_group_warning(&self.broker.metadata, &self.broker.peers.clients, group)
    }
}

/// Fails while a group has messages of a topic that only a pop can deliver again.
fn check_pops_finished(broker: &Broker, group: &str, topic: &str) -> Result<(), BrokerError> {
    broker.delivery.pops.catch_up(&broker.metadata.offsets)?;
    let mut open: u64 =
        broker.read_queues(topic).map(|queue| broker.unfinished_before_offset(group, topic, queue)).sum();
    for retries in broker.pop_retry_topics(group, topic) {
        open += broker.read_queues(&retries).map(|queue| broker.backlog(group, &retries, queue).lag()).sum::<u64>();
    }
    if open == 0 {
        return Ok(());
    }
    Err(BrokerError::new(
        ErrorKind::FailedPrecondition,
        format!(
            "group {group} has popped messages of {topic} that are in flight or wait for a retry ({open}), and pulls \
             would not get them; pause the group until its consumers have acknowledged their messages, and try again; \
             if retries remain, resume it until they are consumed, and repeat"
        ),
    ))
}

/// Warns of a group in which some members pull and others pop. A pulling member keeps its own position in a queue, so
/// both kinds get the same messages.
pub(super) fn mixed_group_warning(metadata: &MetadataTables, clients: &Clients, group: &str) -> Option<String> {
    // Java's classic client pops a topic of this mode, and does not say so in its heartbeat.
    let is_popped =
        |topic: &str| metadata.request_modes.get(topic, group).is_some_and(|setting| setting.mode == RequestMode::Pop);
    let is_mixed = clients.consumer(group, |members| {
        members.has_pull_and_pop_members()
            && !members.subscriptions().any(|subscription| is_popped(&subscription.topic))
    })?;
    is_mixed.then(|| {
        format!(
            "group [{group}] has members that pull and members that pop, so our libraries wait and Apache's clients get \
             messages twice; outside a rolling deployment, use one kind of client in a group"
        )
    })
}

fn mode_of(settings: &Settings, metadata: &MetadataTables, query: &QueryAssignmentRequestBody) -> RequestModeSetting {
    let config = &settings.config.pop;
    metadata.request_modes.get(&query.topic, &query.consumer_group).unwrap_or_else(|| RequestModeSetting {
        consumer_group: query.consumer_group.clone(),
        // Retry topics are pulled. Pops read them without an assignment.
        mode: if topic::is_retry(&query.topic) { RequestMode::Pull } else { config.default_mode },
        pop_share_queue_num: config.default_share_queues,
        topic: query.topic.clone(),
    })
}

/// Returns the client's queues. `None`: the client keeps what it has.
async fn assign(
    settings: &Settings,
    topics: &TopicTable,
    peers: &PeerRegistries,
    query: &QueryAssignmentRequestBody,
    mode: &RequestModeSetting,
) -> Option<Vec<AssignedQueue>> {
    let queues = queues(settings, topics, peers, &query.topic).await?;
    if query.message_model == MessageModel::Broadcasting {
        return Some(queues.iter().map(AssignedQueue::from).collect());
    }
    let members = peers.clients.consumer(&query.consumer_group, ConsumerGroup::client_ids)?;
    let members = members.into_iter().collect();
    let client = &query.client_id;
    let strategy = AssignmentStrategy::named(&query.strategy_name)?;
    Some(match mode.mode {
        RequestMode::Pull => to_pull(strategy, &queues, &members, client),
        RequestMode::Pop => to_pop(strategy, &queues, &members, client, mode.pop_share_queue_num),
    })
}

/// Returns the topic's queues on all brokers. `None`: no name server responds, and all assignments stay as they are.
async fn queues(
    settings: &Settings,
    topics: &TopicTable,
    peers: &PeerRegistries,
    topic: &str,
) -> Option<BTreeSet<MessageQueue>> {
    let own = || {
        let config = topics.get(topic)?;
        let broker_name = &settings.config.broker_name;
        let queue = |queue_id| MessageQueue { topic: topic.into(), broker_name: broker_name.clone(), queue_id };
        Some((0..config.read_queue_nums).map(queue).collect())
    };
    if peers.name_servers.routes.is_alone() {
        return own();
    }
    peers.name_servers.routes.queues(topic).await.ok()?.or_else(own)
}
