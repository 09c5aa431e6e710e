//! Message statistics: totals, rates and windows by topic, by group, and under the names that tools use.
//!
//! Counting is one addition to an atomic, which the caller keeps or looks up once for each batch. One task samples the
//! counters by the broker's clock. Readers get these samples and the present values.

mod histogram;
mod instruments;
mod meter;
mod named_stats;
mod reader;
mod rpc;
mod time_series;
mod totals;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::quality::RandomState;
use mq_protocol::body::TimeSeriesSubject;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::{Clock, MessageArrival};
use parking_lot::{Mutex, RwLock};

pub(crate) use histogram::{BucketBounds, Histogram, HistogramSnapshot};
pub(crate) use instruments::{BrokerMetricInstruments, LatencyByOutcome};
pub(crate) use meter::{MeterCounts, ThroughputMeter};
pub(crate) use reader::ConsumptionMeter;
pub(crate) use rpc::{RpcLatencyHistograms, RpcMetricLabels};
pub(crate) use time_series::{Activities, Activity, TimeSeriesTable};
use totals::MessageTotalMeters;
pub(crate) use totals::{DailyMessageTotals, MessageTotalsSnapshot};

/// Limit of topics, and of pairs of group and topic, with meters of their own. Others count only in the totals.
const MAX_METERS: usize = 20_000;
/// The step of the finest window.
const METER_SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Stats {
    /// The name under which tools ask for the totals.
    cluster: String,
    totals: MessageTotalMeters,
    /// Messages that became readable, by topic.
    topics: RwLock<HashMap<String, Arc<TopicMeter>, RandomState>>,
    /// Messages that were delivered, by group and topic.
    readers: GroupTopicMeters<ConsumptionMeter>,
    /// Messages that consumers sent back, by group and topic.
    sent_back: GroupTopicMeters<ThroughputMeter>,
    /// The time of the meters' last sample.
    sampled: Mutex<UnixMillis>,
    pub(crate) time_series: Mutex<TimeSeriesTable>,
}

/// Counts the messages of a topic that became readable.
struct TopicMeter {
    meter: ThroughputMeter,
    sizes: Histogram<6>,
}

/// Apache's buckets for message sizes.
static SIZES: BucketBounds<6> =
    BucketBounds { bounds: [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20], per_unit: 1 };

struct GroupTopicMeters<M>(RwLock<GroupTopicTable<M>>);

struct GroupTopicTable<M> {
    groups: HashMap<String, HashMap<String, Arc<M>>>,
    pairs: usize,
}

impl<M> Default for GroupTopicMeters<M> {
    fn default() -> Self {
        Self(RwLock::new(GroupTopicTable { groups: HashMap::new(), pairs: 0 }))
    }
}

impl<M: From<ThroughputMeter> + AsRef<ThroughputMeter>> GroupTopicMeters<M> {
    fn get(&self, group: &str, topic: &str) -> Option<Arc<M>> {
        self.0.read().groups.get(group)?.get(topic).cloned()
    }

    /// Returns the meter. `None`: the limit of meters is reached.
    fn get_or_create(&self, group: &str, topic: &str, clock: &dyn Clock) -> Option<Arc<M>> {
        if let Some(known) = self.get(group, topic) {
            return Some(known);
        }
        let mut table = self.0.write();
        if table.pairs >= MAX_METERS {
            return None;
        }
        let GroupTopicTable { groups, pairs } = &mut *table;
        let make = || {
            *pairs += 1;
            Arc::new(ThroughputMeter::new(clock.now()).into())
        };
        Some(groups.entry(group.to_owned()).or_default().entry(topic.to_owned()).or_insert_with(make).clone())
    }

    fn retain(&self, keep: impl Fn(&str, &str, &ThroughputMeter) -> bool) {
        let mut table = self.0.write();
        table.groups.retain(|group, topics| {
            topics.retain(|topic, meter| keep(group, topic, (**meter).as_ref()));
            !topics.is_empty()
        });
        table.pairs = table.groups.values().map(HashMap::len).sum();
    }

    /// Takes due samples. It locks the table for writing only to remove meters.
    fn sample(&self, now: UnixMillis) {
        let expired = |meter: &Arc<M>| {
            let meter: &ThroughputMeter = (**meter).as_ref();
            meter.sample(now);
            meter.is_expired(now)
        };
        if self.0.read().groups.values().flat_map(HashMap::values).filter(|meter| expired(meter)).count() > 0 {
            self.retain(|_, _, meter| !meter.is_expired(now));
        }
    }
}

impl Stats {
    pub(crate) fn new(cluster: &str, now: UnixMillis) -> Self {
        Self {
            cluster: cluster.to_owned(),
            totals: MessageTotalMeters::new(now),
            topics: RwLock::default(),
            readers: GroupTopicMeters::default(),
            sent_back: GroupTopicMeters::default(),
            sampled: Mutex::new(now),
            time_series: Mutex::default(),
        }
    }

    /// Counts messages that became readable. Consecutive messages of one topic need one update.
    pub(crate) fn arrived(&self, arrivals: &[MessageArrival]) {
        for run in arrivals.chunk_by(|one, next| one.topic == next.topic) {
            let messages = run.len() as u64;
            let bytes = run.iter().map(|arrival| u64::from(arrival.size)).sum();
            if let Some(topic) = self.topic(&run[0].topic, run[0].store_timestamp) {
                topic.meter.add(messages, messages, bytes);
                topic.sizes.add_all(run.iter().map(|arrival| arrival.size.into()));
            }
            if run[0].topic.starts_with(topic::DLQ_PREFIX) {
                self.totals.dead(messages);
            }
            if !is_internal(&run[0].topic) {
                self.totals.put.add(messages, messages, bytes);
            }
        }
    }

    fn topic(&self, topic: &str, now: UnixMillis) -> Option<Arc<TopicMeter>> {
        if let Some(known) = self.topics.read().get(topic) {
            return Some(known.clone());
        }
        let mut topics = self.topics.write();
        if topics.len() >= MAX_METERS {
            return None;
        }
        let make = || Arc::new(TopicMeter { meter: ThroughputMeter::new(now), sizes: Histogram::new(&SIZES) });
        Some(topics.entry(topic.to_owned()).or_insert_with(make).clone())
    }

    /// Returns the counter of a group's reads of a topic.
    pub(crate) fn reader(&self, group: &str, topic: &str, clock: &dyn Clock) -> Option<Arc<ConsumptionMeter>> {
        self.readers.get_or_create(group, topic, clock)
    }

    /// Returns the offset up to which a group last pulled a queue since this start.
    pub(crate) fn pulled_to(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        self.readers.get(group, topic)?.pulled_to(queue)
    }

    pub(crate) fn record_read(&self, reader: Option<&ConsumptionMeter>, messages: usize, bytes: usize) {
        if messages == 0 {
            return self.totals.missed();
        }
        self.totals.got.add(1, messages as u64, bytes as u64);
        if let Some(reader) = reader {
            reader.meter.add(1, messages as u64, bytes as u64);
        }
    }

    pub(crate) fn sent_back(&self, group: &str, topic: &str, clock: &dyn Clock) {
        if let Some(meter) = self.sent_back.get_or_create(group, topic, clock) {
            meter.add(1, 1, 0);
        }
        self.totals.sent_back();
    }

    pub(crate) fn topic_put_tps(&self, topic: &str, now: UnixMillis) -> f64 {
        self.topics.read().get(topic).map_or(0.0, |topic| topic.meter.messages_in_minute(now).tps)
    }

    pub(crate) fn group_get_tps(&self, group: &str, topic: &str, now: UnixMillis) -> f64 {
        self.readers.get(group, topic).map_or(0.0, |reader| reader.meter.messages_in_minute(now).tps)
    }

    /// Returns the readable messages of each topic, counted since the topic was first used.
    pub(crate) fn by_topic(&self) -> Vec<(String, MeterCounts, HistogramSnapshot)> {
        let topics = self.topics.read();
        topics.iter().map(|(name, topic)| (name.clone(), topic.meter.counted(), topic.sizes.distribution())).collect()
    }

    /// Counts messages that began to wait for their delivery time.
    pub(crate) fn timers_linked(&self, messages: u64) {
        self.totals.timers_linked(messages);
    }

    /// Counts messages whose delivery time came.
    pub(crate) fn timers_fired(&self, messages: u64) {
        self.totals.timers_fired(messages);
    }

    pub(crate) fn by_reader(&self) -> Vec<(String, String, MeterCounts)> {
        let table = self.readers.0.read();
        let rows = table.groups.iter().flat_map(|(group, topics)| {
            topics.iter().map(move |(topic, reader)| (group.clone(), topic.clone(), reader.meter.counted()))
        });
        rows.collect()
    }

    pub(crate) fn today(&self, now: UnixMillis) -> DailyMessageTotals {
        self.sample(now);
        self.totals.today()
    }

    /// Returns the rates of the chosen amount over the last 10 s, 60 s and 600 s.
    pub(crate) fn rates(&self, now: UnixMillis, amount: impl Fn(&MessageTotalsSnapshot) -> u64) -> [f64; 3] {
        self.totals.rates(now, amount)
    }

    /// Takes due samples.
    pub(crate) fn sample(&self, now: UnixMillis) {
        self.totals.sample(now);
        {
            let mut sampled = self.sampled.lock();
            if now.since(*sampled) < METER_SAMPLE_INTERVAL {
                return;
            }
            *sampled = now;
        }
        // Lock the tables for writing only to remove meters.
        let expired = |topic: &Arc<TopicMeter>| {
            topic.meter.sample(now);
            topic.meter.is_expired(now)
        };
        if self.topics.read().values().filter(|topic| expired(topic)).count() > 0 {
            self.topics.write().retain(|_, topic| !topic.meter.is_expired(now));
        }
        self.readers.sample(now);
        self.sent_back.sample(now);
    }

    /// Returns the messages since the previous call, without lags. A group's `arrived` is left to the caller, which knows
    /// its topics. The reads of system groups count only for the broker and for those groups.
    pub(crate) fn take_activities(&self) -> Activities {
        let arrived = self.totals.put.take_new_messages();
        let delivered = self.totals.got.take_new_messages();
        let mut activities = Activities::from([(TimeSeriesSubject::broker(), Activity { arrived, delivered, lag: 0 })]);
        for (name, topic) in self.topics.read().iter() {
            let arrived = topic.meter.take_new_messages();
            if arrived > 0 {
                activities.insert(TimeSeriesSubject::topic(name), Activity { arrived, ..Activity::default() });
            }
        }
        for (group, topics) in self.readers.0.read().groups.iter() {
            for (name, reader) in topics {
                let delivered = reader.meter.take_new_messages();
                if delivered == 0 {
                    continue;
                }
                let of_topic = (!topic::is_system_group(group)).then(|| TimeSeriesSubject::topic(name));
                for subject in of_topic.into_iter().chain([TimeSeriesSubject::group(group)]) {
                    let activity = activities.entry(subject).or_default();
                    activity.delivered = activity.delivered.saturating_add(delivered);
                }
            }
        }
        activities
    }

    pub(crate) fn forget_topic(&self, topic: &str) {
        self.time_series.lock().forget(&TimeSeriesSubject::topic(topic));
        self.topics.write().remove(topic);
        self.readers.retain(|_, name, _| name != topic);
        self.sent_back.retain(|_, name, _| name != topic);
    }

    pub(crate) fn forget_group(&self, group: &str) {
        // This topic outlives the group, but its meter counts the group's dead letters.
        self.forget_topic(&topic::dead_letter_topic(group));
        self.time_series.lock().forget(&TimeSeriesSubject::group(group));
        self.readers.retain(|name, _, _| name != group);
        self.sent_back.retain(|name, _, _| name != group);
    }
}

/// Returns true for topics whose messages are counted in their real topic later.
pub(crate) fn is_internal(name: &str) -> bool {
    [topic::HALF, topic::OP_HALF, topic::SCHEDULE, topic::TIMER, topic::CHECK_MAX_TIME].contains(&name)
        || name.starts_with("rmq_sys_")
}

#[cfg(test)]
mod tests;
