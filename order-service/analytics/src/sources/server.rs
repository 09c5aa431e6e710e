//! Takes the URL of a database server apart, as sqlx reads it, for the libraries that follow its log.

use percent_encoding::percent_decode_str;
use reqwest::Url;
use shop_platform::database;

use crate::feed::FeedError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DatabaseUrlParts {
    pub(super) host: String,
    pub(super) port: Option<u16>,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) database: String,
    /// MySQL's socket file, or PostgreSQL's directory of sockets.
    pub(super) socket: Option<String>,
    pub(super) tls: TlsSettings,
}

/// Each mode demands more than the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TlsMode {
    Disabled,
    Preferred,
    Required,
    VerifyIdentity,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TlsSettings {
    pub(super) mode: TlsMode,
    pub(super) root_certificate: Option<String>,
    pub(super) client_certificate: Option<String>,
    pub(super) client_key: Option<String>,
    /// The name in the server's certificate, if it is not the host.
    pub(super) server_name: Option<String>,
}

impl DatabaseUrlParts {
    pub(super) fn parse(url: &str) -> Result<DatabaseUrlParts, FeedError> {
        // The errors say nothing of the URL, which may have a password.
        let url = database::driver_url(url).map_err(|error| FeedError::Fatal(format!("SOURCE_URL: {error}")))?;
        let url = Url::parse(&url).map_err(|error| FeedError::Fatal(format!("SOURCE_URL is not a URL: {error}")))?;
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let setting = |names: &[&str]| {
            let values = url.query_pairs().filter(|(key, _)| names.contains(&&**key));
            values.last().map(|(_, value)| value.into_owned())
        };
        // PostgreSQL's clients take from the environment what the URL leaves out.
        let variable = |name: &str| if url.scheme().starts_with("postgres") { std::env::var(name).ok() } else { None };
        let host = url.host_str().filter(|host| !host.is_empty()).map(|host| decode(host.trim_matches(['[', ']'])));
        let host = setting(&["host"]).or(host).or_else(|| variable("PGHOST"));
        let port = setting(&["port"]).or(url.port().map(|port| port.to_string())).or_else(|| variable("PGPORT"));
        let socket = setting(&["socket"]).or_else(|| host.clone().filter(|host| host.starts_with('/')));
        let host = host.filter(|host| !host.starts_with('/')).unwrap_or_else(|| "localhost".to_owned());
        let (host, server_name) = match setting(&["hostaddr"]).or_else(|| variable("PGHOSTADDR")) {
            Some(address) => (address, Some(host)),
            None => (host, setting(&["tls-sni-servername"])),
        };
        let mode = setting(&["sslmode"]);
        let root_certificate = setting(&["sslrootcert", "ssl-ca"]);
        Ok(DatabaseUrlParts {
            socket,
            host,
            port: port.and_then(|port| port.parse().ok()),
            user: (!url.username().is_empty()).then(|| decode(url.username())),
            password: setting(&["password"]).or(url.password().map(decode)).or_else(|| variable("PGPASSWORD")),
            database: decode(url.path().trim_start_matches('/')),
            tls: TlsSettings {
                mode: mode.as_deref().map_or(Ok(TlsMode::Preferred), TlsMode::parse)?,
                root_certificate: root_certificate.or_else(|| variable("PGSSLROOTCERT")),
                client_certificate: setting(&["sslcert"]).or_else(|| variable("PGSSLCERT")),
                client_key: setting(&["sslkey"]).or_else(|| variable("PGSSLKEY")),
                server_name,
            },
        })
    }
}

impl TlsMode {
    /// Reads the names of PostgreSQL and of MySQL.
    fn parse(name: &str) -> Result<TlsMode, FeedError> {
        match name {
            "disable" | "disabled" => Ok(TlsMode::Disabled),
            "prefer" | "preferred" => Ok(TlsMode::Preferred),
            "require" | "required" => Ok(TlsMode::Required),
            "verify-full" | "verify_identity" => Ok(TlsMode::VerifyIdentity),
            _ => Err(FeedError::Fatal(format!("SOURCE_URL has the unknown TLS mode {name:?}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_the_server_as_sqlx_understands_it() {
        let cases = [
            ("mysql://shop:p%40ss@db.example:3307/shop", "db.example", Some(3307), Some("p@ss"), None),
            ("postgres://shop@[::1]/shop?port=5433&password=secret", "::1", Some(5433), Some("secret"), None),
            ("postgres://shop@db/shop?hostaddr=127.0.0.1&password=Xk+9ab", "127.0.0.1", None, Some("Xk+9ab"), None),
            ("mysql://root@localhost/shop?socket=/tmp/socket", "localhost", None, None, Some("/tmp/socket")),
            (
                "postgres://root@localhost/shop?host=/tmp/pg&options=-c%20a%3Db",
                "localhost",
                None,
                None,
                Some("/tmp/pg"),
            ),
        ];
        for (url, host, port, password, socket) in cases {
            let server = DatabaseUrlParts::parse(url).unwrap();
            let got = (server.host.as_str(), server.port, server.password.as_deref(), server.socket.as_deref());
            assert_eq!(got, (host, port, password, socket), "{url}");
        }
        assert!(DatabaseUrlParts::parse("no url").is_err());
    }

    #[test]
    fn a_url_names_the_tls_mode_as_sqlx_understands_it() {
        let cases = [
            ("mysql://db/shop", Some(TlsMode::Preferred)),
            ("mysql://db/shop?ssl-mode=REQUIRED", Some(TlsMode::Required)),
            ("mysql://db/shop?ssl-mode=disabled&sslmode=verify_identity", Some(TlsMode::VerifyIdentity)),
            ("mysql://db/shop?tls=true", Some(TlsMode::VerifyIdentity)),
            ("postgres://db/shop?sslmode=verify-ca", None),
            ("postgres://db/shop?sslmode=yes", None),
        ];
        for (url, mode) in cases {
            assert_eq!(DatabaseUrlParts::parse(url).ok().map(|server| server.tls.mode), mode, "{url}");
        }
    }
}
