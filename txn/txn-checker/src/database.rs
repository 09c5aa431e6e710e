//! Makes a pool from the URL of a service's database. No error quotes a URL, because it may have a password.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use clap::ValueEnum;
use sqlx::pool::PoolOptions;
use sqlx::{ConnectOptions, Connection, MySqlPool, PgPool, Pool, SqlitePool};
use url::Url;

/// sqlx tries a refused connection again for this long, and reports nothing meanwhile.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection stays with its server when a failover moves the address, so connections are replaced after this time.
const MAX_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
const MALFORMED: &str = "the database URL is malformed: name one host, check its options, and percent-encode special \
    characters in the password";

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Engine {
    Postgres,
    #[value(name = "mysql")]
    MySql,
    Sqlite,
}

pub(crate) enum AnyPool {
    Postgres(PgPool),
    MySql(MySqlPool),
    Sqlite(SqlitePool),
}

impl AnyPool {
    pub(crate) fn new(url: &str, schema: Option<&str>) -> Result<Self> {
        let is_jdbc = url.starts_with("jdbc:");
        let url = url.trim_start_matches("jdbc:");
        Ok(match engine(url)? {
            Engine::Postgres => {
                let mut url = if is_jdbc { from_postgres_jdbc(parse(url)?)? } else { parse(url)? };
                if let Some(schema) = schema {
                    let quoted = format!("\"{}\"", schema.replace('"', "\"\""));
                    url.query_pairs_mut().append_pair("options[search_path]", &quoted);
                }
                Self::Postgres(pool(url.as_str())?)
            }
            Engine::MySql => {
                let mut url = if is_jdbc { from_mysql_jdbc(parse(url)?)? } else { parse(url)? };
                if let Some(schema) = schema {
                    url.set_path(&format!("/{}", escape_percent(schema)));
                }
                Self::MySql(pool(url.as_str())?)
            }
            Engine::Sqlite => {
                ensure!(schema.is_none(), "SQLite has no schemas: leave the schema out");
                Self::Sqlite(pool(url)?)
            }
        })
    }
}

/// Parses a native or JDBC URL, and rejects the security options that sqlx would ignore.
fn parse(url: &str) -> Result<Url> {
    let url = Url::parse(url).map_err(|_| anyhow!(MALFORMED))?;
    for (name, value) in url.query_pairs() {
        if let Some(alternative) = unsupported_security_option(&name, &value) {
            bail!("the checker does not support the security option {name}: remove it, and use {alternative}");
        }
    }
    Ok(url)
}

fn engine(url: &str) -> Result<Engine> {
    // SQLAlchemy's URLs name a driver, as in postgresql+asyncpg://. sqlx ignores the scheme, except for SQLite.
    match url.split_once([':', '+']).map(|(scheme, _)| scheme) {
        Some("postgres" | "postgresql") => Ok(Engine::Postgres),
        Some("mysql" | "mariadb") => Ok(Engine::MySql),
        Some("sqlite") if url.starts_with("sqlite:") => Ok(Engine::Sqlite),
        _ => bail!(
            "the database URL must begin with postgres://, mysql:// or sqlite://, or be a JDBC URL for one of them"
        ),
    }
}

/// Removes the options of a JDBC URL, and returns them. Most of them tune Java's driver, and sqlx would log their values.
fn take_options(url: &mut Url) -> Result<BTreeMap<String, String>> {
    ensure!(url.host_str().is_some_and(|host| !host.contains(',')), MALFORMED);
    let options: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    url.set_query(None);
    Ok(options)
}

/// Returns what to use instead of a security option that sqlx cannot honour. Ignoring the option would make the
/// connection less secure than its URL says.
fn unsupported_security_option(name: &str, value: &str) -> Option<&'static str> {
    // libpq writes `channel_binding` where JDBC writes `channelBinding`.
    match (name.replace('_', "").to_ascii_lowercase().as_str(), value.to_ascii_lowercase().as_str()) {
        // These two factories verify no more than `sslmode` does. Others may read a Java trust store.
        ("sslfactory", "org.postgresql.ssl.libpqfactory" | "org.postgresql.ssl.nonvalidatingfactory") => None,
        ("channelbinding" | "gssencmode", "require") | ("sslfactory" | "sslhostnameverifier" | "requireauth", _) => {
            Some("sslmode=verify-full with sslrootcert=<PEM file of the CA>")
        }
        ("truststore" | "trustcertificatekeystoreurl" | "serverrsapublickeyfile" | "restrictedauth", _) => {
            Some("sslMode=VERIFY_IDENTITY with serverSslCert=<PEM file of the CA>")
        }
        ("keystore" | "clientcertificatekeystoreurl", _) => {
            Some("a mysql:// URL with ssl-mode=verify_identity, and PEM files in ssl-ca, ssl-cert and ssl-key")
        }
        // rustls offers TLS 1.2 and 1.3, so a list that allows 1.2 demands nothing stronger.
        ("tlsversions" | "enabledtlsprotocols" | "enabledsslprotocolsuites", list) if !list.contains("tlsv1.2") => {
            Some("the server's setting tls_version")
        }
        ("tlsciphersuites" | "enabledsslciphersuites", _) => Some("the server's cipher settings"),
        _ => None,
    }
}

/// Accepts each spelling of "true" in the JDBC drivers of PostgreSQL, MySQL and MariaDB. A missed one would weaken TLS.
fn is_true(flag: &str) -> bool {
    matches!(flag.to_ascii_lowercase().as_str(), "" | "1" | "true" | "yes")
}

fn from_postgres_jdbc(mut url: Url) -> Result<Url> {
    let options = take_options(&mut url)?;
    for (name, value) in &options {
        let (name, value) = match (name.as_str(), value.as_str()) {
            same @ ("user" | "password" | "options" | "sslmode" | "sslrootcert" | "sslcert" | "sslkey", _) => same,
            ("currentSchema", schemas) => ("options[search_path]", schemas),
            ("ssl", flag) if is_true(flag) && !options.contains_key("sslmode") => ("sslmode", "verify-full"),
            _ => continue,
        };
        url.query_pairs_mut().append_pair(name, value);
    }
    Ok(url)
}

fn from_mysql_jdbc(mut url: Url) -> Result<Url> {
    let options = take_options(&mut url)?;
    if let Some(user) = options.get("user") {
        url.set_username(&escape_percent(user)).map_err(|()| anyhow!(MALFORMED))?;
    }
    if let Some(password) = options.get("password") {
        url.set_password(Some(&escape_percent(password))).map_err(|()| anyhow!(MALFORMED))?;
    }
    if let Some(file) = options.get("serverSslCert") {
        url.query_pairs_mut().append_pair("ssl-ca", file);
    }
    let find =
        |name: &str| options.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str());
    let is_on = |name: &str| find(name).is_some_and(is_true);
    // MySQL's Connector/J spells the modes as sqlx does. The spellings of MariaDB's driver need translating.
    let mode = match find("sslMode") {
        Some("disable") => "disabled",
        Some("trust") => "required",
        Some("verify-ca") => "verify_ca",
        Some("verify-full") => "verify_identity",
        Some(mode) => mode,
        None if url.scheme() == "mariadb" && is_on("useSSL") => "verify_identity",
        None if is_on("verifyServerCertificate") => "verify_ca",
        None if is_on("requireSSL") => "required",
        None => "preferred",
    };
    url.query_pairs_mut().append_pair("ssl-mode", mode);
    Ok(url)
}

/// The setters of [`Url`] encode all other special characters.
fn escape_percent(text: &str) -> String {
    text.replace('%', "%25")
}

/// Returns a pool that has not connected yet. The SDK's own pools copy its options.
fn pool<DB: sqlx::Database>(url: &str) -> Result<Pool<DB>> {
    // The parser's error is left out, because it may quote a part of the password.
    let connect = url.parse::<<DB::Connection as Connection>::Options>().map_err(|_| anyhow!(MALFORMED))?;
    // A ping before each query would add a round trip to every message. A query on a broken connection is repeated.
    let options = PoolOptions::<DB>::new().test_before_acquire(false);
    let options = options.acquire_timeout(ACQUIRE_TIMEOUT).max_lifetime(MAX_CONNECTION_LIFETIME);
    // sqlx would log each tombstone that waits for an open transaction as a slow statement.
    Ok(options.connect_lazy_with(connect.disable_statement_logging()))
}
