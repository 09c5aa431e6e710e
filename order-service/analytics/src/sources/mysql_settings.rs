//! Reads the settings of a MySQL or MariaDB server, and decides whether its binary log has every change of the orders.

use std::collections::HashMap;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row, Value};

use crate::changes::SourceTable;
use crate::feed::FeedError;

/// With other values the log lacks rows, columns or their names, or loses its end in a power cut.
const REQUIRED: [(&str, &str); 5] = [
    ("log_bin", "ON"),
    ("sync_binlog", "1"),
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "FULL"),
];
/// MariaDB always has GTIDs.
const REQUIRED_ON_MYSQL: [(&str, &str); 2] = [("enforce_gtid_consistency", "ON"), ("gtid_mode", "ON")];
const VARIABLES_QUERY: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'sync_binlog', 'binlog_format',
    'binlog_row_image', 'binlog_row_metadata', 'enforce_gtid_consistency', 'gtid_mode', 'log_replica_updates',
    'log_slave_updates', 'wsrep_on')";

/// Values by their names in lower case.
#[derive(Debug, Default)]
struct NamedValues(HashMap<String, String>);

pub(super) struct MySqlSettings {
    is_mariadb: bool,
    variables: NamedValues,
    /// The filters of the binary log are not variables on every server.
    log_status: NamedValues,
    /// The status of each connection to a primary. Only a replica has any.
    channels: Vec<NamedValues>,
}

impl MySqlSettings {
    pub(super) async fn read(connection: &mut Conn, is_mariadb: bool) -> Result<MySqlSettings, mysql_async::Error> {
        let is_recent_mysql = !is_mariadb && connection.server_version() >= (8, 2, 0);
        let log_query = if is_recent_mysql { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" };
        let channels_query = if is_mariadb { "SHOW ALL SLAVES STATUS" } else { "SHOW REPLICA STATUS" };
        let variables: Vec<(String, String)> = connection.query(VARIABLES_QUERY).await?;
        let log_status: Option<Row> = connection.query_first(log_query).await?;
        let channels: Vec<Row> = connection.query(channels_query).await?;
        Ok(MySqlSettings {
            is_mariadb,
            variables: NamedValues(variables.into_iter().collect()),
            log_status: log_status.as_ref().map(NamedValues::from_row).unwrap_or_default(),
            channels: channels.iter().map(NamedValues::from_row).collect(),
        })
    }

    pub(super) fn check(&self, database: &str) -> Result<(), FeedError> {
        let mut remedies = self.variable_remedies();
        remedies.extend(database_filter_remedy(&self.log_status, "binlog", database));
        // One channel has to bring the orders. The others may bring other databases.
        let filtered: Option<Vec<String>> =
            self.channels.iter().map(|channel| channel_remedy(channel, database)).collect();
        remedies.extend(filtered.unwrap_or_default());
        if !remedies.is_empty() {
            return Err(FeedError::lossy_settings(&remedies));
        }
        if !self.channels.is_empty() && !self.channels.iter().any(|channel| self.is_running(channel)) {
            let remedy = "run START REPLICA, or RESET REPLICA ALL if it is the primary now";
            return Err(FeedError::Stream(format!("the server is a replica that does not replicate: {remedy}")));
        }
        Ok(())
    }

    fn variable_remedies(&self) -> Vec<String> {
        let mut required = REQUIRED.to_vec();
        if !self.is_mariadb {
            required.extend(REQUIRED_ON_MYSQL);
        }
        // A replica, or a node of a Galera cluster, otherwise logs only the changes of its own clients.
        if !self.channels.is_empty() || self.variables.get("wsrep_on") == "ON" {
            required.push((if self.is_mariadb { "log_slave_updates" } else { "log_replica_updates" }, "ON"));
        }
        required.retain(|(name, needed)| !self.variables.get(name).eq_ignore_ascii_case(needed));
        required
            .iter()
            .map(|(name, needed)| format!("set {name}={needed} (it is {:?})", self.variables.get(name)))
            .collect()
    }

    fn is_running(&self, channel: &NamedValues) -> bool {
        let role = if self.is_mariadb { "slave" } else { "replica" };
        ["io", "sql"].iter().all(|thread| channel.get(&format!("{role}_{thread}_running")) == "Yes")
    }
}

impl NamedValues {
    fn from_row(row: &Row) -> NamedValues {
        let values = row.columns_ref().iter().enumerate().filter_map(|(index, column)| match row.as_ref(index)? {
            Value::Bytes(text) => Some((column.name_str().to_lowercase(), String::from_utf8_lossy(text).into_owned())),
            _ => None,
        });
        NamedValues(values.collect())
    }

    /// A missing value is empty.
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn list(&self, name: &str) -> Vec<&str> {
        self.get(name).split(',').filter(|entry| !entry.is_empty()).collect()
    }
}

fn channel_remedy(channel: &NamedValues, database: &str) -> Option<String> {
    database_filter_remedy(channel, "replicate", database).or_else(|| {
        let mut tables = SourceTable::ALL.into_iter().map(|table| format!("{database}.{}", table.name()));
        tables.find_map(|table| table_filter_remedy(channel, &table))
    })
}

/// `prefix` is `binlog` or `replicate`. A server uses the ignore list only if the other list is empty.
fn database_filter_remedy(status: &NamedValues, prefix: &str, database: &str) -> Option<String> {
    let included = status.list(&format!("{prefix}_do_db"));
    if !included.is_empty() {
        return (!included.contains(&database)).then(|| format!("add {database} to {prefix}_do_db"));
    }
    let ignored = status.list(&format!("{prefix}_ignore_db"));
    ignored.contains(&database).then(|| format!("remove {database} from {prefix}_ignore_db"))
}

/// The first of the four lists that names the table decides.
fn table_filter_remedy(channel: &NamedValues, table: &str) -> Option<String> {
    let included = channel.list("replicate_do_table");
    let included_patterns = channel.list("replicate_wild_do_table");
    let any_matches = |patterns: &[&str]| patterns.iter().any(|pattern| is_like(table.as_bytes(), pattern.as_bytes()));
    if included.contains(&table) {
        None
    } else if channel.list("replicate_ignore_table").contains(&table) {
        Some(format!("remove {table} from replicate_ignore_table"))
    } else if any_matches(&included_patterns) {
        None
    } else if any_matches(&channel.list("replicate_wild_ignore_table")) {
        Some(format!("remove {table} from replicate_wild_ignore_table"))
    } else {
        let is_left_out = !included.is_empty() || !included_patterns.is_empty();
        is_left_out.then(|| format!("add {table} to replicate_do_table or replicate_wild_do_table"))
    }
}

/// SQL's `LIKE`.
fn is_like(text: &[u8], pattern: &[u8]) -> bool {
    match (pattern, text) {
        ([], _) => text.is_empty(),
        ([b'%', rest @ ..], _) => (0..=text.len()).any(|skipped| is_like(&text[skipped..], rest)),
        (_, []) => false,
        ([b'\\', wanted, rest @ ..], [first, others @ ..]) => wanted == first && is_like(others, rest),
        ([wanted, rest @ ..], [first, others @ ..]) => (*wanted == b'_' || wanted == first) && is_like(others, rest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> NamedValues {
        NamedValues(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn each_missing_variable_is_named() {
        let remedies = |is_mariadb: bool, more: &[(&str, &str)]| {
            let variables = values(&[&REQUIRED[..], more].concat());
            let log_status = NamedValues::default();
            MySqlSettings { is_mariadb, variables, log_status, channels: Vec::new() }.variable_remedies()
        };
        assert!(remedies(true, &[]).is_empty());
        assert_eq!(remedies(true, &[("binlog_format", "MIXED")]), [r#"set binlog_format=ROW (it is "MIXED")"#]);
        assert_eq!(remedies(true, &[("wsrep_on", "ON")]), [r#"set log_slave_updates=ON (it is "")"#]);
        let gtids = [r#"set enforce_gtid_consistency=ON (it is "")"#, r#"set gtid_mode=ON (it is "OFF")"#];
        assert_eq!(remedies(false, &[("gtid_mode", "OFF")]), gtids);
    }

    #[test]
    fn replication_filter_is_named_only_if_it_leaves_orders_out() {
        let cases = [
            ("replicate_do_db", "other,shop", false),
            ("replicate_do_db", "shop_2", true),
            ("replicate_ignore_db", "other", false),
            ("replicate_ignore_db", "other,shop", true),
            ("replicate_do_table", "shop.orders,shop.order_items", false),
            ("replicate_do_table", "shop.orders", true),
            ("replicate_ignore_table", "shop.order_items", true),
            ("replicate_wild_do_table", "sho_.order%", false),
            ("replicate_wild_do_table", "other.%", true),
            ("replicate_wild_ignore_table", r"shop.orde\_%", false),
            ("replicate_wild_ignore_table", r"%.order\_%", true),
        ];
        for (filter, value, is_rejected) in cases {
            let remedy = channel_remedy(&values(&[(filter, value)]), "shop");
            assert_eq!(remedy.map(|remedy| remedy.contains(filter)), is_rejected.then_some(true), "{filter}={value}");
        }
    }
}
