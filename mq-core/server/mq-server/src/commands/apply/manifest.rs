//! The file of `mq apply` and `mq export`.
//! `docs/operate/administration.md#keep-topics-groups-and-users-in-a-file` is its reference.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use serde::{Deserialize, Serialize};

use super::definition::{Definition, Wanted};
use super::groups::DeclaredGroup;
use super::topics::DeclaredTopic;
use super::unique_keys::unique_keys;
use super::users::{DeclaredUser, WantedUser};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with topics, groups and users")]
pub(super) struct Manifest {
    #[serde(default, deserialize_with = "unique_keys")]
    pub(super) topics: BTreeMap<String, DeclaredTopic>,
    #[serde(default, deserialize_with = "unique_keys")]
    pub(super) groups: BTreeMap<String, DeclaredGroup>,
    #[serde(default, deserialize_with = "unique_keys")]
    pub(super) users: BTreeMap<String, DeclaredUser>,
}

/// What a file asks for, whether it is ours or `mqadmin`'s.
#[derive(Default)]
pub(super) struct Desired {
    pub(super) topics: BTreeMap<String, Wanted<TopicConfig>>,
    pub(super) groups: BTreeMap<String, Wanted<SubscriptionGroupConfig>>,
    pub(super) users: BTreeMap<String, WantedUser>,
}

impl Manifest {
    pub(super) fn read(file: &Path) -> Result<Self> {
        Self::parse(&mq_files::read_text(file)?)
    }

    /// An error names the path of its field, and its line.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut parser = serde_json::Deserializer::from_str(text);
        let manifest: Self = serde_path_to_error::deserialize(&mut parser)?;
        parser.end()?;
        Ok(manifest)
    }

    /// Checks the users, and reads their secrets from paths that are relative to `file`.
    pub(super) fn load(self, file: &Path) -> Result<Desired> {
        let directory = file.parent().unwrap_or(file);
        let mut users = BTreeMap::new();
        for (name, declared) in self.users {
            let user = declared.load(&name, directory)?;
            users.insert(name, user);
        }
        Ok(Desired {
            topics: wanted::<TopicConfig>(self.topics),
            groups: wanted::<SubscriptionGroupConfig>(self.groups),
            users,
        })
    }
}

fn wanted<T: Definition>(declared: BTreeMap<String, T::Declared>) -> BTreeMap<String, Wanted<T>> {
    declared.into_iter().map(|(name, declared)| (name, Wanted::Declared(declared))).collect()
}
