//! Translates the options of a JDBC URL into those of sqlx.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use url::Url;

use super::syntax::{MALFORMED, escape_percent};

/// Removes the options of a JDBC URL, and returns them. Most of them tune Java's driver, and sqlx would log their values.
fn take_options(url: &mut Url) -> Result<BTreeMap<String, String>> {
    ensure!(url.has_host(), MALFORMED);
    let options: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    url.set_query(None);
    Ok(options)
}

/// Accepts each spelling of "true" in the JDBC drivers of PostgreSQL, MySQL and MariaDB. A missed one would weaken TLS.
fn is_true(flag: &str) -> bool {
    matches!(flag.to_ascii_lowercase().as_str(), "" | "1" | "true" | "yes")
}

pub(super) fn from_postgres_jdbc(mut url: Url) -> Result<Url> {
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

pub(super) fn from_mysql_jdbc(mut url: Url) -> Result<Url> {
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
