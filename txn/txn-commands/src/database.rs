//! Makes a pool from the URL of a service's database. No error quotes a URL, because it may have a password.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use sqlx::pool::PoolOptions;
use sqlx::{ConnectOptions, Connection, Executor, Pool, SqlitePool};
use url::Url;

/// sqlx tries a refused connection again for this long, and reports nothing meanwhile.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection stays with its server when a failover moves the address, so connections are replaced after this time.
const MAX_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
const MALFORMED: &str = "the database URL is malformed: check its hosts and options, and percent-encode special \
    characters in the password";
/// The options of a PostgreSQL URL that sqlx knows, beside `options[NAME]`. It would log any other with its value.
#[rustfmt::skip]
const POSTGRES_OPTIONS: [&str; 18] = [
    "application_name", "dbname", "host", "hostaddr", "options", "password", "port", "ssl-ca", "ssl-cert", "ssl-key", "ssl-mode",
    "ssl-root-cert", "sslcert", "sslkey", "sslmode", "sslrootcert", "statement-cache-capacity", "user",
];

#[derive(Clone, Copy)]
enum Engine {
    Postgres,
    MySql,
    Sqlite,
}

#[derive(Clone)]
pub(crate) enum AnyPool {
    #[cfg(feature = "postgres")]
    Postgres(sqlx::PgPool),
    #[cfg(feature = "mysql")]
    MySql(sqlx::MySqlPool),
    Sqlite(SqlitePool),
}

/// Evaluates `$body` with the pool of any engine.
macro_rules! with_pool {
    ($any:expr, $pool:ident => $body:expr) => {
        match $any {
            #[cfg(feature = "postgres")]
            $crate::database::AnyPool::Postgres($pool) => $body,
            #[cfg(feature = "mysql")]
            $crate::database::AnyPool::MySql($pool) => $body,
            $crate::database::AnyPool::Sqlite($pool) => $body,
        }
    };
}
pub(crate) use with_pool;

/// A pool that connects to one of a URL's hosts at a time. It has not connected yet.
#[derive(Clone)]
pub(crate) struct HostPool {
    pub(crate) pool: AnyPool,
    pub(crate) host_count: usize,
    /// Points the pool's new connections at the next host.
    pub(crate) switch_host: Arc<dyn Fn() + Send + Sync>,
}

impl HostPool {
    pub(crate) fn new(url: &str, schema: Option<&str>) -> Result<Self> {
        let is_jdbc = url.starts_with("jdbc:");
        let url = url.trim_start_matches("jdbc:");
        let engine = engine(url)?;
        if let Engine::Sqlite = engine {
            ensure!(schema.is_none(), "SQLite has no schemas: leave the schema out");
            return host_pool(&[url.to_owned()], AnyPool::Sqlite);
        }
        let mut urls = Vec::new();
        for url in split_hosts(url) {
            let url = parse(&url)?;
            urls.push(if let Engine::Postgres = engine {
                postgres_url(url, is_jdbc, schema)?
            } else {
                mysql_url(url, is_jdbc, schema)?
            });
        }
        match engine {
            #[cfg(feature = "postgres")]
            Engine::Postgres => host_pool(&urls, AnyPool::Postgres),
            #[cfg(feature = "mysql")]
            Engine::MySql => host_pool(&urls, AnyPool::MySql),
            _ => bail!(
                "this `mq` was built for the demo, and relays only SQLite: `make mq` builds target/release/mq with the drivers of \
                 PostgreSQL and MySQL"
            ),
        }
    }

    /// Moves to the first host that accepts a write. With one host it does nothing, so that the caller gets that host's error.
    pub(crate) async fn find_primary(&self) -> Result<()> {
        if self.host_count == 1 {
            return Ok(());
        }
        let mut errors = Vec::new();
        for number in 1..=self.host_count {
            match Box::pin(self.is_writable()).await {
                Ok(true) => return Ok(()),
                Ok(false) => errors.push(format!("host {number} is read-only")),
                Err(error) => errors.push(format!("host {number}: {error}")),
            }
            (self.switch_host)();
        }
        bail!("no host of the database URL is a primary: {}", errors.join("; "))
    }

    async fn is_writable(&self) -> sqlx::Result<bool> {
        let sql = match self.pool {
            #[cfg(feature = "postgres")]
            AnyPool::Postgres(_) => "SELECT 1 WHERE NOT pg_is_in_recovery()",
            #[cfg(feature = "mysql")]
            AnyPool::MySql(_) => "SELECT 1 FROM DUAL WHERE CONCAT(@@read_only) IN ('0', 'OFF')",
            AnyPool::Sqlite(_) => "SELECT 1",
        };
        with_pool!(&self.pool, pool => {
            let mut connection = Box::pin(pool.acquire()).await?.detach();
            let is_writable = connection.fetch_optional(sql).await?.is_some();
            connection.close().await.map(|()| is_writable)
        })
    }
}

/// Returns the hosts and the path of a URL, without its login and its options. `None`: they might have a part of the password.
pub(crate) fn location(url: &str) -> Option<String> {
    let (_, rest) = url.trim_start_matches("jdbc:").split_once(':')?;
    let rest = rest.trim_start_matches("//");
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if path.contains('@') {
        return None;
    }
    let hosts = authority.rsplit('@').next()?;
    Some(format!("{hosts}{}", path.split(['?', '#', ';']).next()?))
}

/// Returns one URL for each host of `scheme://user@host:port,host:port/database`, the form that libpq and JDBC drivers take.
fn split_hosts(url: &str) -> Vec<String> {
    let Some((scheme, rest)) = url.split_once("://") else { return vec![url.to_owned()] };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    hosts.split(',').map(|host| format!("{scheme}://{user}{host}{path}")).collect()
}

fn postgres_url(url: Url, is_jdbc: bool, schema: Option<&str>) -> Result<String> {
    let mut url = if is_jdbc { from_postgres_jdbc(url)? } else { url };
    let options: Vec<_> = url.query_pairs().into_owned().collect();
    url.query_pairs_mut().clear();
    for (name, value) in options {
        if POSTGRES_OPTIONS.contains(&name.as_str()) || (name.starts_with("options[") && name.ends_with(']')) {
            url.query_pairs_mut().append_pair(&name, &value);
        } else if name != "target_session_attrs" {
            // That option asks for the primary, which the relay always looks for.
            tracing::warn!(name, "the relay ignores an option of the database URL");
        }
    }
    if let Some(schema) = schema {
        let quoted = format!("\"{}\"", schema.replace('"', "\"\""));
        url.query_pairs_mut().append_pair("options[search_path]", &quoted);
    }
    Ok(url.into())
}

fn mysql_url(url: Url, is_jdbc: bool, schema: Option<&str>) -> Result<String> {
    let mut url = if is_jdbc { from_mysql_jdbc(url)? } else { url };
    if let Some(schema) = schema {
        url.set_path(&format!("/{}", escape_percent(schema)));
    }
    Ok(url.into())
}

/// Parses a native or JDBC URL, and rejects the security options that sqlx would ignore.
fn parse(url: &str) -> Result<Url> {
    let url = Url::parse(url).map_err(|_| anyhow!(MALFORMED))?;
    for (name, value) in url.query_pairs() {
        if let Some(alternative) = unsupported_security_option(&name, &value) {
            bail!("the relay does not support the security option {name}: remove it, and use {alternative}");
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
    ensure!(url.has_host(), MALFORMED);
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
        ("sslpassword", _) => Some("sslkey=<PEM file of a key that is not encrypted>"),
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

/// The SDK's own connections copy the options of this pool.
fn host_pool<DB: sqlx::Database>(urls: &[String], wrap: fn(Pool<DB>) -> AnyPool) -> Result<HostPool> {
    let mut hosts = Vec::new();
    for url in urls {
        // The parser's error is left out, because it may quote a part of the password.
        let host = url.parse::<<DB::Connection as Connection>::Options>().map_err(|_| anyhow!(MALFORMED))?;
        // sqlx would log each statement that waits for a lock as slow.
        hosts.push(host.disable_statement_logging());
    }
    // A ping before each query would add a round trip to every message. A query on a broken connection is repeated.
    let options = PoolOptions::<DB>::new().test_before_acquire(false);
    let options = options.acquire_timeout(ACQUIRE_TIMEOUT).max_lifetime(MAX_CONNECTION_LIFETIME);
    let pool = options.connect_lazy_with(hosts[0].clone());
    let switched = pool.clone();
    let switches = AtomicUsize::new(0);
    let switch_host = move || {
        let next = switches.fetch_add(1, Ordering::Relaxed) + 1;
        switched.set_connect_options(hosts[next % hosts.len()].clone());
    };
    Ok(HostPool { pool: wrap(pool), host_count: urls.len(), switch_host: Arc::new(switch_host) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_has_no_password() {
        for (url, expected) in [
            ("postgres://shop:secret@db1:5432,db2/shop?password=secret", Some("db1:5432,db2/shop")),
            ("jdbc:mysql://db0/orders?password=secret", Some("db0/orders")),
            ("sqlite://shop.db?mode=rwc", Some("shop.db")),
            ("postgres://shop:12/secret@db1/shop", None),
        ] {
            assert_eq!(location(url).as_deref(), expected, "{url}");
        }
    }
}
