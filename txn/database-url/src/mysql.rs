//! Translates the options of a MySQL or MariaDB URL into those of sqlx, which drops an unknown option without a word.

use url::Url;

use crate::error::UrlError;
use crate::ignored::require_harmless;
use crate::query::UrlOption;
use crate::tls::{TlsMode, TlsRequest, mode_name};

/// They configure sqlx's session. In other spellings, they are the settings of another driver.
const SESSION_OPTIONS: [&str; 5] = ["charset", "collation", "statement-cache-capacity", "time-zone", "timezone"];

/// The driver that a URL was written for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Driver {
    Native,
    MySqlJdbc,
    MariaDbJdbc,
}

impl Driver {
    pub(crate) fn of(scheme: &str, is_jdbc: bool) -> Self {
        match scheme {
            _ if !is_jdbc => Self::Native,
            "mariadb" => Self::MariaDbJdbc,
            _ => Self::MySqlJdbc,
        }
    }

    /// Returns what `useSSL=true` asks for.
    fn use_ssl_mode(self) -> TlsMode {
        match self {
            Self::Native => TlsMode::Required,
            Self::MySqlJdbc => TlsMode::Preferred,
            Self::MariaDbJdbc => TlsMode::VerifyFull,
        }
    }
}

/// Adds the options to a URL that has none. `schema` replaces its database.
pub(crate) fn apply(
    url: &mut Url,
    options: &[UrlOption],
    driver: Driver,
    schema: Option<&str>,
) -> Result<(), UrlError> {
    let is_jdbc = driver != Driver::Native;
    let mut tls = TlsRequest::default();
    let mut pairs = Vec::new();
    for option in options {
        let value = option.value.as_str();
        match option.key.as_str() {
            "sslmode" => tls.mode = Some(TlsMode::parse(option)?),
            "tls" | "ssl" => tls.read_flag(option, TlsMode::VerifyFull, Some(TlsMode::Disabled))?,
            "usessl" => tls.read_flag(option, driver.use_ssl_mode(), Some(TlsMode::Disabled))?,
            "requiressl" => tls.read_flag(option, TlsMode::Required, None)?,
            "verifyservercertificate" | "sslverifycert" => tls.read_flag(option, TlsMode::VerifyCa, None)?,
            "sslverifyidentity" | "sslverifyservercert" => tls.read_flag(option, TlsMode::VerifyFull, None)?,
            "sslaccept" if value == "strict" => tls.imply(TlsMode::VerifyFull),
            "sslca" | "sslrootcert" | "serversslcert" => pairs.push(("ssl-ca", value)),
            "sslcert" | "sslkey" | "socket" => pairs.push((option.key.as_str(), value)),
            "unixsocket" => pairs.push(("socket", value)),
            "tlssniservername" => pairs.push(("tls-sni-servername", value)),
            "user" => url.set_username(&escape_percent(value)).map_err(|()| UrlError::Malformed)?,
            "password" => url.set_password(Some(&escape_percent(value))).map_err(|()| UrlError::Malformed)?,
            _ if !is_jdbc && SESSION_OPTIONS.contains(&option.name.as_str()) => {
                pairs.push((option.name.as_str(), value))
            }
            _ => require_harmless(option)?,
        }
    }
    let has_ca = pairs.iter().any(|(name, _)| *name == "ssl-ca");
    let names = ["disabled", "preferred", "required", "verify_identity"];
    pairs.push(("sslmode", mode_name(tls.requested(is_jdbc), has_ca, names)?));
    url.query_pairs_mut().extend_pairs(pairs);
    if let Some(schema) = schema {
        url.set_path(&format!("/{}", escape_percent(schema)));
    }
    Ok(())
}

/// The setters of [`Url`] encode all other special characters.
fn escape_percent(text: &str) -> String {
    text.replace('%', "%25")
}
