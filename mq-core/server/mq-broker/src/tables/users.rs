//! The users of this broker with their access lists and quotas, in `config/auth/users.json`.
//!
//! The file has signing keys, so only its owner may read it. It has no `.bak`, because falling back to an older version
//! would restore revoked rights. The service checks who may change the table.

use std::io;
use std::path::Path;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use mq_auth::UserTable;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::tables::config_file::{ConfigFile, ConfigSaveError};
use crate::tables::durable_table::{ObservableTable, TableObserver, TableUpdate, as_json};

/// The path below the store directory.
pub(crate) const FILE: &str = "config/auth/users.json";

/// Reads the users of the store in `store_root`, also while a broker runs on it. A store without the file has none.
///
/// # Errors
/// The file is unreadable or damaged. The error names it, and never quotes a key.
pub fn read_user_table(store_root: &Path) -> io::Result<UserTable> {
    let parse = |json: &[u8]| UserTable::from_json(json).map_err(|error| error.to_string());
    Ok(ConfigFile::new(store_root, FILE).load_private(parse)?.unwrap_or_default())
}

/// Readers take no lock, and never wait for the disk.
pub(crate) struct DurableUserTable {
    file: ConfigFile,
    current: ArcSwap<UserTable>,
    writer: Mutex<UserTableWriter>,
    /// Counts the changes since the start.
    revision: watch::Sender<u64>,
}

#[derive(Default)]
struct UserTableWriter {
    observer: Option<TableObserver>,
    /// True if the file is behind a copy of the master's table.
    is_unsaved: bool,
}

impl DurableUserTable {
    pub(crate) fn open(store_root: &Path) -> io::Result<Self> {
        let table = read_user_table(store_root)?;
        Ok(Self {
            file: ConfigFile::new(store_root, FILE),
            revision: watch::Sender::new(0),
            current: ArcSwap::from_pointee(table),
            writer: Mutex::default(),
        })
    }

    /// Returns the table for a short look. Use [`Self::snapshot`] to keep it.
    pub(crate) fn load(&self) -> Guard<Arc<UserTable>> {
        self.current.load()
    }

    pub(crate) fn snapshot(&self) -> Arc<UserTable> {
        self.current.load_full()
    }

    /// Reports the number of changes since the start, once they are visible.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Changes the table, and returns once the change is on disk and visible. After an error nothing has changed.
    pub(crate) fn change<T, E: From<ConfigSaveError>>(
        &self,
        edit: impl FnOnce(&mut UserTable) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut writer = self.writer.lock();
        let mut table = UserTable::clone(&self.load());
        let outcome = edit(&mut table)?;
        if table != **self.load() {
            self.file.save_private(&table)?;
            writer.is_unsaved = false;
            writer.observer.iter().for_each(|observer| observer(TableUpdate::Whole(as_json(&table))));
            self.publish(table);
        }
        Ok(outcome)
    }

    /// Replaces the table with the master's. It takes effect even if the file cannot be written, because the master has
    /// made it durable, and a full disk must not keep revoked rights valid.
    pub(crate) fn copy(&self, table: UserTable) -> Result<(), ConfigSaveError> {
        let mut writer = self.writer.lock();
        if !writer.is_unsaved && table == **self.load() {
            return Ok(());
        }
        let saved = self.file.save_private(&table);
        writer.is_unsaved = saved.is_err();
        if table != **self.load() {
            self.publish(table);
        }
        saved
    }

    /// Returns the version that is both visible and on disk. `None`: the last copy is not saved. It may wait for the
    /// disk.
    pub(crate) fn saved_version(&self) -> Option<u64> {
        let writer = self.writer.lock();
        (!writer.is_unsaved).then(|| self.load().version())
    }

    fn publish(&self, table: UserTable) {
        self.current.store(Arc::new(table));
        self.revision.send_modify(|revision| *revision += 1);
    }
}

impl ObservableTable for DurableUserTable {
    fn observe(&self, observer: TableObserver, keeps_observing: bool) {
        let mut writer = self.writer.lock();
        observer(TableUpdate::Whole(as_json(&**self.load())));
        writer.observer = keeps_observing.then_some(observer);
    }
}
