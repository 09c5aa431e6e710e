//! The catalog of one cluster: the versioned definitions of the users, topics and groups that all its brokers share.
//! This module does no IO, and does not parse the definitions.

use std::collections::BTreeMap;

use mq_protocol::catalog::{CatalogChanges, CatalogCommand, CatalogEntry, Definition, DefinitionKind};
use mq_protocol::cluster::CatalogCursor;
use serde::{Deserialize, Serialize};

/// The limit for the users of all clusters, and again for their topics and groups, because the controller's state has
/// to fit into one frame. With a common limit, many topics could keep an operator from changing a user.
const MAX_BYTES: usize = 2 << 20;
/// How many deletions the catalog remembers. A broker that misses more, for example while it is down, keeps the topics
/// and groups whose tombstones were dropped.
const MAX_TOMBSTONES: usize = 4096;
/// Limits the size of a tombstone, which does not count toward `MAX_BYTES`. Every valid name is shorter.
const MAX_NAME_BYTES: usize = 512;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CatalogError {
    #[error("another broker has changed the catalog meanwhile; try again")]
    Stale,
    #[error(
        "the catalog holds at most {MAX_BYTES} bytes of users, and as many of topics and groups; delete unused ones"
    )]
    Full,
    #[error("a name takes more than {MAX_NAME_BYTES} bytes; correct it")]
    NameTooLong,
}

/// The bytes of the definitions that count toward each limit.
#[derive(Clone, Copy, Default)]
pub(crate) struct CatalogUsage {
    users: usize,
    others: usize,
}

impl CatalogUsage {
    pub(crate) fn of<'c>(catalogs: impl Iterator<Item = &'c Catalog>) -> Self {
        let mut usage = Self::default();
        for entry in catalogs.flat_map(|catalog| catalog.entries.values()) {
            *usage.counter(&entry.definition) += bytes(&entry.definition);
        }
        usage
    }

    fn counter(&mut self, definition: &Definition) -> &mut usize {
        if definition.is_user() { &mut self.users } else { &mut self.others }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Catalog {
    /// Changes if the controller loses its disks and starts a new catalog, which invalidates the brokers' cursors.
    id: u64,
    /// Rises with each accepted command. It is 0 until the first broker seeds the catalog.
    pub(crate) version: u64,
    entries: BTreeMap<String, CatalogEntry>,
    /// Tombstones up to this version have been dropped.
    pruned: u64,
    /// The version at which each broker finished seeding: adding the definitions that it had before it joined.
    pub(crate) seeded: BTreeMap<String, u64>,
}

impl Catalog {
    /// Returns the catalog after a command of the broker `from`. `usage` includes this catalog.
    pub(crate) fn after(
        mut self,
        from: &str,
        command: &CatalogCommand,
        mut usage: CatalogUsage,
    ) -> Result<Self, CatalogError> {
        let former = self.version;
        self.version += 1;
        match command {
            CatalogCommand::Seed { id, definitions, is_last } => {
                if former == 0 {
                    self.id = *id;
                }
                for definition in definitions {
                    if !self.entries.contains_key(&key(definition)) {
                        // A full catalog must not keep a broker from joining. The definition then stays local to it.
                        let _ = self.put(definition, true, &mut usage);
                    }
                }
                if *is_last {
                    self.seeded.entry(from.to_owned()).or_insert(self.version);
                }
            }
            CatalogCommand::Write { version, .. } if *version != former => return Err(CatalogError::Stale),
            CatalogCommand::Write { definitions, .. } => {
                for definition in definitions {
                    self.put(definition, false, &mut usage)?;
                }
            }
        }
        self.prune_tombstones();
        Ok(self)
    }

    fn put(&mut self, definition: &Definition, is_adopted: bool, usage: &mut CatalogUsage) -> Result<(), CatalogError> {
        if definition.name.len() > MAX_NAME_BYTES {
            return Err(CatalogError::NameTooLong);
        }
        let key = key(definition);
        let former = self.entries.get(&key);
        let used = usage.counter(definition);
        let needed = *used + bytes(definition) - former.map_or(0, |former| bytes(&former.definition));
        if needed > MAX_BYTES {
            return Err(CatalogError::Full);
        }
        *used = needed;
        let deleted_at =
            if definition.value.is_none() { self.version } else { former.map_or(0, |former| former.deleted_at) };
        self.entries.insert(
            key,
            CatalogEntry { definition: definition.clone(), version: self.version, deleted_at, is_adopted },
        );
        Ok(())
    }

    fn prune_tombstones(&mut self) {
        let tombstones = self.entries.values().filter(|entry| entry.definition.value.is_none());
        let mut versions: Vec<u64> = tombstones.map(|entry| entry.version).collect();
        versions.sort_unstable();
        if let Some(&pruned) = versions.iter().nth_back(MAX_TOMBSTONES) {
            self.entries.retain(|_, entry| entry.definition.value.is_some() || entry.version > pruned);
            self.pruned = pruned;
        }
    }

    pub(crate) fn has_users(&self) -> bool {
        self.entries.values().any(|entry| entry.definition.is_user() && entry.definition.value.is_some())
    }

    /// Returns the user or its tombstone. Ignores a user that came from a broker's seed and has not changed since.
    pub(crate) fn written_user(&self, name: &str) -> Option<&Definition> {
        let entry = self.entries.get(&key(&Definition::deletion(DefinitionKind::User, name)))?;
        (!entry.is_adopted).then_some(&entry.definition)
    }

    /// Returns what a master with the cursor `after` lacks. `brokers` has the names of the cluster's brokers.
    pub(crate) fn changes<'n>(
        &self,
        after: Option<CatalogCursor>,
        brokers: impl Iterator<Item = &'n str>,
    ) -> CatalogChanges {
        let known = after.filter(|after| after.id == self.id).map(|after| after.version);
        let mut all_users = None;
        if known.is_some_and(|known| known < self.pruned) {
            let users =
                self.entries.values().map(|entry| &entry.definition).filter(|it| it.is_user() && it.value.is_some());
            all_users = Some(users.map(|user| user.name.clone()).collect());
        }
        CatalogChanges {
            cursor: CatalogCursor { id: self.id, version: self.version },
            entries: self.entries.values().filter(|entry| entry.version > known.unwrap_or(0)).cloned().collect(),
            all_users,
            unseeded: brokers.filter(|name| !self.seeded.contains_key(*name)).map(str::to_owned).collect(),
            seeded: self.seeded.clone(),
            is_public: false,
        }
    }
}

fn key(definition: &Definition) -> String {
    format!("{:?}/{}", definition.kind, definition.name)
}

fn bytes(definition: &Definition) -> usize {
    definition.value.as_ref().map_or(0, |value| definition.name.len() + value.len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::iter;

    use mq_protocol::catalog::DefinitionKind::{Topic, User};

    use super::*;

    fn apply(catalog: &mut Catalog, command: &CatalogCommand) -> Result<(), CatalogError> {
        *catalog = catalog.clone().after("a", command, CatalogUsage::of(iter::once(&*catalog)))?;
        Ok(())
    }

    fn write(catalog: &mut Catalog, definitions: Vec<Definition>) -> Result<(), CatalogError> {
        let version = catalog.version;
        apply(catalog, &CatalogCommand::Write { version, definitions })
    }

    fn changes_after(catalog: &Catalog, version: u64) -> CatalogChanges {
        catalog.changes(Some(CatalogCursor { id: catalog.id, version }), iter::empty())
    }

    #[test]
    fn write_for_an_older_version_is_rejected() {
        let mut catalog = Catalog::default();
        let command = CatalogCommand::Write { version: 0, definitions: vec![Definition::new(Topic, "T", &1)] };
        apply(&mut catalog, &command).unwrap();
        assert!(matches!(apply(&mut catalog, &command), Err(CatalogError::Stale)));
    }

    #[test]
    fn seed_replaces_neither_an_entry_nor_a_tombstone() {
        let mut catalog = Catalog::default();
        write(&mut catalog, vec![Definition::new(User, "kept", &1), Definition::deletion(User, "deleted")]).unwrap();
        let definitions = ["kept", "deleted", "new"].map(|name| Definition::new(User, name, &2)).to_vec();
        apply(&mut catalog, &CatalogCommand::Seed { id: 7, definitions, is_last: true }).unwrap();
        let adopted =
            CatalogEntry { definition: Definition::new(User, "new", &2), version: 2, deleted_at: 0, is_adopted: true };
        assert_eq!(changes_after(&catalog, 1).entries, [adopted]);
    }

    #[test]
    fn topics_at_their_limit_leave_room_for_users() {
        let mut catalog = Catalog::default();
        let half = "x".repeat(MAX_BYTES / 2);
        for (kind, name, fits) in [(Topic, "T", true), (Topic, "T", true), (Topic, "U", false), (User, "alice", true)] {
            assert_eq!(write(&mut catalog, vec![Definition::new(kind, name, &half)]).is_ok(), fits, "{name}");
        }
    }

    #[test]
    fn cursor_before_a_dropped_tombstone_gets_the_names_of_all_users() {
        let mut catalog = Catalog::default();
        write(&mut catalog, vec![Definition::new(User, "alice", &1), Definition::new(User, "bob", &1)]).unwrap();
        write(&mut catalog, vec![Definition::deletion(User, "bob")]).unwrap();
        let deletions = (0..MAX_TOMBSTONES).map(|number| Definition::deletion(Topic, &number.to_string()));
        write(&mut catalog, deletions.collect()).unwrap();
        assert_eq!(changes_after(&catalog, 1).all_users, Some(BTreeSet::from(["alice".to_owned()])));
        assert_eq!(changes_after(&catalog, 2).all_users, None);
    }
}
