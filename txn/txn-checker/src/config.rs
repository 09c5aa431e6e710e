//! Reads the databases of a checker from its file, or one database from its flags, and finds its name servers.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use serde::Deserialize;
use txn_sdk::{CheckedDatabase, CheckedDatabaseOptions};

use crate::database::AnyPool;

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
    /// The URL of the services' database, with the scheme postgres, mysql, sqlite or jdbc. Pass a password in the variable,
    /// because other users can read a command line.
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
    pub(crate) fn load(&self, flags: CheckedDatabaseOptions) -> Result<Vec<ConfiguredDatabase>> {
        if let Some(path) = &self.config {
            return read(path, flags.create_tables).with_context(|| format!("cannot use {}", path.display()));
        }
        let url = self.database.as_deref().context("there is no database: pass --database or --config")?;
        let options = CheckedDatabaseOptions { name: "default".to_owned(), ..flags };
        Ok(vec![ConfiguredDatabase { pool: AnyPool::new(url, self.schema.as_deref())?, options }])
    }
}

pub(crate) struct ConfiguredDatabase {
    pub(crate) pool: AnyPool,
    pub(crate) options: CheckedDatabaseOptions,
}

impl ConfiguredDatabase {
    pub(crate) fn into_checked(self) -> CheckedDatabase {
        match self.pool {
            AnyPool::Postgres(pool) => CheckedDatabase::new(pool, self.options),
            AnyPool::MySql(pool) => CheckedDatabase::new(pool, self.options),
            AnyPool::Sqlite(pool) => CheckedDatabase::new(pool, self.options),
        }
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
    topics: Vec<String>,
    consumer_groups: Vec<String>,
}

impl DatabaseSection {
    fn pool(&self) -> Result<AnyPool> {
        let url = match (&self.url, &self.url_env) {
            (Some(url), None) => url.clone(),
            (None, Some(variable)) => {
                std::env::var(variable).ok().context("the variable that url_env names is not set")?
            }
            _ => bail!("give it either url or url_env"),
        };
        AnyPool::new(&url, self.schema.as_deref())
    }
}

fn read(path: &Path, create_tables: bool) -> Result<Vec<ConfiguredDatabase>> {
    let text = std::fs::read_to_string(path)?;
    let file: ConfigFile = toml::from_str(&text).map_err(|error| describe(&error, &text))?;
    let mut databases: Vec<ConfiguredDatabase> = Vec::new();
    for (index, section) in file.database.into_iter().enumerate() {
        let name = section.name.clone().unwrap_or_else(|| format!("database-{}", index + 1));
        ensure!(databases.iter().all(|other| other.options.name != name), "two databases have the name {name}");
        let pool = section.pool().with_context(|| name.clone())?;
        let DatabaseSection { groups, topics, consumer_groups, .. } = section;
        ensure!(
            topics.is_empty() || !groups.is_empty(),
            "{name} has topics, so it needs groups: list its producer groups"
        );
        let options = CheckedDatabaseOptions { name, groups, topics, consumer_groups, create_tables };
        databases.push(ConfiguredDatabase { pool, options });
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
