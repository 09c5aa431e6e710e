//! Decides which options of a URL reach sqlx. It adds the schema, and rejects a security option that sqlx would ignore.

use anyhow::{Result, anyhow, bail};
use url::Url;

use super::jdbc::{from_mysql_jdbc, from_postgres_jdbc};
use super::syntax::{MALFORMED, escape_percent};

/// The options of a PostgreSQL URL that sqlx knows, beside `options[NAME]`. It would log any other with its value.
#[rustfmt::skip]
const POSTGRES_OPTIONS: [&str; 18] = [
    "application_name", "dbname", "host", "hostaddr", "options", "password", "port", "ssl-ca", "ssl-cert", "ssl-key", "ssl-mode",
    "ssl-root-cert", "sslcert", "sslkey", "sslmode", "sslrootcert", "statement-cache-capacity", "user",
];

pub(super) fn postgres_url(url: Url, is_jdbc: bool, schema: Option<&str>) -> Result<String> {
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

pub(super) fn mysql_url(url: Url, is_jdbc: bool, schema: Option<&str>) -> Result<String> {
    let mut url = if is_jdbc { from_mysql_jdbc(url)? } else { url };
    if let Some(schema) = schema {
        url.set_path(&format!("/{}", escape_percent(schema)));
    }
    Ok(url.into())
}

/// Parses a native or JDBC URL, and rejects the security options that sqlx would ignore.
pub(super) fn parse(url: &str) -> Result<Url> {
    let url = Url::parse(url).map_err(|_| anyhow!(MALFORMED))?;
    for (name, value) in url.query_pairs() {
        if let Some(alternative) = unsupported_security_option(&name, &value) {
            bail!("the relay does not support the security option {name}: remove it, and use {alternative}");
        }
    }
    Ok(url)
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
