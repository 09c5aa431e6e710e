//! The consumer groups of this broker and their settings, in `config/subscriptionGroup.json`.

mod start;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_protocol::body::{DataVersion, RetryPolicy, SubscriptionGroupConfig, SubscriptionGroupTable};
use mq_protocol::ids::UnixMillis;
use mq_protocol::topic::{self, TopicOrGroupNameError};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::config::{BrokerConfig, LiveConfig, MAX_QUEUES_PER_TOPIC};
use crate::limits::MAX_INVISIBLE;
use crate::tables::config_file::ConfigSaveError;
use crate::tables::durable_table::{DurableTable, ObservableTable, TableContents};
use crate::tables::merge_patch;
use crate::tables::named_entry::{EntryDifference, MasterEntries, NamedEntry, keyed, with_system_entries};
use crate::tables::shared_map::SharedMap;
use crate::tables::table_file::TableFile;
use crate::tables::topics::next_version;
pub(crate) use start::ConsumeStart;
use start::GroupAttributeError;

/// Limit of groups in a broker, because clients can create them.
const MAX_GROUPS: usize = 100_000;
/// Apache's bit for a forbidden read of a topic.
const FORBIDDEN_READ: i32 = 4;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SubscriptionGroupError {
    #[error(transparent)]
    Name(#[from] TopicOrGroupNameError),
    #[error("subscription group {0} does not exist, and groups are not created by their consumers here")]
    NotExist(String),
    #[error("group {group}: {reason}")]
    Setting { group: String, reason: String },
    #[error("group {group}: {error}")]
    Attribute { group: String, error: GroupAttributeError },
    #[error("the broker holds {MAX_GROUPS} groups, its limit; delete unused ones, or add a broker")]
    TooMany,
    #[error(transparent)]
    Save(#[from] Arc<ConfigSaveError>),
}

type GroupsByName = SharedMap<SubscriptionGroupConfig>;

impl NamedEntry for SubscriptionGroupConfig {
    fn name(&self) -> &str {
        &self.group_name
    }

    fn with_name(self, group_name: String) -> Self {
        Self { group_name, ..self }
    }
}

type GroupEntries = BTreeMap<String, Option<SubscriptionGroupConfig>>;

/// A group, or why it does not exist.
pub(crate) type GroupLookupResult = Result<Arc<SubscriptionGroupConfig>, SubscriptionGroupError>;

/// The permissions that a group lacks, by group and topic.
type ForbiddenTopics = BTreeMap<String, BTreeMap<String, i32>>;

#[derive(Clone)]
struct GroupTableContents {
    version: DataVersion,
    by_name: GroupsByName,
    forbidden: Arc<ForbiddenTopics>,
}

impl GroupTableContents {
    fn put(
        &mut self,
        changed: Vec<SubscriptionGroupConfig>,
        now: UnixMillis,
    ) -> Result<Option<()>, SubscriptionGroupError> {
        if changed.is_empty() {
            return Ok(None);
        }
        let new = changed.iter().filter(|group| !self.by_name.contains_key(&group.group_name)).count();
        if new > 0 && self.by_name.len() + new > MAX_GROUPS {
            return Err(SubscriptionGroupError::TooMany);
        }
        self.by_name.extend(changed.into_iter().map(Arc::new).map(keyed));
        self.version = next_version(self.version, now);
        Ok(Some(()))
    }

    fn set_readable(&mut self, group: &str, topic: &str, readable: bool) {
        let forbidden = Arc::make_mut(&mut self.forbidden);
        let topics = forbidden.entry(group.to_owned()).or_default();
        let bits = topics.entry(topic.to_owned()).or_default();
        *bits = if readable { *bits & !FORBIDDEN_READ } else { *bits | FORBIDDEN_READ };
        topics.retain(|_, bits| *bits != 0);
        if topics.is_empty() {
            forbidden.remove(group);
        }
    }

    /// Takes these groups from a master. Returns the names of the removed ones, if anything changed.
    fn copy_from(&mut self, master: MasterEntries<SubscriptionGroupConfig>, now: UnixMillis) -> Option<Vec<Arc<str>>> {
        let EntryDifference { changed, removed } = master.difference_from(&self.by_name);
        if changed.is_empty() && removed.is_empty() {
            return None;
        }
        self.by_name.extend(changed.into_iter().map(keyed));
        for name in &removed {
            self.by_name.remove(name);
        }
        self.version = next_version(self.version, now);
        Some(removed)
    }
}

impl TableContents for GroupTableContents {
    fn file_form(&self) -> impl Serialize {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct GroupTableJson<'t> {
            data_version: DataVersion,
            forbidden_table: &'t ForbiddenTopics,
            subscription_group_table: &'t GroupsByName,
        }
        let Self { version, by_name, forbidden } = self;
        GroupTableJson { data_version: *version, forbidden_table: forbidden, subscription_group_table: by_name }
    }

    fn patch_since(&self, former: &Self) -> Option<Value> {
        let names = self.by_name.changed_since(&former.by_name);
        let has_other_restrictions = !Arc::ptr_eq(&self.forbidden, &former.forbidden);
        let part = |table: &Self| {
            let forbidden = has_other_restrictions.then_some(&*table.forbidden);
            let groups = table.by_name.select(&names);
            json!({"dataVersion": table.version, "forbiddenTable": forbidden, "subscriptionGroupTable": groups})
        };
        merge_patch::between(&part(former), &part(self))
    }
}

pub(crate) struct GroupTable {
    auto_create: AtomicBool,
    groups: DurableTable<GroupTableContents>,
    changes: watch::Sender<()>,
}

impl GroupTable {
    pub(crate) fn open(config: &BrokerConfig, now: UnixMillis) -> io::Result<Self> {
        let (file, stored) =
            TableFile::open::<SubscriptionGroupTable>(&config.config_directory(), "subscriptionGroup.json")?;
        let stored = stored.unwrap_or_default();
        let first = DataVersion { timestamp: now.0, ..DataVersion::default() };
        let version = if stored.data_version == DataVersion::default() { first } else { stored.data_version };
        let by_name = with_system_entries(stored.subscription_group_table, topic::SYSTEM_GROUPS.map(new_group));
        let forbidden = Arc::new(stored.forbidden_table);
        Ok(Self {
            auto_create: AtomicBool::new(config.live.auto_create_group),
            groups: DurableTable::new(file, GroupTableContents { version, by_name, forbidden }),
            changes: watch::Sender::default(),
        })
    }

    pub(crate) fn saved(&self) -> &dyn ObservableTable {
        &self.groups
    }

    pub(crate) fn compact(&self) -> Result<(), ConfigSaveError> {
        self.groups.compact()
    }

    /// Applies changed settings.
    pub(crate) fn apply_settings(&self, live: &LiveConfig) {
        self.auto_create.store(live.auto_create_group, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, group: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.groups.current().by_name.get(group).cloned()
    }

    /// Returns a channel that wakes when a tool has created or updated groups.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns where the group begins according to its settings.
    pub(crate) fn start_of(&self, group: &str) -> Option<ConsumeStart> {
        self.groups.current().by_name.get(group).and_then(|group| ConsumeStart::from_group(group))
    }

    /// Returns the groups of a client's consumers. Missing groups are created with one write, if consumers may create
    /// groups. Otherwise their entry is [`SubscriptionGroupError::NotExist`].
    pub(crate) fn for_consumers(
        &self,
        names: &[&str],
        now: UnixMillis,
    ) -> Result<Vec<GroupLookupResult>, SubscriptionGroupError> {
        let may_create =
            |name: &str| self.auto_create.load(Ordering::Relaxed) || name.starts_with(topic::SYSTEM_GROUP_PREFIX);
        let mut missing = BTreeSet::new();
        for name in names.iter().copied().filter(|name| self.get(name).is_none()) {
            topic::check_group(name)?;
            if may_create(name) {
                missing.insert(name);
            }
        }
        if !missing.is_empty() {
            let created = self.groups.change(|groups| {
                missing.retain(|name| !groups.by_name.contains_key(name));
                groups.put(missing.iter().copied().map(new_group).collect(), now)
            })?;
            if created.is_some() {
                let names: Vec<String> = missing.iter().map(ToString::to_string).collect();
                tracing::info!(groups = names.join(","), "consumer groups created");
            }
        }
        // Another request may have deleted a group meanwhile.
        let known = |name: &&str| self.get(name).ok_or_else(|| SubscriptionGroupError::NotExist((*name).to_owned()));
        Ok(names.iter().map(known).collect())
    }

    /// Creates or updates groups for a tool. If one is invalid, none is changed.
    pub(crate) fn put(
        &self,
        configs: Vec<SubscriptionGroupConfig>,
        now: UnixMillis,
    ) -> Result<(), SubscriptionGroupError> {
        self.groups.change(|groups| {
            let mut changed = Vec::new();
            for config in configs {
                let known = groups.by_name.get(&config.group_name);
                let config = requested_config(config, known.map(|known| &**known), now)?;
                if known.is_none_or(|known| **known != config) {
                    changed.push(config);
                }
            }
            groups.put(changed, now)
        })?;
        self.changes.send_replace(());
        Ok(())
    }

    /// Returns the settings that [`Self::put`] would store.
    pub(crate) fn preview(
        &self,
        request: &SubscriptionGroupConfig,
        now: UnixMillis,
    ) -> Result<SubscriptionGroupConfig, SubscriptionGroupError> {
        requested_config(request.clone(), self.get(&request.group_name).as_deref(), now)
    }

    /// Stores settings that a master has computed with [`Self::preview`].
    pub(crate) fn replace(
        &self,
        configs: Vec<SubscriptionGroupConfig>,
        now: UnixMillis,
    ) -> Result<(), SubscriptionGroupError> {
        self.copy_entries(configs.into_iter().map(|config| (config.group_name.clone(), Some(config))).collect(), now)?;
        self.changes.send_replace(());
        Ok(())
    }

    pub(crate) fn delete(&self, group: &str, now: UnixMillis) -> Result<(), SubscriptionGroupError> {
        self.groups.change(|groups| {
            let removed = groups.by_name.remove(group);
            if removed.is_some() && groups.forbidden.contains_key(group) {
                Arc::make_mut(&mut groups.forbidden).remove(group);
            }
            groups.version = if removed.is_some() { next_version(groups.version, now) } else { groups.version };
            Ok::<_, SubscriptionGroupError>(removed)
        })?;
        Ok(())
    }

    /// Makes a slave's groups those of its master. Returns the names of the removed ones.
    pub(crate) fn copy(
        &self,
        master: SubscriptionGroupTable,
        now: UnixMillis,
    ) -> Result<Vec<Arc<str>>, SubscriptionGroupError> {
        let SubscriptionGroupTable { subscription_group_table, forbidden_table, .. } = master;
        let gone = self.groups.change(|groups| {
            let mut gone = groups.copy_from(MasterEntries::Whole(subscription_group_table), now);
            if *groups.forbidden != forbidden_table {
                groups.forbidden = Arc::new(forbidden_table);
                groups.version = next_version(groups.version, now);
                gone = gone.or(Some(Vec::new()));
            }
            Ok::<_, SubscriptionGroupError>(gone)
        })?;
        Ok(gone.unwrap_or_default())
    }

    /// Like [`Self::copy`], for some groups. `None` stands for a group that the master does not have.
    pub(crate) fn copy_entries(
        &self,
        master: GroupEntries,
        now: UnixMillis,
    ) -> Result<Vec<Arc<str>>, SubscriptionGroupError> {
        let master = MasterEntries::Partial(master);
        let gone = self.groups.change(|groups| Ok::<_, SubscriptionGroupError>(groups.copy_from(master, now)))?;
        Ok(gone.unwrap_or_default())
    }

    /// Adds another broker's groups and their restrictions. A group that has other than the default settings here keeps
    /// them.
    pub(crate) fn inherit(&self, other: SubscriptionGroupTable, now: UnixMillis) -> Result<(), SubscriptionGroupError> {
        let SubscriptionGroupTable { subscription_group_table, forbidden_table, .. } = other;
        self.groups.change(|groups| {
            let is_wanted = |group: &SubscriptionGroupConfig| {
                let name = group.group_name.as_str();
                let replaces = |own: &Arc<SubscriptionGroupConfig>| **own == new_group(name) && **own != *group;
                topic::check_group(name).is_ok()
                    && !topic::is_system_group(name)
                    && groups.by_name.get(name).is_none_or(replaces)
            };
            let wanted = subscription_group_table.into_values().filter(is_wanted).collect();
            let mut changed = groups.put(wanted, now)?;
            for (group, topics) in &forbidden_table {
                for (topic, _) in topics.iter().filter(|(_, bits)| **bits & FORBIDDEN_READ != 0) {
                    groups.set_readable(group, topic, false);
                    groups.version = next_version(groups.version, now);
                    changed = Some(());
                }
            }
            Ok::<_, SubscriptionGroupError>(changed)
        })?;
        Ok(())
    }

    pub(crate) fn may_read(&self, group: &str, topic: &str) -> bool {
        let groups = self.groups.current();
        let bits = groups.forbidden.get(group).and_then(|topics| topics.get(topic));
        bits.is_none_or(|bits| bits & FORBIDDEN_READ == 0)
    }

    /// Allows or forbids the group to read the topic.
    pub(crate) fn set_readable(
        &self,
        group: &str,
        topic: &str,
        readable: bool,
        now: UnixMillis,
    ) -> Result<(), SubscriptionGroupError> {
        self.groups.change(|groups| {
            groups.set_readable(group, topic, readable);
            groups.version = next_version(groups.version, now);
            Ok::<_, SubscriptionGroupError>(Some(()))
        })?;
        Ok(())
    }

    pub(crate) fn names(&self) -> Vec<Arc<str>> {
        self.groups.current().by_name.keys().cloned().collect()
    }

    pub(crate) fn snapshot(&self) -> SubscriptionGroupTable {
        let groups = self.groups.current();
        let table = groups.by_name.iter().map(|(name, group)| (name.to_string(), (**group).clone()));
        SubscriptionGroupTable {
            data_version: groups.version,
            forbidden_table: ForbiddenTopics::clone(&groups.forbidden),
            subscription_group_table: table.collect(),
        }
    }
}

/// Validates a tool's request, and applies its changes of attributes to those of the `known` group.
pub(crate) fn requested_config(
    mut config: SubscriptionGroupConfig,
    known: Option<&SubscriptionGroupConfig>,
    now: UnixMillis,
) -> Result<SubscriptionGroupConfig, SubscriptionGroupError> {
    topic::check_group(&config.group_name)?;
    // A group from Apache's broker may have invalid settings, and tools send back those that they do not change.
    let inherited = known.map(invalid_settings).unwrap_or_default();
    if let Some(reason) = invalid_settings(&config).into_iter().find(|reason| !inherited.contains(reason)) {
        return Err(SubscriptionGroupError::Setting { group: config.group_name, reason });
    }
    let held = known.map(|known| known.attributes.clone()).unwrap_or_default();
    config.attributes = start::altered(&held, &config.attributes, now)
        .map_err(|error| SubscriptionGroupError::Attribute { group: config.group_name.clone(), error })?;
    Ok(config)
}

/// Describes each setting that the broker cannot apply as it is written.
fn invalid_settings(config: &SubscriptionGroupConfig) -> Vec<String> {
    let SubscriptionGroupConfig {
        retry_max_times, retry_queue_nums, consume_timeout_minute, group_retry_policy, ..
    } = config;
    let mut reasons = Vec::new();
    if *retry_max_times < 0 {
        reasons.push(format!("retryMaxTimes={retry_max_times} is negative; use 0 for no retries, or a higher limit"));
    }
    if *retry_queue_nums > MAX_QUEUES_PER_TOPIC {
        reasons.push(format!("retryQueueNums={retry_queue_nums} is over {MAX_QUEUES_PER_TOPIC}"));
    }
    let max_minutes = MAX_INVISIBLE.as_secs() / 60;
    if !(1..=max_minutes).contains(&u64::from(*consume_timeout_minute)) {
        reasons.push(format!("consumeTimeoutMinute={consume_timeout_minute} is not between 1 and {max_minutes}"));
    }
    if !RetryPolicy::is_valid(group_retry_policy) {
        reasons.push("groupRetryPolicy needs the type CUSTOMIZED or EXPONENTIAL, and integers of 0 or more".to_owned());
    }
    reasons
}

fn new_group(name: &str) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig { group_name: name.to_owned(), ..SubscriptionGroupConfig::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_000);

    fn in_directory(directory: &tempfile::TempDir, auto_create: bool) -> GroupTable {
        let config = BrokerConfig {
            store_root: directory.path().into(),
            live: LiveConfig { auto_create_group: auto_create, ..LiveConfig::default() },
            ..BrokerConfig::default()
        };
        GroupTable::open(&config, NOW).expect("opens")
    }

    fn for_consumer(groups: &GroupTable, name: &str) -> GroupLookupResult {
        groups.for_consumers(&[name], NOW)?.remove(0)
    }

    #[test]
    fn consumer_creates_a_group_that_survives_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let groups = in_directory(&directory, true);
        let made = for_consumer(&groups, "g").expect("created");
        assert_eq!((made.retry_max_times, made.retry_queue_nums), (16, 1));
        let tuned = SubscriptionGroupConfig { retry_max_times: 3, ..(*made).clone() };
        groups.put(vec![tuned.clone()], NOW).expect("updated");
        let again = in_directory(&directory, true);
        assert_eq!(*again.get("g").expect("kept"), tuned);
        assert_eq!(again.snapshot().data_version.counter, 2);
        again.delete("g", NOW).expect("deleted");
        assert!(in_directory(&directory, true).get("g").is_none());
    }

    #[test]
    fn group_can_be_forbidden_to_read_a_topic() {
        let directory = tempfile::tempdir().expect("a directory");
        let groups = in_directory(&directory, true);
        for readable in [false, true, false] {
            groups.set_readable("g", "t", readable, NOW).expect("saved");
            let seen = [("g", "t"), ("g", "u"), ("h", "t")].map(|(group, topic)| groups.may_read(group, topic));
            assert_eq!(seen, [readable, true, true]);
        }
        assert!(!in_directory(&directory, true).may_read("g", "t"), "after a restart as well");
    }

    #[test]
    fn unknown_or_invalid_group_is_rejected_with_its_reason() {
        let directory = tempfile::tempdir().expect("a directory");
        let groups = in_directory(&directory, false);
        for (group, error) in [
            ("g", "subscription group g does not exist, and groups are not created by their consumers here"),
            ("g 1", "the group name \"g 1\" may only have letters, digits and % | _ -"),
            ("", "the group name is empty"),
        ] {
            assert_eq!(for_consumer(&groups, group).expect_err(group).to_string(), error);
        }
        for system in ["TOOLS_CONSUMER", "CID_RMQ_SYS_TRANS", "CID_RMQ_SYS_NEW"] {
            assert!(for_consumer(&groups, system).is_ok(), "{system}");
        }
    }
}
