//! The rate and the pause of a consumer group. Brokers do not coordinate, so the rate is divided among them here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_client::ClientError;
use mq_protocol::body::{SubscriptionGroupConfig, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::GroupName;
use mq_protocol::ids::UnixMillis;
use mq_protocol::throttle::{GroupThrottle, PAUSED, Pause, RATE, SHARE, SHARES};
use mq_protocol::topic;
use tokio::time::timeout;

use crate::catalog::ChangePlan;
use crate::groups::none_if;
use crate::{Admin, GroupProgress, Master, QueueProgress};

/// Operators pause a group in an incident, so the healthy brokers wait only this long for a master that hangs.
const SLOW_MASTER_TIMEOUT: Duration = Duration::from_millis(300);

/// The rate and the pause of a group on all broker names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupRateStatus {
    /// Messages a second. `None`: the group is unlimited.
    pub rate: Option<u32>,
    /// The longest pause on any broker name. `None`: the group is not paused now.
    pub pause: Option<Pause>,
    /// The broker names that deliver during that pause. Pausing or resuming the group again fixes them.
    pub brokers_without_pause: Vec<String>,
    /// The messages that the group has not consumed.
    pub backlog: u64,
    /// How long the slowest broker name needs for its backlog if no more messages arrive. `None`: the group has no
    /// rate, or its pause has no end.
    pub drain_time: Option<Duration>,
    /// True if the shares no longer fit the brokers and queues of the group. Setting the rate again fixes them.
    pub has_stale_shares: bool,
}

/// The number of queues that a group reads, by broker name.
type QueueCounts = BTreeMap<String, u32>;

impl Admin {
    /// Limits a group to `per_second` messages a second, however many consumers it has. Each broker name gets a share
    /// in proportion to its queues of the group's topics.
    ///
    /// Fails if the rate is not positive, if the group does not exist, or if a broker name was not changed.
    pub async fn set_group_rate(&self, group: &str, per_second: i64) -> Result<(), ClientError> {
        let Ok(rate @ 1..) = u32::try_from(per_second) else {
            return Err(ClientError::Invalid(format!(
                "a rate must be between 1 and {} messages a second; `mq admin group pause {group}` stops the group, and \
                 `mq admin group rate {group} --unlimited` removes its rate",
                u32::MAX
            )));
        };
        let queues = self.queue_counts(group, &self.progress(group, None).await?).await?;
        let shares: Vec<String> =
            queues.keys().map(|broker| format!("{broker}:{}", share(rate, &queues, broker))).collect();
        let changes = |broker: &str| {
            let mut changes = vec![set(RATE, rate), set(SHARE, share(rate, &queues, broker))];
            if shares.len() > 1 {
                changes.push(set(SHARES, shares.join(";")));
            }
            changes
        };
        self.change_attributes(group, changes).await
    }

    /// Divides the rate of every group again, after a broker name was added or removed. Fails if a broker name was not
    /// changed.
    pub async fn divide_rates(&self) -> Result<(), ClientError> {
        for (group, config) in self.groups().await? {
            if let Some(rate) = GroupThrottle::from_group(&config, mq_client::now()).rate {
                self.set_group_rate(&group, rate.per_second.into()).await?;
            }
        }
        Ok(())
    }

    /// Removes a group's rate. Fails if the group does not exist, or if a broker name was not changed.
    pub async fn clear_group_rate(&self, group: &str) -> Result<(), ClientError> {
        self.change_attributes(group, |_| vec![remove(RATE)]).await
    }

    /// Stops all deliveries to a group until the given time, or else until [`Admin::resume_group`].
    ///
    /// Fails if the time has passed, if the group does not exist, or if a broker name was not changed.
    pub async fn pause_group(&self, group: &str, until: Option<UnixMillis>) -> Result<(), ClientError> {
        if until.is_some_and(|until| until <= mq_client::now()) {
            return Err(ClientError::Invalid(format!(
                "the end of a pause must be in the future; `mq admin group resume {group}` ends a pause now"
            )));
        }
        let change = until.map_or_else(|| set(PAUSED, true), |until| set(PAUSED, until.0));
        self.change_attributes(group, |_| vec![change.clone()]).await
    }

    /// Ends a group's pause, and keeps its rate. Fails if the group does not exist, or if a broker name was not changed.
    pub async fn resume_group(&self, group: &str) -> Result<(), ClientError> {
        self.change_attributes(group, |_| vec![remove(PAUSED)]).await
    }

    /// Returns a group's rate, its pause and the time until its backlog is drained. Fails if the group does not exist.
    pub async fn group_rate(&self, group: &str) -> Result<GroupRateStatus, ClientError> {
        let now = mq_client::now();
        let mut throttles = BTreeMap::new();
        for (master, config) in self.existing_group(group).await? {
            throttles.insert(master.name, GroupThrottle::from_group(&config, now));
        }
        let progress = self.progress(group, None).await?;
        let mut status = GroupRateStatus::default();
        for (broker, throttle) in &throttles {
            let rows = progress.queues.iter().filter(|row| row.queue.broker_name == *broker);
            let backlog: u64 = rows.map(QueueProgress::lag).sum();
            status.rate = status.rate.max(throttle.rate.map(|rate| rate.per_second));
            status.pause = status.pause.max(throttle.pause);
            status.backlog += backlog;
            status.drain_time = status.drain_time.max(throttle.drain_time(backlog, now));
        }
        let masters = self.masters().await?;
        for master in &masters {
            if throttles.get(&master.name).and_then(|throttle| throttle.pause) < status.pause {
                status.brokers_without_pause.push(master.name.clone());
            }
        }
        if let Some(rate) = status.rate {
            let queues = self.queue_counts(group, &progress).await?;
            status.has_stale_shares = queues.iter().any(|(broker, count)| {
                let stored = throttles.get(broker).and_then(|throttle| throttle.rate);
                let is_present = masters.iter().any(|master| master.name == *broker);
                is_present && *count > 0 && stored.is_none_or(|stored| stored.share != share(rate, &queues, broker))
            });
        }
        Ok(status)
    }

    /// Returns the settings of a group on at least one broker.
    async fn existing_group(&self, group: &str) -> Result<Vec<(Master, SubscriptionGroupConfig)>, ClientError> {
        let configs = none_if(response::SUBSCRIPTION_GROUP_NOT_EXIST, self.group(group).await)?;
        if configs.is_empty() {
            return Err(ClientError::Invalid(format!(
                "group {group} does not exist; `mq admin group list` shows all groups, and `mq admin group create {group}` \
                 creates it"
            )));
        }
        Ok(configs)
    }

    /// Counts the queues of the topics to which a group subscribes, or in which an offline group has offsets.
    async fn queue_counts(&self, group: &str, progress: &GroupProgress) -> Result<QueueCounts, ClientError> {
        let mut topics = BTreeSet::new();
        for (_, consumers) in self.consumers(group).await? {
            topics.extend(consumers.subscription_table.into_keys());
        }
        if topics.is_empty() {
            topics.extend(progress.queues.iter().map(|row| row.queue.topic.clone()));
        }
        // A heartbeat creates the retry topic even on a broker that has no messages for the group.
        topics.retain(|name| !topic::is_retry(name));
        let view = Box::pin(self.cluster_view()).await?;
        let owners: Vec<&String> = view.names.values().filter(|it| !it.state.has_moved()).map(|it| &it.name).collect();
        let mut counts = QueueCounts::new();
        for &name in &owners {
            if view.masters.contains_key(name) {
                counts.insert(name.clone(), 0);
            }
        }
        for name in &topics {
            for (master, config) in none_if(response::TOPIC_NOT_EXIST, self.topic_configs(name).await)? {
                counts.entry(master.name).and_modify(|count| *count += config.read_queue_nums);
            }
        }
        // A name that is away gets its share from the catalog later. Without one it would deliver on top of the rate.
        let present = u32::try_from(counts.len()).unwrap_or(u32::MAX);
        let average = counts.values().sum::<u32>().div_ceil(present.max(1));
        for name in owners {
            counts.entry(name.clone()).or_insert(average);
        }
        Ok(counts)
    }

    /// Changes a group on every broker name. With a catalog, a master that hangs does not delay the others.
    async fn change_attributes(
        &self,
        group: &str,
        changes: impl Fn(&str) -> Vec<(String, String)>,
    ) -> Result<(), ClientError> {
        let timely = timeout(SLOW_MASTER_TIMEOUT, Box::pin(self.plan_change())).await;
        if let Ok(plan) = timely {
            return Box::pin(self.send_attributes(plan?, group, &changes)).await;
        }
        if let Some(plan) = self.plan_early_change().await {
            // The change is idempotent. The complete plan repeats it, and reports the names that lack it.
            let _ = Box::pin(self.send_attributes(plan, group, &changes)).await;
        }
        let plan = self.plan_change().await?;
        Box::pin(self.send_attributes(plan, group, &changes)).await
    }

    /// Returns the settings of a group on these masters, or else on another one. The list is never empty.
    async fn group_on(
        &self,
        masters: &[Master],
        group: &str,
    ) -> Result<Vec<(Master, SubscriptionGroupConfig)>, ClientError> {
        let command = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupName { group: group.into() });
        let mut configs = Vec::new();
        for master in masters {
            match self.read::<SubscriptionGroupConfig>(master, command.clone()).await {
                Err(ClientError::Call(error)) if error.code() == Some(response::SUBSCRIPTION_GROUP_NOT_EXIST) => {}
                config => configs.push((master.clone(), config?)),
            }
        }
        if configs.is_empty() {
            configs.extend(self.read_first::<SubscriptionGroupConfig>(&command, |_| true).await);
        }
        if configs.is_empty() { self.existing_group(group).await } else { Ok(configs) }
    }

    /// Sends each recipient the changes for its name. A master that lacks the group gets it, because a consumer would
    /// otherwise create it there without a limit.
    async fn send_attributes(
        &self,
        plan: ChangePlan,
        group: &str,
        changes: &impl Fn(&str) -> Vec<(String, String)>,
    ) -> Result<(), ClientError> {
        let configs = self.group_on(&plan.recipients, group).await?;
        let command_for = |master: &Master| {
            let own = configs.iter().find(|(known, _)| known.name == master.name);
            let mut config = own.unwrap_or(&configs[0]).1.clone();
            let attributes = std::mem::take(&mut config.attributes);
            if own.is_none() {
                config.attributes.extend(attributes.iter().map(|(key, value)| set(key, value)));
            }
            config.attributes.extend(changes(&master.name));
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(to_json(&config))
        };
        self.define_with(plan, command_for).await
    }
}

fn set(key: &str, value: impl ToString) -> (String, String) {
    (format!("+{key}"), value.to_string())
}

fn remove(key: &str) -> (String, String) {
    (format!("-{key}"), String::new())
}

/// Returns a broker name's part of a rate. The shares of those that have queues add up to the rate. Any other gets an
/// average share, so that the group is neither blocked nor unlimited if it reads there later.
fn share(rate: u32, queues: &QueueCounts, broker: &str) -> f64 {
    match queues.get(broker) {
        Some(&count) if count > 0 => f64::from(rate) * f64::from(count) / f64::from(queues.values().sum::<u32>()),
        _ => f64::from(rate) / queues.len() as f64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_the_brokers_with_queues_add_up_to_the_rate() {
        for (rate, [a, b], expected) in [
            (200, [4, 4], [100.0, 100.0]),
            (200, [12, 4], [150.0, 50.0]),
            (1, [4, 4], [0.5, 0.5]),
            (200, [4, 0], [200.0, 100.0]),
            (200, [0, 0], [100.0, 100.0]),
        ] {
            let queues = QueueCounts::from([("a".into(), a), ("b".into(), b)]);
            assert_eq!(["a", "b"].map(|broker| share(rate, &queues, broker)), expected, "{queues:?}");
        }
    }
}
