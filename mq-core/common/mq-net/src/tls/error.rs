//! The errors of TLS, in words that tell a user what to do.

use std::io;
use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError};

/// Why certificates cannot be loaded or made. No error has any content of a key file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {expected} in PEM format from {}: {cause}", path.display())]
    Read { path: PathBuf, expected: &'static str, cause: io::Error },
    #[error("the key in {file} is encrypted; run `openssl pkcs8 -topk8 -nocrypt -in {file} -out key.pem`", file = path.display())]
    EncryptedKey { path: PathBuf },
    #[error("the key in {} cannot be used with the certificate in {}: {cause}", key.display(), certificate.display())]
    Unusable { certificate: PathBuf, key: PathBuf, cause: String },
    #[error("the certificate in {} is no node certificate of the CA in {}: {cause}", certificate.display(), ca.display())]
    NoNodeCertificate { certificate: PathBuf, ca: PathBuf, cause: String },
    #[error("the node name {0:?} is no DNS name")]
    NodeName(String),
    #[error("this system has no trusted root certificates; name a CA file")]
    NoSystemRoots,
    #[error("TLS cannot be used: this server was built without the feature `certificates`")]
    MissingFeature,
    #[error("cannot generate a certificate: {0}")]
    Generate(String),
    #[error("cannot write {}: {cause}", path.display())]
    Write { path: PathBuf, cause: io::Error },
}

/// Returns the error of a connection. Its kind is [`io::ErrorKind::InvalidData`].
pub(super) fn explain(error: &rustls::Error) -> io::Error {
    let text = match error {
        rustls::Error::InvalidCertificate(_) => {
            format!("TLS: the peer's certificate is rejected: {}", certificate_fault(error))
        }
        rustls::Error::AlertReceived(AlertDescription::UnknownCA) => {
            "TLS: the peer does not trust the CA of our certificate; both need the same CA file".to_owned()
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "TLS: the peer says that our certificate has expired or is not valid yet; renew it, or correct the clocks"
                .to_owned()
        }
        rustls::Error::InvalidMessage(_) => format!("the peer does not speak TLS ({error})"),
        _ => format!("TLS: {error}"),
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Says why the verification of a certificate has failed.
pub(super) fn certificate_fault(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(fault) = error else { return error.to_string() };
    match fault {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "it is signed by an unknown CA; use the CA file of this cluster".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired; renew it".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it is not valid yet; check the clocks".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("it is for another name ({fault}); use one of its names, or issue one with this name")
        }
        _ => fault.to_string(),
    }
}
