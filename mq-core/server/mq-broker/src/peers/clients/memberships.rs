//! The groups of each connection, so that closing one does not search all groups.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use crate::peers::connection::ConnectionId;

#[derive(Default)]
pub(super) struct GroupsByConnection(HashMap<ConnectionId, HashSet<String>>);

impl GroupsByConnection {
    pub(super) fn join(&mut self, connection: ConnectionId, group: &str) {
        let groups = self.0.entry(connection).or_default();
        if !groups.contains(group) {
            groups.insert(group.to_owned());
        }
    }

    pub(super) fn leave(&mut self, connection: ConnectionId, group: &str) {
        if let Entry::Occupied(mut groups) = self.0.entry(connection) {
            groups.get_mut().remove(group);
            if groups.get().is_empty() {
                groups.remove();
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn groups_of(&self, connection: ConnectionId) -> Vec<String> {
        self.0.get(&connection).into_iter().flatten().cloned().collect()
    }
}
