//! When and how often a group gets a failed message again, and which of its retry topics it reads.

use std::time::Duration;

use mq_protocol::body::RetryPolicy;
use mq_protocol::ids::QueueId;
use mq_protocol::pop::PopTopicKind;
use mq_protocol::topic;

use super::Broker;

/// The delay level of the first retry: 10 s.
pub(crate) const FIRST_RETRY_LEVEL: u32 = 3;
/// Up to this part of an interval is added, so that messages which have failed together do not come again together.
const JITTER: f64 = 0.1;
/// A longer interval is a mistake in its unit.
const MAX_INTERVAL: Duration = Duration::from_hours(72);

impl Broker {
    pub(crate) fn max_retries(&self, group: &str) -> u32 {
        self.metadata.groups.get(group).map_or(u32::MAX, |config| config.retry_max_times.max(0).cast_unsigned())
    }

    /// Returns the interval before the next attempt by the group's policy, or else by the delay levels, as for pulls.
    pub(crate) fn retry_delay(&self, group: &str, earlier_failures: u32) -> Duration {
        let policy =
            self.metadata.groups.get(group).and_then(|config| RetryPolicy::from_json(&config.group_retry_policy));
        let levels = &self.settings.config.delay_levels;
        let interval = match policy {
            Some(policy) => policy.next_delay(earlier_failures.try_into().unwrap_or(i32::MAX)),
            None => levels
                .clamp(FIRST_RETRY_LEVEL.saturating_add(earlier_failures))
                .map_or(Duration::ZERO, |level| levels.delay(level)),
        };
        interval.min(MAX_INTERVAL).mul_f64(1.0 + JITTER * fastrand::f64())
    }

    /// Returns true if a group's pops read this retry topic, which may not exist.
    pub(crate) fn pops_read(&self, kind: PopTopicKind, group: &str, name: &str) -> bool {
        let (metadata, config) = (&self.metadata, &self.delivery.pops.config);
        // An earlier start or master may have written the other kind.
        if (kind == PopTopicKind::RetryV1 && config.retry_topic_v2 && !config.read_retry_topic_v1)
            || metadata.topics.get(name).is_none()
        {
            return false;
        }
        // A V1 name may fit several groups. It has retries of this one if V2 is off, or was off while the group read it.
        let has_own_retries = || !config.retry_topic_v2 || metadata.offsets.get(group, name, QueueId(0)).is_some();
        !metadata.is_retry_topic_of_other_group(name, group) || (!config.isolates_groups && has_own_retries())
    }

    /// Returns true if a connected member reads a topic together with `%RETRY%group`, as those do that pull.
    pub(crate) fn is_pulled(&self, group: &str, topic: &str) -> bool {
        let retries = topic::retry_topic(group);
        self.peers.clients.consumer(group, |members| members.has_member_with([&retries, topic])) == Some(true)
    }
}
