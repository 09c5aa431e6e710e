//! Diagnosis for tools: the entries of a queue, a group's subscription, all producers, the system topics.

use mq_protocol::body::{
    ConsumeQueueEntry, ProducerInfo, ProducerTable, QueryConsumeQueueResponseBody, Subscription, SubscriptionOfGroup,
    TopicList,
};
use mq_protocol::header::{QueryConsumeQueue, QuerySubscription};
use mq_protocol::ids::QueueOffset;
use mq_store::{Clock, Store};

use crate::broker::Target;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::clients::{Clients, RegisteredClient};
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Operation, PendingResult, Service};
use crate::tables::topics;
use crate::tables::topics::TopicTable;

/// Limit of entries in one result. `mqadmin` asks for 10.
const MAX_ENTRIES: u64 = 4096;

impl Service {
    pub fn queue_entries(
        &self,
        from: &Connection,
        header: QueryConsumeQueue,
    ) -> PendingResult<'_, QueryConsumeQueueResponseBody> {
        let target = match header.consumer_group.as_deref() {
            Some(group) => Target::GroupAndTopic(group, &header.topic),
            None => Target::Topic(&header.topic),
        };
        self.begin(from, Operation::DescribeTopic, [target]).run_blocking(move |broker| {
            ready(queue_entries(&broker.log.store, &broker.metadata.topics, &broker.peers.clients, &header)?)
        })
    }

    pub fn subscription(&self, from: &Connection, header: QuerySubscription) -> PendingResult<'_, SubscriptionOfGroup> {
        self.begin(from, Operation::DescribeGroup, [Target::Group(&header.group)]).run(|broker| {
            let QuerySubscription { group, topic } = header;
            let topic = topic.unwrap_or_default();
            let known = broker.peers.clients.subscription(&group, &topic);
            ready(SubscriptionOfGroup {
                group: group.into(),
                subscription_data: known.map(|known| Subscription::clone(&known)),
                topic: topic.into(),
            })
        })
    }

    pub fn all_producers(&self, from: &Connection) -> PendingResult<'_, ProducerTable> {
        self.run(from, Operation::DescribeCluster, |broker| ready(producers(&broker.peers.clients, &*broker.clock)))
    }

    pub fn system_topics(&self, from: &Connection) -> PendingResult<'_, TopicList> {
        self.run(from, Operation::DescribeCluster, |broker| {
            let topic_list = topics::system_names(&broker.settings.config).into_iter().collect();
            ready(TopicList { broker_addr: None, topic_list })
        })
    }
}

fn queue_entries(
    store: &Store,
    topics: &TopicTable,
    clients: &Clients,
    header: &QueryConsumeQueue,
) -> Result<QueryConsumeQueueResponseBody, BrokerError> {
    let QueryConsumeQueue { topic, queue_id, .. } = header;
    let there = topics.get(topic).filter(|at| queue_id.0 < at.read_queue_nums.max(at.write_queue_nums));
    there.ok_or_else(|| BrokerError::new(ErrorKind::Internal, format!("{queue_id}@{topic} is not exist!")))?;
    let subscription = header.consumer_group.as_deref().map(|group| clients.subscription(group, topic));
    let bounds = store.queue_bounds(topic, *queue_id);
    let from = QueueOffset(u64::try_from(header.index).unwrap_or(0)).max(bounds.min);
    let count = u64::try_from(header.count).unwrap_or(0).min(MAX_ENTRIES);
    let mut queue_data = Vec::new();
    for offset in from.0..from.0.saturating_add(count).min(bounds.max.0) {
        let Some(entry) = store.entry(topic, *queue_id, QueueOffset(offset))? else { break };
        let wanted = subscription.as_ref().and_then(Option::as_ref);
        queue_data.push(ConsumeQueueEntry {
            eval: wanted.is_some_and(|wanted| wanted.may_match(entry.tags_code)),
            physic_offset: entry.log_offset.0,
            physic_size: entry.size,
            tags_code: entry.tags_code,
        });
    }
    let group = header.consumer_group.as_deref().unwrap_or_default();
    Ok(QueryConsumeQueueResponseBody {
        filter_data: subscription.as_ref().map(|known| match known {
            Some(_) => "null".to_owned(),
            None => format!("{group}@{topic} is not online!"),
        }),
        max_queue_index: bounds.max.0,
        min_queue_index: bounds.min.0,
        queue_data,
        subscription_data: subscription.flatten().map(|known| Subscription::clone(&known)),
    })
}

fn producers(clients: &Clients, clock: &dyn Clock) -> ProducerTable {
    let now = clock.now();
    let uptime = clock.uptime();
    let info = |client: &RegisteredClient| ProducerInfo {
        client_id: client.id.clone(),
        grpc_version: client.grpc_version.as_deref().map(str::to_owned),
        language: client.language.name().to_owned(),
        last_update_timestamp: now.minus(uptime.saturating_sub(client.last_heartbeat)).0,
        remote_ip: client.connection.peer().ip().to_string(),
        version: client.version,
    };
    let groups = clients.all_producers().into_iter();
    let data = groups.map(|(group, members)| (group, members.iter().map(info).collect())).collect();
    ProducerTable { data }
}
