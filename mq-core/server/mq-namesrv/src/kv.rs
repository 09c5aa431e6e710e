//! Key-value configuration by namespace. With a path, it is saved in one JSON file (`kvConfig.json`, Apache's format).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mq_protocol::body;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Limits for the number of entries and their total size. This is configuration, not a database.
const MAX_ENTRIES: usize = 10_000;
const MAX_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KvError {
    #[error("the name server keeps at most {MAX_ENTRIES} configuration entries; delete unused entries")]
    Full,
    #[error("with this entry the configuration takes {bytes} bytes, the limit is {MAX_BYTES}; delete unused entries")]
    TooLarge { bytes: usize },
    #[error("{path}: {error}", path = path.display())]
    Write { path: PathBuf, error: io::Error },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct KvConfigFile {
    config_table: BTreeMap<String, BTreeMap<String, String>>,
}

impl KvConfigFile {
    fn entries(&self) -> usize {
        self.config_table.values().map(BTreeMap::len).sum()
    }

    fn bytes(&self) -> usize {
        let of_entries = |entries: &BTreeMap<String, String>| -> usize {
            entries.iter().map(|(key, value)| key.len() + value.len()).sum()
        };
        self.config_table.iter().map(|(namespace, entries)| namespace.len() + of_entries(entries)).sum()
    }
}

/// A change is saved before it is visible. Readers never wait for the disk.
#[derive(Debug)]
pub(crate) struct KvTable {
    path: Option<PathBuf>,
    stored: Mutex<Arc<KvConfigFile>>,
    /// Held during a change and its write.
    changing: Mutex<()>,
}

impl KvTable {
    /// Loads the table. It is empty without a file. Fails if neither the file nor its `.bak` can be read, because the
    /// next change would overwrite them.
    pub(crate) fn open(path: Option<PathBuf>) -> io::Result<Self> {
        let parse = |bytes: &[u8]| body::from_json("key-value configuration", bytes).map_err(|error| error.to_string());
        let found = path.as_deref().map(|path| mq_files::read_table(path, parse)).transpose()?.flatten();
        let stored = found.map(|found| found.table).unwrap_or_default();
        Ok(Self { path, stored: Mutex::new(Arc::new(stored)), changing: Mutex::default() })
    }

    fn stored(&self) -> Arc<KvConfigFile> {
        self.stored.lock().clone()
    }

    pub(crate) fn get(&self, namespace: &str, key: &str) -> Option<String> {
        self.stored().config_table.get(namespace)?.get(key).cloned()
    }

    pub(crate) fn namespace(&self, namespace: &str) -> Option<BTreeMap<String, String>> {
        self.stored().config_table.get(namespace).cloned()
    }

    pub(crate) fn put(&self, namespace: &str, key: &str, value: &str) -> Result<(), KvError> {
        self.change(|stored| {
            let before = stored.bytes();
            let entries = stored.config_table.entry(namespace.to_owned()).or_default();
            entries.insert(key.to_owned(), value.to_owned());
            // A table that is already over the limit may still shrink.
            match stored.bytes() {
                _ if stored.entries() > MAX_ENTRIES => Err(KvError::Full),
                bytes if bytes > MAX_BYTES && bytes > before => Err(KvError::TooLarge { bytes }),
                _ => Ok(true),
            }
        })
    }

    pub(crate) fn delete(&self, namespace: &str, key: &str) -> Result<(), KvError> {
        self.change(|stored| {
            let Some(entries) = stored.config_table.get_mut(namespace) else { return Ok(false) };
            let is_removed = entries.remove(key).is_some();
            if entries.is_empty() {
                stored.config_table.remove(namespace);
            }
            Ok(is_removed)
        })
    }

    /// `edit` returns whether it changed anything.
    fn change(&self, edit: impl FnOnce(&mut KvConfigFile) -> Result<bool, KvError>) -> Result<(), KvError> {
        let _changing = self.changing.lock();
        let mut next = KvConfigFile::clone(&self.stored());
        if edit(&mut next)? {
            if let Some(path) = &self.path {
                mq_files::replace_table(path, &body::to_json(&next))
                    .map_err(|error| KvError::Write { path: path.clone(), error })?;
            }
            *self.stored.lock() = Arc::new(next);
        }
        Ok(())
    }
}
