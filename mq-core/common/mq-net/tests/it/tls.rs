//! TLS between a client and a server of this crate: modes, identities, errors, large transfers and changed files.

use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use mq_net::{
    AcceptOptions, AcceptedStream, CertificateAndKey, CertificateAuthority, Connector, DEFAULT_NODE_NAME,
    FrameTimeouts, FramedStream, Listener, NodeTls, PeerIdentity, Protocol, Stream, TLS_REQUIRED, TlsConnector,
    TlsFiles, TlsMode, WriteQueue, reject_plain_remoting,
};
use mq_protocol::command::Command;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::{ALONE, MIB, TEST_TIMEOUT, frame};

const DAY: Duration = Duration::from_secs(24 * 3600);
const STRANGER: &str = "192.0.2.1:1000";
const PLAIN: PeerIdentity = PeerIdentity { is_tls: false, is_node: false };
const CLIENT: PeerIdentity = PeerIdentity { is_tls: true, is_node: false };
const NODE: PeerIdentity = PeerIdentity { is_tls: true, is_node: true };

/// A CA, and a directory for its files.
struct Cluster {
    directory: TempDir,
    authority: CertificateAuthority,
}

impl Cluster {
    fn new() -> Self {
        let authority = CertificateAuthority::generate(DAY).expect("a CA");
        let cluster = Self { directory: tempfile::tempdir().expect("a directory"), authority };
        cluster.authority.pem().write(&cluster.path("ca.pem"), &cluster.path("ca.key")).expect("writable");
        cluster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn node_certificate(&self) -> CertificateAndKey {
        self.authority.issue_node(&["127.0.0.1"], DEFAULT_NODE_NAME, DAY).expect("issued")
    }

    /// Issues a certificate that was valid for two days from `days_ago`.
    fn certificate(&self, names: &[&str], days_ago: u32) -> CertificateAndKey {
        let start = SystemTime::now() - DAY * days_ago;
        self.authority.issue(names, start..start + DAY * 2).expect("issued")
    }

    fn write(&self, name: &str, pem: &CertificateAndKey) -> TlsFiles {
        let (certificate, key) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}.key")));
        pem.write(&certificate, &key).expect("writable");
        TlsFiles { certificate, key, ca: Some(self.path("ca.pem")) }
    }

    fn server(&self, mode: TlsMode) -> NodeTls {
        NodeTls::from_files(self.write("server", &self.node_certificate()), mode, DEFAULT_NODE_NAME).expect("a node")
    }

    fn client(&self) -> Connector {
        Connector::with_tls(TlsConnector::from_ca_file(&self.path("ca.pem")).expect("a CA file"))
    }

    fn client_with(&self, pem: &CertificateAndKey) -> Connector {
        let TlsFiles { certificate, key, .. } = self.write("client", pem);
        Connector::with_tls(
            TlsConnector::for_node(&self.path("ca.pem"), &certificate, &key, DEFAULT_NODE_NAME).expect("usable"),
        )
    }
}

/// Returns the client's result and the server's. A plain client has sent a frame.
async fn attempt(
    client: &Connector,
    server: &NodeTls,
    peer: &str,
    options: AcceptOptions,
) -> (io::Result<Stream>, io::Result<AcceptedStream>) {
    let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
    let connecting = async {
        let mut stream = client.connect(listener.local_addr()?).await?;
        if !stream.peer_identity().is_tls {
            stream.write_all(&frame(0)).await?;
        }
        Ok::<_, io::Error>(stream)
    };
    let peer: SocketAddr = peer.parse().expect("an address");
    let accepting = async { server.accept(listener.accept().await?.0, peer, options).await };
    tokio::join!(Box::pin(connecting), Box::pin(accepting))
}

/// `None`: the server does not serve the client.
async fn identity(client: &Connector, server: &NodeTls, peer: &str) -> Option<PeerIdentity> {
    match attempt(client, server, peer, AcceptOptions::RPC).await.1 {
        Ok(AcceptedStream::Stream(stream)) => Some(stream.peer_identity()),
        Ok(AcceptedStream::TlsRequired(_)) | Err(_) => None,
    }
}

/// Returns the client's side and the server's.
async fn connected(client: impl FnOnce(&Cluster) -> Connector) -> (Stream, Stream) {
    let cluster = Cluster::new();
    match attempt(&client(&cluster), &cluster.server(TlsMode::Enforcing), STRANGER, AcceptOptions::RPC).await {
        (Ok(client), Ok(AcceptedStream::Stream(server))) => (client, server),
        failed => panic!("{failed:?}"),
    }
}

#[tokio::test]
async fn mode_and_certificate_decide_who_a_peer_is() {
    let cluster = Cluster::new();
    let with_names = |names: &[&str], days_ago| cluster.client_with(&cluster.certificate(names, days_ago));
    let tls_clients = [
        ("no certificate", cluster.client(), Some(CLIENT)),
        ("node", with_names(&[DEFAULT_NODE_NAME], 1), Some(NODE)),
        ("no node name", with_names(&["shop.example"], 1), Some(CLIENT)),
        ("wildcard", with_names(&["*.checkback.internal"], 1), Some(CLIENT)),
        ("expired", with_names(&[DEFAULT_NODE_NAME], 3), None),
        ("foreign CA", cluster.client_with(&Cluster::new().node_certificate()), None),
    ];
    for mode in TlsMode::ALL {
        let server = cluster.server(mode);
        for (name, client, expected) in &tls_clients {
            let expected = expected.filter(|_| mode != TlsMode::Disabled);
            assert_eq!(identity(client, &server, STRANGER).await, expected, "{mode}, {name}");
        }
        let plain = Connector::default();
        assert_eq!(identity(&plain, &server, STRANGER).await, (mode != TlsMode::Enforcing).then_some(PLAIN), "{mode}");
        assert_eq!(identity(&plain, &server, "[::ffff:127.0.0.1]:1000").await, Some(PLAIN), "{mode}");
        let own = if mode.connects_with_tls() { NODE } else { PLAIN };
        assert_eq!(identity(&server.connector(), &server, STRANGER).await, Some(own), "{mode}");
        assert_eq!(mode.to_string().parse::<TlsMode>().expect("its own name"), mode);
    }
}

#[tokio::test]
async fn self_signed_server_is_a_node_only_to_itself() {
    let [own, other] = [(); 2].map(|()| {
        let directory = tempfile::tempdir().expect("a directory");
        NodeTls::self_signed(directory.path(), &[], TlsMode::Enforcing, DEFAULT_NODE_NAME).expect("generated")
    });
    assert_eq!(identity(&own.connector(), &own, STRANGER).await, Some(NODE));
    assert_eq!(identity(&other.connector(), &own, STRANGER).await, None);
}

#[tokio::test]
async fn http_port_asks_for_no_certificate() {
    let server = Cluster::new().server(TlsMode::Enforcing);
    let (_client, accepted) = attempt(&server.connector(), &server, STRANGER, AcceptOptions::HTTP).await;
    assert!(matches!(accepted, Ok(AcceptedStream::Stream(stream)) if stream.peer_identity() == CLIENT));
}

#[tokio::test]
async fn client_is_told_what_is_wrong_with_the_server() {
    let cluster = Cluster::new();
    for (certificate, mode, expected) in [
        (Cluster::new().node_certificate(), TlsMode::Enforcing, "unknown CA"),
        (cluster.certificate(&["127.0.0.1"], 3), TlsMode::Enforcing, "has expired"),
        (cluster.certificate(&["broker.example"], 1), TlsMode::Enforcing, "is for another name"),
        (cluster.node_certificate(), TlsMode::Disabled, "does not speak TLS"),
    ] {
        let files = TlsFiles { ca: None, ..cluster.write("server", &certificate) };
        let server = NodeTls::from_files(files, mode, DEFAULT_NODE_NAME).expect("usable");
        let error = attempt(&cluster.client(), &server, STRANGER, AcceptOptions::RPC).await.0.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn plain_client_is_told_that_tls_is_required() {
    let server = Cluster::new().server(TlsMode::Enforcing);
    let (client, accepted) = attempt(&Connector::default(), &server, STRANGER, AcceptOptions::RPC).await;
    let Ok(AcceptedStream::TlsRequired(stream)) = accepted else { panic!("{accepted:?}") };
    reject_plain_remoting(stream).await;
    let mut client = FramedStream::new(client.expect("connected"), FrameTimeouts::FROM_SERVERS);
    assert_eq!(client.reader.next().await.expect("a response").remark.as_deref(), Some(TLS_REQUIRED));
}

#[tokio::test]
async fn protocol_inside_tls_is_recognised_without_consuming_a_byte() {
    let cases: [(&[u8], Protocol); 3] =
        [(b"\x00\x00", Protocol::Remoting), (b"PRI", Protocol::Http2), (b"\x16\x03", Protocol::Remoting)];
    for (sent, protocol) in cases {
        let (mut client, mut server) = connected(Cluster::client).await;
        client.write_all(sent).await.expect("it is open");
        drop(client);
        assert_eq!(server.peek_protocol().await.expect("a byte"), protocol);
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.expect("an orderly end");
        assert_eq!(received, sent);
    }
    let (_client, mut server) = connected(|cluster| cluster.client().http2()).await;
    assert_eq!(server.peek_protocol().await.expect("agreed"), Protocol::Http2);
}

/// Each side stops writing when its queue is empty, and never flushes.
#[tokio::test]
async fn large_and_small_frames_pass_both_ways_under_back_pressure() {
    const SIZES: [usize; 8] = [3 * MIB, 0, 1, 3 * MIB, 5000, 3 * MIB, 3 * MIB, 20];
    async fn exchange(stream: Stream) -> FramedStream {
        let mut stream = FramedStream::new(stream, FrameTimeouts::FROM_SERVERS);
        let body = |size: usize| (0..size).map(|index| (index % 251) as u8).collect::<Vec<u8>>();
        let mut output = WriteQueue::default();
        for size in SIZES {
            output.push(&Command::request(10).with_body(body(size)));
        }
        let writing = async {
            while !output.is_empty() {
                stream.writer.writable().await.expect("it is open");
                stream.writer.write_ready(&mut output).expect("it is open");
            }
        };
        let reading = async {
            for size in SIZES {
                assert!(stream.reader.next().await.expect("a frame").body == body(size), "{size}");
            }
        };
        tokio::join!(writing, reading);
        stream
    }
    let _alone = ALONE.lock().await;
    let (client, server) = connected(Cluster::client).await;
    timeout(TEST_TIMEOUT, async { tokio::join!(exchange(client), exchange(server)) }).await.expect("nothing is stuck");
}

#[tokio::test]
async fn bytes_that_a_full_socket_did_not_take_arrive_without_another_write() {
    let (client, mut server) = connected(Cluster::client).await;
    let mut writer = client.clone_writer().expect("a handle");
    let mut written = 0;
    let full = loop {
        match writer.write(&[7; 50_000]) {
            Ok(bytes) => written += bytes,
            Err(error) => break error,
        }
    };
    assert_eq!(full.kind(), io::ErrorKind::WouldBlock);
    let mut received = vec![0; written];
    timeout(TEST_TIMEOUT, server.read_exact(&mut received)).await.expect("nothing is stuck").expect("it is open");
    assert!(received.iter().all(|byte| *byte == 7));
}

#[tokio::test]
async fn changed_files_are_taken_without_a_call() {
    let (old, new) = (Cluster::new(), Cluster::new());
    let server = old.server(TlsMode::Enforcing);
    let (connector, old_node) = (server.connector(), old.client_with(&old.node_certificate()));
    let fingerprint = server.fingerprint();
    old.write("server", &new.node_certificate());
    fs::copy(new.path("ca.pem"), old.path("ca.pem")).expect("both exist");
    let changed = async {
        while server.fingerprint() == fingerprint {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, changed).await.expect("reloaded");
    assert_eq!(identity(&new.client(), &server, STRANGER).await, Some(CLIENT));
    assert_eq!(identity(&connector, &server, STRANGER).await, Some(NODE));
    assert_eq!(identity(&old_node, &server, STRANGER).await, None);
}

#[tokio::test]
async fn nodes_of_two_cas_in_one_file_accept_each_other() {
    let (old, new) = (Cluster::new(), Cluster::new());
    let both = format!("{}{}", old.authority.pem().certificate, new.authority.pem().certificate);
    let servers = [&old, &new].map(|cluster| {
        fs::write(cluster.path("ca.pem"), &both).expect("writable");
        cluster.server(TlsMode::Enforcing)
    });
    for (server, other) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
        assert_eq!(identity(&other.connector(), server, STRANGER).await, Some(NODE));
        assert_eq!(identity(&old.client(), server, STRANGER).await, Some(CLIENT));
    }
}

#[tokio::test]
async fn bad_change_keeps_the_previous_files() {
    let cluster = Cluster::new();
    let server = cluster.server(TlsMode::Enforcing);
    let with_key = |key: &str| CertificateAndKey { key: key.to_owned(), ..cluster.node_certificate() };
    for (change, expected) in [
        (Cluster::new().node_certificate(), "unknown CA"),
        (cluster.certificate(&[DEFAULT_NODE_NAME], 3), "has expired"),
        (cluster.certificate(&["127.0.0.1"], 1), "lacks the DNS name"),
        (with_key(&cluster.node_certificate().key), "cannot be used with the certificate"),
        (with_key("-----BEGIN ENCRYPTED PRIVATE KEY-----"), "openssl pkcs8"),
    ] {
        cluster.write("server", &change);
        let error = server.reload().expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(identity(&server.connector(), &server, STRANGER).await, Some(NODE));
    }
}

#[test]
fn authority_is_loaded_only_with_its_own_key() {
    let (cluster, other) = (Cluster::new(), Cluster::new());
    assert!(CertificateAuthority::load(&cluster.path("ca.pem"), &other.path("ca.key")).is_err());
    let loaded = CertificateAuthority::load(&cluster.path("ca.pem"), &cluster.path("ca.key")).expect("its own key");
    let files = cluster.write("server", &loaded.issue_node(&[], DEFAULT_NODE_NAME, DAY).expect("issued"));
    NodeTls::from_files(files, TlsMode::Enforcing, DEFAULT_NODE_NAME).expect("a node of the same CA");
}
