//! A map by name whose clones share their memory, so that a table can publish a new version after each change. A
//! clone, a change and a comparison of two versions take about the same time at any size that a table may have.
//!
//! The maps of `rpds` cannot compare two versions without visiting every entry, and `imbl` is under the MPL.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock};

use foldhash::quality::RandomState;
use serde::{Serialize, Serializer};

/// Children of the root and of each branch. A table at its limit of 100,000 entries has about 25 in each leaf.
const FANOUT: usize = 64;

/// Its keys are random, because clients choose the names. All maps use it, so that any two can be compared.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

type Children<T> = Arc<[T; FANOUT]>;
type Leaf<V> = Arc<Vec<MapEntry<V>>>;

#[derive(Clone)]
struct MapEntry<V> {
    hash: u64,
    name: Arc<str>,
    value: Arc<V>,
}

impl<V> MapEntry<V> {
    fn has_name(&self, hash: u64, name: &str) -> bool {
        self.hash == hash && *self.name == *name
    }
}

#[derive(Clone)]
pub(super) struct SharedMap<V> {
    root: Children<Children<Leaf<V>>>,
    len: usize,
}

/// Returns the index of a hash's branch in the root, and of its leaf in that branch.
fn path_of(hash: u64) -> (usize, usize) {
    (hash as usize % FANOUT, hash as usize / FANOUT % FANOUT)
}

impl<V: Clone> SharedMap<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, name: &str) -> Option<&Arc<V>> {
        self.find(HASHER.hash_one(name), name)
    }

    fn find(&self, hash: u64, name: &str) -> Option<&Arc<V>> {
        let (branch, leaf) = path_of(hash);
        self.root[branch][leaf].iter().find(|entry| entry.has_name(hash, name)).map(|entry| &entry.value)
    }

    pub(super) fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(super) fn insert(&mut self, name: Arc<str>, value: Arc<V>) {
        let hash = HASHER.hash_one(&*name);
        let leaf = self.leaf_mut(hash);
        if let Some(index) = leaf.iter().position(|entry| entry.has_name(hash, &name)) {
            leaf[index].value = value;
        } else {
            leaf.push(MapEntry { hash, name, value });
            self.len += 1;
        }
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Arc<V>> {
        let hash = HASHER.hash_one(name);
        let value = self.find(hash, name)?.clone();
        self.leaf_mut(hash).retain(|entry| !entry.has_name(hash, name));
        self.len -= 1;
        Some(value)
    }

    fn leaf_mut(&mut self, hash: u64) -> &mut Vec<MapEntry<V>> {
        let (branch, leaf) = path_of(hash);
        let leaves = Arc::make_mut(&mut Arc::make_mut(&mut self.root)[branch]);
        Arc::make_mut(&mut leaves[leaf])
    }

    /// Returns the entries in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<V>)> {
        let leaves = self.root.iter().flat_map(|branch| branch.iter());
        leaves.flat_map(|leaf| leaf.iter()).map(|entry| (&entry.name, &entry.value))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.iter().map(|(name, _)| name)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<V>> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the names that were inserted, replaced or removed since `former`. It skips the parts that both share.
    pub(super) fn changed_since(&self, former: &Self) -> Vec<Arc<str>> {
        let mut names = Vec::new();
        for (branch, former_branch) in differing(&self.root, &former.root) {
            for (leaf, former_leaf) in differing(branch, former_branch) {
                let is_kept = |new: &MapEntry<V>| {
                    former_leaf.iter().any(|old| old.name == new.name && Arc::ptr_eq(&old.value, &new.value))
                };
                let inserted = leaf.iter().filter(|new| !is_kept(new));
                let removed = former_leaf.iter().filter(|old| leaf.iter().all(|new| new.name != old.name));
                names.extend(inserted.chain(removed).map(|entry| entry.name.clone()));
            }
        }
        names
    }

    /// Returns the entries that have one of these names.
    pub(super) fn select<'m>(&'m self, names: &'m [Arc<str>]) -> BTreeMap<&'m str, &'m V> {
        names.iter().filter_map(|name| Some((&**name, &**self.get(name)?))).collect()
    }
}

fn differing<'c, T>(
    new: &'c Children<Arc<T>>,
    old: &'c Children<Arc<T>>,
) -> impl Iterator<Item = (&'c Arc<T>, &'c Arc<T>)> {
    new.iter().zip(old.iter()).filter(|(new, old)| !Arc::ptr_eq(*new, *old))
}

impl<V: Clone> Extend<(Arc<str>, Arc<V>)> for SharedMap<V> {
    fn extend<I: IntoIterator<Item = (Arc<str>, Arc<V>)>>(&mut self, entries: I) {
        for (name, value) in entries {
            self.insert(name, value);
        }
    }
}

impl<V: Clone> FromIterator<(Arc<str>, Arc<V>)> for SharedMap<V> {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, Arc<V>)>>(entries: I) -> Self {
        let leaf: Leaf<V> = Arc::new(Vec::new());
        let branch: Children<Leaf<V>> = Arc::new(std::array::from_fn(|_| leaf.clone()));
        let mut map = Self { root: Arc::new(std::array::from_fn(|_| branch.clone())), len: 0 };
        map.extend(entries);
        map
    }
}

/// Writes the entries in the order of their names.
impl<V: Clone + Serialize> Serialize for SharedMap<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut entries: Vec<(&str, &V)> = self.iter().map(|(name, value)| (&**name, &**value)).collect();
        entries.sort_unstable_by_key(|(name, _)| *name);
        serializer.collect_map(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_finds_exactly_the_changes_since_a_clone() {
        let former: SharedMap<u32> = (0..10_000_u32).map(|n| (Arc::<str>::from(n.to_string()), Arc::new(n))).collect();
        let mut map = former.clone();
        map.insert("new".into(), Arc::new(0));
        map.insert("7".into(), Arc::new(70));
        assert_eq!(map.remove("8"), Some(Arc::new(8)));
        assert_eq!(map.remove("missing"), None);
        let names = map.changed_since(&former);
        assert_eq!(names.len(), 3);
        assert_eq!(map.select(&names), BTreeMap::from([("7", &70), ("new", &0)]));
        assert_eq!(former.select(&names), BTreeMap::from([("7", &7), ("8", &8)]));
        assert_eq!((map.len(), map.iter().count()), (10_000, 10_000));
    }
}
