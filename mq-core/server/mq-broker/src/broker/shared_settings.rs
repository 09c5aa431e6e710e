//! The settings that a master passes to its slaves and to a restore. They keep one node's `broker.conf` from deleting
//! or hiding messages: for example, a slave with a retention of one day inherits its master's seven days.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::LiveConfig;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SharedSettings {
    /// The replicated settings that tools have changed.
    pub(super) changes: BTreeMap<String, String>,
    pub(super) inherited: InheritedSettings,
}

/// How long a master keeps messages, and where. The default demands nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct InheritedSettings {
    file_retention_seconds: u64,
    archive_retention_seconds: u64,
    keeps_expired_objects: bool,
    /// The id of the archive's branch. `None`: the master has no archive.
    pub(super) branch: Option<String>,
}

impl InheritedSettings {
    /// Returns the settings that apply on a node: its own, unless the inherited ones keep messages for longer.
    pub(super) fn apply_to(&self, own: &LiveConfig) -> LiveConfig {
        let mut live = own.clone();
        live.file_reserved_time = own.file_reserved_time.max(Duration::from_secs(self.file_retention_seconds));
        let archive_retention = live.archive_retention().max(Duration::from_secs(self.archive_retention_seconds));
        live.archive_reserved_time = Some(archive_retention);
        live.deletes_expired_objects &= !self.keeps_expired_objects;
        live
    }

    /// Returns what the slaves of this node inherit. Without a tier, its own settings of the archive have no effect.
    pub(super) fn for_slaves(mut self, live: &LiveConfig, has_tier: bool, branch: Option<String>) -> Self {
        self.file_retention_seconds = live.file_reserved_time.as_secs();
        if has_tier {
            self.archive_retention_seconds = live.archive_retention().as_secs();
            self.keeps_expired_objects = !live.deletes_expired_objects;
        }
        Self { branch, ..self }
    }

    pub(super) fn expires_archive_before(&self, live: &LiveConfig) -> bool {
        self.archive_retention_seconds < live.archive_retention().as_secs()
    }

    /// Takes a slave's value of a setting if that keeps messages for longer than `live` does.
    pub(super) fn raise(&mut self, key: &str, value: &str, live: &LiveConfig) {
        let seconds = value.parse::<u32>().map_or(0, |hours| u64::from(hours) * 3600);
        match key {
            "fileReservedTime" if seconds > live.file_reserved_time.as_secs() => {
                self.file_retention_seconds = self.file_retention_seconds.max(seconds);
            }
            "tieredStoreFileReservedTime" if seconds > live.archive_retention().as_secs() => {
                self.archive_retention_seconds = self.archive_retention_seconds.max(seconds);
            }
            "tieredStoreDeleteFileEnable" if value == "false" => self.keeps_expired_objects = true,
            _ => {}
        }
    }

    /// Drops the inherited value of a setting, because an operator has chosen another.
    pub(super) fn remove(&mut self, key: &str) {
        match key {
            "fileReservedTime" => self.file_retention_seconds = 0,
            "tieredStoreFileReservedTime" => self.archive_retention_seconds = 0,
            "tieredStoreDeleteFileEnable" => self.keeps_expired_objects = false,
            _ => {}
        }
    }
}
