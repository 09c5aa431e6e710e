//! The rate and the pause of a consumer group. Every broker stores the whole rate, and the masters divide it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join;
use mq_client::ClientError;
use mq_protocol::body::{SubscriptionGroupConfig, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::GroupName;
use mq_protocol::ids::UnixMillis;
use mq_protocol::throttle::{GroupThrottle, PAUSED, Pause, RATE};
use tokio::time::timeout;

use crate::catalog::ChangePlan;
use crate::groups::none_if;
use crate::{Admin, Master, QueueProgress};

/// Operators pause a group in an incident, so the healthy brokers wait only this long for a master that hangs.
const SLOW_MASTER_TIMEOUT: Duration = Duration::from_millis(300);

/// The rate and the pause of a group on all brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupRateStatus {
    /// Messages a second. `None`: the group is unlimited.
    pub rate: Option<u32>,
    /// The longest pause on any broker. `None`: the group is not paused now.
    pub pause: Option<Pause>,
    /// The brokers that deliver during that pause. Pausing or resuming the group again fixes them.
    pub brokers_without_pause: Vec<String>,
    /// The messages that the group has not consumed.
    pub backlog: u64,
    /// How long the group needs for its backlog if no more messages arrive. `None`: the group has no
    /// rate, or its pause has no end.
    pub drain_time: Option<Duration>,
    /// True if a broker has another rate, or none. Setting the rate again fixes that.
    pub has_unequal_rates: bool,
}

impl Admin {
    /// Limits a group to `per_second` messages a second, however many consumers it has.
    ///
    /// Fails if the rate is not positive, if the group does not exist, or if a broker was not changed.
    pub async fn set_group_rate(&self, group: &str, per_second: i64) -> Result<(), ClientError> {
        let Ok(rate @ 1..) = u32::try_from(per_second) else {
            return Err(ClientError::Invalid(format!(
                "a rate must be between 1 and {} messages a second; `mq admin group pause {group}` stops the group, and \
                 `mq admin group rate {group} --unlimited` removes its rate",
                u32::MAX
            )));
        };
        self.change_attribute(group, set(RATE, rate)).await
    }

    /// Sets the rate of every group again, so that an added broker also limits the groups that were not copied to it.
    pub(crate) async fn copy_rates(&self) -> Result<(), ClientError> {
        for (group, config) in self.groups().await? {
            if let Some(rate) = GroupThrottle::from_group(&config, mq_client::now()).rate {
                self.set_group_rate(&group, rate.into()).await?;
            }
        }
        Ok(())
    }

    /// Removes a group's rate. Fails if the group does not exist, or if a broker was not changed.
    pub async fn clear_group_rate(&self, group: &str) -> Result<(), ClientError> {
        self.change_attribute(group, remove(RATE)).await
    }

    /// Stops all deliveries to a group until the given time, or else until [`Admin::resume_group`].
    ///
    /// Fails if the time has passed, if the group does not exist, or if a broker was not changed.
    pub async fn pause_group(&self, group: &str, until: Option<UnixMillis>) -> Result<(), ClientError> {
        if until.is_some_and(|until| until <= mq_client::now()) {
            return Err(ClientError::Invalid(format!(
                "the end of a pause must be in the future; `mq admin group resume {group}` ends a pause now"
            )));
        }
        let change = until.map_or_else(|| set(PAUSED, true), |until| set(PAUSED, until.0));
        self.change_attribute(group, change).await
    }

    /// Ends a group's pause, and keeps its rate. Fails if the group does not exist, or if a broker was not changed.
    pub async fn resume_group(&self, group: &str) -> Result<(), ClientError> {
        self.change_attribute(group, remove(PAUSED)).await
    }

    /// Returns a group's rate, its pause and the time until its backlog is drained. Fails if the group does not exist.
    pub async fn group_rate(&self, group: &str) -> Result<GroupRateStatus, ClientError> {
        let now = mq_client::now();
        let mut throttles = BTreeMap::new();
        for (master, config) in self.existing_group(group).await? {
            throttles.insert(master.name, GroupThrottle::from_group(&config, now));
        }
        let progress = self.progress(group, None).await?;
        let backlog: u64 = progress.queues.iter().map(QueueProgress::lag).sum();
        let rate = throttles.values().filter_map(|throttle| throttle.rate).max();
        let pause = throttles.values().filter_map(|throttle| throttle.pause).max();
        let drain_time = GroupThrottle { rate, pause }.drain_time(backlog, now);
        let mut status = GroupRateStatus { rate, pause, backlog, drain_time, ..GroupRateStatus::default() };
        for master in self.masters().await? {
            let stored = throttles.get(&master.name).copied().unwrap_or_default();
            status.has_unequal_rates |= stored.rate != rate;
            if stored.pause < pause {
                status.brokers_without_pause.push(master.name);
            }
        }
        Ok(status)
    }

    /// Returns a group's settings on each broker that has the group. Fails if no broker has it.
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

    /// Changes a group on every broker. With a catalog, a master that hangs does not delay the others.
    async fn change_attribute(&self, group: &str, change: (String, String)) -> Result<(), ClientError> {
        let mut planning = Box::pin(self.plan_change());
        let plan = match timeout(SLOW_MASTER_TIMEOUT, &mut planning).await {
            Ok(plan) => plan,
            Err(_) => join(planning, Box::pin(self.send_attribute_early(group, &change))).await.0,
        };
        Box::pin(self.send_attribute(plan?, group, &change)).await
    }

    /// Writes the change to the catalog without waiting for a slow master. Errors are ignored, because the caller
    /// repeats this idempotent change and then reports the brokers that lack it.
    async fn send_attribute_early(&self, group: &str, change: &(String, String)) {
        if let Some(plan) = self.plan_early_change().await {
            let _ = Box::pin(self.send_attribute(plan, group, change)).await;
        }
    }

    /// Sends each recipient the change. A master that lacks the group gets it from another one, because a consumer
    /// would otherwise create it there without a limit.
    async fn send_attribute(
        &self,
        plan: ChangePlan,
        group: &str,
        change: &(String, String),
    ) -> Result<(), ClientError> {
        let read = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupName { group: group.into() });
        let unknown = response::SUBSCRIPTION_GROUP_NOT_EXIST;
        let mut configs: Vec<(Master, SubscriptionGroupConfig)> =
            none_if(unknown, self.read_each(plan.recipients.clone(), &read, &[unknown]).await)?;
        if configs.is_empty() {
            configs = match self.read_first::<SubscriptionGroupConfig>(&read, |_| true).await {
                Some(found) => vec![found],
                None => self.existing_group(group).await?,
            };
        }
        let command_for = |master: &Master| {
            let own = configs.iter().find(|(known, _)| known.name == master.name);
            let mut config = own.unwrap_or(&configs[0]).1.clone();
            let attributes = std::mem::take(&mut config.attributes);
            if own.is_none() {
                config.attributes.extend(attributes.iter().map(|(key, value)| set(key, value)));
            }
            config.attributes.extend([change.clone()]);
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
