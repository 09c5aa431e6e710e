//! Reads the engine, the hosts and the path from the text of a database URL.

use crate::error::UrlError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Postgres,
    /// MySQL or MariaDB.
    MySql,
    Sqlite,
}

/// Returns the URL without the prefix `jdbc:`, and whether it had that. A variable that holds a whole file ends with its line break.
pub(crate) fn trim(url: &str) -> (&str, bool) {
    (url.trim_start_matches("jdbc:").trim_end_matches(['\r', '\n']), url.starts_with("jdbc:"))
}

pub(crate) fn engine(url: &str) -> Result<Engine, UrlError> {
    // SQLAlchemy's URLs name a driver, as in postgresql+asyncpg://.
    match url.split_once([':', '+']).map(|(scheme, _)| scheme) {
        Some("postgres" | "postgresql") => Ok(Engine::Postgres),
        Some("mysql" | "mariadb") => Ok(Engine::MySql),
        Some("sqlite") if url.starts_with("sqlite:") => Ok(Engine::Sqlite),
        _ => Err(UrlError::UnknownScheme),
    }
}

/// Returns the hosts and the path of a URL, without its login and its options. `None`: they might have a part of the password.
#[must_use]
pub fn location(url: &str) -> Option<String> {
    let (_, rest) = trim(url).0.split_once(':')?;
    let rest = rest.trim_start_matches("//");
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if path.contains('@') {
        return None;
    }
    let hosts = authority.rsplit('@').next()?;
    Some(format!("{hosts}{}", path.split(['?', '#', ';']).next()?))
}

/// Returns one address for each host of `user@host:port,host:port/database`, the form that libpq and JDBC drivers take.
pub(crate) fn split_hosts(address: &str) -> Vec<String> {
    let (authority, path) = address.split_at(address.find(['/', '#']).unwrap_or(address.len()));
    let (user, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    hosts.split(',').map(|host| format!("{user}{host}{path}")).collect()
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
