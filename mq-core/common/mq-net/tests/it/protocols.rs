//! Protocols that share a port, and the certificates of TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use mq_net::{AcceptOptions, Connector, DEFAULT_NODE_NAME, Listener, NodeTls, Protocol, Stream, TlsFiles, TlsMode};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, NamedGroup, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

/// Returns the client's side and the server's.
async fn connection() -> (Stream, Stream) {
    let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
    let client = Connector::default().connect(listener.local_addr().expect("bound")).await.expect("it listens");
    (client, listener.accept().await.expect("a connection").0)
}

/// Returns the acceptor and the text of its certificate.
fn self_signed(directory: &Path, names: &[&str]) -> (NodeTls, String) {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let acceptor = NodeTls::self_signed(directory, &names, TlsMode::Permissive, DEFAULT_NODE_NAME)
        .expect("the directory is writable");
    (acceptor, fs::read_to_string(directory.join(NodeTls::CERTIFICATE_FILE)).expect("it is kept"))
}

/// Returns true if a client that trusts only `root` agrees on HTTP/2 with the server that it knows as `name`.
async fn is_trusted(acceptor: &NodeTls, root: &str, name: &'static str) -> bool {
    agreed_group(acceptor, root, name, mq_net::crypto_provider()).await.is_some()
}

/// Returns the key exchange group of such a connection, if the handshake succeeds.
async fn agreed_group(
    acceptor: &NodeTls,
    root: &str,
    name: &'static str,
    provider: Arc<CryptoProvider>,
) -> Option<NamedGroup> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes()).expect("PEM")).expect("a certificate");
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let (client, mut server) = connection().await;
    let connecting = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(name).expect("a name"), client);
    let accepting = async {
        assert_eq!(server.peek_protocol().await.expect("the client speaks"), Protocol::Tls);
        let peer = server.local_addr().expect("connected");
        acceptor.accept(server, peer, AcceptOptions::RPC).await
    };
    let (connected, accepted) = tokio::join!(connecting, accepting);
    let stream = accepted.ok().and(connected.ok())?;
    let session = stream.get_ref().1;
    let group = session.negotiated_key_exchange_group()?;
    (session.alpn_protocol() == Some(b"h2".as_slice())).then(|| group.name())
}

#[tokio::test]
async fn server_never_agrees_to_the_expensive_key_exchange() {
    use NamedGroup::{X25519, secp256r1, secp384r1};
    let directory = tempfile::tempdir().expect("a directory");
    let (acceptor, root) = self_signed(directory.path(), &["localhost"]);
    let own = mq_net::crypto_provider();
    assert_eq!(own.kx_groups[0].name(), X25519, "our clients need no second round trip");
    let cases: [(&[NamedGroup], _); 4] = [
        (&[X25519], Some(X25519)),
        (&[secp256r1], Some(secp256r1)),
        (&[secp384r1, secp256r1], Some(secp256r1)),
        (&[secp384r1], None),
    ];
    for (offered, expected) in cases {
        let groups =
            offered.iter().filter_map(|name| own.kx_groups.iter().copied().find(|group| group.name() == *name));
        let provider = CryptoProvider { kx_groups: groups.collect(), ..(*own).clone() };
        assert_eq!(agreed_group(&acceptor, &root, "localhost", Arc::new(provider)).await, expected, "{offered:?}");
    }
}

#[tokio::test]
async fn protocol_is_recognised_without_consuming_a_byte() {
    let cases: [(&[u8], Protocol); 5] = [
        (b"\x00\x00\x00\x40", Protocol::Remoting),
        (b"\x01\x00\x00\x00", Protocol::Remoting),
        (b"GET / HTTP/1.1", Protocol::Http1),
        (b"PRI * HTTP/2.0", Protocol::Http2),
        (b"\x16\x03\x01", Protocol::Tls),
    ];
    for (sent, protocol) in cases {
        let (mut client, mut server) = connection().await;
        client.write_all(sent).await.expect("it is open");
        drop(client);
        assert_eq!(server.peek_protocol().await.expect("a byte"), protocol);
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.expect("an orderly end");
        assert_eq!(received, sent);
    }
}

#[tokio::test]
async fn connection_that_ends_without_a_byte_has_no_protocol() {
    let (client, mut server) = connection().await;
    drop(client);
    assert_eq!(server.peek_protocol().await.expect_err("no byte").kind(), std::io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn self_signed_certificate_is_a_root_for_its_names_only() {
    let directory = tempfile::tempdir().expect("a directory");
    let (acceptor, root) = self_signed(directory.path(), &["localhost", "127.0.0.1", "::1", "not a name"]);
    for (name, expected) in [("localhost", true), ("127.0.0.1", true), ("::1", true), ("10.0.0.1", false)] {
        assert_eq!(is_trusted(&acceptor, &root, name).await, expected, "{name}");
    }
}

#[test]
fn self_signed_certificate_is_kept_until_it_lacks_a_name() {
    let directory = tempfile::tempdir().expect("a directory");
    let certificate = |names: &[&str]| self_signed(directory.path(), names).1;
    let first = certificate(&["localhost", "127.0.0.1"]);
    assert_eq!(certificate(&["127.0.0.1", "localhost", "not a name"]), first);
    assert_eq!(certificate(&["localhost"]), first);
    assert_ne!(certificate(&["localhost", "10.0.0.1"]), first);
}

#[tokio::test]
async fn self_signed_certificate_is_replaced_if_the_key_is_of_another() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    self_signed(own.path(), &["localhost"]);
    self_signed(other.path(), &["localhost"]);
    fs::copy(other.path().join("key.pem"), own.path().join("key.pem")).expect("both exist");
    let (acceptor, root) = self_signed(own.path(), &["localhost"]);
    assert!(is_trusted(&acceptor, &root, "localhost").await);
}

#[test]
fn generated_key_is_private() {
    let directory = tempfile::tempdir().expect("a directory");
    self_signed(directory.path(), &["localhost"]);
    let mode = fs::metadata(directory.path().join("key.pem")).expect("it is kept").permissions().mode();
    assert_eq!(mode & 0o077, 0);
}

#[test]
fn error_names_the_file_that_is_wrong() {
    let directory = tempfile::tempdir().expect("a directory");
    self_signed(&directory.path().join("a"), &["localhost"]);
    self_signed(&directory.path().join("b"), &["localhost"]);
    for (certificate, key, expected) in [
        ("missing.pem", "a/key.pem", "cannot read a certificate in PEM format from missing.pem"),
        ("a/key.pem", "a/key.pem", "cannot read a certificate in PEM format from a/key.pem"),
        ("a/certificate.pem", "b/certificate.pem", "private key in PEM format from b/certificate.pem"),
        ("a/certificate.pem", "b/key.pem", "the key in b/key.pem cannot be used with the certificate in a/"),
    ] {
        let files =
            TlsFiles { certificate: directory.path().join(certificate), key: directory.path().join(key), ca: None };
        let loaded = NodeTls::from_files(files, TlsMode::Permissive, DEFAULT_NODE_NAME);
        let error = loaded.map(drop).expect_err(expected).to_string();
        let error = error.replace(&format!("{}/", directory.path().display()), "");
        assert!(error.contains(expected), "{error}");
    }
}
