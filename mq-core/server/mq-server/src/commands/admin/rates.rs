//! `mq admin topic rates`: messages in and out, by topic and group.

use std::collections::BTreeSet;

use anyhow::Result;
use mq_admin::{Admin, Master, QueueProgress, concurrently};
use mq_protocol::body::BrokerStatsData;
use mq_protocol::topic::is_system_group;
use serde_json::Value;

use crate::output::OutputTable;

/// The rate of the last minute, and the messages of a day.
#[derive(Clone, Copy, Default)]
struct MessageRate {
    per_second: f64,
    per_day: u64,
}

impl MessageRate {
    fn add(&mut self, stats: Option<BrokerStatsData>) {
        let Some(stats) = stats else { return };
        self.per_second += stats.stats_minute.tps;
        // A broker that started recently has samples of the shorter spans only.
        let spans = [stats.stats_day.sum, stats.stats_hour.sum, stats.stats_minute.sum];
        self.per_day += spans.into_iter().find(|sum| *sum > 0).unwrap_or(0);
    }

    fn cells(self) -> [Value; 2] {
        [((self.per_second * 10.0).round() / 10.0).into(), self.per_day.into()]
    }
}

/// A row for each topic and group. A topic that nobody reads has one row without a group.
pub(super) async fn table(admin: &Admin, topic: Option<&str>) -> Result<OutputTable> {
    let topics = match topic {
        Some(topic) => vec![topic.to_owned()],
        None => admin.user_topics().await?,
    };
    let masters = admin.masters().await?;
    let mut calls = Vec::new();
    for topic in &topics {
        calls.push(topic_rate(admin, &masters, topic));
    }
    let rates = concurrently(calls).await?;
    let mut calls = Vec::new();
    for (topic, (rate, groups)) in topics.iter().zip(&rates) {
        if groups.is_empty() {
            calls.push(row(admin, &masters, topic, *rate, None));
        }
        for group in groups {
            calls.push(row(admin, &masters, topic, *rate, Some(group.as_str())));
        }
    }
    let rows = concurrently(calls).await?;
    let mut table =
        OutputTable::new(&["topic", "group", "in per second", "in per day", "out per second", "out per day", "lag"]);
    for row in rows {
        table.row(row);
    }
    Ok(table)
}

/// Returns the rate at which a topic gets messages, and the groups that read it.
async fn topic_rate(admin: &Admin, masters: &[Master], topic: &str) -> Result<(MessageRate, BTreeSet<String>)> {
    let mut groups: BTreeSet<String> = BTreeSet::new();
    for master in masters {
        groups.extend(admin.groups_of(master, topic).await?);
    }
    groups.retain(|group| !is_system_group(group));
    Ok((total_rate(admin, masters, "TOPIC_PUT_NUMS", topic).await?, groups))
}

async fn row(
    admin: &Admin,
    masters: &[Master],
    topic: &str,
    rate: MessageRate,
    group: Option<&str>,
) -> Result<[Value; 7]> {
    let [in_second, in_day] = rate.cells();
    let Some(group) = group else {
        return Ok([topic.into(), Value::Null, in_second, in_day, Value::Null, Value::Null, Value::Null]);
    };
    let key = format!("{topic}@{group}");
    let [out_second, out_day] = total_rate(admin, masters, "GROUP_GET_NUMS", &key).await?.cells();
    let lag: u64 = admin.progress_at(masters, group, Some(topic)).await?.queues.iter().map(QueueProgress::lag).sum();
    Ok([topic.into(), group.into(), in_second, in_day, out_second, out_day, lag.into()])
}

async fn total_rate(admin: &Admin, masters: &[Master], name: &str, key: &str) -> Result<MessageRate> {
    let mut rate = MessageRate::default();
    for master in masters {
        rate.add(admin.broker_stats(master, name, key).await?);
    }
    Ok(rate)
}
