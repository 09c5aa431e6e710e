//! Creates, reads and deletes topics and groups, and lists their connected clients. Changes go to disk, so they run on
//! the blocking pool.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mq_auth::Action;
use mq_protocol::ByteString;
use mq_protocol::body::{
    self, ConsumerConnections, DataVersion, ProducerConnections, SubscriptionGroupConfig, SubscriptionGroupTable,
    TopicConfig, TopicConfigTable,
};
use mq_protocol::catalog::{Definition, DefinitionKind};
use mq_protocol::header::{
    CreateTopic, DeleteSubscriptionGroup, GetAllSubscriptionGroup, GetAllTopicConfig, GroupForbidden, UnsubscribeGroup,
};
use mq_protocol::ids::UnixMillis;
use serde_json::json;
use tracing::warn;

use super::dead_letters::{dismiss_group, dismiss_topic};
use crate::broker::{Broker, Requirement, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::clients::{ConsumerGroup, RegisteredClient};
use crate::peers::connection::Connection;
use crate::service::access::list_filter;
use crate::service::barrier::once_routed;
use crate::service::catalog::{self, GroupDefinition};
use crate::service::completion::ready;
use crate::service::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;
use crate::tables::groups::requested_config;
use crate::tables::topics::{CreateTopicRequest, check_deletable};

/// A table with only the rows of one page.
#[derive(Clone, Debug)]
pub struct TablePage<T> {
    pub table: T,
    /// The number of rows on all pages.
    pub total: i32,
}

impl Service {
    /// Creates or changes a topic. The result waits until clients can find it.
    pub fn put_topic(&self, from: &Connection, header: CreateTopic) -> PendingResult<'_, ()> {
        let caller = from.clone();
        let writes_catalog = self.writes_catalog;
        self.begin(from, Operation::PutTopics, [Target::Topic(&header.topic)]).run_blocking(move |broker| {
            let wanted = CreateTopicRequest {
                topic: &header.topic,
                read_queues: header.read_queue_nums.into(),
                write_queues: header.write_queue_nums.into(),
                perm: header.perm.into(),
                filter_type: header.topic_filter_type.as_deref(),
                sys_flag: header.topic_sys_flag.unwrap_or(0),
                order: header.order.unwrap_or(false),
                attributes: header.attributes.as_deref().unwrap_or_default(),
            };
            put_topics(broker, &caller, &[wanted], writes_catalog)
        })
    }

    /// Creates or changes all of these topics, or none.
    pub fn put_topics(&self, from: &Connection, topics: Vec<TopicConfig>) -> PendingResult<'_, ()> {
        let caller = from.clone();
        let writes_catalog = self.writes_catalog;
        self.begin(from, Operation::PutTopics, topics.iter().map(|config| Target::Topic(&config.topic_name)))
            .run_blocking(move |broker| {
                let attributes: Vec<String> = topics.iter().map(attribute_text).collect();
                let wanted: Vec<_> =
                    topics.iter().zip(&attributes).map(|(config, text)| as_request(config, text)).collect();
                put_topics(broker, &caller, &wanted, writes_catalog)
            })
    }

    /// Deletes a topic with its messages and offsets, and the retry topics that pops made for it. It dismisses the
    /// topic's dead letters.
    pub fn delete_topic(&self, from: &Connection, topic: ByteString) -> PendingResult<'_, ()> {
        let writes_catalog = self.writes_catalog;
        self.begin(from, Operation::DeleteTopic, [Target::Topic(&topic)]).run_blocking(move |broker| {
            if writes_catalog {
                check_deletable(&topic)?;
                catalog::write(broker, || Ok(vec![Definition::deletion(DefinitionKind::Topic, &topic)]))?;
            } else {
                delete_topic(broker, &topic)?;
            }
            ready(())
        })
    }

    /// Returns all topics, or a page of them.
    pub fn topics(
        &self,
        from: &Connection,
        header: &GetAllTopicConfig,
    ) -> PendingResult<'_, TablePage<TopicConfigTable>> {
        self.run(from, Operation::List, |broker| {
            let is_listed = list_filter(broker, from);
            let mut table = broker.metadata.topics.snapshot();
            table.topic_config_table.retain(|topic, _| is_listed(Target::Topic(topic)));
            let total = count(table.topic_config_table.len());
            let page = PageRange::new(
                header.topic_seq,
                header.max_topic_num,
                header.data_version.as_deref(),
                table.data_version,
            );
            table.topic_config_table = page.select(table.topic_config_table);
            table.mapping_data_version = Some(DataVersion::default());
            table.topic_queue_mapping_detail_map = Some(json!({}));
            ready(TablePage { table, total })
        })
    }

    pub fn topic(&self, from: &Connection, topic: &str) -> PendingResult<'_, Arc<TopicConfig>> {
        self.begin(from, Operation::DescribeTopic, [Target::Topic(topic)])
            .run(|broker| ready(broker.metadata.topic(topic)?))
    }

    /// Creates or changes all of these groups, or none.
    pub fn put_groups(&self, from: &Connection, groups: Vec<SubscriptionGroupConfig>) -> PendingResult<'_, ()> {
        let writes_catalog = self.writes_catalog;
        self.begin(from, Operation::PutGroups, groups.iter().map(|config| Target::Group(&config.group_name)))
            .run_blocking(move |broker| {
                broker.metrics.instruments.groups_created.timed(|| put_groups(broker, groups, writes_catalog))?;
                ready(())
            })
    }

    /// Deletes a group, and dismisses its dead letters. Its retries go with its offsets, or a new group of its name
    /// would get all of them again. A deletion in the catalog always includes the offsets.
    pub fn delete_group(&self, from: &Connection, header: DeleteSubscriptionGroup) -> PendingResult<'_, ()> {
        let DeleteSubscriptionGroup { group_name, clean_offset } = header;
        let writes_catalog = self.writes_catalog;
        self.begin(from, Operation::DeleteGroup, [Target::Group(&group_name)]).run_blocking(move |broker| {
            if writes_catalog {
                mq_protocol::topic::check_group(&group_name)?;
                catalog::write(broker, || Ok(vec![Definition::deletion(DefinitionKind::Group, &group_name)]))?;
            } else {
                delete_group(broker, &group_name, clean_offset == Some(true))?;
            }
            ready(())
        })
    }

    /// Deletes a group's offsets and pops in one topic, so that its messages no longer count as unread. It dismisses
    /// the group's dead letters of that topic.
    pub fn unsubscribe_group(&self, from: &Connection, header: UnsubscribeGroup) -> PendingResult<'_, ()> {
        let UnsubscribeGroup { group, topic } = header;
        let by = from.audit_name();
        self.begin(from, Operation::ResetOffsets, [Target::GroupAndTopic(&group, &topic)])
            .run_blocking(move |broker| unsubscribe(broker, &by, &group, &topic).and_then(ready))
    }

    /// Returns all groups, or a page of them.
    pub fn groups(
        &self,
        from: &Connection,
        header: &GetAllSubscriptionGroup,
    ) -> PendingResult<'_, TablePage<SubscriptionGroupTable>> {
        self.run(from, Operation::List, |broker| {
            let is_listed = list_filter(broker, from);
            let mut table = broker.metadata.groups.snapshot();
            table.subscription_group_table.retain(|group, _| is_listed(Target::Group(group)));
            table.forbidden_table.retain(|group, _| is_listed(Target::Group(group)));
            let total = count(table.subscription_group_table.len());
            let page = PageRange::new(
                header.group_seq,
                header.max_group_num,
                header.data_version.as_deref(),
                table.data_version,
            );
            table.subscription_group_table = page.select(table.subscription_group_table);
            ready(TablePage { table, total })
        })
    }

    pub fn group(&self, from: &Connection, group: &str) -> PendingResult<'_, Arc<SubscriptionGroupConfig>> {
        self.begin(from, Operation::DescribeGroup, [Target::Group(group)])
            .run(|broker| ready(broker.metadata.group(group)?))
    }

    /// Returns whether a group may read a topic. If the header has a new value, it sets that first.
    pub fn set_readable(&self, from: &Connection, header: GroupForbidden) -> PendingResult<'_, bool> {
        let GroupForbidden { group, topic, readable } = header;
        self.begin(from, Operation::ChangeGroup, [Target::Group(&group)]).run_blocking(move |broker| {
            broker.metadata.group(&group)?;
            broker.metadata.topic(&topic)?;
            if let Some(readable) = readable {
                broker.metadata.groups.set_readable(&group, &topic, readable, broker.clock.now())?;
            }
            ready(broker.metadata.groups.may_read(&group, &topic))
        })
    }

    /// Returns the groups that consume a topic, connected or not.
    pub fn groups_of_topic(&self, from: &Connection, topic: &str) -> PendingResult<'_, BTreeSet<String>> {
        self.begin(from, Operation::DescribeTopic, [Target::Topic(topic)]).run(|broker| {
            let connected = broker.peers.clients.groups_of_topic(topic);
            let mut groups: BTreeSet<String> =
                broker.metadata.offsets.groups_of(topic).into_iter().chain(connected).collect();
            if broker.delivery.lite.get(topic).is_some() {
                let names = broker.metadata.groups.names();
                groups.extend(
                    names.iter().filter(|name| broker.lite_binding(name, topic).is_some()).map(ToString::to_string),
                );
            }
            ready(groups)
        })
    }

    /// Returns the topics that a group has consumed.
    pub fn topics_of_group(&self, from: &Connection, group: &str) -> PendingResult<'_, Vec<String>> {
        self.begin(from, Operation::DescribeGroup, [Target::Group(group)]).run(|broker| {
            let mut topics = broker.metadata.offsets.topics_of(group);
            topics.extend(broker.metadata.lite_group(group).map(|settings| settings.parent));
            ready(topics)
        })
    }

    pub fn consumer_connections(&self, from: &Connection, group: &str) -> PendingResult<'_, ConsumerConnections> {
        self.begin(from, Operation::DescribeGroup, [Target::Group(group)]).run(|broker| {
            let found = broker.peers.clients.consumer(group, ConsumerGroup::clone);
            let members = found.ok_or_else(|| BrokerError::not_online(group))?;
            ready(ConsumerConnections {
                connection_set: connections(broker, &members.members(), Some(group)),
                consume_from_where: members.from_where,
                consume_type: members.consume_type,
                message_model: members.model,
                subscription_table: members.subscriptions().map(|one| (one.topic.clone(), one.clone())).collect(),
            })
        })
    }

    pub fn producer_connections(&self, from: &Connection, group: &str) -> PendingResult<'_, ProducerConnections> {
        let admission = if self.broker.allows(from, Operation::DescribeCluster.requirement(), Target::Cluster) {
            self.begin(from, Operation::DescribeCluster, [Target::Cluster])
        } else {
            self.begin(from, Operation::DescribeGroup, [Target::Group(group)])
        };
        admission.run(|broker| {
            let members = broker.peers.clients.producers(group);
            if members.is_empty() {
                return Err(BrokerError::no_members(group));
            }
            ready(ProducerConnections { connection_set: connections(broker, &members, None) })
        })
    }
}

/// Validates an entry of [`Service::put_topics`] as a broker does, so that a tool can check a whole file before its first
/// request. `max_retention` is `fileReservedTime`, if the broker has no tier.
pub fn check_topic_request(config: &TopicConfig, max_retention: Option<Duration>) -> Result<(), BrokerError> {
    let attributes = attribute_text(config);
    let request = as_request(config, &attributes);
    request.apply_to(None)?;
    if let Some(limit) = max_retention {
        request.check_reserve_time(limit)?;
    }
    Ok(())
}

/// Validates an entry of [`Service::put_groups`] as a broker does that has the group with the settings `held`.
pub fn check_group_request(
    config: &SubscriptionGroupConfig,
    held: Option<&SubscriptionGroupConfig>,
) -> Result<(), BrokerError> {
    requested_config(config.clone(), held, UnixMillis(0))?;
    Ok(())
}

fn put_groups(broker: &Broker, groups: Vec<SubscriptionGroupConfig>, writes_catalog: bool) -> Result<(), BrokerError> {
    let now = broker.clock.now();
    if !writes_catalog {
        return Ok(broker.metadata.groups.put(groups, now)?);
    }
    let define = |group: &SubscriptionGroupConfig| -> Result<Definition, BrokerError> {
        Ok(GroupDefinition::new(broker, broker.metadata.groups.preview(group, now)?).encode())
    };
    catalog::write(broker, || groups.iter().map(define).collect())
}

pub(crate) fn delete_group(broker: &Broker, group: &str, with_offsets: bool) -> Result<(), BrokerError> {
    broker.metadata.groups.delete(group, broker.clock.now())?;
    broker.metrics.stats.forget_group(group);
    if with_offsets {
        broker.delivery.lite.all().iter().for_each(|(_, parent)| parent.forget_group(group));
        for topic in broker.metadata.offsets.topics_of(group) {
            broker.discard_pops(group, &topic)?;
        }
        broker.delete_topics(&broker.retry_topics(group))?;
        broker.metadata.offsets.forget_group(group);
        broker.metadata.request_modes.remove_group(group)?;
    }
    dismiss_group(broker, group)
}

fn unsubscribe(broker: &Broker, by: &str, group: &str, topic: &str) -> Result<(), BrokerError> {
    let reject = |reason: &str| {
        BrokerError::new(ErrorKind::FailedPrecondition, format!("group {group} still reads {topic}: {reason}"))
    };
    let config = &broker.settings.config;
    if mq_protocol::topic::is_internal(topic, &config.cluster_name, &config.broker_name) {
        return Err(reject("the broker needs the offsets of an internal topic"));
    }
    if broker.lite_binding(group, topic).is_some() {
        return Err(reject("it is bound to this topic; delete the group instead"));
    }
    if broker.peers.clients.subscription(group, topic).is_some() {
        return Err(reject("a connected consumer subscribes to it; stop that consumer first"));
    }
    let offsets = &broker.metadata.offsets;
    let dismiss = || dismiss_topic(broker, &[group.to_owned()], topic);
    if offsets.queue_offsets(group, topic).is_empty() {
        dismiss();
        return Ok(());
    }
    let entry = AuditEntry::new("unsubscribe group", group).with_change(topic);
    broker.audit(by, &entry).map_err(|error| BrokerError::not_audited(&error))?;
    broker.discard_pops(group, topic)?;
    broker.delete_topics(&broker.pop_retry_topics(group, topic))?;
    // Otherwise a restart would derive the offsets again from the records of recent pops.
    broker.delivery.pops.note_progress(offsets);
    for queue in offsets.queue_offsets(group, topic).into_keys() {
        offsets.forget(group, topic, queue);
    }
    offsets.write_journal_blocking();
    dismiss();
    Ok(())
}

pub(crate) fn delete_topic(broker: &Broker, topic: &str) -> Result<(), BrokerError> {
    let groups = broker.metadata.offsets.groups_of(topic);
    let retries = groups.iter().flat_map(|group| broker.pop_retry_topics(group, topic));
    broker.delete_topics(&retries.chain([topic.to_owned()]).collect::<Vec<_>>())?;
    dismiss_topic(broker, &broker.groups_with_dead_letter_topic(), topic);
    Ok(())
}

fn put_topics(
    broker: &Arc<Broker>,
    from: &Connection,
    wanted: &[CreateTopicRequest<'_>],
    writes_catalog: bool,
) -> CompletionResult<()> {
    let new = wanted.iter().filter(|topic| broker.metadata.topics.get(topic.topic).is_none());
    broker.authorize(from, Requirement::Topic(&[Action::Create]), new.map(|topic| Target::Topic(topic.topic)))?;
    for topic in wanted {
        broker.metadata.cluster.check_queues(topic.topic, topic.read_queues.min(topic.write_queues))?;
    }
    if let Some(limit) = broker.max_reserve_time() {
        wanted.iter().try_for_each(|topic| topic.check_reserve_time(limit))?;
    }
    if writes_catalog {
        let define = |request: &CreateTopicRequest<'_>| -> Result<Definition, BrokerError> {
            let config = request.apply_to(broker.metadata.topics.get(request.topic).as_deref())?;
            Ok(Definition::new(DefinitionKind::Topic, request.topic, &config))
        };
        broker
            .metrics
            .instruments
            .topics_created
            .timed(|| catalog::write(broker, || wanted.iter().map(define).collect()))?;
        return ready(());
    }
    let before: Vec<_> = wanted.iter().filter_map(|topic| broker.metadata.topics.get(topic.topic)).collect();
    broker.metrics.instruments.topics_created.timed(|| broker.metadata.topics.put(wanted, broker.clock.now()))?;
    begin_added_queues(broker, &before);
    Ok(once_routed(broker, Completion::Ready(())))
}

/// Starts the groups of changed topics in the queues that these did not have `before`.
pub(crate) fn begin_added_queues(broker: &Broker, before: &[Arc<TopicConfig>]) {
    for config in before {
        let topic = config.topic_name.as_str();
        for group in broker.metadata.offsets.groups_of(topic) {
            if let Err(error) = broker.metadata.begin_added_queues(&broker.log, &group, topic, config.read_queue_nums) {
                warn!(group = &*group, topic, %error, "a group may skip the first messages of an added queue");
            }
        }
    }
}

/// Returns the attributes in the signed form of a request. A key without a sign, from a table that a tool read, is set.
fn attribute_text(config: &TopicConfig) -> String {
    let signed = |(key, value): (&String, &String)| match key.as_bytes().first() {
        Some(b'-') => key.clone(),
        Some(b'+') => format!("{key}={value}"),
        _ => format!("+{key}={value}"),
    };
    config.attributes.iter().map(signed).collect::<Vec<_>>().join(",")
}

fn as_request<'r>(config: &'r TopicConfig, attributes: &'r str) -> CreateTopicRequest<'r> {
    CreateTopicRequest {
        topic: &config.topic_name,
        read_queues: config.read_queue_nums.into(),
        write_queues: config.write_queue_nums.into(),
        perm: config.perm.into(),
        filter_type: Some(&config.topic_filter_type),
        sys_flag: config.topic_sys_flag,
        order: config.order,
        attributes,
    }
}

fn count(rows: usize) -> i32 {
    i32::try_from(rows).unwrap_or(i32::MAX)
}

/// The page of a table that the client asks for, ordered by name.
struct PageRange {
    from: usize,
    limit: usize,
}

impl PageRange {
    /// Makes a page. If the table has changed since the client's last page, it starts again.
    fn new(from: Option<i32>, limit: Option<i32>, seen: Option<&str>, version: DataVersion) -> Self {
        let size = |number: i32| usize::try_from(number).unwrap_or(0);
        let seen = seen.and_then(|text| body::from_json::<DataVersion>("data version", text.as_bytes()).ok());
        let changed = seen.is_some_and(|seen| seen != version);
        Self {
            from: if changed { 0 } else { from.map_or(0, size) },
            limit: limit.map(size).filter(|limit| *limit > 0).unwrap_or(usize::MAX),
        }
    }

    fn select<V>(&self, table: BTreeMap<String, V>) -> BTreeMap<String, V> {
        table.into_iter().skip(self.from).take(self.limit).collect()
    }
}

/// Lists each client once. In a replica group, the slaves pass its heartbeats on over further connections.
fn connections(broker: &Broker, members: &[RegisteredClient], consumer_group: Option<&str>) -> Vec<body::Connection> {
    let role = &broker.replication.role;
    let mut seen = BTreeSet::new();
    let members = members.iter().filter(|member| role.replica().is_none() || seen.insert(&member.id));
    let row = |member: &RegisteredClient| body::Connection {
        client_addr: member.connection.peer().to_string(),
        client_id: member.id.to_string(),
        grpc_version: member.grpc_version.as_deref().map(str::to_owned),
        heartbeat_age_ms: member
            .grpc_version
            .is_some()
            .then(|| broker.clock.uptime().saturating_sub(member.last_heartbeat).as_millis() as u64),
        language: member.language.name().to_owned(),
        subscriptions: consumer_group
            .map(|group| broker.peers.clients.differing_filters(group, member.connection.id()))
            .unwrap_or_default(),
        version: member.version,
    };
    members.map(row).collect()
}
