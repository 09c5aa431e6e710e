//! A TLS certificate for a server on loopback, signed by an authority that exists only for one test.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// The paths of three PEM files.
#[derive(Clone, Debug)]
pub struct TestCertificate {
    /// The certificate that a client must trust.
    pub authority: PathBuf,
    /// The server's certificate, for `localhost` and `127.0.0.1`.
    pub certificate: PathBuf,
    /// The server's private key.
    pub key: PathBuf,
}

impl TestCertificate {
    /// Writes the files into `directory`. Each call creates a new authority.
    pub fn generate(directory: &Path) -> Result<Self> {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "Checkback test authority");
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;

        let key = KeyPair::generate()?;
        let mut server = CertificateParams::new(["localhost", "127.0.0.1"].map(String::from))?;
        server.distinguished_name.push(DnType::CommonName, "localhost");
        let certificate = server.signed_by(&key, &authority)?;
        Ok(Self {
            authority: write_private(directory, "authority.pem", &authority.pem())?,
            certificate: write_private(directory, "certificate.pem", &certificate.pem())?,
            key: write_private(directory, "key.pem", &key.serialize_pem())?,
        })
    }
}

/// Only the owner of the directory may read the file. PostgreSQL rejects any other key file.
fn write_private(directory: &Path, name: &str, text: &str) -> Result<PathBuf> {
    let path = directory.join(name);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    file.write_all(text.as_bytes())?;
    fchown(&file, Some(directory.metadata()?.uid()), None)?;
    Ok(path)
}
