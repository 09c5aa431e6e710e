//! Reads what a plan is made from. The number of requests depends only on the number of brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use mq_admin::{Admin, Master};
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig, TopicKind, UserDetails};
use mq_protocol::topic::is_system_group;

use super::definition::Tables;
use super::manifest::Desired;

#[derive(Default)]
pub(super) struct ClusterState {
    pub(super) masters: Vec<Master>,
    pub(super) topics: Tables<TopicConfig>,
    pub(super) groups: Tables<SubscriptionGroupConfig>,
    pub(super) users: Tables<UserDetails>,
    /// The longest retention that every broker accepts for a topic. `None`: no limit is known.
    pub(super) max_retention: Option<Duration>,
}

impl ClusterState {
    /// Reads the topics and groups. It needs every broker, because one that is down may have more queues than the others.
    pub(super) async fn read_definitions(admin: &Admin) -> Result<Self> {
        let mut state = Self::default();
        for master in admin.require_all_masters().await? {
            state.topics.insert(master.name.clone(), admin.all_topics(&master).await?);
            state.groups.insert(master.name.clone(), admin.all_groups(&master).await?);
            let limit = max_retention(admin, &master).await;
            state.max_retention = state.max_retention.into_iter().chain(limit).min();
            state.masters.push(master);
        }
        Ok(state)
    }

    /// Fails if a topic or group may only seem new because the caller may not see it.
    pub(super) async fn require_visible(&self, admin: &Admin, desired: &Desired) -> Result<()> {
        for master in &self.masters {
            let topics = missing(&desired.topics, &self.topics[&master.name]);
            let groups = missing(&desired.groups, &self.groups[&master.name]);
            admin.require_visible(master, &topics, &groups).await?;
        }
        Ok(())
    }

    /// Returns the users' topics, and those of dead letters that somebody has given a retention or another attribute.
    pub(super) fn topic_names(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for master in &self.masters {
            for (name, config) in &self.topics[&master.name] {
                let is_listed = match TopicKind::from_config(config, &master.cluster, &master.name) {
                    TopicKind::System | TopicKind::Retry => false,
                    TopicKind::DeadLetter => !config.attributes.is_empty(),
                    _ => true,
                };
                if is_listed {
                    names.insert(name.as_str());
                }
            }
        }
        names
    }

    /// Leaves out the brokers' own groups.
    pub(super) fn group_names(&self) -> BTreeSet<&str> {
        let names = self.groups.values().flat_map(BTreeMap::keys).map(String::as_str);
        names.filter(|name| !is_system_group(name)).collect()
    }

    pub(super) fn user_names(&self) -> BTreeSet<&str> {
        self.users.values().flat_map(BTreeMap::keys).map(String::as_str).collect()
    }
}

fn missing<'w, W, T>(wanted: &'w BTreeMap<String, W>, table: &BTreeMap<String, T>) -> Vec<&'w str> {
    wanted.keys().filter(|name| !table.contains_key(*name)).map(String::as_str).collect()
}

/// A broker that is Apache's, or does not tell the caller, checks the retention when it gets the topic.
async fn max_retention(admin: &Admin, master: &Master) -> Option<Duration> {
    if admin.tier_status_at(&master.address).await.ok()?.enabled {
        return None;
    }
    let settings = admin.settings(master).await.ok()?;
    let hours: u64 = settings.get("fileReservedTime")?.parse().ok()?;
    Some(Duration::from_secs(hours.saturating_mul(3600)))
}
