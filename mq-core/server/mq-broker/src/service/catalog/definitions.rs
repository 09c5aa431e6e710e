//! Turns a master's tables into definitions for the catalog, and applies the catalog's entries to them. The master that
//! wrote an entry has validated it.

use std::collections::{BTreeMap, BTreeSet};

use mq_auth::{User, UserTable};
use mq_protocol::body::{RequestModeSetting, SubscriptionGroupConfig, TopicConfig};
use mq_protocol::catalog::{CatalogChanges, Definition, DefinitionKind};
use mq_protocol::topic;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tracing::error;

use crate::background::expansion::user_topics;
use crate::broker::Broker;
use crate::error::{BrokerError, ErrorKind};
use crate::service::operators::{begin_added_queues, delete_group, delete_topic};
use crate::tables::audit::AuditEntry;
use crate::tables::topics::TopicError;

/// The value of a group's entry.
#[derive(Serialize, Deserialize)]
pub(crate) struct GroupDefinition {
    config: SubscriptionGroupConfig,
    /// By topic.
    pub(crate) modes: BTreeMap<String, RequestModeSetting>,
}

impl GroupDefinition {
    /// Joins these settings with the request modes that the group has here.
    pub(crate) fn new(broker: &Broker, config: SubscriptionGroupConfig) -> Self {
        Self { modes: broker.metadata.request_modes.of_group(&config.group_name), config }
    }

    pub(crate) fn encode(&self) -> Definition {
        Definition::new(DefinitionKind::Group, &self.config.group_name, self)
    }
}

/// Returns this broker's users, topics and groups, except the system ones that every broker creates for itself.
pub(super) fn all(broker: &Broker) -> Vec<Definition> {
    let metadata = &broker.metadata;
    let mut all = changed_users(&UserTable::default(), &metadata.users.snapshot(), None);
    for name in user_topics(&broker.settings.config, &metadata.topics) {
        all.extend(metadata.topics.get(&name).map(|config| Definition::new(DefinitionKind::Topic, &name, &*config)));
    }
    for (name, config) in metadata.groups.snapshot().subscription_group_table {
        if !topic::is_system_group(&name) {
            all.push(GroupDefinition::new(broker, config).encode());
        }
    }
    all
}

/// Returns the users that differ between two tables, and `subject` in any case.
pub(super) fn changed_users(before: &UserTable, after: &UserTable, subject: Option<&str>) -> Vec<Definition> {
    let names = before.users().chain(after.users()).map(|user| &**user.name());
    let changed: BTreeSet<&str> = names.filter(|name| before.get(name) != after.get(name)).chain(subject).collect();
    let define = |name: &str| match after.get(name) {
        Some(user) => Definition::new(DefinitionKind::User, name, user),
        None => Definition::deletion(DefinitionKind::User, name),
    };
    changed.into_iter().map(define).collect()
}

pub(super) fn exists(broker: &Broker, definition: &Definition) -> bool {
    match definition.kind {
        DefinitionKind::User => broker.metadata.users.load().get(&definition.name).is_some(),
        DefinitionKind::Topic => broker.metadata.topics.get(&definition.name).is_some(),
        DefinitionKind::Group => broker.metadata.groups.get(&definition.name).is_some(),
    }
}

/// Deletes a topic with its messages, or a group with its offsets.
pub(super) fn delete(broker: &Broker, definition: &Definition) -> Result<(), BrokerError> {
    match definition.kind {
        DefinitionKind::Topic => delete_topic(broker, &definition.name),
        DefinitionKind::Group => delete_group(broker, &definition.name, true),
        DefinitionKind::User => unreachable!("users are applied together"),
    }
}

pub(super) fn apply_users(broker: &Broker, changes: &CatalogChanges) -> Result<(), BrokerError> {
    let held = broker.metadata.users.snapshot();
    let mut users = decode::<User>(changes, DefinitionKind::User)?;
    if let Some(all) = &changes.all_users {
        let deleted = held.users().map(|user| user.name().to_string()).filter(|name| !all.contains(name));
        users.extend(deleted.map(|name| (name, None)));
    }
    if users.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = users.keys().map(String::as_str).collect();
    let entry = AuditEntry::new("apply users", &format!("({})", names.len())).with_change(names.join(","));
    broker.change_users("catalog", &entry, |table| table.replace(users))
}

pub(super) fn apply_groups(broker: &Broker, changes: &CatalogChanges) -> Result<(), BrokerError> {
    let groups = decode::<GroupDefinition>(changes, DefinitionKind::Group)?;
    let mut configs = Vec::new();
    for GroupDefinition { config, modes } in groups.into_values().flatten() {
        for (topic, mode) in modes {
            if broker.metadata.request_modes.get(&topic, &config.group_name).as_ref() != Some(&mode) {
                broker.metadata.request_modes.set(mode)?;
            }
        }
        configs.push(config);
    }
    Ok(broker.metadata.groups.replace(configs, broker.clock.now())?)
}

/// Applies the topics and waits for their routes, because tools take an advanced cursor to mean that clients find them.
pub(super) fn apply_topics(broker: &Broker, changes: &CatalogChanges) -> Result<(), BrokerError> {
    let mut topics = decode::<TopicConfig>(changes, DefinitionKind::Topic)?;
    topics.retain(|name, config| {
        let Some(config) = config else { return false };
        // The broker that wrote the entry has checked the number of queues only against its own order keys.
        let queues = config.read_queue_nums.min(config.write_queue_nums);
        let checked = broker.metadata.cluster.check_queues(name, queues.into());
        checked.inspect_err(|error| error!(%error, "a topic of the catalog is not applied")).is_ok()
    });
    if topics.is_empty() {
        return Ok(());
    }
    let before: Vec<_> = topics.keys().filter_map(|name| broker.metadata.topics.get(name)).collect();
    match broker.metadata.topics.copy_entries(topics, broker.clock.now()) {
        Ok(_) => begin_added_queues(broker, &before),
        Err(error @ TopicError::Save(_)) => return Err(error.into()),
        // A retry would reach the same limit, and an elected master would never serve.
        Err(error) => error!(%error, "topics of the catalog are not applied; `mq doctor` lists them"),
    }
    Handle::current().block_on(broker.wait_for_routes());
    Ok(())
}

/// Returns the values of one kind by name, with `None` for a deletion.
fn decode<T: DeserializeOwned>(
    changes: &CatalogChanges,
    kind: DefinitionKind,
) -> Result<BTreeMap<String, Option<T>>, BrokerError> {
    let mut values = BTreeMap::new();
    for definition in changes.entries.iter().map(|entry| &entry.definition).filter(|it| it.kind == kind) {
        // The parser's error could quote a signing key.
        let Ok(value) = definition.value.as_deref().map(serde_json::from_str::<T>).transpose() else {
            let message = format!("this release cannot read {definition:?} in the catalog; upgrade the broker");
            return Err(BrokerError::new(ErrorKind::Unavailable, message));
        };
        values.insert(definition.name.clone(), value);
    }
    Ok(values)
}
