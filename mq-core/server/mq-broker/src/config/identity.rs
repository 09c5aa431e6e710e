//! The broker name and the cluster name that a store remembers in `config/identity.properties`.
//!
//! The homes of order keys contain the broker's name, whose default changes with each container. The topic of pop
//! checkpoints contains the cluster's name, and the archive's prefix contains both. `cluster.json` cannot hold the names,
//! because a slave replaces it with its master's, and an operator must not delete it to rename a broker.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use mq_replica::group::StoreIdentity;
use mq_store::FileBackend;
use tracing::warn;

use super::{BrokerConfig, java_properties};

const BROKER_NAME: &str = "brokerName";
const CLUSTER_NAME: &str = "brokerClusterName";

#[derive(Debug, thiserror::Error)]
pub enum StoredNameError {
    #[error("{path}: {error}")]
    Read { path: String, error: io::Error },
    #[error(
        "{key} is {configured}, but this store belongs to {stored}: remove the setting. To rename a broker that has no \
         order keys, unacknowledged messages or archive, delete {path}"
    )]
    Mismatch { key: &'static str, configured: String, stored: String, path: String },
}

impl BrokerConfig {
    /// Returns the defaults with empty names, so that [`BrokerConfig::resolve_names`] can tell which were configured.
    #[must_use]
    pub fn unnamed() -> Self {
        Self { broker_name: String::new(), cluster_name: String::new(), ..Self::default() }
    }

    /// Fills in each unset name from the store, or else from the defaults. Fails if the store remembers another name.
    pub fn resolve_names(&mut self) -> Result<(), StoredNameError> {
        let path = self.identity_path().display().to_string();
        let read = mq_files::read_commented_text(&self.identity_path(), java_properties::parse);
        let mut names: BTreeMap<String, String> = match read {
            Ok(text) => java_properties::parse(&text).into_iter().collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(StoredNameError::Read { path, error }),
        };
        let defaults = Self::default();
        let default_name = self.replica_group().unwrap_or(defaults.broker_name);
        for (key, name, default) in [
            (BROKER_NAME, &mut self.broker_name, default_name),
            (CLUSTER_NAME, &mut self.cluster_name, defaults.cluster_name),
        ] {
            let stored = names.remove(key);
            if name.is_empty() {
                *name = stored.unwrap_or(default);
            } else if let Some(stored) = stored
                && stored != *name
            {
                return Err(StoredNameError::Mismatch { key, configured: name.clone(), stored, path });
            }
        }
        Ok(())
    }

    /// Saves the names unless the store has some. A failure is only logged, because a broker must start on a full disk.
    pub fn save_names(&self) {
        let path = self.identity_path();
        let text = java_properties::print([(BROKER_NAME, &self.broker_name), (CLUSTER_NAME, &self.cluster_name)]);
        if !path.exists()
            && let Err(error) = mq_files::replace(&path, text.as_bytes())
        {
            warn!(%error, "cannot write {}; set brokerName={} for the next start", path.display(), self.broker_name);
        }
    }

    /// Returns the group of a replica's store, which `mq cluster init` sets before any start. The start reports errors.
    fn replica_group(&self) -> Option<String> {
        // A backend would create the directory.
        if !self.store_root.is_dir() {
            return None;
        }
        let backend = FileBackend::new(&self.store_root).ok()?;
        Some(StoreIdentity::read(&backend).ok()??.group)
    }

    fn identity_path(&self) -> PathBuf {
        self.config_directory().join("identity.properties")
    }
}
