//! Reads and compares the topics, groups and users of brokers, and copies topics and groups to one broker.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_client::ClientError;
use mq_protocol::body::{
    SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupTable, TopicConfig, TopicConfigList,
    TopicConfigTable, UserDetails, to_json,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GetTopicConfig, GroupName};
use mq_protocol::topic;

use crate::catalog::is_denied_or_unsupported;
use crate::topics::has_ordered_keys;
use crate::{Admin, Master};

/// The topics, groups or users of several brokers: by the entry's name, then by broker name.
type EntriesByName<T> = BTreeMap<String, BTreeMap<String, T>>;

impl Admin {
    /// Returns a sentence for each topic, placement, group and user that differs among the active brokers of a cluster,
    /// and for each broker that has no master or is behind the catalog. Users are compared without their secrets, and
    /// only for a caller that may read them. Fails if a registered master does not respond.
    pub async fn differences(&self) -> Result<Vec<String>, ClientError> {
        let mut clusters = BTreeMap::<String, Vec<Master>>::new();
        for master in self.masters_with_own_keys().await? {
            clusters.entry(master.cluster.clone()).or_default().push(master);
        }
        clusters.retain(|_, masters| masters.len() > 1);
        let mut found = Vec::new();
        for masters in clusters.values() {
            for (name, configs) in self.topics_on(masters).await? {
                found.extend(difference(&format!("topic {name}"), &configs, masters));
                if configs.values().any(has_ordered_keys) {
                    let placements = self.placements(&name).await?;
                    // A missing placement is no difference, because that broker will adopt the placement of the others.
                    found.extend(difference(&format!("the placement of topic {name}"), &placements, &[]));
                }
            }
            for (name, configs) in self.groups_on(masters).await? {
                found.extend(group_difference(&name, &configs, masters));
            }
            for (name, users) in self.users_on(masters).await? {
                found.extend(difference(&format!("user {name}"), &users, masters));
            }
        }
        for name in self.brokers_behind(Duration::from_secs(1)).await? {
            found.push(format!("{name} has not applied the latest changes of the catalog"));
        }
        for name in self.brokers_without_master().await? {
            found.push(format!("{name} has no master, so it may lack changes"));
        }
        Ok(found)
    }

    /// Copies the topics, queues and groups that broker `to` lacks from broker `from`. Without `from`, it copies those
    /// on which all other brokers of the cluster agree, and returns a sentence for each one that it skips.
    ///
    /// Fails if one of these masters does not respond. It can be repeated.
    pub async fn copy_definitions(&self, from: Option<&str>, to: &str) -> Result<Vec<String>, ClientError> {
        let target = self.masters_named(Some(to)).await?.swap_remove(0);
        let mut sources =
            if from.is_some() { self.masters_named(from).await? } else { self.masters_with_own_keys().await? };
        sources.retain(|source| source.cluster == target.cluster && source.name != target.name);
        // Groups come first, or a consumer of a copied topic would create its group without the settings.
        let mut skipped = self.copy_groups(&sources, &target).await?;
        skipped.extend(self.copy_topics(&sources, &target).await?);
        Ok(skipped)
    }

    async fn copy_topics(&self, sources: &[Master], target: &Master) -> Result<Vec<String>, ClientError> {
        let held = self.topic_table(target).await?;
        let mut topic_config_list = Vec::new();
        let mut skipped = Vec::new();
        for (name, configs) in self.topics_on(sources).await? {
            if let Some(difference) = difference(&format!("topic {name}"), &configs, sources) {
                skipped.push(difference);
            } else if let Some(source) = configs.values().next() {
                let mut config = held.get(&name).unwrap_or(source).clone();
                config.read_queue_nums = config.read_queue_nums.max(source.read_queue_nums);
                config.write_queue_nums = config.write_queue_nums.max(source.write_queue_nums);
                if held.get(&name) != Some(&config) {
                    topic_config_list.push(config);
                }
            }
        }
        let body = to_json(&TopicConfigList { topic_config_list });
        self.call(target, Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(body)).await?;
        Ok(skipped)
    }

    async fn copy_groups(&self, sources: &[Master], target: &Master) -> Result<Vec<String>, ClientError> {
        let held = self.group_table(target).await?;
        let mut group_config_list = Vec::new();
        let mut skipped = Vec::new();
        for (name, configs) in self.groups_on(sources).await? {
            if let Some(difference) = group_difference(&name, &configs, sources) {
                skipped.push(difference);
            } else if held.get(&name).is_none_or(has_default_settings)
                && let Some(mut config) = configs.into_values().next()
            {
                config.attributes =
                    config.attributes.into_iter().map(|(key, value)| (format!("+{key}"), value)).collect();
                group_config_list.push(config);
            }
        }
        let body = to_json(&SubscriptionGroupList { group_config_list });
        self.call(target, Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST).with_body(body)).await?;
        Ok(skipped)
    }

    /// Returns the registered masters without those that have been drained.
    async fn masters_with_own_keys(&self) -> Result<Vec<Master>, ClientError> {
        let mut masters = self.masters().await?;
        if masters.len() > 1 {
            let view = self.cluster_view().await?;
            masters.retain(|master| view.resolve(&master.name) == master.name);
        }
        Ok(masters)
    }

    /// Returns the topics of a broker that the caller may see, including those that the broker creates for itself.
    pub async fn all_topics(&self, master: &Master) -> Result<BTreeMap<String, TopicConfig>, ClientError> {
        let table: TopicConfigTable = self.read(master, Command::request(request::GET_ALL_TOPIC_CONFIG)).await?;
        Ok(table.topic_config_table)
    }

    /// Returns the groups of a broker that the caller may see, including the broker's own.
    pub async fn all_groups(&self, master: &Master) -> Result<BTreeMap<String, SubscriptionGroupConfig>, ClientError> {
        let table: SubscriptionGroupTable =
            self.read(master, Command::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG)).await?;
        Ok(table.subscription_group_table)
    }

    /// Fails if the caller may not see one of these topics or groups, so that its absence from a list proves nothing. That takes
    /// one request if the caller may describe the broker, and else one for each name.
    pub async fn require_visible(&self, master: &Master, topics: &[&str], groups: &[&str]) -> Result<(), ClientError> {
        if (topics.is_empty() && groups.is_empty()) || self.runtime(master).await.is_ok() {
            return Ok(());
        }
        let mut commands = Vec::new();
        for name in topics {
            let header = GetTopicConfig { topic: (*name).into(), lo: None };
            commands.push((Command::request_with(request::GET_TOPIC_CONFIG, &header), response::TOPIC_NOT_EXIST));
        }
        for name in groups {
            let header = GroupName { group: (*name).into() };
            let command = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &header);
            commands.push((command, response::SUBSCRIPTION_GROUP_NOT_EXIST));
        }
        for (command, absent) in commands {
            match self.call(master, command).await {
                Ok(_) => {}
                Err(ClientError::Call(error)) if error.code() == Some(absent) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Leaves out the topics that a broker creates for itself.
    async fn topic_table(&self, master: &Master) -> Result<BTreeMap<String, TopicConfig>, ClientError> {
        let mut topics = self.all_topics(master).await?;
        topics.retain(|name, _| !topic::is_internal(name, &master.cluster, &master.name));
        Ok(topics)
    }

    async fn group_table(&self, master: &Master) -> Result<BTreeMap<String, SubscriptionGroupConfig>, ClientError> {
        let mut groups = self.all_groups(master).await?;
        groups.retain(|name, _| !topic::is_system_group(name));
        Ok(groups)
    }

    pub(crate) async fn topics_on(&self, masters: &[Master]) -> Result<EntriesByName<TopicConfig>, ClientError> {
        let mut topics = EntriesByName::new();
        for master in masters {
            add(&mut topics, master, self.topic_table(master).await?);
        }
        Ok(topics)
    }

    async fn groups_on(&self, masters: &[Master]) -> Result<EntriesByName<SubscriptionGroupConfig>, ClientError> {
        let mut groups = EntriesByName::new();
        for master in masters {
            add(&mut groups, master, self.group_table(master).await?);
        }
        Ok(groups)
    }

    async fn users_on(&self, masters: &[Master]) -> Result<EntriesByName<UserDetails>, ClientError> {
        let mut users = EntriesByName::new();
        for master in masters {
            let listed = match self.users_at(&master.address).list_user_details(None).await.first() {
                Err(error) if is_denied_or_unsupported(&error) => return Ok(EntriesByName::new()),
                listed => listed?,
            };
            // Without a catalog, each broker computes the end of a grace period from its own clock.
            let comparable =
                |user: UserDetails| (user.username.clone(), UserDetails { previous_key_expires_at: None, ..user });
            add(&mut users, master, listed.into_iter().map(comparable));
        }
        Ok(users)
    }
}

fn add<T>(entries: &mut EntriesByName<T>, master: &Master, table: impl IntoIterator<Item = (String, T)>) {
    for (name, value) in table {
        entries.entry(name).or_default().insert(master.name.clone(), value);
    }
}

/// Says where an entry is missing among the `expected` masters, or else between which brokers it differs.
fn difference<T: PartialEq>(what: &str, by_broker: &BTreeMap<String, T>, expected: &[Master]) -> Option<String> {
    let names = expected.iter().map(|master| master.name.as_str());
    let missing: Vec<&str> = names.filter(|name| !by_broker.contains_key(*name)).collect();
    if !missing.is_empty() {
        return Some(format!("{what} is missing on {}", missing.join(", ")));
    }
    let (first, value) = by_broker.first_key_value()?;
    let (other, _) = by_broker.iter().find(|(_, other)| *other != value)?;
    Some(format!("{what} differs between {first} and {other}"))
}

fn group_difference(
    name: &str,
    configs: &BTreeMap<String, SubscriptionGroupConfig>,
    expected: &[Master],
) -> Option<String> {
    // A group with default settings may be missing on some brokers, because consumers create it only where they read.
    if configs.values().all(has_default_settings) {
        return None;
    }
    let mut comparable = configs.clone();
    for config in comparable.values_mut() {
        // Without a catalog, each broker appends its own time to `consume.from=last`.
        for value in config.attributes.values_mut().filter(|value| value.starts_with("last:")) {
            value.truncate("last".len());
        }
    }
    difference(&format!("group {name}"), &comparable, expected)
}

fn has_default_settings(group: &SubscriptionGroupConfig) -> bool {
    *group == SubscriptionGroupConfig { group_name: group.group_name.clone(), ..SubscriptionGroupConfig::default() }
}
