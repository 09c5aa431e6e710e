//! TLS for both ends of a connection. The feature `tls` has the stream and the client, `tls-server` adds the server,
//! and `certificates` parses and makes certificates.
//!
//! No session is resumed. Connections live long, and so every one is verified against the current CA.

#[cfg(feature = "certificates")]
mod authority;
#[cfg(feature = "certificates")]
mod certificate_info;
mod client;
mod error;
#[cfg(feature = "tls-server")]
mod handshake_limit;
#[cfg(all(feature = "tls-server", not(feature = "certificates")))]
mod no_certificates;
#[cfg(feature = "tls-server")]
mod node;
#[cfg(feature = "tls-server")]
mod node_configs;
mod pem;
mod reader;
#[cfg(feature = "certificates")]
mod self_signed;
mod session;

use std::io;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{Connection, NamedGroup};

#[cfg(feature = "certificates")]
pub use self::authority::{CertificateAndKey, CertificateAuthority};
#[cfg(feature = "certificates")]
pub use self::certificate_info::CertificateInfo;
pub use self::client::TlsConnector;
pub use self::error::TlsError;
#[cfg(all(feature = "tls-server", not(feature = "certificates")))]
use self::no_certificates::{expires_at, load_or_generate};
#[cfg(feature = "tls-server")]
pub use self::node::{AcceptOptions, AcceptedStream, NodeTls, reject_plain_remoting};
#[cfg(feature = "tls-server")]
pub use self::node_configs::TlsFiles;
pub(crate) use self::reader::TlsReader;
use self::session::Session;
pub(crate) use self::session::TlsWriter;
#[cfg(feature = "certificates")]
use self::{certificate_info::expires_at, self_signed::load_or_generate};
use crate::stream::{PeerIdentity, ReadHalf, Stream, WriteHalf};

/// The DNS name in the certificate of every node, unless a cluster sets another.
pub const DEFAULT_NODE_NAME: &str = "node.checkback.internal";
/// gRPC clients close a connection on which the server has not agreed to HTTP/2.
const ALPN_HTTP2: &[u8] = b"h2";

/// Returns the cryptography of all TLS connections.
///
/// The ring provider of rustls 0.23.49 prefers P-384 for the key exchange, which takes ten times the CPU of the other groups. Here
/// it comes last.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc takes minutes to compile")]
#[must_use]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    Arc::new(provider)
}

/// Makes [`crypto_provider`] the default of the process, unless it has one. The crates `redis` and `reqwest` need a default.
pub fn install_crypto_provider() {
    let _ = Arc::unwrap_or_clone(crypto_provider()).install_default();
}

/// Runs the handshake on a plain stream. The peer is a node if its verified certificate has `node_name`.
async fn handshake(stream: Stream, connection: Connection, node_name: Option<&str>) -> io::Result<Stream> {
    let (ReadHalf::Plain(read), WriteHalf::Plain(write)) = (stream.read, stream.write) else {
        return Err(io::Error::other("the connection uses TLS already"));
    };
    let session = Session::new(write, connection);
    let mut reader = Box::new(TlsReader::new(read, session.clone()));
    reader.handshake().await?;
    let is_node = node_name.is_some_and(|name| {
        let state = session.lock();
        state.connection.peer_certificates().and_then(|chain| chain.first()).is_some_and(|leaf| has_name(leaf, name))
    });
    let peer = PeerIdentity { is_tls: true, is_node };
    Ok(Stream { read: ReadHalf::Tls(reader), write: WriteHalf::Tls(TlsWriter::new(session)), peer })
}

/// A wildcard does not count: a company's CA gives those to servers that are no nodes.
fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    webpki::EndEntityCert::try_from(certificate)
        .is_ok_and(|parsed| parsed.valid_dns_names().any(|presented| presented.eq_ignore_ascii_case(name)))
}

fn parse_node_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    match ServerName::try_from(name.to_owned()) {
        Ok(parsed @ ServerName::DnsName(_)) => Ok(parsed),
        _ => Err(TlsError::NodeName(name.to_owned())),
    }
}
