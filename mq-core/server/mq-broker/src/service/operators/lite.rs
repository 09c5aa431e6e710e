//! Describes lite topics to tools: those of the broker, of a parent, of a client and of a group, or a single one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mq_protocol::ByteString;
use mq_protocol::body::{
    BrokerLiteInfo, LiteClientInfo, LiteGroupInfo, LiteTopicInfo, LiteTopicLag, ParentTopicInfo, QueueConsumeProgress,
};
use mq_protocol::header::{GetLiteClientInfo, GetLiteGroupInfo, GetLiteTopicInfo};
use mq_protocol::lite::{self, LiteGroupSettings};

use crate::broker::{Broker, LogRead, Target};
use crate::delivery::lite::{LiteName, LiteProgress, LiteStart};
use crate::error::BrokerError;
use crate::limits::MAX_LITE_TOPICS;
use crate::peers::connection::Connection;
use crate::service::completion::{after_read, ready};
use crate::service::lite::{binding, caught_up, parent_config};
use crate::service::{Operation, PendingResult, Service};

/// Limit of the lite topics in one list of a response, as in Apache's broker.
const MAX_LISTED: usize = 10_000;
/// The length of a list for which the request names none.
const DEFAULT_LISTED: usize = 1000;

impl Service {
    pub fn broker_lite_info(&self, from: &Connection) -> PendingResult<'_, BrokerLiteInfo> {
        self.run_blocking(from, Operation::DescribeCluster, |broker| {
            let topic_meta = broker.metadata.topics.scan(|topics| {
                let parents = topics.filter(|config| lite::is_parent(config));
                parents.map(|config| (config.topic_name.clone(), lite::expiration_minutes(config))).collect()
            });
            let loads: Vec<_> = broker.delivery.lite.all().iter().map(|(_, parent)| parent.load()).collect();
            ready(BrokerLiteInfo {
                store_type: "default".to_owned(),
                max_lmq_num: MAX_LITE_TOPICS,
                current_lmq_num: count_lite_topics(broker),
                lite_subscription_count: loads.iter().map(|(subscriptions, _)| subscriptions).sum(),
                order_info_count: loads.iter().map(|(_, batches)| batches).sum(),
                topic_meta,
                group_meta: groups_by_parent(broker),
            })
        })
    }

    pub fn parent_topic_info(&self, from: &Connection, topic: ByteString) -> PendingResult<'_, ParentTopicInfo> {
        self.begin(from, Operation::DescribeTopic, [Target::Topic(&topic)]).run_blocking(move |broker| {
            let config = parent_config(broker, &topic)?;
            let lite_topic_count = caught_up(broker, &config)?.count();
            ready(ParentTopicInfo {
                topic: topic.to_string(),
                ttl: lite::expiration_minutes(&config),
                groups: groups_by_parent(broker).remove(&*topic).unwrap_or_default(),
                lmq_num: count_lite_topics(broker),
                lite_topic_count,
            })
        })
    }

    pub fn lite_topic_info(&self, from: &Connection, header: GetLiteTopicInfo) -> PendingResult<'_, LiteTopicInfo> {
        let GetLiteTopicInfo { parent_topic, lite_topic } = header;
        self.begin(from, Operation::DescribeTopic, [Target::Topic(&parent_topic)]).run_blocking(move |broker| {
            let parent = caught_up(broker, &*parent_config(broker, &parent_topic)?)?;
            let offsets = parent.offsets(broker.lite_context(&parent_topic), &lite_topic)?;
            ready(LiteTopicInfo {
                parent_topic: parent_topic.to_string(),
                lite_topic: lite_topic.to_string(),
                subscriber: parent.subscribers(&lite_topic),
                topic_offset: offsets.unwrap_or_default(),
                sharding_to_broker: offsets.is_some(),
            })
        })
    }

    pub fn lite_client_info(&self, from: &Connection, header: GetLiteClientInfo) -> PendingResult<'_, LiteClientInfo> {
        let GetLiteClientInfo { parent_topic, group, client_id, max_count } = header;
        self.begin(from, Operation::DescribeGroup, [Target::Group(&group)]).run_blocking(move |broker| {
            binding(broker, &group, &parent_topic)?;
            let client = broker.delivery.lite.get(&parent_topic).and_then(|parent| parent.client(&group, &client_id));
            let names = client.iter().flat_map(|(_, names)| names).take(listed(max_count));
            ready(LiteClientInfo {
                parent_topic: parent_topic.to_string(),
                group: group.to_string(),
                client_id: client_id.to_string(),
                last_access_time: client.as_ref().map_or(-1, |(time, _)| time.0),
                lite_topic_count: client.as_ref().map_or(-1, |(_, names)| names.len() as i64),
                lite_topic_set: names.map(|name| lite::qualified_name(&parent_topic, name)).collect(),
            })
        })
    }

    /// Returns a group's progress in one lite topic, or the lite topics in which it lags most.
    pub fn lite_group_info(&self, from: &Connection, header: GetLiteGroupInfo) -> PendingResult<'_, LiteGroupInfo> {
        let caller = from.clone();
        self.begin(from, Operation::DescribeGroup, [Target::Group(&header.group)]).run_blocking(move |broker| {
            let group = &*header.group;
            let settings = LiteGroupSettings::from_group(&*broker.metadata.group(group)?);
            let settings = settings.ok_or_else(|| BrokerError::not_a_lite_group(group, "TOPIC"))?;
            // Whoever may change a group can bind it to any topic, and the response names that topic's lite topics.
            broker.authorize(&caller, Operation::DescribeTopic.requirement(), [Target::Topic(&settings.parent)])?;
            let config = parent_config(broker, &settings.parent)?;
            let reset = match header.reset_to {
                Some(time) => broker.log.resolve_lite_start(&config, LiteStart::of_reset(time)).map(Some),
                None => LogRead::Local(None),
            };
            after_read(broker, reset, move |broker, reset| ready(group_info(broker, &header, settings, reset)?))
        })
    }
}

fn group_info(
    broker: &Broker,
    header: &GetLiteGroupInfo,
    settings: LiteGroupSettings,
    reset: Option<LiteStart>,
) -> Result<LiteGroupInfo, BrokerError> {
    let group = &*header.group;
    let parent = caught_up(broker, &*parent_config(broker, &settings.parent)?)?;
    let context = broker.lite_context(&settings.parent);
    let name = header.lite_topic.as_deref().filter(|name| !name.is_empty());
    let mut rows: Vec<LiteProgress> = match name {
        Some(name) => parent.progress(context, group, &LiteName::from(name))?.into_iter().collect(),
        None => parent.all_progress(context, group, settings.is_wildcard)?,
    };
    rows.retain(|row| name.is_some() || row.lag() > 0);
    let lags = |rows: &[LiteProgress]| -> Vec<LiteTopicLag> {
        rows.iter().take(listed(header.top_k)).map(|row| lag(broker, row)).collect()
    };
    rows.sort_unstable_by_key(|row| row.next);
    let lag_timestamp_top_k = lags(&rows);
    rows.sort_by_key(|row| Reverse(row.lag()));
    let mut consumed_after_reset = None;
    if let Some(start) = reset {
        let positions = parent.reset_positions(context, group, settings.is_wildcard, start)?;
        let offsets = positions.iter().map(|(name, at)| parent.offset_at(context, name, *at));
        consumed_after_reset = Some(offsets.sum::<Result<u64, _>>()?);
    }
    Ok(LiteGroupInfo {
        consumed_after_reset,
        group: group.to_owned(),
        earliest_unconsumed_timestamp: lag_timestamp_top_k.first().map_or(-1, |lag| lag.earliest_unconsumed_timestamp),
        total_lag_count: rows.iter().map(LiteProgress::lag).sum::<u64>().cast_signed(),
        lite_topic_offset_wrapper: name.and(rows.first()).map(|row| QueueConsumeProgress {
            broker_offset: row.end,
            consumer_offset: row.consumed,
            delayed: 0,
            last_timestamp: 0,
            oldest: None,
            popped: 0,
            pull_offset: row.consumed,
        }),
        lag_count_top_k: lags(&rows),
        lag_timestamp_top_k,
        parent_topic: settings.parent,
    })
}

fn lag(broker: &Broker, progress: &LiteProgress) -> LiteTopicLag {
    let next = progress.next.and_then(|at| broker.log.known_time_at(at));
    LiteTopicLag {
        lite_topic: progress.name.to_string(),
        lag_count: progress.lag(),
        earliest_unconsumed_timestamp: next.map_or(-1, |time| time.0),
    }
}

fn listed(wanted: Option<i32>) -> usize {
    let wanted = wanted.and_then(|wanted| usize::try_from(wanted).ok()).filter(|wanted| *wanted > 0);
    wanted.unwrap_or(DEFAULT_LISTED).min(MAX_LISTED)
}

fn count_lite_topics(broker: &Broker) -> usize {
    broker.delivery.lite.all().iter().map(|(_, parent)| parent.count()).sum()
}

fn groups_by_parent(broker: &Broker) -> BTreeMap<String, BTreeSet<String>> {
    let mut by_parent = BTreeMap::<String, BTreeSet<String>>::new();
    for (name, group) in broker.metadata.groups.snapshot().subscription_group_table {
        if let Some(settings) = LiteGroupSettings::from_group(&group) {
            by_parent.entry(settings.parent).or_default().insert(name);
        }
    }
    by_parent
}
