//! Who a client is and whom it trusts: its credentials and its TLS options, given in code or by the environment.

use std::net::IpAddr;
use std::path::Path;

use mq_auth::Credentials;
use mq_net::Connector;
#[cfg(feature = "tls")]
use mq_net::{DEFAULT_NODE_NAME, TlsConnector};

const ACCESS_KEY: &str = "MQ_ACCESS_KEY";
const SECRET_KEY: &str = "MQ_SECRET_KEY";
const SECRET_KEY_FILE: &str = "MQ_SECRET_KEY_FILE";
const TLS: &str = "MQ_TLS";
const CA_FILE: &str = "MQ_CA_FILE";
const CERT_FILE: &str = "MQ_CERT_FILE";
const KEY_FILE: &str = "MQ_KEY_FILE";
const NODE_NAME: &str = "MQ_NODE_NAME";
const ALLOW_PLAINTEXT: &str = "MQ_ALLOW_PLAINTEXT";

/// The byte order mark and the line break that a variable has if it holds a whole file.
const FILE_FRAMING: [char; 3] = ['\u{feff}', '\r', '\n'];

/// Each variable, and another one that must be set with it.
const REQUIRED_WITH: [(&str, &str); 6] = [
    (SECRET_KEY, ACCESS_KEY),
    (SECRET_KEY_FILE, ACCESS_KEY),
    (CERT_FILE, KEY_FILE),
    (KEY_FILE, CERT_FILE),
    (CERT_FILE, CA_FILE),
    (NODE_NAME, CERT_FILE),
];

/// The credentials and the TLS options of a client. The default sends unsigned requests in plain text.
#[derive(Clone, Debug, Default)]
pub struct SecurityOptions {
    credentials: Option<Credentials>,
    /// `None`: plain text.
    tls: Option<Connector>,
    allows_plaintext: bool,
}

/// Why security options cannot be read or used. No text contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecurityError {
    /// The environment has only a part of what belongs together.
    #[error("{set} is set, but {missing} is not; set both or neither")]
    Incomplete {
        /// The variable that is set.
        set: &'static str,
        /// The variable that is missing.
        missing: &'static str,
    },
    /// The value of a variable, or the file that it names, cannot be used.
    #[error("{variable}: {reason}")]
    Invalid {
        /// The variable.
        variable: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// Credentials would leave this machine unencrypted.
    #[error(
        "credentials are sent without TLS only to loopback addresses; set MQ_CA_FILE or MQ_TLS=true to use TLS, or \
         MQ_ALLOW_PLAINTEXT=true if the cluster has none (in code: `SecurityOptions::tls` or `allow_plaintext`)"
    )]
    Plaintext,
}

impl SecurityOptions {
    /// The variables that [`from_env`](Self::from_env) reads.
    pub const VARIABLES: [&str; 9] =
        [ACCESS_KEY, SECRET_KEY, SECRET_KEY_FILE, TLS, CA_FILE, CERT_FILE, KEY_FILE, NODE_NAME, ALLOW_PLAINTEXT];

    /// Reads the options from the environment. A variable that is empty counts as not set, and a line break at its end is ignored.
    ///
    /// | variable | meaning |
    /// |---|---|
    /// | `MQ_ACCESS_KEY` | the user's name |
    /// | `MQ_SECRET_KEY` or `MQ_SECRET_KEY_FILE` | the user's secret, or a file that contains it |
    /// | `MQ_TLS` | `true` turns TLS on, and trusts the system's CAs |
    /// | `MQ_CA_FILE` | turns TLS on whatever `MQ_TLS` says, and names the PEM file of the only CAs to trust |
    /// | `MQ_CERT_FILE`, `MQ_KEY_FILE`, `MQ_NODE_NAME` | a node's certificate and key, and the node name unless it is the default |
    /// | `MQ_ALLOW_PLAINTEXT` | `true` or `false`: see [`allow_plaintext`](Self::allow_plaintext) |
    ///
    /// # Errors
    ///
    /// [`SecurityError::Incomplete`] if a variable lacks its counterpart. [`SecurityError::Invalid`] if a file cannot be
    /// used, or if TLS is turned on without the cargo feature `tls`.
    pub fn from_env() -> Result<Self, SecurityError> {
        Self::from_variables(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }

    /// Reads the variables of [`from_env`](Self::from_env) from another source, such as a configuration file.
    ///
    /// # Errors
    ///
    /// Fails as [`from_env`](Self::from_env) does.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, SecurityError> {
        let variable = |name: &str| {
            let value = lookup(name)?;
            Some(value.trim_matches(FILE_FRAMING).to_owned()).filter(|value| !value.is_empty())
        };
        for (set, missing) in REQUIRED_WITH {
            if variable(set).is_some() && variable(missing).is_none() {
                return Err(SecurityError::Incomplete { set, missing });
            }
        }
        let switch = |name: &'static str| match variable(name).as_deref() {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(invalid(name, "the value must be true or false")),
        };
        let allows_plaintext = switch(ALLOW_PLAINTEXT)?;
        let credentials = match variable(ACCESS_KEY) {
            Some(access_key) => Some(Credentials::new(access_key, read_secret(&variable)?)),
            None => None,
        };
        let tls = match (variable(CA_FILE), switch(TLS)?) {
            (Some(ca), _) => Some(read_tls(&ca, &variable)?),
            (None, true) => Some(system_tls()?),
            (None, false) => None,
        };
        Ok(Self { credentials, tls, allows_plaintext })
    }

    /// Signs every request as this user.
    #[must_use]
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Connects to every broker and name server with TLS. The client never falls back to plain text.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, tls: TlsConnector) -> Self {
        self.tls = Some(Connector::with_tls(tls));
        self
    }

    /// Allows credentials without TLS to addresses other than loopback, for a cluster that has no TLS yet. Whoever reads
    /// the network can then repeat signed requests, and can try to guess the secret.
    #[must_use]
    pub fn allow_plaintext(mut self, allow: bool) -> Self {
        self.allows_plaintext = allow;
        self
    }

    /// Returns the credentials that sign requests.
    #[must_use]
    pub fn signer(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Says whether connections use TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the connector for the server at `address`, which is `host:port`. It has no timeout.
    ///
    /// # Errors
    ///
    /// Fails if there are credentials, and [`check_encrypted`](Self::check_encrypted) fails.
    pub fn connector(&self, address: &str) -> Result<Connector, SecurityError> {
        if self.credentials.is_some() {
            self.check_encrypted(address)?;
        }
        Ok(self.tls.clone().unwrap_or_default())
    }

    /// Checks that a signature or a password may be sent to `address`, which is `host:port`.
    ///
    /// # Errors
    ///
    /// [`SecurityError::Plaintext`] if there is no TLS, the host is neither a loopback IP address nor `localhost`, and
    /// [`allow_plaintext`](Self::allow_plaintext) is not set.
    pub fn check_encrypted(&self, address: &str) -> Result<(), SecurityError> {
        let is_allowed = self.uses_tls() || self.allows_plaintext || is_loopback(address);
        if is_allowed { Ok(()) } else { Err(SecurityError::Plaintext) }
    }
}

/// Resolves no name, because DNS could return another address for the connection than for this check.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn invalid(variable: &'static str, reason: impl Into<String>) -> SecurityError {
    SecurityError::Invalid { variable, reason: reason.into() }
}

fn read_secret(variable: &impl Fn(&str) -> Option<String>) -> Result<String, SecurityError> {
    match (variable(SECRET_KEY), variable(SECRET_KEY_FILE)) {
        (Some(secret), None) if secret.contains(char::REPLACEMENT_CHARACTER) => {
            Err(invalid(SECRET_KEY, "the value is not text in UTF-8"))
        }
        (Some(secret), None) => Ok(secret),
        (None, Some(path)) => {
            // No error quotes the path, because it may be a secret in the wrong variable.
            let unreadable = |error: std::io::Error| invalid(SECRET_KEY_FILE, format!("cannot read the file: {error}"));
            let text = mq_files::read_text(Path::new(&path)).map_err(unreadable)?;
            match text.trim_end_matches('\n') {
                "" => Err(invalid(SECRET_KEY_FILE, "the file is empty")),
                secret => Ok(secret.to_owned()),
            }
        }
        (Some(_), Some(_)) => Err(invalid(SECRET_KEY_FILE, "MQ_SECRET_KEY is set too; set only one of them")),
        (None, None) => {
            Err(SecurityError::Incomplete { set: ACCESS_KEY, missing: "MQ_SECRET_KEY (or MQ_SECRET_KEY_FILE)" })
        }
    }
}

#[cfg(feature = "tls")]
fn read_tls(ca: &str, variable: &impl Fn(&str) -> Option<String>) -> Result<Connector, SecurityError> {
    let ca = Path::new(ca);
    let mut tls = TlsConnector::from_ca_file(ca).map_err(|error| invalid(CA_FILE, error.to_string()))?;
    if let (Some(certificate), Some(key)) = (variable(CERT_FILE), variable(KEY_FILE)) {
        let node_name = variable(NODE_NAME).unwrap_or_else(|| DEFAULT_NODE_NAME.to_owned());
        tls = TlsConnector::for_node(ca, Path::new(&certificate), Path::new(&key), &node_name)
            .map_err(|error| invalid(CERT_FILE, error.to_string()))?;
    }
    Ok(Connector::with_tls(tls))
}

#[cfg(feature = "tls")]
fn system_tls() -> Result<Connector, SecurityError> {
    TlsConnector::from_system_roots().map(Connector::with_tls).map_err(|error| invalid(TLS, error.to_string()))
}

#[cfg(not(feature = "tls"))]
const NO_TLS: &str = "this program has no TLS; build it with the feature `tls` of txn-sdk or mq-client";

#[cfg(not(feature = "tls"))]
fn system_tls() -> Result<Connector, SecurityError> {
    Err(invalid(TLS, NO_TLS))
}

#[cfg(not(feature = "tls"))]
fn read_tls(_: &str, _: &impl Fn(&str) -> Option<String>) -> Result<Connector, SecurityError> {
    Err(invalid(CA_FILE, NO_TLS))
}
