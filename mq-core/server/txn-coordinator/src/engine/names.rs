//! Names that many transactions share, such as groups and clients. Each is kept once, as long as a transaction uses it.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use foldhash::quality::RandomState;

/// The number of a name, in four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct NameId(NonZeroU32);

#[derive(Clone, Debug, Default)]
pub(super) struct NameInterner {
    ids: HashMap<Arc<str>, NameId, RandomState>,
    entries: Vec<NameEntry>,
    free: Vec<NameId>,
}

#[derive(Clone, Debug)]
struct NameEntry {
    text: Arc<str>,
    users: u32,
}

impl NameInterner {
    /// Adds a user of this name.
    pub(super) fn intern(&mut self, text: &str) -> NameId {
        if let Some(name) = self.ids.get(text).copied() {
            return self.retain(name);
        }
        let entry = NameEntry { text: text.into(), users: 1 };
        let shared = entry.text.clone();
        let name = match self.free.pop() {
            Some(name) => {
                self.entries[index(name)] = entry;
                name
            }
            None => {
                self.entries.push(entry);
                let number = u32::try_from(self.entries.len()).ok().and_then(NonZeroU32::new);
                NameId(number.expect("there are fewer names than pending and remembered transactions"))
            }
        };
        self.ids.insert(shared, name);
        name
    }

    /// Adds a user of a name that has users already.
    pub(super) fn retain(&mut self, name: NameId) -> NameId {
        self.entries[index(name)].users += 1;
        name
    }

    /// Removes a user. The name goes with its last user.
    pub(super) fn release(&mut self, name: NameId) {
        let entry = &mut self.entries[index(name)];
        entry.users -= 1;
        if entry.users == 0 {
            self.ids.remove(&entry.text);
            entry.text = Arc::default();
            self.free.push(name);
        }
    }

    pub(super) fn lookup(&self, text: &str) -> Option<NameId> {
        self.ids.get(text).copied()
    }

    pub(super) fn text(&self, name: NameId) -> &Arc<str> {
        &self.entries[index(name)].text
    }
}

fn index(name: NameId) -> usize {
    name.0.get() as usize - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_freed_when_its_last_user_releases_it() {
        let mut names = NameInterner::default();
        let a = names.intern("a");
        assert_eq!((names.intern("a"), names.lookup("a"), &**names.text(a)), (a, Some(a), "a"));
        let b = names.intern("b");
        names.release(a);
        assert_eq!(names.lookup("a"), Some(a));
        names.release(a);
        assert_eq!((names.lookup("a"), names.lookup("b")), (None, Some(b)));
        assert_eq!(names.intern("c"), a, "its place is used again");
        assert_eq!((&**names.text(a), names.entries.len()), ("c", 2));
    }
}
