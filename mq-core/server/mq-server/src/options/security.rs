//! A server's flags for authentication and TLS.

use std::path::PathBuf;

use clap::Args;
use mq_auth::AuthenticationMode;
use mq_broker::SecuritySettings;
use mq_net::TlsMode;

pub(crate) const HELP_HEADING: &str = "Security";

#[derive(Debug, Args)]
pub(crate) struct ServerSecurityFlags {
    /// disabled, permissive or enforcing (authenticationMode) [default: enforcing with a user or with --tls-ca, else disabled].
    #[arg(long, value_name = "MODE", help_heading = HELP_HEADING)]
    authentication_mode: Option<AuthenticationMode>,
    /// disabled, permissive, preferred or enforcing (tlsMode) [default: enforcing if authentication is, else permissive].
    #[arg(long, value_name = "MODE", help_heading = HELP_HEADING)]
    tls_mode: Option<TlsMode>,
    /// The CA that signs the certificates of all nodes (tlsCaPath).
    #[arg(long, value_name = "FILE", help_heading = HELP_HEADING)]
    tls_ca: Option<PathBuf>,
    /// This server's certificate chain (tlsCertPath) [default: a self-signed certificate].
    #[arg(long, value_name = "FILE", help_heading = HELP_HEADING)]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key (tlsKeyPath).
    #[arg(long, value_name = "FILE", help_heading = HELP_HEADING)]
    tls_key: Option<PathBuf>,
    /// The DNS name that marks the certificates of nodes (tlsNodeName) [default: node.checkback.internal].
    #[arg(long, value_name = "NAME", help_heading = HELP_HEADING)]
    tls_node_name: Option<String>,
    #[command(flatten)]
    pub(crate) exposure: InsecureFlag,
}

impl ServerSecurityFlags {
    /// Overrides the settings with the flags that were given.
    pub(crate) fn apply(&self, settings: &mut SecuritySettings) {
        settings.authentication_mode = self.authentication_mode.or(settings.authentication_mode);
        settings.tls_mode = self.tls_mode.or(settings.tls_mode);
        settings.ca = self.tls_ca.clone().or(settings.ca.take());
        settings.certificate = self.tls_cert.clone().or(settings.certificate.take());
        settings.key = self.tls_key.clone().or(settings.key.take());
        if let Some(name) = &self.tls_node_name {
            settings.node_name.clone_from(name);
        }
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct InsecureFlag {
    /// Allow listening on an address that other machines can reach, although authentication or TLS is not enforcing.
    #[arg(long, help_heading = HELP_HEADING)]
    pub(crate) insecure: bool,
}
