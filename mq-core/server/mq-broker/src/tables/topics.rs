//! The topics of this broker: their settings, their creation, and their file.
//!
//! A change is on disk before it is visible. Readers never wait for the disk.

mod request;
mod system;
mod version;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::{self, DataVersion, SubscriptionGroupConfig, TopicConfig, TopicConfigTable, TopicKind, perm};
use mq_protocol::cluster::BrokerState;
use mq_protocol::frame::MAX_FRAME_BYTES;
use mq_protocol::ids::UnixMillis;
use mq_protocol::pop::PopTopicKind;
use mq_protocol::topic::{self, TopicOrGroupNameError, is_system};
use parking_lot::RwLock;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::config::{BrokerConfig, LiveConfig, MAX_QUEUES_PER_TOPIC};
use crate::tables::config_file::ConfigSaveError;
use crate::tables::durable_table::{DurableTable, ObservableTable, TableContents};
use crate::tables::merge_patch;
use crate::tables::named_entry::{EntryDifference, MasterEntries, NamedEntry, keyed, with_system_entries};
use crate::tables::shared_map::SharedMap;
use crate::tables::table_file::TableFile;
pub(crate) use request::CreateTopicRequest;
use request::{AllowedAttributeValues, RESERVE_TIME, attribute_names};
pub(crate) use system::system_names;
use system::system_topics;
pub(crate) use version::TopicTableVersion;

/// Limit of topics in a broker, because used topics have queue files.
const MAX_TOPICS: usize = 100_000;
/// Limit of all topics' bytes. A registration sends them in one frame, and if a name server cannot read it, the broker
/// is missing there. The rest of the frame is for the registration's other fields.
const MAX_TABLE_BYTES: usize = MAX_FRAME_BYTES - (64 << 10);
/// Number of queues of topics that a broker creates for itself on demand.
const INTERNAL_QUEUES: u32 = 1;
/// A century. Longer times mean never, and their sums would overflow.
const MAX_RESERVE_HOURS: u64 = 100 * 365 * 24;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TopicError {
    #[error(transparent)]
    Name(#[from] TopicOrGroupNameError),
    #[error("the topic {0} belongs to the system")]
    System(String),
    #[error("topic {0} does not exist, and sends may not create it here")]
    NotExist(String),
    #[error("topic {topic}: {field}={value} is not within 1 to {MAX_QUEUES_PER_TOPIC}")]
    Queues { topic: String, field: &'static str, value: i64 },
    #[error("topic {topic}: {value} is not a permission")]
    Permission { topic: String, value: i64 },
    #[error("topic {topic}: attribute {attribute:?} is not +NAME=VALUE or -NAME with one of {}", attribute_names())]
    Attribute { topic: String, attribute: String },
    #[error("topic {topic}: the attribute {name} cannot be {value:?} on this broker, only {allowed}")]
    AttributeValue { topic: String, name: &'static str, value: String, allowed: AllowedAttributeValues },
    #[error(
        "topic {topic}: reserve.time={hours} is longer than fileReservedTime={limit}; raise that, or turn on the tier \
         (objectStoreBucket or tieredStoreFilePath)"
    )]
    ReserveTime { topic: String, hours: u64, limit: u64 },
    #[error("topics {0} and {1} differ only in case, so they would share their files on macOS; choose another name")]
    CaseConflict(String, String),
    #[error("the broker holds {MAX_TOPICS} topics, its limit; delete unused ones, or add a broker")]
    TooMany,
    #[error(
        "with this topic the table of topics takes {bytes} bytes, the limit is {MAX_TABLE_BYTES}; delete unused \
         ones, or add a broker"
    )]
    TableTooLarge { bytes: usize },
    #[error(transparent)]
    Save(#[from] Arc<ConfigSaveError>),
}

/// The broker settings that apply to topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TopicCreationSettings {
    /// True if sends may create topics.
    auto_create: bool,
    default_queues: u32,
    permission: u32,
}

impl TopicCreationSettings {
    fn new(live: &LiveConfig) -> Self {
        Self {
            auto_create: live.auto_create_topic,
            default_queues: live.default_topic_queues,
            permission: live.permission,
        }
    }
}

type TopicsByName = SharedMap<TopicConfig>;

impl NamedEntry for TopicConfig {
    fn name(&self) -> &str {
        &self.topic_name
    }

    fn with_name(self, topic_name: String) -> Self {
        Self { topic_name, ..self }
    }
}

/// A topic's name is the name of a directory, and the default file system of macOS ignores case.
fn reject_case_conflicts<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), TopicError> {
    let mut by_lowercase = std::collections::HashMap::new();
    for name in names {
        let first = *by_lowercase.entry(name.to_ascii_lowercase()).or_insert(name);
        if first != name {
            return Err(TopicError::CaseConflict(first.to_owned(), name.to_owned()));
        }
    }
    Ok(())
}

#[derive(Clone)]
struct TopicTableContents {
    version: DataVersion,
    by_name: TopicsByName,
    /// The size of all topics as JSON without blanks, as in a registration.
    bytes: usize,
}

impl TopicTableContents {
    /// Returns the new size if the limits allow these topics to replace their old versions. If another broker wrote a
    /// table beyond the limits, its topics may still change.
    fn with_room_for(&self, changed: &[Arc<TopicConfig>]) -> Result<usize, TopicError> {
        let mut bytes = self.bytes;
        let mut count = self.by_name.len();
        for config in changed {
            bytes += entry_bytes(config);
            match self.by_name.get(&config.topic_name) {
                Some(held) => bytes -= entry_bytes(held),
                None => count += 1,
            }
        }
        match () {
            () if count > MAX_TOPICS && count > self.by_name.len() => Err(TopicError::TooMany),
            () if bytes > MAX_TABLE_BYTES && bytes > self.bytes => Err(TopicError::TableTooLarge { bytes }),
            () => Ok(bytes),
        }
    }

    fn put(&mut self, changed: Vec<Arc<TopicConfig>>, now: UnixMillis) -> Result<Option<()>, TopicError> {
        if changed.is_empty() {
            return Ok(None);
        }
        if cfg!(target_os = "macos") {
            let known = self.by_name.iter().map(|(_, config)| config.name());
            reject_case_conflicts(known.chain(changed.iter().map(|config| config.name())))?;
        }
        self.bytes = self.with_room_for(&changed)?;
        self.by_name.extend(changed.into_iter().map(keyed));
        self.version = next_version(self.version, now);
        Ok(Some(()))
    }

    fn remove(&mut self, names: &[&str], now: UnixMillis) -> Option<()> {
        let removed: Vec<_> = names.iter().filter_map(|name| self.by_name.remove(name)).collect();
        if removed.is_empty() {
            return None;
        }
        self.bytes -= removed.iter().map(|config| entry_bytes(config)).sum::<usize>();
        self.version = next_version(self.version, now);
        Some(())
    }

    /// Returns the form that tools and name servers read.
    fn as_body(&self) -> TopicConfigTable {
        let topics = self.by_name.iter().map(|(name, config)| (name.to_string(), (**config).clone()));
        TopicConfigTable {
            data_version: self.version,
            topic_config_table: topics.collect(),
            ..TopicConfigTable::default()
        }
    }
}

impl TableContents for TopicTableContents {
    fn file_form(&self) -> impl Serialize {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct TopicTableJson<'t> {
            data_version: DataVersion,
            topic_config_table: &'t TopicsByName,
        }
        TopicTableJson { data_version: self.version, topic_config_table: &self.by_name }
    }

    fn patch_since(&self, former: &Self) -> Option<Value> {
        let names = self.by_name.changed_since(&former.by_name);
        let part =
            |table: &Self| json!({"dataVersion": table.version, "topicConfigTable": table.by_name.select(&names)});
        merge_patch::between(&part(former), &part(self))
    }
}

/// Returns the size of a topic in the table: name, colon, settings, comma.
fn entry_bytes(config: &TopicConfig) -> usize {
    body::to_json(&config.topic_name).len() + body::to_json(config).len() + 2
}

pub(crate) struct TopicTable {
    rules: RwLock<TopicCreationSettings>,
    broker_state: RwLock<BrokerState>,
    topics: DurableTable<TopicTableContents>,
    changes: watch::Sender<u64>,
}

impl TopicTable {
    pub(crate) fn open(config: &BrokerConfig, now: UnixMillis) -> io::Result<Self> {
        let (file, stored) = TableFile::open::<TopicConfigTable>(&config.config_directory(), "topics.json")?;
        let stored = stored.unwrap_or_default();
        let first = DataVersion { timestamp: now.0, ..DataVersion::default() };
        let version = if stored.data_version == DataVersion::default() { first } else { stored.data_version };
        let by_name = with_system_entries(stored.topic_config_table, system_topics(config, &config.live));
        let bytes = by_name.values().map(|config| entry_bytes(config)).sum();
        Ok(Self {
            rules: RwLock::new(TopicCreationSettings::new(&config.live)),
            broker_state: RwLock::new(BrokerState::Active),
            topics: DurableTable::new(file, TopicTableContents { version, by_name, bytes }),
            changes: watch::Sender::new(0),
        })
    }

    pub(crate) fn saved(&self) -> &dyn ObservableTable {
        &self.topics
    }

    pub(crate) fn compact(&self) -> Result<(), ConfigSaveError> {
        self.topics.compact()
    }

    pub(crate) fn get(&self, topic: &str) -> Option<Arc<TopicConfig>> {
        self.topics.current().by_name.get(topic).cloned()
    }

    /// Returns how long the broker keeps a topic's messages. `None`: the broker's setting applies. As in RocketMQ, the
    /// attribute counts hours, and 0 and -1 mean the broker's setting.
    pub(crate) fn reserve_time(&self, topic: &str) -> Option<Duration> {
        let hours: u64 = self.get(topic)?.attributes.get(RESERVE_TIME)?.parse().ok()?;
        (hours > 0).then(|| Duration::from_secs(hours.min(MAX_RESERVE_HOURS) * 3600))
    }

    /// Returns a channel that wakes on every change, for the registration at name servers.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) fn read_queues(&self) -> HashMap<String, u32> {
        self.topics.current().by_name.iter().map(|(name, config)| (name.to_string(), config.read_queue_nums)).collect()
    }

    /// Returns the topic of a send. Creates a missing one from the seed topic that the sender names, if it allows
    /// this.
    pub(crate) fn for_send(
        &self,
        topic: &str,
        seed: &str,
        queues: u32,
        now: UnixMillis,
    ) -> Result<Arc<TopicConfig>, TopicError> {
        if let Some(known) = self.get(topic) {
            return Ok(known);
        }
        self.create(self.derive_config(topic, seed, queues)?, now)
    }

    /// Creates a topic for a client that asks for its route.
    pub(crate) fn for_route(&self, topic: &str, queues: u32, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        self.create(self.config_for_route(topic, queues)?, now)
    }

    /// Returns the settings of such a topic, under the rules of a send. It takes all kinds of messages.
    pub(crate) fn config_for_route(&self, topic: &str, queues: u32) -> Result<TopicConfig, TopicError> {
        let kind = TopicKind::Mixed.attribute().map(|value| (TopicKind::ATTRIBUTE.to_owned(), value.to_owned()));
        let attributes = kind.into_iter().collect();
        Ok(TopicConfig { attributes, ..self.derive_config(topic, topic::AUTO_CREATE, queues)? })
    }

    /// Returns the settings that a new topic takes from its seed. Fails unless clients may create topics from it.
    fn derive_config(&self, topic: &str, seed: &str, queues: u32) -> Result<TopicConfig, TopicError> {
        topic::check_topic(topic)?;
        let rules = *self.rules.read();
        let rejection = || TopicError::NotExist(topic.to_owned());
        let seed = self.get(seed).filter(|seed| perm::inherited(seed.perm)).ok_or_else(rejection)?;
        if seed.topic_name == topic::AUTO_CREATE && !rules.auto_create {
            return Err(rejection());
        }
        let queues = queues.min(seed.write_queue_nums).min(rules.default_queues).max(1);
        let made = TopicConfig::new(topic, queues, seed.perm & !perm::INHERIT);
        Ok(TopicConfig { topic_sys_flag: seed.topic_sys_flag, ..made })
    }

    /// Returns `%RETRY%group`. A new one has as many queues as the group's settings say.
    pub(crate) fn retry(&self, group: &str, queues: u32, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        self.internal(topic::retry_topic(group), retry_queues(queues), now)
    }

    /// Creates the missing retry topics of these groups with one write.
    pub(crate) fn retries<'g>(
        &self,
        groups: impl Iterator<Item = &'g SubscriptionGroupConfig>,
        now: UnixMillis,
    ) -> Result<(), TopicError> {
        let mut missing = BTreeMap::new();
        for group in groups {
            let topic = topic::retry_topic(&group.group_name);
            if self.get(&topic).is_none() {
                topic::check_topic(&topic)?;
                let config = TopicConfig::new(topic.clone(), retry_queues(group.retry_queue_nums), perm::READ_WRITE);
                missing.insert(topic, Arc::new(config));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let created = self.change(|topics| {
            missing.retain(|topic, _| !topics.by_name.contains_key(topic));
            topics.put(missing.values().cloned().collect(), now)
        })?;
        if created {
            let names: Vec<String> = missing.keys().map(ToString::to_string).collect();
            tracing::info!(topics = names.join(","), "retry topics created");
        }
        Ok(())
    }

    /// Returns `%DLQ%group`. It is readable at once, because tools expect that. Apache's is write-only until somebody
    /// reads it.
    pub(crate) fn dead_letter(&self, group: &str, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        self.internal(topic::dead_letter_topic(group), INTERNAL_QUEUES, now)
    }

    /// Returns the retry topic of a popping group by its whole name. Only such names may have a `+`.
    pub(crate) fn pop_retry(&self, topic: String, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        match self.get(&topic) {
            Some(known) => Ok(known),
            None => self.make(TopicConfig::new(topic, INTERNAL_QUEUES, perm::READ_WRITE), now),
        }
    }

    /// Gives such a topic at least this many queues.
    pub(crate) fn grow_pop_retry(&self, topic: &str, queues: u32, now: UnixMillis) -> Result<(), TopicError> {
        self.change(|topics| {
            let new = || TopicConfig::new(topic, 0, perm::READ_WRITE);
            let known = topics.by_name.get(topic).map_or_else(new, |known| TopicConfig::clone(known));
            let queues = queues.max(known.read_queue_nums);
            topics.put(vec![Arc::new(TopicConfig { read_queue_nums: queues, write_queue_nums: queues, ..known })], now)
        })?;
        Ok(())
    }

    fn internal(&self, topic: String, queues: u32, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        match self.get(&topic) {
            Some(known) => Ok(known),
            None => self.create(TopicConfig::new(topic, queues, perm::READ_WRITE), now),
        }
    }

    /// Creates the topic unless another request just did.
    fn create(&self, config: TopicConfig, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        topic::check_topic(&config.topic_name)?;
        self.make(config, now)
    }

    fn make(&self, config: TopicConfig, now: UnixMillis) -> Result<Arc<TopicConfig>, TopicError> {
        let config = Arc::new(config);
        let mut made = config.clone();
        let created = self.change(|topics| match topics.by_name.get(&config.topic_name) {
            Some(known) => {
                made = known.clone();
                Ok(None)
            }
            None => topics.put(vec![config.clone()], now),
        })?;
        if created {
            tracing::info!(topic = made.topic_name, queues = made.write_queue_nums, "topic created");
        }
        Ok(made)
    }

    /// Creates or updates topics for a tool. If one is invalid, none is changed.
    pub(crate) fn put(&self, requests: &[CreateTopicRequest<'_>], now: UnixMillis) -> Result<(), TopicError> {
        self.change(|topics| {
            // The last request for a topic counts.
            let mut changed = BTreeMap::new();
            for request in requests {
                let held = topics.by_name.get(request.topic);
                let config = Arc::new(request.apply_to(held.map(|held| &**held))?);
                changed.insert(request.topic, (held != Some(&config)).then_some(config));
            }
            topics.put(changed.into_values().flatten().collect(), now)
        })?;
        Ok(())
    }

    /// Applies changed settings of a broker that was started with `config`. The name servers get them at once.
    pub(crate) fn apply_settings(
        &self,
        config: &BrokerConfig,
        live: &LiveConfig,
        now: UnixMillis,
    ) -> Result<(), TopicError> {
        let rules = TopicCreationSettings::new(live);
        if std::mem::replace(&mut *self.rules.write(), rules) == rules {
            return Ok(());
        }
        self.change(|topics| {
            let missing = |system: &TopicConfig| !topics.by_name.contains_key(&system.topic_name);
            let missing: Vec<_> = system_topics(config, live).into_iter().filter(missing).map(Arc::new).collect();
            if topics.put(missing, now)?.is_none() {
                topics.version = next_version(topics.version, now);
            }
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Deletes topics with one write. Then `cleanup` deletes what belongs to them, before anybody can create them
    /// again. It also runs for unknown topics, so that a deletion that failed half-way can be repeated.
    pub(crate) fn delete<E: From<TopicError>>(
        &self,
        names: &[&str],
        now: UnixMillis,
        cleanup: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        for name in names {
            check_deletable(name)?;
        }
        let mut outcome = Ok(());
        let removed = self.topics.change_and(
            |topics| Ok::<_, TopicError>(topics.remove(names, now)),
            |is_removed| {
                if is_removed {
                    self.note_change();
                }
                outcome = cleanup();
                Ok(())
            },
        );
        removed?;
        outcome
    }

    /// Makes a slave's topics those of its master. System topics stay. Returns the names of the removed ones.
    pub(crate) fn copy(&self, master: TopicConfigTable, now: UnixMillis) -> Result<Vec<Arc<str>>, TopicError> {
        self.copy_from(MasterEntries::Whole(master.topic_config_table), now)
    }

    /// Like [`Self::copy`], for some topics. `None` stands for a topic that the master does not have.
    pub(crate) fn copy_entries(
        &self,
        master: BTreeMap<String, Option<TopicConfig>>,
        now: UnixMillis,
    ) -> Result<Vec<Arc<str>>, TopicError> {
        self.copy_from(MasterEntries::Partial(master), now)
    }

    fn copy_from(&self, master: MasterEntries<TopicConfig>, now: UnixMillis) -> Result<Vec<Arc<str>>, TopicError> {
        let mut gone: Vec<Arc<str>> = Vec::new();
        self.change(|topics| {
            let EntryDifference { changed, removed } = master.difference_from(&topics.by_name);
            gone.extend(removed.into_iter().filter(|name| !is_system(name)));
            let put = topics.put(changed, now)?;
            Ok(topics.remove(&gone.iter().map(Arc::as_ref).collect::<Vec<_>>(), now).or(put))
        })?;
        Ok(gone)
    }

    /// Gives a topic at least this many queues to read, and creates it if it is missing.
    pub(crate) fn ensure_queues(&self, topic: &str, queues: u32, now: UnixMillis) -> Result<(), TopicError> {
        let config = match self.get(topic) {
            Some(known) if known.read_queue_nums >= queues => return Ok(()),
            Some(known) => TopicConfig { read_queue_nums: queues, ..TopicConfig::clone(&known) },
            None => TopicConfig::new(topic, queues, perm::READ_WRITE),
        };
        self.change(|topics| topics.put(vec![Arc::new(config)], now)).map(drop)
    }

    /// Returns true if something changed.
    fn change(
        &self,
        edit: impl FnOnce(&mut TopicTableContents) -> Result<Option<()>, TopicError>,
    ) -> Result<bool, TopicError> {
        let is_changed = self.topics.change(edit)?.is_some();
        if is_changed {
            self.note_change();
        }
        Ok(is_changed)
    }

    fn note_change(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Returns all topics for tools.
    pub(crate) fn snapshot(&self) -> TopicConfigTable {
        self.topics.current().as_body()
    }

    /// Lets `visit` see all topics, in no order, without a copy of them.
    pub(crate) fn scan<T>(&self, visit: impl FnOnce(&mut dyn Iterator<Item = &TopicConfig>) -> T) -> T {
        visit(&mut self.topics.current().by_name.values().map(|config| &**config))
    }

    pub(crate) fn version(&self) -> TopicTableVersion {
        let contents = Arc::clone(&self.topics.current());
        TopicTableVersion {
            contents,
            denied: perm::READ_WRITE & !self.rules.read().permission,
            broker_state: *self.broker_state.read(),
        }
    }

    /// Sets the drain state of this broker, which limits the permissions in later registrations.
    pub(crate) fn set_broker_state(&self, state: BrokerState) {
        *self.broker_state.write() = state;
    }

    /// Causes a registration with a new version, because a name server ignores a table whose version it has.
    pub(crate) fn register_again(&self, now: UnixMillis) -> Result<(), TopicError> {
        let changed = self.change(|topics| {
            topics.version = next_version(topics.version, now);
            Ok(Some(()))
        });
        changed.map(drop)
    }
}

pub(crate) fn check_deletable(name: &str) -> Result<(), TopicError> {
    if PopTopicKind::from_topic(name) != PopTopicKind::RetryV2 {
        topic::check_topic(name)?;
    }
    if is_system(name) { Err(TopicError::System(name.to_owned())) } else { Ok(()) }
}

fn retry_queues(of_group: u32) -> u32 {
    of_group.clamp(1, MAX_QUEUES_PER_TOPIC)
}

/// Returns the version after a change. No two tables have the same one.
pub(crate) fn next_version(version: DataVersion, now: UnixMillis) -> DataVersion {
    DataVersion { counter: version.counter + 1, timestamp: now.0.max(version.timestamp), ..version }
}

#[cfg(test)]
mod tests;
