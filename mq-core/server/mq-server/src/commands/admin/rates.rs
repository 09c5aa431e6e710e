//! `mq admin topic rates`: messages in and out, by topic and group.

use anyhow::Result;
use mq_admin::{Admin, Master};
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
    let mut table =
        OutputTable::new(&["topic", "group", "in per second", "in per day", "out per second", "out per day", "lag"]);
    for topic in topics {
        let [in_second, in_day] = total_rate(admin, &masters, "TOPIC_PUT_NUMS", &topic).await?.cells();
        let mut groups = std::collections::BTreeSet::new();
        for master in &masters {
            groups.extend(admin.groups_of(master, &topic).await?.into_iter().filter(|group| !is_system_group(group)));
        }
        if groups.is_empty() {
            let none = Value::Null;
            table.row([topic.into(), none.clone(), in_second, in_day, none.clone(), none.clone(), none]);
            continue;
        }
        for group in groups {
            let key = format!("{topic}@{group}");
            let [out_second, out_day] = total_rate(admin, &masters, "GROUP_GET_NUMS", &key).await?.cells();
            let lag: u64 = admin.progress(&group, Some(&topic)).await?.queues.iter().map(|queue| queue.lag()).sum();
            table.row([
                topic.as_str().into(),
                group.into(),
                in_second.clone(),
                in_day.clone(),
                out_second,
                out_day,
                lag.into(),
            ]);
        }
    }
    Ok(table)
}

async fn total_rate(admin: &Admin, masters: &[Master], name: &str, key: &str) -> Result<MessageRate> {
    let mut rate = MessageRate::default();
    for master in masters {
        rate.add(admin.broker_stats(master, name, key).await?);
    }
    Ok(rate)
}
