//! What the tables of topics and groups share: each entry contains its name, and a slave copies them from its master.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::tables::shared_map::SharedMap;

pub(super) trait NamedEntry: Clone + PartialEq {
    fn name(&self) -> &str;

    /// The key of a file or a response overrides the name inside the entry.
    fn with_name(self, name: String) -> Self;
}

/// The entries that a slave has got from its master.
pub(super) enum MasterEntries<V> {
    Whole(BTreeMap<String, V>),
    /// `None` stands for an entry that the master does not have.
    Partial(BTreeMap<String, Option<V>>),
}

/// The changes that make a table agree with its master's.
pub(super) struct EntryDifference<V> {
    pub(super) changed: Vec<Arc<V>>,
    pub(super) removed: Vec<Arc<str>>,
}

/// Returns the stored entries, and the system entries that they lack.
pub(super) fn with_system_entries<V: NamedEntry>(
    stored: BTreeMap<String, V>,
    system: impl IntoIterator<Item = V>,
) -> SharedMap<V> {
    let mut map: SharedMap<V> =
        stored.into_iter().map(|(name, entry)| keyed(Arc::new(entry.with_name(name)))).collect();
    for entry in system {
        if !map.contains_key(entry.name()) {
            map.insert(entry.name().into(), Arc::new(entry));
        }
    }
    map
}

pub(super) fn keyed<V: NamedEntry>(entry: Arc<V>) -> (Arc<str>, Arc<V>) {
    (V::name(&entry).into(), entry)
}

impl<V: NamedEntry> MasterEntries<V> {
    pub(super) fn difference_from(self, held: &SharedMap<V>) -> EntryDifference<V> {
        let mut removed: Vec<Arc<str>> = Vec::new();
        let mut present: Vec<(String, V)> = Vec::new();
        match self {
            Self::Whole(entries) => {
                removed.extend(held.keys().filter(|&name| !entries.contains_key(&**name)).cloned());
                present.extend(entries);
            }
            Self::Partial(entries) => {
                for (name, entry) in entries {
                    match entry {
                        Some(entry) => present.push((name, entry)),
                        None if held.contains_key(&name) => removed.push(name.into()),
                        None => {}
                    }
                }
            }
        }
        let differs = |entry: &V| held.get(entry.name()).is_none_or(|own| **own != *entry);
        let named = present.into_iter().map(|(name, entry)| entry.with_name(name));
        EntryDifference { changed: named.filter(differs).map(Arc::new).collect(), removed }
    }
}
