//! Reads the engine, the hosts and the path from the text of a database URL.

use anyhow::{Result, bail};

pub(super) const MALFORMED: &str = "the database URL is malformed: check its hosts and options, and percent-encode special \
    characters in the password";

#[derive(Clone, Copy)]
pub(super) enum Engine {
    Postgres,
    MySql,
    Sqlite,
}

pub(super) fn engine(url: &str) -> Result<Engine> {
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
pub(super) fn split_hosts(url: &str) -> Vec<String> {
    let Some((scheme, rest)) = url.split_once("://") else { return vec![url.to_owned()] };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    hosts.split(',').map(|host| format!("{scheme}://{user}{host}{path}")).collect()
}

/// The setters of [`url::Url`] encode all other special characters.
pub(super) fn escape_percent(text: &str) -> String {
    text.replace('%', "%25")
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
