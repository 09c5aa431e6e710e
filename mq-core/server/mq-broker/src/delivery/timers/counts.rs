//! Counts the waiting messages of each topic, for tools. `config/timermetrics` keeps the counts.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use mq_protocol::body::TimerMetrics;
use mq_protocol::ids::UnixMillis;
use tracing::warn;

use crate::stats::{BucketBounds, Histogram, HistogramSnapshot};

/// Limit of the topics with counters of their own.
const MAX_COUNTED_TOPICS: usize = 20_000;
/// Apache's buckets for the time from a send to its delivery.
static AHEAD_SECONDS: BucketBounds<6> = BucketBounds { bounds: [60, 600, 3600, 43_200, 86_400, 259_200], per_unit: 1 };

pub(crate) struct TimerMetricsTable {
    path: PathBuf,
    metrics: TimerMetrics,
    unsaved: bool,
    /// Counts since the start. They are not saved.
    counters: HashMap<String, TopicTimerCounters>,
}

/// Messages of one topic that began to wait, and that became due.
struct TopicTimerCounters {
    linked: u64,
    fired: u64,
    ahead: Histogram<6>,
}

pub(crate) struct TimerStats {
    pub(crate) linked: u64,
    pub(crate) fired: u64,
    pub(crate) ahead: HistogramSnapshot,
}

impl TimerMetricsTable {
    /// Opens the counts. If the file cannot be read, they start at zero, because only people use them.
    pub(crate) fn open(path: PathBuf) -> Self {
        let metrics = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                warn!(path = %path.display(), %error, "the counts of waiting messages are not readable");
                TimerMetrics::default()
            }),
            Err(_) => TimerMetrics::default(),
        };
        Self { path, metrics, unsaved: false, counters: HashMap::new() }
    }

    pub(crate) fn metrics(&self) -> &TimerMetrics {
        &self.metrics
    }

    /// Counts a message that begins to wait. A recall counts -1, as in Apache's broker.
    pub(crate) fn linked(&mut self, topic: &str, weight: i64, ahead: Duration, now: UnixMillis) {
        self.add(topic, weight, now);
        if let Some(topic_counters) = self.topic_counters(topic) {
            topic_counters.linked += 1;
            topic_counters.ahead.add(ahead.as_secs(), 1);
        }
    }

    /// Counts a message that became due.
    pub(crate) fn fired(&mut self, topic: &str, weight: i64, now: UnixMillis) {
        self.add(topic, weight, now);
        if let Some(topic_counters) = self.topic_counters(topic) {
            topic_counters.fired += 1;
        }
    }

    fn topic_counters(&mut self, topic: &str) -> Option<&mut TopicTimerCounters> {
        if !self.counters.contains_key(topic) {
            if self.counters.len() >= MAX_COUNTED_TOPICS {
                return None;
            }
            let topic_counters = TopicTimerCounters { linked: 0, fired: 0, ahead: Histogram::new(&AHEAD_SECONDS) };
            self.counters.insert(topic.to_owned(), topic_counters);
        }
        self.counters.get_mut(topic)
    }

    pub(crate) fn retain_counters(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.counters.retain(|topic, _| is_kept(topic));
    }

    pub(crate) fn topic_stats(&self) -> Vec<(String, TimerStats)> {
        let stats = |topic_counters: &TopicTimerCounters| TimerStats {
            linked: topic_counters.linked,
            fired: topic_counters.fired,
            ahead: topic_counters.ahead.distribution(),
        };
        self.counters.iter().map(|(topic, topic_counters)| (topic.clone(), stats(topic_counters))).collect()
    }

    fn add(&mut self, topic: &str, messages: i64, now: UnixMillis) {
        let known = &mut self.metrics.timing_count;
        match known.get_mut(topic) {
            Some(counted) => {
                counted.count += messages;
                counted.time_stamp = now.0;
                if counted.count == 0 {
                    known.remove(topic);
                }
            }
            None => {
                let counted = known.entry(topic.to_owned()).or_default();
                (counted.count, counted.time_stamp) = (messages, now.0);
            }
        }
        self.metrics.data_version.counter += 1;
        self.metrics.data_version.timestamp = now.0;
        self.unsaved = true;
    }

    pub(crate) fn clear(&mut self) {
        self.metrics.timing_count.clear();
        self.unsaved = true;
    }

    pub(crate) fn save(&mut self) {
        if self.unsaved {
            let bytes = serde_json::to_vec(&self.metrics).expect("texts and numbers are printable");
            match mq_files::replace(&self.path, &bytes) {
                Ok(()) => self.unsaved = false,
                Err(error) => {
                    warn!(path = %self.path.display(), %error, "cannot save the counts of waiting messages")
                }
            }
        }
    }
}
