//! The user tables that brokers have registered, one for each broker. They are only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_auth::UserTable;

/// The limit of the JSON of all tables. It is enough for 128 tables of the largest size.
const MAX_TOTAL_BYTES: usize = 256 << 20;

/// A table, and the cluster that its `Cluster:` entries are matched against.
#[derive(Clone)]
pub(crate) struct ClusterUsers {
    pub(crate) cluster: Arc<str>,
    pub(crate) table: Arc<UserTable>,
}

/// A broker that sends its table, as the route table knows it.
pub(crate) struct TableSender<'r> {
    pub(crate) broker_name: &'r str,
    pub(crate) cluster: &'r str,
    pub(crate) is_master: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("the user tables of all brokers would take more than {MAX_TOTAL_BYTES} bytes here; use another name server")]
pub(crate) struct UserTablesTooLarge;

struct RegisteredTable {
    users: ClusterUsers,
    json_bytes: usize,
    /// A slave may lag, so it never replaces its master's table. That could restore revoked rights.
    is_from_master: bool,
}

#[derive(Default)]
pub(crate) struct UserTables {
    by_broker_name: BTreeMap<String, RegisteredTable>,
    /// Most brokers have equal tables, and a signature is checked once for all of them.
    distinct: Arc<[ClusterUsers]>,
}

impl UserTables {
    pub(crate) fn distinct(&self) -> Arc<[ClusterUsers]> {
        self.distinct.clone()
    }

    /// Notes that `sender` has `version`. Returns the version that is registered for its broker.
    pub(crate) fn compare(&mut self, sender: &TableSender<'_>, version: u64) -> Option<u64> {
        let held = self.by_broker_name.get_mut(sender.broker_name)?;
        held.is_from_master |= sender.is_master && held.users.table.version() == version;
        Some(held.users.table.version())
    }

    /// Takes a table whose JSON has `json_bytes`, unless a slave sends it and the master has sent its own.
    pub(crate) fn register(
        &mut self,
        sender: &TableSender<'_>,
        table: UserTable,
        json_bytes: usize,
    ) -> Result<(), UserTablesTooLarge> {
        if !sender.is_master && self.by_broker_name.get(sender.broker_name).is_some_and(|held| held.is_from_master) {
            return Ok(());
        }
        let others = self.by_broker_name.iter().filter(|(name, _)| name.as_str() != sender.broker_name);
        if others.map(|(_, held)| held.json_bytes).sum::<usize>() + json_bytes > MAX_TOTAL_BYTES {
            return Err(UserTablesTooLarge);
        }
        let users = ClusterUsers { cluster: sender.cluster.into(), table: Arc::new(table) };
        let registered = RegisteredTable { users, json_bytes, is_from_master: sender.is_master };
        self.by_broker_name.insert(sender.broker_name.to_owned(), registered);
        self.find_distinct();
        Ok(())
    }

    /// Drops the tables of the other brokers.
    pub(crate) fn retain(&mut self, is_registered: impl Fn(&str) -> bool) {
        let before = self.by_broker_name.len();
        self.by_broker_name.retain(|name, _| is_registered(name));
        if self.by_broker_name.len() < before {
            self.find_distinct();
        }
    }

    fn find_distinct(&mut self) {
        let all = self.by_broker_name.values().map(|held| &held.users);
        let by_contents: BTreeMap<_, _> = all.map(|users| ((&users.cluster, users.table.version()), users)).collect();
        self.distinct = by_contents.into_values().cloned().collect();
    }
}
