//! Reads certificates and keys from PEM files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::{TlsError, crypto_provider};

pub(super) const CERTIFICATE: &str = "a certificate";
const KEY: &str = "an unencrypted private key";
/// The marks of an encrypted key in PKCS #8 and in OpenSSL's older format.
const ENCRYPTION_MARKS: [&str; 2] = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];

/// The content of one file. It may be a secret.
#[derive(Clone, PartialEq)]
pub(super) struct PemFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

impl PemFile {
    pub(super) fn read_certificates(path: &Path) -> Result<Self, TlsError> {
        Self::read(path, CERTIFICATE)
    }

    pub(super) fn read_key(path: &Path) -> Result<Self, TlsError> {
        Self::read(path, KEY)
    }

    fn read(path: &Path, expected: &'static str) -> Result<Self, TlsError> {
        // Any text may stand between the blocks, and Base64 rejects undecodable bytes inside them.
        let text = mq_files::read_commented_text(path, |_| ());
        let text = text.map_err(|cause| TlsError::Read { path: path.into(), expected, cause })?;
        Ok(Self { path: path.into(), text })
    }

    /// Returns at least one certificate.
    pub(super) fn chain(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.text.as_bytes()).collect();
        chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(|| self.invalid(CERTIFICATE))
    }

    pub(super) fn roots(&self) -> Result<Arc<RootCertStore>, TlsError> {
        self.roots_of(self.chain()?)
    }

    /// Trusts `certificates`, which are from this file.
    pub(super) fn roots_of(&self, certificates: Vec<CertificateDer<'static>>) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        if roots.is_empty() { Err(self.invalid(CERTIFICATE)) } else { Ok(Arc::new(roots)) }
    }

    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        if ENCRYPTION_MARKS.into_iter().any(|mark| self.text.contains(mark)) {
            return Err(TlsError::EncryptedKey { path: self.path.clone() });
        }
        PrivateKeyDer::from_pem_slice(self.text.as_bytes()).map_err(|_| self.invalid(KEY))
    }

    /// Returns this chain of certificates with the key of its first one, for either end of a handshake.
    pub(super) fn with_key(&self, key: &Self) -> Result<Arc<SingleCertAndKey>, TlsError> {
        let certified = CertifiedKey::from_der(self.chain()?, key.key()?, &crypto_provider());
        Ok(Arc::new(SingleCertAndKey::from(certified.map_err(|cause| self.unusable_with(key, &cause))?)))
    }

    pub(super) fn unusable_with(&self, key: &Self, cause: &dyn std::fmt::Display) -> TlsError {
        TlsError::Unusable { certificate: self.path.clone(), key: key.path.clone(), cause: cause.to_string() }
    }

    /// The parser's own error is left out, because it can quote a line of a key.
    pub(super) fn invalid(&self, expected: &'static str) -> TlsError {
        TlsError::Read {
            path: self.path.clone(),
            expected,
            cause: io::Error::other("the file has none, or is damaged"),
        }
    }
}
