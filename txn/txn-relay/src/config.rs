//! Reads the databases of a relay from its file, or one database from its flags, and finds its name servers.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use serde::Deserialize;
use txn_sdk::{DEFAULT_GROUP, RelayDatabase, RelayDatabaseOptions};

use crate::database::{HostPool, with_pool};

#[derive(Args)]
pub(crate) struct NameServerArguments {
    /// The name servers, as host:port;host:port [default: NAMESRV_ADDR, or else 127.0.0.1:9876].
    #[arg(long, alias = "namesrv", env = "CHECKBACK_NAMESERVER", value_name = "ADDRESSES")]
    nameserver: Option<String>,
}

impl NameServerArguments {
    pub(crate) fn addresses(&self) -> String {
        let shared = std::env::var("NAMESRV_ADDR").ok().filter(|addresses| !addresses.is_empty());
        self.nameserver.clone().or(shared).unwrap_or_else(|| "127.0.0.1:9876".to_owned())
    }
}

#[derive(Args)]
pub(crate) struct DatabaseArguments {
    /// The URL of the services' database, with the scheme postgres, mysql, sqlite or jdbc. It may have several hosts, separated by
    /// commas. Pass a password in the variable, because other users can read a command line.
    #[arg(long, env = "CHECKBACK_DATABASE", hide_env_values = true, value_name = "URL")]
    database: Option<String>,
    /// The schema with the checkback_* tables, if it is not the default of the URL.
    #[arg(long, env = "CHECKBACK_SCHEMA")]
    schema: Option<String>,
    /// A TOML file that lists several databases with their groups, instead of --database.
    #[arg(long, env = "CHECKBACK_CONFIG", value_name = "FILE", conflicts_with_all = ["database", "schema"])]
    config: Option<PathBuf>,
}

impl DatabaseArguments {
    /// `flags` has the options for `--database`. Only its `create_tables` applies to the databases of a file.
    pub(crate) fn load(&self, flags: RelayDatabaseOptions) -> Result<Vec<ConfiguredDatabase>> {
        if let Some(path) = &self.config {
            return read(path, flags.create_tables).with_context(|| format!("cannot use {}", path.display()));
        }
        let url = self.database.as_deref().context("there is no database: pass --database or --config")?;
        let options = RelayDatabaseOptions { name: "default".to_owned(), ..flags };
        Ok(vec![ConfiguredDatabase { hosts: HostPool::new(url, self.schema.as_deref())?, options }])
    }

    /// Leaves out the databases of a file that lack the producer group.
    pub(crate) fn load_group(&self, group: &str) -> Result<Vec<ConfiguredDatabase>> {
        let mut databases = self.load(RelayDatabaseOptions { groups: vec![group.to_owned()], ..Default::default() })?;
        databases.retain(|database| database.options.groups.iter().any(|name| name == group));
        ensure!(!databases.is_empty(), "no database of the file has the producer group {group}: check --group");
        Ok(databases)
    }
}

pub(crate) struct ConfiguredDatabase {
    pub(crate) hosts: HostPool,
    pub(crate) options: RelayDatabaseOptions,
}

impl ConfiguredDatabase {
    pub(crate) fn into_relay_database(self) -> Result<RelayDatabase> {
        let database = with_pool!(&self.hosts.pool, pool => RelayDatabase::new(pool, self.options))?;
        Ok(database.on_outage(move || (self.hosts.switch_host)()))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    database: Vec<DatabaseSection>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DatabaseSection {
    name: Option<String>,
    url: Option<String>,
    url_env: Option<String>,
    schema: Option<String>,
    groups: Vec<String>,
    consumer_groups: Vec<String>,
}

impl DatabaseSection {
    fn hosts(&self) -> Result<HostPool> {
        let url = match (&self.url, &self.url_env) {
            (Some(url), None) => url.clone(),
            (None, Some(variable)) => {
                std::env::var(variable).ok().context("the variable that url_env names is not set")?
            }
            _ => bail!("give it either url or url_env"),
        };
        HostPool::new(&url, self.schema.as_deref())
    }
}

fn read(path: &Path, create_tables: bool) -> Result<Vec<ConfiguredDatabase>> {
    let text = std::fs::read_to_string(path)?;
    let file: ConfigFile = toml::from_str(&text).map_err(|error| describe(&error, &text))?;
    let mut databases: Vec<ConfiguredDatabase> = Vec::new();
    for (index, section) in file.database.into_iter().enumerate() {
        let name = section.name.clone().unwrap_or_else(|| format!("database-{}", index + 1));
        ensure!(databases.iter().all(|other| other.options.name != name), "two databases have the name {name}");
        let hosts = section.hosts().with_context(|| name.clone())?;
        let DatabaseSection { groups, consumer_groups, .. } = section;
        let groups = if groups.is_empty() { vec![DEFAULT_GROUP.to_owned()] } else { groups };
        let options = RelayDatabaseOptions { name, groups, consumer_groups, create_tables };
        databases.push(ConfiguredDatabase { hosts, options });
    }
    Ok(databases)
}

/// Leaves out the line and the strings that the parser would quote, because they may have a password.
fn describe(error: &toml::de::Error, text: &str) -> anyhow::Error {
    let start = error.span().map_or(0, |span| span.start);
    let line = 1 + text.bytes().take(start).filter(|byte| *byte == b'\n').count();
    let message = error.message();
    match message.split_once(" \"").zip(message.rsplit_once('"')) {
        Some(((before, _), (_, after))) => anyhow!("line {line}: {before}{after}"),
        None => anyhow!("line {line}: {message}"),
    }
}
