//! The flags that name services' databases.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use txn_commands::{ConfiguredDatabase, read_config};
use txn_sdk::RelayDatabaseOptions;

/// The name of the database of `--database`.
const DATABASE_NAME: &str = "default";

#[derive(Debug, Args)]
pub(crate) struct DatabaseArguments {
    /// The URL of the services' database, with the scheme postgres, mysql, sqlite or jdbc. It may have several hosts, separated by
    /// commas. Pass a password in the variable, because other users can read a command line.
    #[arg(long, env = "MQ_DATABASE", value_name = "URL")]
    database: Option<String>,
    /// The schema with the checkback_* tables, if it is not the default of the URL.
    #[arg(long, env = "MQ_SCHEMA")]
    schema: Option<String>,
    /// A TOML file that lists several databases with their groups, instead of --database.
    #[arg(long, env = "MQ_RELAY_CONFIG", value_name = "FILE", conflicts_with_all = ["database", "schema"])]
    config: Option<PathBuf>,
}

impl DatabaseArguments {
    /// `flags` has the options for `--database`. Only its `create_tables` applies to the databases of a file.
    pub(crate) fn load(&self, flags: RelayDatabaseOptions) -> Result<Vec<ConfiguredDatabase>> {
        if let Some(path) = &self.config {
            return read_config(path, flags.create_tables).with_context(|| format!("cannot use {}", path.display()));
        }
        let url = self.database.as_deref().context("there is no database: pass --database or --config")?;
        let options = RelayDatabaseOptions { name: DATABASE_NAME.to_owned(), ..flags };
        Ok(vec![ConfiguredDatabase::new(url, self.schema.as_deref(), options)?])
    }
}

/// Returns the `--database` of `mq up` and `mq crash-test`. It checks the URL, and does not connect yet.
pub(crate) fn embedded_database(url: &str, groups: Vec<String>) -> Result<ConfiguredDatabase> {
    let name = DATABASE_NAME.to_owned();
    let options = RelayDatabaseOptions { name, groups, create_tables: true, ..Default::default() };
    // A variable's line break must not end up before the appended option.
    let url = url.trim_end_matches(['\r', '\n']);
    if url.starts_with("sqlite:") && !url.contains("mode=") {
        // This mode creates a missing file.
        let separator = if url.contains('?') { '&' } else { '?' };
        return ConfiguredDatabase::new(&format!("{url}{separator}mode=rwc"), None, options);
    }
    ConfiguredDatabase::new(url, None, options)
}
