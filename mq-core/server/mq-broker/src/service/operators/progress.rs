//! The progress of producers and consumers. It reads store times from the log, so it runs on the blocking pool.
//!
//! Tools poll the statistics of topics and groups, so these never wait for a pending read. They may estimate old times.

use std::collections::{BTreeMap, BTreeSet};

use mq_protocol::ByteString;
use mq_protocol::body::{
    BrokerConsumeStats, ConsumeStats, ConsumeTimeSpans, MessageQueue, QueueConsumeProgress, QueueKey, QueueTimeSpan,
    TopicConfig, TopicOffset, TopicStats,
};
use mq_protocol::header;
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_store::ReadError;

use crate::broker::{Broker, Log, LogRead, Target};
use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::service::access::list_filter;
use crate::service::completion::{ready, when_read};
use crate::service::{Operation, PendingResult, Service};

/// Apache's value if there is no message.
const NO_TIME: i64 = -1;

impl Service {
    /// Returns the offset range of each queue of a topic.
    pub fn topic_stats(&self, from: &Connection, topic: ByteString) -> PendingResult<'_, TopicStats> {
        self.begin(from, Operation::DescribeTopic, [Target::Topic(&topic)]).run_blocking(move |broker| {
            let config = broker.metadata.topic(&topic)?;
            let mut stats = TopicStats {
                topic_put_tps: broker.metrics.stats.topic_put_tps(&topic, broker.clock.now()),
                ..TopicStats::default()
            };
            for queue in 0..config.read_queue_nums.max(config.write_queue_nums) {
                let bounds = broker.log.known_bounds(&topic, QueueId(queue));
                let row = TopicOffset {
                    last_update_timestamp: time_before(&broker.log, &topic, QueueId(queue), bounds.max)?.unwrap_or(0),
                    max_offset: bounds.max.0,
                    min_offset: bounds.min.0,
                };
                stats.offset_table.insert(key(&broker.settings.config, &topic, queue), row);
            }
            ready(stats)
        })
    }

    /// Returns a group's progress in the requested topics, or in all that it reads.
    pub fn consume_stats(&self, from: &Connection, header: header::ConsumeStats) -> PendingResult<'_, ConsumeStats> {
        let caller = from.clone();
        self.begin(from, Operation::DescribeGroup, [Target::Group(&header.consumer_group)]).run_blocking(
            move |broker| {
                let group = &*header.consumer_group;
                let listed: Vec<&str> = header
                    .topic_list
                    .as_deref()
                    .unwrap_or_default()
                    .split(';')
                    .filter(|topic| !topic.is_empty())
                    .collect();
                let named = header.topic.as_deref().map(str::trim).filter(|topic| !topic.is_empty());
                let consumed = broker.topics_of(group);
                let lite_parent = broker.metadata.lite_group(group).map(|settings| settings.parent);
                // A running group has no lag in a topic that it has never read and does not subscribe to.
                let clients = &broker.peers.clients;
                let is_running = clients.consumer(group, |group| group.subscriptions().next().is_some()) == Some(true);
                let is_unrelated = |topic: &str| {
                    is_running
                        && clients.subscription(group, topic).is_none()
                        && !consumed.iter().any(|name| name == topic)
                };
                let mut topics: BTreeSet<String> = match named {
                    _ if !listed.is_empty() => listed.into_iter().map(Into::into).collect(),
                    Some(topic) if is_unrelated(topic) => BTreeSet::new(),
                    Some(topic) => {
                        broker.pop_retry_topics(group, topic).into_iter().chain([topic.to_owned()]).collect()
                    }
                    None => consumed.iter().cloned().chain(lite_parent.clone()).collect(),
                };
                // A request may name any topic, and the result has its offsets.
                let is_listed = list_filter(broker, &caller);
                topics.retain(|topic| is_listed(Target::Topic(topic)) || consumed.contains(topic));
                let mut stats = ConsumeStats::default();
                if lite_parent.is_some_and(|parent| topics.remove(&parent)) {
                    stats = group_in_lite_topics(broker, group).unwrap_or_default();
                }
                for config in topics.iter().filter_map(|topic| broker.metadata.topics.get(topic)) {
                    let topic_stats = group_in_topic(broker, group, &config, config.read_queue_nums)?;
                    stats.consume_tps += topic_stats.consume_tps;
                    stats.offset_table.extend(topic_stats.offset_table);
                }
                ready(stats)
            },
        )
    }

    /// Returns the progress of every group.
    pub fn broker_consume_stats(
        &self,
        from: &Connection,
        header: header::BrokerConsumeStats,
    ) -> PendingResult<'_, BrokerConsumeStats> {
        self.run_blocking(from, Operation::DescribeCluster, move |broker| {
            let mut all = BrokerConsumeStats { broker_addr: broker.log.store_host.to_string(), ..Default::default() };
            for group in broker.metadata.groups.snapshot().subscription_group_table.into_keys() {
                let mut topics = Vec::new();
                for topic in broker.topics_of(&group) {
                    let Some(config) = broker.metadata.topics.get(&topic) else { continue };
                    if header.is_order == Some(true) && !config.order {
                        continue;
                    }
                    topics.push(group_in_topic(broker, &group, &config, config.write_queue_nums)?);
                }
                topics.extend(group_in_lite_topics(broker, &group));
                for stats in &topics {
                    all.total_diff += stats.lag();
                    all.total_inflight_diff += stats.in_flight();
                }
                all.consume_stats_list.push(BTreeMap::from([(group, topics)]));
            }
            ready(all)
        })
    }

    /// Returns the ages of the messages that a group has consumed, and of those that it has not.
    pub fn consume_time_spans(
        &self,
        from: &Connection,
        header: header::ConsumeTimeSpan,
    ) -> PendingResult<'_, ConsumeTimeSpans> {
        let header::ConsumeTimeSpan { topic, group } = header;
        self.begin(from, Operation::DescribeTopic, [Target::GroupAndTopic(&group, &topic)]).run_blocking(
            move |broker| {
                let config = broker.metadata.topic(&topic)?;
                let spans = (0..config.write_queue_nums).map(|queue| time_span(broker, &group, &topic, queue));
                let spans = LogRead::all(spans.collect::<Result<Vec<_>, _>>()?);
                when_read(spans.map(|consume_time_span_set| ConsumeTimeSpans { consume_time_span_set }))
            },
        )
    }
}

fn group_in_topic(broker: &Broker, group: &str, topic: &TopicConfig, queues: u32) -> Result<ConsumeStats, ReadError> {
    let name = &*topic.topic_name;
    let mut stats = ConsumeStats {
        consume_tps: broker.metrics.stats.group_get_tps(group, name, broker.clock.now()),
        ..Default::default()
    };
    for queue in 0..queues {
        let id = QueueId(queue);
        let backlog = broker.backlog(group, name, id);
        let row = QueueConsumeProgress {
            broker_offset: backlog.end.0,
            consumer_offset: backlog.next.0,
            delayed: backlog.delayed,
            last_timestamp: time_before(&broker.log, name, id, backlog.next)?.unwrap_or(0),
            oldest: backlog.oldest_scheduled.map(|offset| offset.0),
            popped: backlog.popped,
            pull_offset: broker.delivered_offset(group, name, id, backlog.next).0,
        };
        stats.offset_table.insert(key(&broker.settings.config, name, queue), row);
    }
    Ok(stats)
}

/// Returns the sum of a lite group's lite topics as queue 0 of their parent.
fn group_in_lite_topics(broker: &Broker, group: &str) -> Option<ConsumeStats> {
    let (parent, backlog) = broker.lite_backlog(group)?;
    let row = QueueConsumeProgress {
        broker_offset: backlog.consumed + backlog.lag,
        consumer_offset: backlog.consumed,
        delayed: 0,
        last_timestamp: 0,
        oldest: None,
        popped: 0,
        pull_offset: backlog.consumed + backlog.in_flight,
    };
    Some(ConsumeStats {
        consume_tps: broker.metrics.stats.group_get_tps(group, &parent, broker.clock.now()),
        offset_table: BTreeMap::from([(key(&broker.settings.config, &parent, 0), row)]),
        lite_parent: Some(parent),
    })
}

fn time_span(broker: &Broker, group: &str, topic: &str, queue: u32) -> Result<LogRead<QueueTimeSpan>, BrokerError> {
    let id = QueueId(queue);
    let bounds = broker.log.queue_bounds(topic, id)?;
    let consumed = broker.metadata.offsets.get(group, topic, id).unwrap_or(QueueOffset::ZERO);
    let consumed = broker.finished_offset(group, topic, id, consumed);
    let read = |offset: Option<u64>| -> Result<LogRead<Option<i64>>, ReadError> {
        let Some(offset) = offset.map(QueueOffset).filter(|offset| (bounds.min..bounds.max).contains(offset)) else {
            return Ok(LogRead::Local(None));
        };
        Ok(broker.log.message_in_queue(topic, id, offset)?.map(|stored| stored.map(|stored| stored.store_timestamp.0)))
    };
    let times = LogRead::all(vec![
        read(Some(bounds.min.0))?,
        read(consumed.0.checked_sub(1))?,
        read(Some(consumed.max(bounds.min).0))?,
        read(bounds.max.0.checked_sub(1))?,
    ]);
    let now = broker.clock.now();
    let broker_name = broker.settings.config.broker_name.clone();
    let message_queue = MessageQueue { topic: topic.to_owned(), broker_name, queue_id: queue };
    Ok(times.map(move |times| {
        let [first, last_consumed, next, last] = <[Option<i64>; 4]>::try_from(times).unwrap_or_default();
        QueueTimeSpan {
            consume_time_stamp: last_consumed.or(first).unwrap_or(NO_TIME),
            delay_time: next.map_or(0, |next| (now.0 - next).max(0)),
            max_time_stamp: last.unwrap_or(NO_TIME),
            message_queue,
            min_time_stamp: first.unwrap_or(NO_TIME),
        }
    }))
}

fn key(config: &BrokerConfig, topic: &str, queue: u32) -> QueueKey {
    QueueKey::new(&config.broker_name, topic, queue)
}

fn time_before(log: &Log, topic: &str, queue: QueueId, offset: QueueOffset) -> Result<Option<i64>, ReadError> {
    Ok(log.known_time_before(topic, queue, offset)?.map(|time| time.0))
}
