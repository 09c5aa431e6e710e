//! Statistics under the names that tools ask for (315), as far as this broker counts them.

use mq_protocol::body::{BrokerStatsData, BrokerStatsItem};
use mq_protocol::ids::UnixMillis;

use super::Stats;
use super::meter::{MeterCounts, MinuteHourDayStats};

impl Stats {
    /// Returns a statistic. `None`: the name is unknown, or nothing was counted under the key.
    pub(crate) fn named(&self, name: &str, key: &str, now: UnixMillis) -> Option<BrokerStatsData> {
        let messages = |counted: &MeterCounts| counted.messages;
        let bytes = |counted: &MeterCounts| counted.bytes;
        let topic = |amount| Some(self.topics.read().get(key)?.meter.window_stats(now, amount));
        let reader = |amount| {
            let (topic, group) = key.split_once('@')?;
            Some(self.readers.get(group, topic)?.meter.window_stats(now, amount))
        };
        let window_stats = match name {
            "TOPIC_PUT_NUMS" => topic(messages),
            "TOPIC_PUT_SIZE" => topic(bytes),
            "GROUP_GET_NUMS" => reader(messages),
            "GROUP_GET_SIZE" => reader(bytes),
            "SNDBCK_PUT_NUMS" => {
                let (topic, group) = key.split_once('@')?;
                Some(self.sent_back.get(group, topic)?.window_stats(now, messages))
            }
            "BROKER_PUT_NUMS" if key == self.cluster => Some(self.totals.put.window_stats(now, messages)),
            "BROKER_GET_NUMS" if key == self.cluster => Some(self.totals.got.window_stats(now, messages)),
            _ => None,
        };
        window_stats.map(as_body)
    }
}

fn as_body(window_stats: MinuteHourDayStats) -> BrokerStatsData {
    let [stats_minute, stats_hour, stats_day] =
        window_stats.map(|span| BrokerStatsItem { avgpt: span.each, sum: span.sum, tps: span.tps });
    BrokerStatsData { stats_day, stats_hour, stats_minute }
}
