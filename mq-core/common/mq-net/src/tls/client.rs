//! The client's side of TLS.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use super::error::explain;
use super::pem::PemFile;
use super::{ALPN_HTTP2, TlsError, crypto_provider, handshake, parse_node_name};
use crate::connector::connect_tcp;
use crate::stream::Stream;

/// Whom a client trusts, and its certificate if it is a node. It is cheap to clone. Pass it to
/// [`Connector::with_tls`](crate::Connector::with_tls).
#[derive(Clone)]
pub struct TlsConnector {
    /// A function, because a server's files may change while its connectors live.
    config: Arc<dyn Fn() -> Arc<ClientConfig> + Send + Sync>,
    /// The name that a server must have instead of the dialled host.
    node_name: Option<Arc<str>>,
    offers_http2: bool,
}

impl TlsConnector {
    /// Accepts a server whose certificate is valid for the dialled host name or IP address, and is signed by one of the
    /// certificates in the PEM file `ca`.
    pub fn from_ca_file(ca: &Path) -> Result<Self, TlsError> {
        let config = client_config(PemFile::read_certificates(ca)?.roots()?, None);
        Ok(Self::new(move || config.clone(), None))
    }

    /// Like [`from_ca_file`](Self::from_ca_file), with the CAs that the operating system trusts.
    pub fn from_system_roots() -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err(TlsError::NoSystemRoots);
        }
        let config = client_config(Arc::new(roots), None);
        Ok(Self::new(move || config.clone(), None))
    }

    /// Presents a certificate, and accepts only a server that is a node: its certificate is signed by `ca` and has
    /// `node_name`, whatever host was dialled.
    pub fn for_node(ca: &Path, certificate: &Path, key: &Path, node_name: &str) -> Result<Self, TlsError> {
        parse_node_name(node_name)?;
        let own = PemFile::read_certificates(certificate)?.with_key(&PemFile::read_key(key)?)?;
        let config = client_config(PemFile::read_certificates(ca)?.roots()?, Some(own));
        Ok(Self::new(move || config.clone(), Some(node_name)))
    }

    /// Returns true if it presents a certificate to servers.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        (self.config)().client_auth_cert_resolver.has_certs()
    }

    pub(super) fn new(config: impl Fn() -> Arc<ClientConfig> + Send + Sync + 'static, node_name: Option<&str>) -> Self {
        Self { config: Arc::new(config), node_name: node_name.map(Arc::from), offers_http2: false }
    }

    pub(crate) fn http2(self) -> Self {
        Self { offers_http2: true, ..self }
    }

    /// Connects to `address`, which is `host:port`.
    pub(crate) async fn connect(&self, address: String) -> io::Result<Stream> {
        let node_name = self.node_name.as_deref();
        let name = node_name.unwrap_or_else(|| host_of(&address));
        let server_name = ServerName::try_from(name.to_owned()).map_err(|_| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("TLS: {name:?} is neither a DNS name nor an IP address"),
            )
        })?;
        let stream = connect_tcp(&address).await?;
        let alpn = if self.offers_http2 { vec![ALPN_HTTP2.to_vec()] } else { Vec::new() };
        let connection =
            ClientConnection::new_with_alpn((self.config)(), server_name, alpn).map_err(|error| explain(&error))?;
        let stream = handshake(stream, connection.into(), node_name).await.map_err(explain_early_close)?;
        if node_name.is_some() && !stream.peer_identity().is_node {
            let text = format!("TLS: the peer's certificate has only a wildcard for the node name {name}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(stream)
    }
}

impl fmt::Debug for TlsConnector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TlsConnector").field("node_name", &self.node_name).finish_non_exhaustive()
    }
}

pub(super) fn client_config(roots: Arc<RootCertStore>, own: Option<Arc<SingleCertAndKey>>) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // A certificate has no zone of an IPv6 address.
    host.split_once('%').map_or(host, |(host, _)| host)
}

/// A server without TLS takes the first message for an invalid frame, and closes the connection.
fn explain_early_close(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => {
            io::Error::new(
                kind,
                "the server closed the connection during the TLS handshake: it does not speak TLS (see its tlsMode), or is overloaded",
            )
        }
        _ => error,
    }
}
