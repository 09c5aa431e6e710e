//! Translates a database URL, as libpq, JDBC and other drivers take it, into the URLs that mean the same to sqlx.
//!
//! An option that changes where data goes, or who is trusted, is obeyed or rejected. Only options that are listed as harmless are
//! ignored.

mod error;
mod ignored;
mod mysql;
mod postgres;
mod query;
mod syntax;
mod tls;

use url::Url;

pub use error::UrlError;
pub use syntax::{Engine, location};

/// A database's URL, with only options that sqlx obeys.
pub struct DatabaseUrl {
    pub engine: Engine,
    /// One URL for each host. There is at least one.
    pub hosts: Vec<String>,
}

impl DatabaseUrl {
    /// Takes a URL with the scheme `postgres`, `mysql`, `sqlite` or `jdbc`, and the schema of the tables if it is not the URL's
    /// default. For PostgreSQL, it also reads libpq's variables.
    ///
    /// # Errors
    ///
    /// Fails if the URL is malformed, contradicts `schema`, or has an option that sqlx cannot obey.
    pub fn parse(text: &str, schema: Option<&str>) -> Result<Self, UrlError> {
        let (text, is_jdbc) = syntax::trim(text);
        let engine = syntax::engine(text)?;
        let scheme = match engine {
            Engine::Postgres => "postgres",
            Engine::MySql => "mysql",
            Engine::Sqlite if schema.is_some() => return Err(UrlError::SchemaOnSqlite),
            // sqlx rejects the options of SQLite that it does not know.
            Engine::Sqlite => return Ok(Self { engine, hosts: vec![text.to_owned()] }),
        };
        // As in libpq, a `#` does not end the options.
        let (address, query) = text.split_once('?').unwrap_or((text, ""));
        let (given_scheme, address) =
            address.split_once("://").filter(|(given, _)| !given.contains(':')).ok_or(UrlError::Malformed)?;
        // JDBC and SQLAlchemy decode their options as a form.
        let options = query::parse(query, is_jdbc || given_scheme.contains('+'))?;
        let mut hosts = Vec::new();
        for host in syntax::split_hosts(address) {
            let mut url = Url::parse(&format!("{scheme}://{host}")).map_err(|_| UrlError::Malformed)?;
            // JDBC's `address=(host=db)(password=…)` would pass for a host's name, which is shown to others.
            let has_options = url.host_str().is_some_and(|name| name.contains(['(', '=']));
            if has_options || url.fragment().is_some() || (is_jdbc && !url.has_host()) {
                return Err(UrlError::Malformed);
            }
            if engine == Engine::Postgres {
                postgres::apply(&mut url, &options, is_jdbc, schema)?;
            } else {
                mysql::apply(&mut url, &options, mysql::Driver::of(given_scheme, is_jdbc), schema)?;
            }
            hosts.push(url.into());
        }
        Ok(Self { engine, hosts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the value that sqlx reads for an option.
    fn option(url: &str, schema: Option<&str>, name: &str) -> String {
        let parsed = DatabaseUrl::parse(url, schema).unwrap_or_else(|error| panic!("{url}: {error}"));
        let translated = Url::parse(&parsed.hosts[0]).unwrap();
        let values = translated.query_pairs().filter(|(key, _)| key == name);
        values.last().map(|(_, value)| value.into_owned()).unwrap_or_default()
    }

    #[test]
    fn tls_mode_is_that_of_the_driver_whose_option_it_is() {
        for (url, expected) in [
            ("postgres://db/shop?ssl=true", "require"),
            ("postgres://db/shop?sslmode=allow", "prefer"),
            ("postgres://db/shop?sslrootcert=system", "verify-full"),
            ("postgres://db/shop?sslmode=require&sslaccept=strict", "verify-full"),
            ("postgres://db/shop?sslmode=disable&sslrootcert=ca.pem", "disable"),
            ("postgres://db/shop?password=a#b&sslmode=verify-full", "verify-full"),
            ("postgresql+asyncpg://db/shop?ssl=verify-full", "verify-full"),
            ("jdbc:postgresql://db/shop?ssl", "verify-full"),
            ("jdbc:postgresql://db/shop?ssl=true&sslmode=require&tcpKeepAlive=true", "require"),
            ("mysql://db/shop?parseTime=true&loc=Local", "preferred"),
            ("mysql://db/shop?tls=true", "verify_identity"),
            ("mysql://db/shop?tls=skip-verify", "required"),
            ("mysql://db/shop?tls=false&ssl-mode=REQUIRED", "required"),
            ("mysql://db/shop?ssl=true", "verify_identity"),
            ("mysql://db/shop?useSSL=true", "required"),
            ("mysql://db/shop?sslMode=VERIFY_IDENTITY", "verify_identity"),
            ("mysql+pymysql://db/shop?ssl_ca=ca.pem&ssl_verify_cert=true&ssl_verify_identity=true", "verify_identity"),
            ("jdbc:mysql://db/shop?useSSL=false&allowPublicKeyRetrieval=true&serverTimezone=UTC", "disabled"),
            ("jdbc:mysql://db/shop?useSSL=true", "preferred"),
            ("jdbc:mysql://db/shop?useSSL=true&requireSSL=true", "required"),
            ("jdbc:mariadb://db/shop?useSsl=true", "verify_identity"),
            ("jdbc:mariadb://db/shop?sslMode=trust", "required"),
        ] {
            assert_eq!(option(url, None, "sslmode"), expected, "{url}");
        }
    }

    #[test]
    fn verification_without_the_name_is_rejected() {
        for url in [
            "postgres://db/shop?sslmode=verify-ca",
            "postgres://db/shop?sslmode=prefer&sslrootcert=ca.pem",
            "postgres://db/shop?sslmode=require&sslrootcert=system",
            "mysql://db/shop?ssl-ca=ca.pem",
            "jdbc:mysql://db/shop?verifyServerCertificate=true",
            "jdbc:mariadb://db/shop?sslMode=verify-ca&serverSslCert=ca.pem",
        ] {
            assert_eq!(DatabaseUrl::parse(url, None).err(), Some(UrlError::WeakVerification), "{url}");
        }
    }

    #[test]
    fn option_that_cannot_be_obeyed_is_named_without_its_value() {
        for (address, name) in [
            ("postgres://db/shop", "service"),
            ("postgres://db/shop", "sslcrl"),
            ("postgres://db/shop", "sslmode"),
            ("postgres://db/shop", "role"),
            ("postgres://db/shop", "target_session_attrs"),
            ("postgres://db/shop", "ssl_min_protocol_version"),
            ("jdbc:postgresql://db/shop", "socketFactory"),
            ("mysql://db/shop", "tls"),
            ("mysql://db/shop", "ssl"),
            ("mysql://db/shop", "schema"),
            ("mysql://db/shop", "serverPubKey"),
            ("jdbc:mysql://db/shop", "socksProxyHost"),
        ] {
            let error = DatabaseUrl::parse(&format!("{address}?{name}=hunter2"), None).err().expect(name).to_string();
            assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn rest_of_a_password_is_not_named_as_an_option() {
        for url in [
            "postgres://db/shop?password=a&hunter2",
            "mysql://shop:12?hunter=2@db/shop",
            "jdbc:mysql://address=(host=db)(password=hunter2)/shop",
        ] {
            assert_eq!(DatabaseUrl::parse(url, None).err(), Some(UrlError::Malformed), "{url}");
        }
    }

    #[test]
    fn plus_is_a_space_only_for_drivers_that_decode_forms() {
        for (url, name, expected) in [
            ("postgres://db/shop?password=Xk+9%20b", "password", "Xk+9 b"),
            ("jdbc:postgresql://db/shop?password=Xk+9%2Bb", "password", "Xk 9+b"),
            ("postgresql+psycopg://db/shop?password=Xk+9%2Bb", "password", "Xk 9+b"),
            ("postgres://db/shop?options=-c+jit%3Doff", "options", "-c jit=off"),
            ("postgres://db/shop?options=-c%20timezone=Etc/GMT+3", "options", "-c timezone=Etc/GMT+3"),
        ] {
            assert_eq!(option(url, None, name), expected, "{url}");
        }
    }

    #[test]
    fn schema_must_be_on_the_search_path_of_the_url() {
        for query in [
            "search_path=Billing,%20public",
            "currentSchema=%22a,b%22,billing",
            "schema=billing&search_path=billing",
            "options=-c%20search_path%3Dtenant,%5C%20billing",
            "options=-csearch_path%3Dbilling",
            "options=--search-path%3Dbilling",
            "options[search_path]=billing",
        ] {
            let url = format!("postgres://db/shop?{query}");
            assert_eq!(option(&url, Some("billing"), "options[search_path]"), "\"billing\"", "{url}");
            let error = DatabaseUrl::parse(&url, Some("stock")).err();
            assert_eq!(error, Some(UrlError::SchemaNotOnPath("stock".to_owned())), "{url}");
        }
    }

    #[test]
    fn url_with_two_search_paths_is_rejected() {
        let error = DatabaseUrl::parse("postgres://db/shop?schema=Billing&search_path=Billing", None).err();
        assert_eq!(error, Some(UrlError::SeveralSearchPaths));
    }
}
