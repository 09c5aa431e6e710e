//! The settings of authentication and TLS, and the rule that resolves them at a start. A name server follows the same
//! rule, so nothing here knows the store.

use std::path::{Path, PathBuf};

use mq_auth::AuthenticationMode;
use mq_net::{Connector, DEFAULT_NODE_NAME, NodeTls, TlsError, TlsFiles, TlsMode};
use mq_protocol::body::UserInfo;
use tracing::warn;

use super::Host;

/// Every self-signed certificate has these names, because a port may be forwarded from a client's own machine.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A server's resolved modes and its certificate. The default is open and uses plain text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    pub authentication: AuthenticationMode,
    /// `None`: the server has no TLS.
    pub tls: Option<NodeTls>,
}

impl Security {
    /// Returns the connector for other nodes. It has no timeout.
    #[must_use]
    pub fn connector(&self) -> Connector {
        self.tls.as_ref().map(NodeTls::connector).unwrap_or_default()
    }

    #[must_use]
    pub fn tls_mode(&self) -> TlsMode {
        self.tls.as_ref().map_or(TlsMode::Disabled, NodeTls::mode)
    }

    /// Returns true if both modes are enforcing, which makes the server safe for a network.
    #[must_use]
    pub fn is_enforcing(&self) -> bool {
        self.authentication == AuthenticationMode::Enforcing && self.tls_mode() == TlsMode::Enforcing
    }
}

/// What an operator has configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecuritySettings {
    /// `None` means `auto`.
    pub authentication_mode: Option<AuthenticationMode>,
    /// `None` means `auto`.
    pub tls_mode: Option<TlsMode>,
    /// The PEM files of TLS. Without them the server generates a certificate.
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub node_name: String,
    /// RocketMQ's three switches, which decide what `auto` means.
    pub authentication_enabled: Option<bool>,
    pub authorization_enabled: Option<bool>,
    pub acl_enabled: Option<bool>,
    /// The Super user that a broker creates if it is missing. It has a name and a password.
    pub initial_user: Option<UserInfo>,
}

impl Default for SecuritySettings {
    fn default() -> Self {
        Self {
            authentication_mode: None,
            tls_mode: None,
            certificate: None,
            key: None,
            ca: None,
            node_name: DEFAULT_NODE_NAME.to_owned(),
            authentication_enabled: None,
            authorization_enabled: None,
            acl_enabled: None,
            initial_user: None,
        }
    }
}

/// Why a server cannot start with its security settings.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error(
        "tlsCertPath and tlsKeyPath belong together, and tlsCaPath needs both; set none for a self-signed certificate"
    )]
    IncompleteTlsFiles,
    #[error("enforcing authentication needs tlsMode=preferred or enforcing, not {0}: nodes identify each other by TLS")]
    NodesNeedTls(TlsMode),
    #[error(
        "with {0} this server has to verify other nodes: set tlsCaPath, tlsCertPath and tlsKeyPath (`mq cert` \
         makes the files)"
    )]
    NoCa(String),
    #[error(
        "with users and permissive authentication, only nodes may copy the log: first restart every server with \
         tlsMode=preferred. If there are users already, keep authenticationMode=disabled until then"
    )]
    UsersBeforeTls,
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The user file cannot be read.
    #[error("{0}")]
    Users(String),
}

impl SecuritySettings {
    /// Resolves `auto` in both modes. `has_users` says whether the server's store has a user.
    pub fn modes(&self, has_users: bool) -> Result<(AuthenticationMode, TlsMode), SecurityError> {
        if self.certificate.is_some() != self.key.is_some() || (self.ca.is_some() && self.key.is_none()) {
            return Err(SecurityError::IncompleteTlsFiles);
        }
        let authentication = self.authentication_mode.unwrap_or_else(|| self.automatic_authentication(has_users));
        let is_enforcing = authentication == AuthenticationMode::Enforcing;
        let tls = self.tls_mode.unwrap_or(if is_enforcing { TlsMode::Enforcing } else { TlsMode::Permissive });
        if is_enforcing && !tls.connects_with_tls() {
            return Err(SecurityError::NodesNeedTls(tls));
        }
        if tls.connects_with_tls() && self.certificate.is_some() && self.ca.is_none() {
            return Err(self.missing_ca_error());
        }
        Ok((authentication, tls))
    }

    /// Returns the error of a server that lacks a CA. It names what the operator has set, because `tlsMode` is usually
    /// derived.
    #[must_use]
    pub fn missing_ca_error(&self) -> SecurityError {
        SecurityError::NoCa(match (self.tls_mode, self.authentication_mode, self.enabled_switch()) {
            (Some(mode), _, _) => format!("tlsMode={mode}"),
            (None, Some(mode), _) => format!("authenticationMode={mode}"),
            (None, None, Some(key)) => format!("{key}=true"),
            (None, None, None) => "users".to_owned(),
        })
    }

    /// Returns the key of a RocketMQ switch that turns authentication on.
    fn enabled_switch(&self) -> Option<&'static str> {
        let switches = [
            ("authenticationEnabled", self.authentication_enabled),
            ("authorizationEnabled", self.authorization_enabled),
            ("aclEnable", self.acl_enabled),
        ];
        switches.into_iter().find(|(_, value)| *value == Some(true)).map(|(key, _)| key)
    }

    fn automatic_authentication(&self, has_users: bool) -> AuthenticationMode {
        let is_requested = self.enabled_switch().is_some();
        let is_prepared = has_users || self.initial_user.is_some() || self.ca.is_some();
        if is_requested || (is_prepared && self.authentication_enabled != Some(false)) {
            AuthenticationMode::Enforcing
        } else {
            AuthenticationMode::Disabled
        }
    }

    /// Resolves the modes and loads the certificate. Without configured files it keeps a self-signed certificate for
    /// `hosts` in `directory`, which may be temporary.
    pub fn resolve<'h>(
        &self,
        has_users: bool,
        directory: &Path,
        hosts: impl IntoIterator<Item = &'h Host>,
    ) -> Result<Security, SecurityError> {
        let (authentication, mode) = self.modes(has_users)?;
        let tls = match self.certificate.clone().zip(self.key.clone()) {
            _ if mode == TlsMode::Disabled => None,
            Some((certificate, key)) => {
                Some(NodeTls::from_files(TlsFiles { certificate, key, ca: self.ca.clone() }, mode, &self.node_name)?)
            }
            None => match NodeTls::self_signed(directory, &certificate_names(hosts), mode, &self.node_name) {
                // Nothing depends on this certificate, so the server starts without it, for example on a full disk.
                Err(error @ TlsError::Write { .. }) if mode == TlsMode::Permissive => {
                    warn!("{error}. Clients can only connect without TLS");
                    None
                }
                generated => Some(generated?),
            },
        };
        Ok(Security { authentication, tls })
    }
}

fn certificate_names<'h>(hosts: impl IntoIterator<Item = &'h Host>) -> Vec<String> {
    let own = hosts.into_iter().filter(|host| !host.is_unspecified()).map(ToString::to_string);
    let mut names: Vec<String> = own.chain(LOOPBACK_NAMES.map(String::from)).collect();
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use crate::config::BrokerConfig;

    const FILES: &str = "tlsCertPath=c\ntlsKeyPath=k\ntlsCaPath=a\n";

    #[test]
    fn modes_are_resolved_from_settings_and_users() {
        let migrating = format!("{FILES}authenticationMode=permissive");
        let preferred = format!("{FILES}tlsMode=preferred");
        for (text, has_users, expected) in [
            ("", false, "disabled permissive"),
            ("", true, "enforcing enforcing"),
            (FILES, false, "enforcing enforcing"),
            ("tlsCertPath=c\ntlsKeyPath=k", false, "disabled permissive"),
            (migrating.as_str(), true, "permissive permissive"),
            (preferred.as_str(), false, "enforcing preferred"),
            ("authenticationMode=disabled\nauthenticationEnabled=true", true, "disabled permissive"),
            ("authenticationEnabled=true", false, "enforcing enforcing"),
            ("authenticationEnabled=false", true, "disabled permissive"),
            ("authenticationEnabled=false\naclEnable=true", false, "enforcing enforcing"),
            ("authorizationEnabled=false\naclEnable=false", true, "enforcing enforcing"),
            (r#"initAuthenticationUser={"username":"a","password":"b"}"#, false, "enforcing enforcing"),
            ("tlsMode=permissive", true, "enforcing authentication needs tlsMode=preferred or enforcing"),
            ("tlsCertPath=c\ntlsKeyPath=k", true, "with users this server has to verify other nodes"),
            ("tlsCaPath=a", false, "tlsCertPath and tlsKeyPath belong together"),
            ("tlsCertPath=c", false, "tlsCertPath and tlsKeyPath belong together"),
        ] {
            let mut config = BrokerConfig::default();
            config.apply(text).expect("valid");
            let outcome = match config.security_settings.modes(has_users) {
                Ok((authentication, tls)) => format!("{authentication} {tls}"),
                Err(error) => error.to_string(),
            };
            assert!(outcome.starts_with(expected), "{text}: {outcome}");
        }
    }

    #[test]
    fn password_of_the_initial_user_is_never_shown() {
        let mut config = BrokerConfig::default();
        let error = config.apply(r#"initAuthenticationUser={"password":"hunter2"}"#).expect_err("no name");
        let warnings = config.apply(r#"innerClientAuthenticationCredentials={"secretKey":"hunter2"}"#).expect("valid");
        config.apply(r#"initAuthenticationUser={"username":"admin","password":"hunter2"}"#).expect("valid");
        let shown = format!("{error} {error:?} {warnings:?} {config:?} {:?}", config.values());
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}
