//! The CA of a test's cluster, and the certificate of its nodes.

use std::path::PathBuf;
use std::time::Duration;

use mq_auth::AuthenticationMode;
use mq_broker::Security;
use mq_net::{CertificateAuthority, Connector, DEFAULT_NODE_NAME, NodeTls, TlsConnector, TlsFiles, TlsMode};
use tempfile::TempDir;

const LIFETIME: Duration = Duration::from_secs(86_400);

pub(crate) struct NodeCertificates(TempDir);

impl NodeCertificates {
    pub(crate) fn generate() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        let authority = CertificateAuthority::generate(LIFETIME).unwrap();
        authority.pem().write(&files.path("ca.pem"), &files.path("ca.key")).unwrap();
        for (file, node_name) in [("node", DEFAULT_NODE_NAME), ("other", "other.example.com")] {
            let issued = authority.issue_node(&["127.0.0.1"], node_name, LIFETIME).unwrap();
            issued.write(&files.path(&format!("{file}.pem")), &files.path(&format!("{file}.key"))).unwrap();
        }
        files
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    pub(crate) fn security(&self, authentication: AuthenticationMode, tls: TlsMode) -> Security {
        let files =
            TlsFiles { certificate: self.path("node.pem"), key: self.path("node.key"), ca: Some(self.path("ca.pem")) };
        Security { authentication, tls: Some(NodeTls::from_files(files, tls, DEFAULT_NODE_NAME).unwrap()) }
    }

    /// Returns every way to connect without being a node: in plain text, with TLS as any user does, Super or not, and
    /// with a certificate of the same CA for another name.
    pub(crate) fn non_nodes(&self) -> [Connector; 3] {
        let ca = self.path("ca.pem");
        let user = TlsConnector::from_ca_file(&ca).unwrap();
        let other = TlsConnector::for_node(&ca, &self.path("other.pem"), &self.path("other.key"), DEFAULT_NODE_NAME);
        [Connector::default(), Connector::with_tls(user), Connector::with_tls(other.unwrap())]
    }
}
