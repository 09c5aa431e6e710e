//! Resolves a broker's security settings against its store.

use std::path::PathBuf;

use mq_auth::AuthenticationMode;
use mq_net::{NodeTls, TlsMode};

use crate::config::{BrokerConfig, BrokerRole, Security, SecurityError};
use crate::tables::users::read_user_table;

impl Security {
    /// Resolves `auto`, and loads the certificate. Without configured files it keeps a self-signed one in the store, so
    /// choose the broker's addresses first. Put the result into [`BrokerConfig::security`].
    pub fn resolve(config: &BrokerConfig) -> Result<Self, SecurityError> {
        let users = read_user_table(&config.store_root).map_err(|error| SecurityError::Users(error.to_string()))?;
        let settings = &config.security_settings;
        let (authentication, tls_mode) = settings.modes(!users.is_empty())?;
        let will_have_users = !users.is_empty() || settings.initial_user.is_some();
        if will_have_users && config.users_would_stop_replication(authentication, tls_mode) {
            return Err(SecurityError::UsersBeforeTls);
        }
        if config.needs_other_brokers() && tls_mode.connects_with_tls() && settings.ca.is_none() {
            return Err(settings.missing_ca_error());
        }
        let hosts = config.advertised_host.iter().chain([&config.bind_address]);
        settings.resolve(!users.is_empty(), &config.tls_directory(), hosts)
    }
}

impl BrokerConfig {
    fn needs_other_brokers(&self) -> bool {
        self.replication.in_group || self.replication.role != BrokerRole::AsyncMaster
    }

    /// A user restricts the port for slaves to nodes, and a slave that connects in plain text is none.
    pub(super) fn users_would_stop_replication(&self, authentication: AuthenticationMode, tls: TlsMode) -> bool {
        self.needs_other_brokers() && authentication == AuthenticationMode::Permissive && !tls.connects_with_tls()
    }

    /// Returns the directory of the self-signed certificate and its key.
    #[must_use]
    pub fn tls_directory(&self) -> PathBuf {
        self.config_directory().join("tls")
    }

    /// Returns the file that a client has to trust if it verifies the broker's certificate.
    #[must_use]
    pub fn trusted_certificate_path(&self) -> PathBuf {
        let configured = self.security_settings.ca.as_ref().or(self.security_settings.certificate.as_ref());
        configured.cloned().unwrap_or_else(|| self.tls_directory().join(NodeTls::CERTIFICATE_FILE))
    }
}
