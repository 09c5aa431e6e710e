//! Reads the SDK's SQL from `statements/`, which has one file for each database.
//!
//! * `-- name: x` begins the statement `x`. A database that does not need a statement leaves it out.
//! * `$name` is a bound value, and `$schema` is the schema of the SDK's tables.
//! * PostgreSQL takes a list as an array. Elsewhere, a part in braces is repeated for each item. The copies are joined by commas,
//!   or by UNION ALL if they are queries.
//! * A text that ends with a semicolon is sent as it is, and may have several statements. All others are prepared.
//!
//! `status`, `begin` and `end` come from the files that the inboxes of all languages share.

use std::{collections::HashMap, sync::LazyLock};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// It has one writer at a time, which holds the lock from its `BEGIN IMMEDIATE`.
    Sqlite,
    /// MySQL or MariaDB, with InnoDB.
    MySql,
    Postgres,
}

/// The statements by their names, in the order of [`Engine`].
static STATEMENTS: LazyLock<[HashMap<&str, String>; 3]> = LazyLock::new(|| {
    [
        parse([include_str!("../../statements/sqlite.sql"), include_str!("statements/sqlite.sql")]),
        parse([include_str!("../../statements/mysql.sql"), include_str!("statements/mysql.sql")]),
        parse([include_str!("../../statements/postgres.sql"), include_str!("statements/postgres.sql")]),
    ]
});

fn parse(files: [&'static str; 2]) -> HashMap<&'static str, String> {
    let sections = files.into_iter().flat_map(|file| file.split("-- name: ").skip(1));
    let statement = |section: &'static str| {
        let mut lines = section.lines().filter(|line| !line.is_empty() && !line.starts_with("--"));
        (lines.next().unwrap_or_default(), Vec::from_iter(lines).join("\n"))
    };
    sections.map(statement).collect()
}

impl Engine {
    /// Returns the directory in `migrations/` that has this engine's files.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::MySql => "mysql",
            Self::Postgres => "postgres",
        }
    }

    /// Returns `None` if this database does not need the statement.
    pub(super) fn statement(self, name: &str) -> Option<&'static str> {
        let text = STATEMENTS[self as usize].get(name).map(String::as_str);
        assert!(text.is_some() || STATEMENTS.iter().any(|all| all.contains_key(name)), "no statement is named {name}");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_query_is_left_to_the_load_balancer_of_pgpool() {
        let is_unmarked = |text: &&String| text.starts_with("SELECT") || text.starts_with("WITH");
        assert_eq!(STATEMENTS[Engine::Postgres as usize].values().find(is_unmarked), None);
    }

    #[test]
    fn servers_name_the_schema_of_each_table() {
        for file in [include_str!("statements/mysql.sql"), include_str!("statements/postgres.sql")] {
            for keyword in ["FROM", "JOIN", "INTO", "UPDATE"] {
                assert_eq!(file.lines().find(|line| line.contains(&format!("{keyword} checkback_"))), None);
            }
        }
    }
}
