//! The databases of a relay: one URL, or the entries of a file.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use database_url::location;
use serde::Deserialize;
use txn_sdk::{DEFAULT_GROUP, OutboxTable, RelayDatabase, RelayDatabaseOptions, RelayOptions, TxnRelay};

use crate::pool::{HostPool, with_pool};

/// A database that is not connected yet.
pub struct ConfiguredDatabase {
    pub(crate) hosts: HostPool,
    pub options: RelayDatabaseOptions,
    /// What `mq explain` shows instead of the name.
    location: Option<String>,
}

impl ConfiguredDatabase {
    /// Takes a URL with the scheme `postgres`, `mysql`, `sqlite` or `jdbc`, and the schema of the tables if it is not the URL's
    /// default. Call it inside a runtime of tokio.
    ///
    /// A `+` in an option is a plus, as for `psql`, but a space in the URLs of JDBC and SQLAlchemy.
    ///
    /// On PostgreSQL, `search_path`, Prisma's `schema`, `currentSchema` and `options=-c search_path=…` select schemas,
    /// and `schema` must be one of them. On MySQL and MariaDB, `schema` replaces the URL's database.
    ///
    /// `sslmode=require`, PostgreSQL's `ssl=true`, `ssl-mode=required`, `tls=skip-verify` and `useSSL=true` encrypt
    /// without verification. `sslrootcert=system`, and MySQL's `tls=true` and `ssl=true`, verify a public certificate.
    /// In a JDBC URL, `ssl` and `useSSL` mean what they mean to that driver. `PGSSLMODE`, `PGSSLROOTCERT` and
    /// `~/.postgresql/root.crt` apply where the URL is silent.
    ///
    /// # Errors
    ///
    /// Fails if the URL is malformed, has an option that the driver cannot obey, contradicts the schema, or needs a driver that is not
    /// compiled. No error quotes the URL.
    pub fn new(url: &str, schema: Option<&str>, options: RelayDatabaseOptions) -> Result<Self> {
        Ok(Self { hosts: HostPool::new(url, schema)?, options, location: location(url) })
    }

    /// Returns the outbox on the primary.
    ///
    /// # Errors
    ///
    /// Fails if the URL has several hosts, and none of them is a primary.
    pub async fn outbox(&self) -> Result<OutboxTable> {
        self.hosts.find_primary().await.with_context(|| self.options.name.clone())?;
        Ok(with_pool!(&self.hosts.pool, pool => OutboxTable::new(pool))?)
    }

    /// Runs [`txn_sdk::assign_new_identity`] on the primary, and returns the new id.
    ///
    /// # Errors
    ///
    /// Fails if no primary can be reached, or if it lacks the tables.
    pub async fn assign_new_identity(&self) -> Result<String> {
        self.hosts.find_primary().await?;
        let assigned = with_pool!(&self.hosts.pool, pool => Box::pin(txn_sdk::assign_new_identity(pool)).await);
        assigned.context("the id in the table checkback_database cannot be changed")
    }

    fn into_relay_database(self) -> Result<RelayDatabase> {
        let mut database = with_pool!(&self.hosts.pool, pool => RelayDatabase::new(pool, self.options))?;
        if let Some(location) = self.location {
            database = database.reported_as(location);
        }
        Ok(database.on_outage(move || (self.hosts.switch_host)()))
    }
}

/// Starts a relay that moves to a database's next host during an outage.
///
/// # Errors
///
/// Fails as [`TxnRelay::start_all`] does.
pub fn start_relay(options: RelayOptions, databases: Vec<ConfiguredDatabase>) -> Result<TxnRelay> {
    let databases = databases.into_iter().map(ConfiguredDatabase::into_relay_database).collect::<Result<_>>()?;
    Ok(TxnRelay::start_all(options, databases)?)
}

#[derive(PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    database: Vec<DatabaseSection>,
}

#[derive(Default, PartialEq, Deserialize)]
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
    fn url(&self) -> Result<String> {
        Ok(match (&self.url, &self.url_env) {
            (Some(url), None) => url.clone(),
            (None, Some(variable)) => {
                std::env::var(variable).ok().context("the variable that url_env names is not set")?
            }
            _ => bail!("give it either url or url_env"),
        })
    }
}

/// Reads the TOML file that `docs/operate/relay.md` describes. `create_tables` applies to all its databases.
///
/// An entry needs `url` or `url_env`. `name` labels it in the log, the metrics and `--name`. `schema`, `groups` and
/// `consumer_groups` replace the flags `--schema`, `--group` and `--consumer-groups`, and have the same defaults.
///
/// # Errors
///
/// Fails if the file cannot be read, has an unknown key or a repeated name, or has a URL that [`ConfiguredDatabase::new`] rejects.
pub fn read_config(path: &Path, create_tables: bool) -> Result<Vec<ConfiguredDatabase>> {
    let text = mq_files::read_commented_text(path, |text| toml::from_str::<ConfigFile>(text).ok())?;
    let file: ConfigFile = toml::from_str(&text).map_err(|error| describe(&error, &text))?;
    let mut databases: Vec<ConfiguredDatabase> = Vec::new();
    for (index, section) in file.database.into_iter().enumerate() {
        let name = section.name.clone().unwrap_or_else(|| format!("database-{}", index + 1));
        ensure!(databases.iter().all(|other| other.options.name != name), "two databases have the name {name}");
        let url = section.url().with_context(|| name.clone())?;
        let DatabaseSection { name: given_name, schema, groups, consumer_groups, .. } = section;
        let groups = if groups.is_empty() { vec![DEFAULT_GROUP.to_owned()] } else { groups };
        let options = RelayDatabaseOptions { name: name.clone(), groups, consumer_groups, create_tables };
        let mut database = ConfiguredDatabase::new(&url, schema.as_deref(), options).context(name)?;
        if given_name.is_some() {
            database.location = None;
        }
        databases.push(database);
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
