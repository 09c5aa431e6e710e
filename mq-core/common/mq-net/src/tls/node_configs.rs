//! Turns a server's files into the configurations of its handshakes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use ring::digest::{SHA256, digest};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::client::client_config;
use super::error::certificate_fault;
use super::pem::PemFile;
use super::{TlsError, crypto_provider, expires_at, has_name, parse_node_name};

/// The PEM files of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The chain of certificates, with the server's first.
    pub certificate: PathBuf,
    /// The unencrypted private key.
    pub key: PathBuf,
    /// The CAs of nodes. The server's own certificate must then be a valid node certificate. Without them, a node is
    /// whoever presents the server's own certificate, if that is self-signed.
    pub ca: Option<PathBuf>,
}

/// What the files held at one time.
#[derive(Clone, PartialEq)]
pub(super) struct FileContents {
    certificate: PemFile,
    key: PemFile,
    ca: Option<PemFile>,
}

impl FileContents {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: PemFile::read_certificates(&files.certificate)?,
            key: PemFile::read_key(&files.key)?,
            ca: files.ca.as_deref().map(PemFile::read_certificates).transpose()?,
        })
    }
}

pub(super) struct NodeConfigs {
    pub(super) source: FileContents,
    /// Asks for a client's certificate, and accepts a client without one.
    pub(super) server_for_nodes: ServerConfig,
    /// Asks for no certificate.
    pub(super) server: ServerConfig,
    pub(super) client: Arc<ClientConfig>,
    /// Presents no certificate.
    pub(super) anonymous_client: Arc<ClientConfig>,
    pub(super) fingerprint: String,
    pub(super) expires_at: SystemTime,
}

impl NodeConfigs {
    pub(super) fn new(source: FileContents, node_name: &str) -> Result<Self, TlsError> {
        let FileContents { certificate, key, ca } = &source;
        let name = parse_node_name(node_name)?;
        let chain = certificate.chain()?;
        let own = certificate.with_key(key)?;
        let roots = match ca {
            Some(ca) => ca.roots()?,
            None => certificate.roots_of(chain[..1].to_vec())?,
        };
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), crypto_provider())
            .allow_unauthenticated()
            .build()
            .map_err(|cause| certificate.unusable_with(key, &cause))?;
        if let Some(ca) = ca {
            let now = UnixTime::now();
            let verified = if has_name(&chain[0], node_name) {
                verify_server(roots.clone(), &chain, &name, now).and_then(|()| {
                    verifier
                        .verify_client_cert(&chain[0], &chain[1..], now)
                        .map(drop)
                        .map_err(|error| certificate_fault(&error))
                })
            } else {
                Err(format!("it lacks the DNS name {node_name}"))
            };
            verified.map_err(|cause| TlsError::NoNodeCertificate {
                certificate: certificate.path.clone(),
                ca: ca.path.clone(),
                cause,
            })?;
        }
        let server_config = |verifier| {
            // The client chooses the group, so a stranger could make each handshake expensive. RFC 8446 requires P-256 of all clients.
            let mut provider = Arc::unwrap_or_clone(crypto_provider());
            provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
            let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()
                .expect("ring supports the default versions")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(own.clone());
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            config
        };
        let (server_for_nodes, server) =
            (server_config(verifier), server_config(WebPkiClientVerifier::no_client_auth()));
        let digest: Vec<_> = digest(&SHA256, &chain[0]).as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        let expires_at = expires_at(certificate)?;
        Ok(Self {
            source,
            server_for_nodes,
            server,
            anonymous_client: client_config(roots.clone(), None),
            client: client_config(roots, Some(own)),
            fingerprint: digest.join(":"),
            expires_at,
        })
    }
}

/// Fails with the reason why a client that trusts `roots` would reject `chain`, which is not empty, under `name`.
pub(super) fn verify_server(
    roots: Arc<RootCertStore>,
    chain: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    time: UnixTime,
) -> Result<(), String> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, crypto_provider())
        .build()
        .map_err(|error| error.to_string())?;
    verifier
        .verify_server_cert(&chain[0], &chain[1..], name, &[], time)
        .map(drop)
        .map_err(|error| certificate_fault(&error))
}
